//! The rule that decides whether a row of `waits` passes. HashKV of long, compressible values has a higher
//! limit, because Kelson must decompress each row, whereas etcd reads plain values from a memory map. Sorts
//! by value and lists of old revisions have the same cost, so Kelson is at its weakest with such values.

use std::fmt;
use std::time::Duration;

/// The multiple of etcd's time that Kelson may take in most rows. Two runs of one server differ by less on a
/// quiet machine.
pub(super) const FACTOR_MAX: f64 = 1.25;
/// The time that Kelson may take in addition. It covers a slow fsync or a lost time slice in a short row.
const ALLOWANCE: Duration = Duration::from_millis(20);

/// One try of a row: the time that each server took.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Times {
    pub(super) kelson: Duration,
    pub(super) etcd: Duration,
}

impl Times {
    /// Whether Kelson took more than `factor_max` times etcd's time plus [`ALLOWANCE`].
    pub(super) fn misses(self, factor_max: f64) -> bool {
        self.kelson > self.etcd.mul_f64(factor_max) + ALLOWANCE
    }
}

/// The outcome of a row.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    /// The first try was within the limit.
    Passed,
    /// The first try missed the limit, and the second was within it.
    PassedSecondTry,
    /// No try was within the limit.
    Failed,
}

/// Returns the verdict on a row, and the try that decides it. `second` counts only if `first` misses the
/// limit.
pub(super) fn decide(first: Times, second: Option<Times>, factor_max: f64) -> (Verdict, Times) {
    match second {
        _ if !first.misses(factor_max) => (Verdict::Passed, first),
        Some(second) if !second.misses(factor_max) => (Verdict::PassedSecondTry, second),
        second => (Verdict::Failed, second.unwrap_or(first)),
    }
}

impl fmt::Display for Verdict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Passed => "ok",
            Self::PassedSecondTry => "ok (second try)",
            Self::Failed => "FAILED",
        })
    }
}

#[cfg(test)]
mod tests {
    use super::Verdict::{Failed, Passed, PassedSecondTry};
    use super::*;

    fn millis((kelson, etcd): (u64, u64)) -> Times {
        Times { kelson: Duration::from_millis(kelson), etcd: Duration::from_millis(etcd) }
    }

    #[test]
    fn a_row_fails_only_if_no_try_is_within_the_limit() {
        let table = [
            ((50, 100), None, Passed, (50, 100)),
            ((20, 0), None, Passed, (20, 0)),
            ((21, 0), None, Failed, (21, 0)),
            ((1270, 1000), None, Passed, (1270, 1000)),
            ((1271, 1000), Some((1271, 1000)), Failed, (1271, 1000)),
            ((900, 100), Some((145, 100)), PassedSecondTry, (145, 100)),
            ((900, 100), Some((900, 800)), PassedSecondTry, (900, 800)),
            ((900, 100), Some((146, 100)), Failed, (146, 100)),
            ((50, 100), Some((900, 100)), Passed, (50, 100)),
        ];
        for (first, second, verdict, shown) in table {
            let decided = decide(millis(first), second.map(millis), FACTOR_MAX);
            assert_eq!(decided, (verdict, millis(shown)), "{first:?}, then {second:?}");
        }
    }

    #[test]
    fn a_row_can_have_a_limit_of_its_own() {
        assert_eq!(decide(millis((520, 100)), None, 5.0).0, Passed);
        assert_eq!(decide(millis((521, 100)), None, 5.0).0, Failed);
    }
}
