//! Old files of the log that are corrupt or cannot be read.
//!
//! If a durable checkpoint covers such a file, only a lagging follower could need its entries. The member
//! has reported itself healthy by then, so an exit could coincide with the restart of the next member, and
//! cost the quorum. Instead it gives up that file and the older ones, and the follower gets a snapshot:
//!
//! 1. A read of those entries for replication returns none, because openraft stops at any error of the log.
//! 2. The follower's replication stream ends (`replication/append.rs`), because openraft does not purge the
//!    entries that an open stream needs.
//! 3. The entries are purged (`node/purge.rs`), after which openraft sends a snapshot.

use std::sync::atomic::Ordering;

use kelson_storage::wal::BadSegment;

use super::{LogStorage, Shared};

impl Shared {
    /// Gives up the entries of the `bad` segment and of the older ones, if a durable checkpoint covers them.
    /// Returns whether it does.
    pub(super) fn give_up(&self, bad: &BadSegment) -> bool {
        let Some(index) = bad.covered_at.filter(|index| Some(*index) <= self.watermarks.durable()) else {
            return false;
        };
        if self.unreadable_until.fetch_max(index, Ordering::Relaxed) < index {
            tracing::error!(
                error = %bad.fault,
                purge_index = index,
                "an old WAL file is unreadable; the database has all of its entries, so it is purged; check the disk"
            );
            self.found_unreadable.notify_one();
        }
        true
    }
}

impl LogStorage {
    /// Returns the index up to which the log must be purged, because an old file is unreadable.
    pub(crate) fn unreadable_until(&self) -> Option<u64> {
        Some(self.shared.unreadable_until.load(Ordering::Relaxed)).filter(|index| *index > 0)
    }

    /// Whether the entry at `index` was given up, because its file or a later one is unreadable.
    pub(crate) fn has_given_up(&self, index: u64) -> bool {
        Some(index) <= self.unreadable_until()
    }

    /// Resolves once [`Self::unreadable_until`] has risen. Only one task may wait for that.
    pub(crate) async fn found_unreadable(&self) {
        self.shared.found_unreadable.notified().await;
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::FileExt;

    use bytes::Bytes;
    use futures::FutureExt;
    use kelson_storage::revision::LogPosition;
    use kelson_storage::wal::WalEntry;
    use openraft::RaftLogReader;

    use super::*;
    use crate::log::tests::{CACHE_BYTES, open};
    use crate::runtime::executor::Executor;

    #[tokio::test]
    async fn a_read_of_a_corrupt_file_fails_only_if_recovery_needs_that_file() {
        // Each file takes one entry, and the third is being written.
        for (file, checkpoint, is_given_up) in [(2, 1, true), (2, 0, false), (3, 2, false)] {
            let scratch = tempfile::tempdir().unwrap();
            let (mut wal, _) = open(scratch.path(), true);
            for index in 0..3 {
                let position = LogPosition { term: 1, index };
                wal.append(&WalEntry { position, payload: Bytes::from(vec![7; 600_000]) }).unwrap();
            }
            wal.flush(true).unwrap();
            drop(wal);
            let (wal, recovered) = open(scratch.path(), false);
            let mut log = LogStorage::over(1, &wal, &recovered, CACHE_BYTES, &Executor::default()).unwrap();
            log.watermarks().restored(checkpoint);
            let path = scratch.path().join(format!("{file:016x}.wal"));
            std::fs::File::options().write(true).open(path).unwrap().write_all_at(&[0], 20_000).unwrap();

            let index = file - 1;
            match log.limited_get_log_entries(index, index + 1).await {
                Ok(entries) => assert!(is_given_up && entries.is_empty()),
                Err(error) => assert!(!is_given_up && error.to_string().contains("damaged"), "{error}"),
            }
            assert_eq!(log.unreadable_until(), is_given_up.then_some(index));
            assert_eq!(log.found_unreadable().now_or_never().is_some(), is_given_up);
        }
    }
}
