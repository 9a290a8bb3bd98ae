//! Compaction and space reclamation on request: the storage thread's part of a physical Compact and of
//! Defragment.
//!
//! The storage thread normally spreads a compaction and the hole punching after it over many seconds, to
//! protect write latency. While a caller waits here, it does the same work without pauses.

use kelson_storage::background::Progress;

use super::{Shared, StorageThread};

/// Most durable checkpoints that one call forces after the last delete. redb needs 3 to free the deleted
/// pages; the bound keeps later compactions from prolonging the call.
const FREEING_CHECKPOINTS_MAX: usize = 3;

/// Suspends the storage thread's pacing until it is dropped.
struct Unpaced<'a>(&'a Shared);

impl<'a> Unpaced<'a> {
    fn new(shared: &'a Shared) -> Self {
        shared.inbox.lock().reclaims += 1;
        Self(shared)
    }
}

impl Drop for Unpaced<'_> {
    fn drop(&mut self) {
        self.0.inbox.lock().reclaims -= 1;
    }
}

impl StorageThread {
    /// Waits until the compaction at revision `target` has deleted its rows, and a checkpoint has made that
    /// durable. Returns `None` if the thread ends first. Cancel safe: the work then continues at its normal
    /// pace.
    pub(crate) async fn finish_compaction(&self, target: u64) -> Option<()> {
        let _unpaced = Unpaced::new(&self.shared);
        self.step_now();
        self.wait_until(|progress| progress.finished >= Some(target)).await?;
        self.checkpoint_unless_ended().await
    }

    /// Waits until the compaction at revision `target` has deleted its rows, and then rewrites the database.
    /// If that is abandoned, it falls back to [`StorageThread::reclaim`]. Returns `None` if the thread ends
    /// first. Cancel safe.
    pub(crate) async fn defragment(&self, target: Option<u64>) -> Option<()> {
        let _unpaced = Unpaced::new(&self.shared);
        let rewritten = self.rewrite(target);
        self.checkpoint_unless_ended().await?;
        if let Err(error) = rewritten.await? {
            tracing::warn!(error, "cannot rewrite the database; returning only its free pages");
            return self.reclaim(None).await;
        }
        Some(())
    }

    /// Waits until the compaction at revision `target` has deleted its rows, their pages are free, and the
    /// holes planned for them are punched. Returns `None` if the thread ends first. Cancel safe: the work
    /// then continues at its normal pace.
    pub(crate) async fn reclaim(&self, target: Option<u64>) -> Option<()> {
        let _unpaced = Unpaced::new(&self.shared);
        // Wakes the thread, and brings the progress up to date if a snapshot has replaced the database.
        self.checkpoint_unless_ended().await?;
        self.wait_until(|progress| progress.finished >= target).await?;
        for _ in 0..FREEING_CHECKPOINTS_MAX {
            if !self.progress.borrow().needs_checkpoints {
                break;
            }
            self.checkpoint_unless_ended().await?;
        }
        self.wait_until(|progress| !progress.has_holes_to_punch).await
    }

    /// Waits for a durable checkpoint. Returns `None` if the thread has ended, in which case none will come.
    async fn checkpoint_unless_ended(&self) -> Option<()> {
        tokio::select! {
            biased;
            ended = self.wait_until(|_| false) => ended,
            _ = self.checkpoint() => Some(()),
        }
    }

    /// Waits until the progress satisfies `is_reached`. Returns `None` if the thread ends first.
    pub(super) async fn wait_until(&self, is_reached: impl FnMut(&Progress) -> bool) -> Option<()> {
        let mut progress = self.progress.clone();
        progress.wait_for(is_reached).await.ok().map(drop)
    }
}

#[cfg(test)]
mod tests;
