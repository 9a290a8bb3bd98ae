//! The two kinds of position: [`Revision`] in the key history, and [`LogPosition`] in the Raft log. Also
//! the revision at which a recovered cluster starts.

use std::fmt;

/// The first revision with 15 digits. Lua's JSON library writes numbers with 14, so its clients would compare
/// and watch with rounded revisions.
pub const LONG_REVISION: u64 = 100_000_000_000_000;

/// The Unix time at which [`clock_revision`] is 0, in microseconds: the start of 2026 in UTC.
const EPOCH_MICROSECONDS: u64 = 1_767_225_600_000_000;

/// A Unix time before this release, in microseconds: the start of 2027 in UTC. A clock that shows an earlier
/// time is certainly wrong. Each release may move it up.
pub const EARLIEST_MICROSECONDS: u64 = 1_798_761_600_000_000;

/// Revisions that a recovery leaves for lost writes if the clock is behind. That covers a week at 1,600 per
/// second.
const LOST_REVISIONS_MAX: u64 = 1_000_000_000;

/// Returns the revision for the Unix time `microseconds`. It rises by 100,000 per second, which is faster
/// than a cluster's, and has 14 digits until 2057. If `floor`, the cluster's revision so far, has more
/// digits, the result is `microseconds` itself.
pub fn clock_revision(microseconds: u64, floor: u64) -> u64 {
    match floor {
        LONG_REVISION.. => microseconds,
        _ => microseconds.saturating_sub(EPOCH_MICROSECONDS) / 10,
    }
}

/// Returns the revision at which a recovery at the Unix time `microseconds` starts. `known` is the highest
/// revision of the surviving data.
///
/// Only a clock also exceeds the revisions that the data knows nothing of: those of lost members, and those
/// of an earlier recovery from the same data. A fixed gap stands in for a clock that is behind.
pub fn recovery_revision(microseconds: u64, known: u64) -> u64 {
    match clock_revision(microseconds, known) {
        by_clock if by_clock > known => by_clock,
        _ => known.saturating_add(LOST_REVISIONS_MAX),
    }
}

/// A clock from which a recovery must not take its revision.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "this host's clock {problem}. Correct the clock, or pass --new-revision with a revision above all that clients have \
     seen. On a host with a correct clock, `{command}` prints one"
)]
pub struct WrongClock {
    problem: &'static str,
    /// The shell command for [`clock_revision`].
    command: &'static str,
}

/// Returns the [`recovery_revision`], unless the clock is far off.
///
/// # Errors
/// The clock is older than this release, so the result could be below that of an earlier recovery. Or it is
/// so far ahead that the revision would get a 15th digit, which no later recovery could take back.
pub fn checked_recovery_revision(microseconds: u64, known: u64) -> Result<u64, WrongClock> {
    let is_long = known >= LONG_REVISION;
    let problem = if microseconds < EARLIEST_MICROSECONDS {
        "shows a time before this release of Kelson, so a revision from it may have been used already"
    } else if !is_long && clock_revision(microseconds, known) >= LONG_REVISION {
        "is decades ahead, so a revision from it would have more than 14 digits"
    } else {
        return Ok(recovery_revision(microseconds, known));
    };
    let command = if is_long { "date +%s000000" } else { "echo $(( ($(date +%s) - 1767225600) * 100000 ))" };
    Err(WrongClock { problem, command })
}

/// A place in key history. `main` grows by one per changing command, `sub` counts the changes inside it.
///
/// The empty store stands at main revision 1, so the first write is revision 2 (etcd does the same).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Revision {
    /// Number of the changing command.
    pub main: u64,
    /// Number of the change inside that command, from 0.
    pub sub: u32,
}

impl Revision {
    /// Bytes of an encoded revision: main and sub, big-endian, so that byte order is history order.
    pub const ENCODED_BYTES: usize = 12;

    /// The revision of change `sub` of command `main`.
    pub const fn new(main: u64, sub: u32) -> Self {
        Self { main, sub }
    }

    /// The key of this revision's row in the `rev` table.
    pub fn to_bytes(self) -> [u8; Self::ENCODED_BYTES] {
        let mut bytes = [0; Self::ENCODED_BYTES];
        bytes[..8].copy_from_slice(&self.main.to_be_bytes());
        bytes[8..].copy_from_slice(&self.sub.to_be_bytes());
        bytes
    }

    /// Reads what [`Revision::to_bytes`] wrote.
    pub fn from_bytes(bytes: [u8; Self::ENCODED_BYTES]) -> Self {
        let (main, sub) = bytes.split_at(8);
        Self {
            main: u64::from_be_bytes(main.try_into().expect("split at 8")),
            sub: u32::from_be_bytes(sub.try_into().expect("12 - 8 = 4")),
        }
    }
}

impl fmt::Display for Revision {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.main, self.sub)
    }
}

/// A place in the Raft log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct LogPosition {
    /// Term of the leader that proposed the entry.
    pub term: u64,
    /// Index of the entry; the first one is 0, as openraft counts.
    pub index: u64,
}

impl fmt::Display for LogPosition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "T{}-{}", self.term, self.index)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_clock_has_fourteen_digits_until_2057_and_never_falls_below_a_longer_revision() {
        let start_of_2057 = 2_745_532_800_000_000;
        assert!(clock_revision(start_of_2057, 1) < LONG_REVISION);
        assert_eq!(clock_revision(EPOCH_MICROSECONDS + 1_000_000, 1), 100_000);
        assert_eq!(clock_revision(0, 1), 0);
        assert_eq!(clock_revision(start_of_2057, EPOCH_MICROSECONDS), start_of_2057);
    }

    #[test]
    fn a_recovery_follows_the_clock_unless_that_is_behind() {
        let now = EPOCH_MICROSECONDS + 1_000_000;
        assert_eq!(recovery_revision(now, 99_999), 100_000);
        assert_eq!(recovery_revision(now, 100_000), 100_000 + LOST_REVISIONS_MAX);
        assert_eq!(recovery_revision(0, 7), 7 + LOST_REVISIONS_MAX);
    }

    #[test]
    fn only_a_clock_that_is_far_off_is_refused() {
        let (now, in_2001, in_2065) = (EARLIEST_MICROSECONDS, 978_307_200_000_000, 3_000_000_000_000_000);
        let refusal = |clock, known| checked_recovery_revision(clock, known).unwrap_err().to_string();
        for clock in [0, in_2001, now - 1, in_2065, u64::MAX] {
            assert!(refusal(clock, 7).contains("- 1767225600) * 100000"));
        }
        assert!(refusal(in_2001, LONG_REVISION).contains("date +%s000000"));
        for (clock, known, expected) in [
            (now, 7, 3_153_600_000_000),
            (now, 9_000_000_000_000, 9_001_000_000_000),
            (now, LONG_REVISION, now),
            (now, in_2065, in_2065 + LOST_REVISIONS_MAX),
            (in_2065, LONG_REVISION, in_2065),
        ] {
            assert_eq!(checked_recovery_revision(clock, known), Ok(expected));
        }
    }

    #[test]
    fn byte_order_is_history_order() {
        let ordered =
            [Revision::new(0, 1), Revision::new(1, 0), Revision::new(1, 256), Revision::new(256, 0)];
        for pair in ordered.windows(2) {
            assert!(pair[0].to_bytes() < pair[1].to_bytes());
            assert_eq!(Revision::from_bytes(pair[0].to_bytes()), pair[0]);
        }
    }
}
