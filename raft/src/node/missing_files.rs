//! [`FileCheck`]: notices that the database or a segment of the log was deleted, moved or replaced under the
//! running member.
//!
//! Writes to such a file still succeed, but the next start would not find them. So the log thread writes
//! nothing more, and the member counts as one whose WAL has stalled: it acknowledges no entry, casts no vote,
//! and gives up the leadership if another member can take it. The member does not exit, because its open
//! files may be the last copy of the data. It resumes if the same files return.
//!
//! An old segment whose entries a durable checkpoint covers is not missed, because the next start does not
//! need it.

use std::path::PathBuf;
use std::time::Duration;

use kelson_storage::store::StoreReader;
use tokio::time::Instant;

use super::Node;
use crate::log::LogStorage;
use crate::state_machine::storage_thread::StorageThread;

/// Least time between two checks. A file must be missing at two in a row, so that a passing error of the file
/// system has no effect.
const CHECK_EVERY: Duration = Duration::from_millis(900);

/// Longest wait for a step of the storage thread, which may be replacing the database itself.
const STEP_WAIT_MAX: Duration = Duration::from_millis(500);

impl Node {
    /// Returns a file of this member's data that was deleted, moved or replaced. The member logs no write
    /// meanwhile.
    pub fn missing_file(&self) -> Option<PathBuf> {
        self.inner.log.disk().missing_file()
    }
}

/// The result of one check.
#[derive(Default)]
pub(super) enum Finding {
    /// No check was due, or it could not tell.
    #[default]
    Unknown,
    AllPresent,
    Missing(PathBuf),
}

/// The state of the periodic check.
pub(super) struct FileCheck {
    log: LogStorage,
    store: StoreReader,
    storage: StorageThread,
    due: Instant,
    was_missing: bool,
}

impl FileCheck {
    pub(super) fn new(log: LogStorage, store: StoreReader, storage: StorageThread) -> Self {
        Self { log, store, storage, due: Instant::now(), was_missing: false }
    }

    /// Returns the next check, which may block on the disk. It does nothing unless one is due.
    pub(super) fn next(&mut self) -> impl FnOnce() -> Finding + Send + use<> {
        let parts = (Instant::now() >= self.due).then(|| {
            self.due = Instant::now() + CHECK_EVERY;
            (self.log.clone(), self.store.clone(), self.storage.clone())
        });
        move || parts.map_or(Finding::Unknown, |(log, store, storage)| check(&log, &store, &storage))
    }

    /// Stops or resumes the log according to the `finding` of a check.
    pub(super) fn record(&mut self, finding: Finding) {
        let disk = self.log.disk();
        let is_stopped = disk.missing_file().is_some();
        match finding {
            Finding::Unknown => {}
            Finding::AllPresent => {
                self.was_missing = false;
                if is_stopped {
                    tracing::info!("the member has the files that it needs again, accepting writes");
                    disk.set_missing_file(None);
                }
            }
            Finding::Missing(path) => {
                if self.was_missing && !is_stopped {
                    tracing::error!(
                        path = %path.display(),
                        "a file of this member was deleted, moved or replaced, refusing writes; this process may have the last \
                         copy of the data, so save a snapshot before you stop it; see docs/recovery/member-down.md#files-were-deleted"
                    );
                    disk.set_missing_file(Some(path));
                }
                self.was_missing = true;
            }
        }
    }
}

fn check(log: &LogStorage, store: &StoreReader, storage: &StorageThread) -> Finding {
    if let Some(segment) = log.missing_file() {
        return Finding::Missing(segment);
    }
    let of_database = || {
        let tables = store.tables();
        match tables.is_file_missing() {
            true => Finding::Missing(tables.path().to_owned()),
            false => Finding::AllPresent,
        }
    };
    match of_database() {
        Finding::Missing(_) => storage.between_steps(STEP_WAIT_MAX, of_database).unwrap_or_default(),
        finding => finding,
    }
}
