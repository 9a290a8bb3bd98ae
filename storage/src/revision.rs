//! The two kinds of position: [`Revision`] in the key history, and [`LogPosition`] in the Raft log. Also
//! the revision at which a recovered cluster starts.

use std::fmt;

/// The first revision with 15 digits. Lua's JSON library writes numbers with 14, so its clients would compare
/// and watch with rounded revisions.
pub const LONG_REVISION: u64 = 100_000_000_000_000;

/// The Unix time at which [`clock_revision`] is 0, in microseconds: the start of 2026 in UTC.
const EPOCH_MICROSECONDS: u64 = 1_767_225_600_000_000;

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
    fn byte_order_is_history_order() {
        let ordered =
            [Revision::new(0, 1), Revision::new(1, 0), Revision::new(1, 256), Revision::new(256, 0)];
        for pair in ordered.windows(2) {
            assert!(pair[0].to_bytes() < pair[1].to_bytes());
            assert_eq!(Revision::from_bytes(pair[0].to_bytes()), pair[0]);
        }
    }
}
