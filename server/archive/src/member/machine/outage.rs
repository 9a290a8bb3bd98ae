//! [`Outage`]: for how long the bucket has been keeping the segments waiting, so that a shutdown need not
//! find that out again. Only the uploads count, and the listings that must precede them.

use std::time::Duration;

use tokio::time::Instant;

#[derive(Default)]
pub(super) struct Outage {
    /// The first failure since the last success.
    failing_since: Option<Instant>,
    /// Since when a request has made no progress.
    silent_since: Option<Instant>,
}

impl Outage {
    /// Records whether a request is in flight at `now`.
    pub(super) fn observe(&mut self, now: Instant, is_waiting: bool) {
        self.silent_since = is_waiting.then(|| self.silent_since.unwrap_or(now));
    }

    /// Records that the bucket has taken bytes. That ends no failure, because one that is full takes them
    /// too.
    pub(super) fn advance(&mut self) {
        self.silent_since = None;
    }

    /// Records the end of a request.
    pub(super) fn finish(&mut self, now: Instant, has_succeeded: bool) {
        self.silent_since = None;
        self.failing_since = (!has_succeeded).then(|| self.failing_since.unwrap_or(now));
    }

    /// Counts a silence that has lasted for `time` as the first failure, and returns whether it has done so.
    pub(super) fn fail_if_silent(&mut self, now: Instant, time: Duration) -> bool {
        let fails = self.failing_since.is_none() && self.is_silent_for(now, time);
        if fails {
            self.failing_since = self.silent_since;
        }
        fails
    }

    pub(super) fn is_failing(&self) -> bool {
        self.failing_since.is_some()
    }

    pub(super) fn has_failed_for(&self, now: Instant, time: Duration) -> bool {
        self.failing_since.is_some_and(|since| now >= since + time)
    }

    pub(super) fn is_silent_for(&self, now: Instant, time: Duration) -> bool {
        self.silent_since.is_some_and(|since| now >= since + time)
    }
}
