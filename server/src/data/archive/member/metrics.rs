//! [`ArchiveMetrics`]: the state of a member's archiving, for `/metrics` and the status page.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// The state of the archive as this member knows it. All is empty without `--archive-url`.
#[derive(Debug, Default)]
pub(crate) struct ArchiveMetrics {
    /// Requests to the archive that have failed, and bases that were given up.
    pub failures: AtomicU64,
    /// Gaps that this member has closed with a base.
    pub gaps: AtomicU64,
    /// Bytes of the segments that wait for their upload.
    pub queue_bytes: AtomicU64,
    progress: Mutex<Progress>,
}

#[derive(Clone, Debug, Default)]
struct Progress {
    /// When `newest_ms` last changed, or archiving began.
    changed: Option<Instant>,
    newest_ms: Option<u64>,
    error: Option<String>,
}

impl ArchiveMetrics {
    pub(super) fn begin(&self) {
        self.progress.lock().changed = Some(Instant::now());
    }

    pub(super) fn restorable_until(&self, time_ms: u64) {
        // The time at which a segment ends is the first that it does not cover.
        let newest_ms = Some(time_ms.saturating_sub(1));
        let mut progress = self.progress.lock();
        if progress.newest_ms != newest_ms {
            let changed = Some(Instant::now());
            *progress = Progress {
                changed,
                newest_ms,
                error: None,
            };
        }
    }

    pub(super) fn failed(&self, error: String) {
        self.failures.fetch_add(1, Ordering::Relaxed);
        self.progress.lock().error = Some(error);
    }

    /// The newest restorable time, in Unix milliseconds.
    pub(crate) fn newest_ms(&self) -> Option<u64> {
        self.progress.lock().newest_ms
    }

    /// The last failure since that time advanced.
    pub(crate) fn error(&self) -> Option<String> {
        self.progress.lock().error.clone()
    }

    /// Returns the age of that time at the Unix time `now`, or without one the time since archiving began. A leader's clock
    /// that is ahead cannot keep it at 0. It is `None` if the member does not archive.
    pub(crate) fn age(&self, now: Duration) -> Option<Duration> {
        let progress = self.progress.lock();
        let by_clock = progress
            .newest_ms
            .map(|newest| now.saturating_sub(Duration::from_millis(newest)));
        Some(progress.changed?.elapsed().max(by_clock.unwrap_or_default()))
    }
}
