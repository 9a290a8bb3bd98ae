//! [`ArchiveMetrics`]: the state of a member's archiving, for `/metrics` and the status page.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// Failures in a row from which a task of the upkeep counts as failing.
const FAILING_FROM: u32 = 2;

/// A part of archiving that can fail by itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Task {
    SetUp,
    Begin,
    Upload,
    List,
    Base,
    Prune,
}

impl Task {
    /// The tasks whose failure need not age the newest restorable time, with their labels in the metrics.
    pub const UPKEEP: [(Self, &str); 3] =
        [(Self::List, "list"), (Self::Base, "base"), (Self::Prune, "prune")];

    /// Returns the words that follow "cannot".
    pub fn action(self) -> &'static str {
        match self {
            Self::SetUp => "set up the client",
            Self::Begin => "archive",
            Self::Upload => "upload a segment",
            Self::List => "list the archive",
            Self::Base => "archive a base",
            Self::Prune => "prune the archive",
        }
    }
}

/// The state of the archive as this member knows it. All is empty without `--archive-url`.
#[derive(Debug, Default)]
pub struct ArchiveMetrics {
    /// Requests to the archive that have failed, and bases that were given up.
    pub failures: AtomicU64,
    /// Gaps that this member has closed with a base.
    pub gaps: AtomicU64,
    /// Bytes of the segments that wait for their upload.
    pub queue_bytes: AtomicU64,
    progress: Mutex<Progress>,
    /// The failures of each task since it last worked, and the newest error.
    tasks: Mutex<BTreeMap<Task, (u32, String)>>,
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
            *progress = Progress { changed, newest_ms, error: None };
        }
    }

    pub(super) fn failed(&self, task: Task, error: &str) {
        let error = format!("cannot {}: {error}", task.action());
        self.failures.fetch_add(1, Ordering::Relaxed);
        self.progress.lock().error = Some(error.clone());
        let mut tasks = self.tasks.lock();
        let known = tasks.entry(task).or_default();
        *known = (known.0.saturating_add(1), error);
    }

    pub(super) fn works(&self, task: Task) {
        self.tasks.lock().remove(&task);
    }

    /// Returns the newest error of a task of [`Task::UPKEEP`], if that keeps failing.
    pub fn lasting_error(&self, task: Task) -> Option<String> {
        let tasks = self.tasks.lock();
        let (failures, error) = tasks.get(&task)?;
        (*failures >= FAILING_FROM).then(|| error.clone())
    }

    /// The newest restorable time, in Unix milliseconds.
    pub fn newest_ms(&self) -> Option<u64> {
        self.progress.lock().newest_ms
    }

    /// The last failure since that time advanced.
    pub fn error(&self) -> Option<String> {
        self.progress.lock().error.clone()
    }

    /// Returns the age of that time at the Unix time `now`, or without one the time since archiving began. A
    /// leader's clock that is ahead cannot keep it at 0. It is `None` if the member does not archive.
    pub fn age(&self, now: Duration) -> Option<Duration> {
        let progress = self.progress.lock();
        let by_clock = progress.newest_ms.map(|newest| now.saturating_sub(Duration::from_millis(newest)));
        Some(progress.changed?.elapsed().max(by_clock.unwrap_or_default()))
    }
}
