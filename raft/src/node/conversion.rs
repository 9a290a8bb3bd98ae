//! [`Conversion`]: the task that brings the database and the log into the member's encoding, after an
//! upgrade, an adoption, or a change of the flags or keys.

use std::time::Duration;

use kelson_storage::background::Backoff;
use kelson_storage::encoding::KeyId;
use kelson_storage::store::StoreReader;
use tokio::time::Instant;

use super::Node;
use super::purge::purge_through;
use crate::log::LogStorage;
use crate::state_machine::Raft;
use crate::state_machine::storage_thread::StorageThread;

/// Interval between two checks of the encoding.
const CHECK_EVERY: Duration = Duration::from_millis(500);

/// How a member stores its data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StorageStatus {
    /// Bytes that the database file takes on the disk.
    pub disk_bytes: u64,
    /// Whether new rows are compressed.
    pub compresses: bool,
    /// The key that encrypts new data; `None` if that is stored as plaintext.
    pub key: Option<KeyId>,
    /// Whether the database or the log has yet to be converted to these settings.
    pub is_converting: bool,
}

impl Node {
    /// Returns how this member stores its data. It performs no I/O.
    pub fn storage_status(&self) -> StorageStatus {
        let database = self.reader().tables().encoding_state();
        StorageStatus {
            disk_bytes: database.disk_bytes,
            compresses: database.compresses,
            key: self.inner.key,
            is_converting: database.needs_rewrite || self.inner.log.stale_until().is_some(),
        }
    }
}

/// Rewrites the database and purges the log while they are in another encoding.
pub(super) struct Conversion {
    pub(super) raft: Raft,
    pub(super) store: StoreReader,
    pub(super) storage: StorageThread,
    pub(super) log: LogStorage,
    pub(super) key: Option<KeyId>,
}

impl Conversion {
    /// Runs until the node stops.
    pub(super) async fn run(self) {
        let (mut began, mut backoff) = (None, Backoff::default());
        loop {
            tokio::time::sleep(CHECK_EVERY).await;
            let (database, stale_until) = (self.store.tables().encoding_state(), self.log.stale_until());
            let key = || self.key.map_or("none".to_owned(), |key| key.to_string());
            let compression = database.compresses;
            if !database.needs_rewrite {
                backoff = Backoff::default();
            }
            if !database.needs_rewrite && stale_until.is_none() {
                if let Some(took) = began.take().map(|began: Instant| began.elapsed()) {
                    tracing::info!(compression, "encryption-key" = key(), ?took, "converted the stored data");
                }
                continue;
            }
            began.get_or_insert_with(|| {
                tracing::info!(compression, "encryption-key" = key(), "converting the stored data");
                Instant::now()
            });
            let step = self.advance(database.needs_rewrite, stale_until, &mut backoff);
            if step.await.is_none() {
                return;
            }
        }
    }

    /// Takes the next step. Returns `None` if the node is stopping.
    async fn advance(
        &self,
        needs_rewrite: bool,
        stale_until: Option<u64>,
        backoff: &mut Backoff,
    ) -> Option<()> {
        // Entries that are not applied yet must stay in the log.
        let applied = self.store.applied().map(|at| at.index);
        if let Some(index) = stale_until.filter(|index| Some(*index) <= applied) {
            purge_through(&self.raft, &self.storage, index).await?;
        }
        if !needs_rewrite {
            return Some(());
        }
        let before = self.storage.rewrite_headroom(&self.store).await;
        if backoff.is_due(before, Instant::now().into_std()) {
            let Err(error) = self.storage.rewrite(None).await? else {
                return Some(());
            };
            let after = self.storage.rewrite_headroom(&self.store).await;
            let pause = backoff.record_failure(before, after, Instant::now().into_std());
            tracing::warn!(error, "retry-within" = ?pause, "cannot convert the database");
        }
        // An attempt is expensive and no caller waits for it, so the backoff is checked only this often.
        tokio::time::sleep(Backoff::PAUSE_MIN).await;
        Some(())
    }
}
