//! [`Replay`]: logs which entries a start applies again, because the database had not saved them.

use kelson_storage::revision::LogPosition;
use kelson_storage::store::Store;
use kelson_storage::wal::Recovered;
use tokio::sync::watch;
use tokio::time::Instant;

/// The entries after the checkpoint.
pub(in crate::node) struct Replay {
    first: u64,
    last: u64,
    revision: u64,
    began: Instant,
}

impl Replay {
    /// Logs what will be replayed; `None` if the database has every entry, as after a graceful shutdown.
    pub(crate) fn announce(recovered: &Recovered, store: &Store) -> Option<Self> {
        let first = store.applied().map_or(0, |applied| applied.index + 1);
        // Entry 0 is the founding membership, which a new member has just written.
        let last = recovered.last?.index;
        if last == 0 || last < first {
            return None;
        }
        let revision = store.reader().revision();
        tracing::info!(
            "first-index" = first,
            "last-index" = last,
            "commit-index" = recovered.committed.map(|committed| committed.index),
            "checkpoint-revision" = revision,
            "replaying the log entries after the last checkpoint"
        );
        Some(Self { first, last, revision, began: Instant::now() })
    }

    /// Logs the end of the replay. Entries beyond the commit index wait for a leader, which may replace them.
    pub(crate) async fn report(self, mut applied: watch::Receiver<(Option<LogPosition>, u64)>) {
        let reached = applied.wait_for(|(at, _)| at.is_some_and(|at| at.index >= self.last));
        if let Ok(revision) = reached.await.map(|applied| applied.1) {
            tracing::info!(
                entries = self.last + 1 - self.first,
                "from-revision" = self.revision,
                "to-revision" = revision,
                took = ?self.began.elapsed(),
                "replayed the log"
            );
        }
    }
}
