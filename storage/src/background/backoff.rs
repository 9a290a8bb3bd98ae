//! [`Backoff`]: decides when a conversion of the database is tried again.
//!
//! An attempt that is refused for lack of space reads every row. So it is repeated early only if the
//! [headroom](crate::tables::Tables::rewrite_headroom) has grown. The headroom misses some repairs, such as
//! freed inodes, so an attempt also follows after a pause that doubles with each failure.

use std::time::{Duration, Instant};

/// Most time between two attempts. It bounds the delay after a repair that the headroom does not show.
const PAUSE_MAX: Duration = Duration::from_secs(600);

/// The failures of a conversion so far. The default has none.
#[derive(Default)]
pub struct Backoff {
    last: Option<Failure>,
}

#[derive(Clone, Copy)]
struct Failure {
    at: Instant,
    pause: Duration,
    headroom: u64,
}

impl Backoff {
    /// Pause after the first failure, and between two checks of the headroom.
    pub const PAUSE_MIN: Duration = Duration::from_secs(30);

    /// Whether an attempt is due at `now`, with `headroom` bytes.
    pub fn is_due(&self, headroom: u64, now: Instant) -> bool {
        self.last.is_none_or(|last| headroom > last.headroom || now - last.at >= last.pause)
    }

    /// Records an attempt that has failed at `now`, with the headroom `before` and `after` it. Returns the
    /// time after which the next one is due whatever the headroom is.
    pub fn record_failure(&mut self, before: u64, after: u64, now: Instant) -> Duration {
        let pause = self.last.map_or(Self::PAUSE_MIN, |last| PAUSE_MAX.min(last.pause * 2));
        self.last = Some(Failure {
            at: now,
            pause,
            // Space that was freed during the attempt may have come too late for it, and space that was taken
            // may have made it fail.
            headroom: before.min(after),
        });
        pause
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::background::test_start;

    #[test]
    fn without_more_headroom_the_pause_doubles_up_to_its_limit() {
        let (mut backoff, mut now) = (Backoff::default(), test_start());
        for seconds in [30, 60, 120, 240, 480, 600, 600] {
            assert!(backoff.is_due(0, now));
            let pause = backoff.record_failure(100, 100, now);
            assert_eq!(pause.as_secs(), seconds);
            now += pause;
            assert!(!backoff.is_due(100, now - Duration::from_secs(1)));
        }
    }

    #[test]
    fn more_headroom_ends_the_pause_also_if_it_changed_during_the_attempt() {
        let now = test_start();
        for (before, after) in [(100, 100), (100, 101), (101, 100)] {
            let mut backoff = Backoff::default();
            backoff.record_failure(before, after, now);
            assert_eq!([99, 100, 101].map(|headroom| backoff.is_due(headroom, now)), [false, false, true]);
        }
    }
}
