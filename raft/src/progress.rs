//! [`Progress`]: percent and remaining time of a long transfer, for the log. It reads no clock.

use std::time::Duration;

use tokio::time::Instant;

/// Time between two reports.
const REPORT_EVERY: Duration = Duration::from_secs(1);

/// The start of a transfer, and the time of its last report.
pub(crate) struct Progress {
    began: Instant,
    /// The amount that was already done at the start, which says nothing about the rate.
    done_before: u64,
    reported: Instant,
}

/// The state of an unfinished transfer.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Report {
    /// At most 99, because the total may be an estimate or still growing.
    pub(crate) percent: u64,
    /// At the average rate so far, rounded up to seconds; `None` without a rate or a total.
    time_left: Option<Duration>,
}

impl Progress {
    /// Starts to track a transfer of which `done` units are already complete.
    pub(crate) fn new(done: u64, now: Instant) -> Self {
        Self { began: now, done_before: done, reported: now }
    }

    /// Returns a report if one is due. A `total` of 0 means that it is unknown.
    pub(crate) fn report(&mut self, done: u64, total: u64, now: Instant) -> Option<Report> {
        if now < self.reported + REPORT_EVERY {
            return None;
        }
        self.reported = now;
        let percent = (u128::from(done) * 100).checked_div(total.into()).unwrap_or(0);
        let millis = (now - self.began).as_millis() * u128::from(total.saturating_sub(done));
        let millis = millis.checked_div(done.saturating_sub(self.done_before).into());
        let seconds = millis.and_then(|millis| u64::try_from(millis.div_ceil(1000)).ok());
        Some(Report {
            percent: percent.min(99) as u64,
            time_left: if total > 0 { seconds.map(Duration::from_secs) } else { None },
        })
    }
}

impl Report {
    /// Returns the remaining time as a log field.
    pub(crate) fn time_left(&self) -> String {
        self.time_left.map_or_else(|| "unknown".to_owned(), |left| format!("{}s", left.as_secs()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn the_estimate_follows_the_rate_since_the_start() {
        let start = Instant::now();
        let mut progress = Progress::new(100, start);
        let mut report = |done, total, seconds| {
            let report = progress.report(done, total, start + Duration::from_secs(seconds))?;
            Some((report.percent, report.time_left()))
        };
        assert_eq!(report(100, 1000, 0), None);
        assert_eq!(report(100, 1000, 1), Some((10, "unknown".into())));
        assert_eq!(report(400, 1000, 3), Some((40, "6s".into())));
        assert_eq!(report(410, 1000, 3), None);
        assert_eq!(report(1200, 1000, 4), Some((99, "0s".into())));
        assert_eq!(report(1300, 0, 5), Some((0, "unknown".into())));
    }
}
