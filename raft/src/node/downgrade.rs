//! [`LevelWatch`]: the task that logs changes of the feature level, and prepares this member's files for an
//! older release during a downgrade.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use kelson_storage::store::StoreReader;
use openraft::async_runtime::WatchReceiver;

use crate::state_machine::Raft;
use crate::state_machine::storage_thread::StorageThread;

/// Interval between two checks of the level.
const CHECK_EVERY: Duration = Duration::from_millis(250);

/// Follows the applied feature level.
pub(crate) struct LevelWatch {
    pub(crate) raft: Raft,
    pub(crate) store: StoreReader,
    pub(crate) storage: StorageThread,
    /// Set while a downgrade is enabled and this member's files hold only what its target level allows.
    pub(crate) is_ready: Arc<AtomicBool>,
}

impl LevelWatch {
    /// Runs until the node stops.
    pub(crate) async fn run(self) {
        let mut level = self.store.feature_level();
        // The log index that must be purged. An earlier process may have stopped before it purged.
        let mut target = None;
        loop {
            tokio::time::sleep(CHECK_EVERY).await;
            let before = std::mem::replace(&mut level, self.store.feature_level());
            if level != before {
                tracing::info!(
                    from = before.number(),
                    to = level.number(),
                    "updated the cluster's feature level"
                );
            }
            let is_held = self.store.downgrade_target() == Some(level);
            if !is_held || level != before {
                target = None;
                self.is_ready.store(false, Ordering::Relaxed);
            }
            if !is_held {
                continue;
            }
            // A command of a higher level that was in flight is rejected, but is still in the log.
            let first = target.or_else(|| self.store.applied().map(|at| at.index));
            target = first.max(self.store.newest_entry_above(level));
            let Some(is_ready) = self.purge(target.unwrap_or(0)).await else {
                return;
            };
            if !self.is_ready.swap(is_ready, Ordering::Relaxed) && is_ready {
                tracing::info!(
                    "target-version" = level.target_version(),
                    "The server is ready to downgrade"
                );
            }
        }
    }

    /// Takes the next step towards a durable checkpoint at `index` and a log without the entries up to it. Returns
    /// whether both are done, or `None` if the core has stopped.
    async fn purge(&self, index: u64) -> Option<bool> {
        let (snapshot, purged) = {
            let data = self.raft.data_metrics();
            let data = data.borrow_watched();
            (
                data.snapshot.map(|id| id.index()),
                data.purged.map(|id| id.index()),
            )
        };
        if snapshot < Some(index) {
            self.storage.checkpoint().await;
            self.raft.trigger().snapshot().await.ok()?;
        } else if purged < Some(index) {
            self.raft.trigger().purge_log(index).await.ok()?;
        }
        Some(purged >= Some(index))
    }
}
