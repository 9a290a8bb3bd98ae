//! [`ProgressLog`]: logs the progress of opening a large database, so that an operator can tell a long start
//! from a hung one.

use std::cell::Cell;
use std::time::Duration;

use kelson_storage::store::OpeningProgress;
use tokio::time::Instant;

/// Interval between two log lines. A shorter start logs none.
const LOG_EVERY: Duration = Duration::from_secs(5);

/// The schedule of the log lines.
pub(super) struct ProgressLog {
    began: Instant,
    next: Cell<Instant>,
}

impl ProgressLog {
    /// Returns the log of a start that `began` then.
    pub(super) fn new(began: Instant) -> Self {
        let next = Cell::new(began + LOG_EVERY);
        Self { began, next }
    }

    /// Logs `progress` if a line is due.
    pub(super) fn observe(&self, progress: OpeningProgress) {
        let now = Instant::now();
        if self.take_due(now) {
            tracing::info!(
                stage = progress.stage,
                done = progress.done,
                percent = progress.percent,
                elapsed = ?(now - self.began),
                "still opening the database"
            );
        }
    }

    /// Returns whether a line is due at `now`, and schedules the next one if so.
    fn take_due(&self, now: Instant) -> bool {
        let is_due = now >= self.next.get();
        if is_due {
            self.next.set(now + LOG_EVERY);
        }
        is_due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_is_due_five_seconds_after_the_start_and_after_the_previous_line() {
        let began = Instant::now();
        let log = ProgressLog::new(began);
        let is_due = |seconds: &u64| log.take_due(began + Duration::from_secs(*seconds));
        assert_eq!(Vec::from_iter([0, 4, 5, 9, 30, 31, 35].into_iter().filter(is_due)), [5, 30, 35]);
    }
}
