//! [`Hold`]: the registration of a reader that pins a checkpoint, such as a snapshot for a peer, a backup or
//! a base.
//!
//! While a checkpoint is pinned, the database reuses none of the pages that later writes replace.

use std::io;
use std::sync::{Arc, Weak};

use kelson_storage::store::StoreReader;
use kelson_storage::tables::FileUsage;
use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;

/// The error of a reader that had to release its checkpoint.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the snapshot was given up, because the writes during it have left the member short of disk space")]
pub struct GivenUp;

impl From<GivenUp> for io::Error {
    fn from(error: GivenUp) -> Self {
        Self::other(error)
    }
}

/// Lets the member ask one reader to release its checkpoint. The registration ends with the last clone. The
/// default value is not registered, and is never given up.
#[derive(Clone, Default)]
pub struct Hold(Arc<CancellationToken>);

impl Hold {
    /// Checks that the reader may continue.
    ///
    /// # Errors
    /// The reader must release its checkpoint.
    pub fn check(&self) -> Result<(), GivenUp> {
        if self.0.is_cancelled() { Err(GivenUp) } else { Ok(()) }
    }

    /// Resolves when the reader must release its checkpoint.
    pub async fn given_up(&self) -> GivenUp {
        self.0.cancelled().await;
        GivenUp
    }
}

struct Holder {
    name: &'static str,
    token: Weak<CancellationToken>,
    /// The pinned file, with the least overhead and the least size that it has had since.
    baseline: FileUsage,
}

/// What the oldest reader costs. It includes the cost of the newer ones.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Pinned {
    /// Bytes that become free when the reader ends.
    pub(crate) bytes: u64,
    /// The part of `bytes` by which the database has grown on the disk since the reader began. Rows that a
    /// compaction deletes meanwhile do not count, because they took their space before.
    pub(crate) growth_bytes: u64,
}

/// Returns the cost of the readers with these `baselines`, oldest first, and lowers those to the database's
/// present `usage`.
fn cost<'a>(baselines: impl Iterator<Item = &'a mut FileUsage>, usage: FileUsage) -> Pinned {
    // After a rewrite or a received snapshot, a reader keeps the whole replaced file, and the new file is the
    // growth.
    let (mut replaced_bytes, mut current) = (0, None);
    for baseline in baselines {
        if baseline.file_id == usage.file_id {
            baseline.overhead_bytes = baseline.overhead_bytes.min(usage.overhead_bytes);
            baseline.disk_bytes = baseline.disk_bytes.min(usage.disk_bytes);
            current.get_or_insert(*baseline);
        } else {
            replaced_bytes = replaced_bytes.max(baseline.used_bytes);
        }
    }
    let since = current.unwrap_or(usage);
    let bytes = replaced_bytes + usage.overhead_bytes - since.overhead_bytes;
    let size_before = if replaced_bytes > 0 { 0 } else { since.disk_bytes };
    Pinned { bytes, growth_bytes: bytes.min(usage.disk_bytes - size_before) }
}

/// The holds of one member. There is at most one for each peer, each backup in flight, and the archive.
pub(crate) struct Holds {
    store: StoreReader,
    /// Oldest first.
    holders: Mutex<Vec<Holder>>,
}

impl Holds {
    pub(crate) fn new(store: StoreReader) -> Self {
        Self { store, holders: Mutex::default() }
    }

    /// Registers a reader that is about to pin the newest checkpoint. `name` describes it in the log.
    pub(crate) fn register(&self, name: &'static str) -> Hold {
        let (hold, baseline) = (Hold::default(), self.store.tables().file_usage());
        let token = Arc::downgrade(&hold.0);
        self.holders.lock().push(Holder { name, token, baseline });
        hold
    }

    /// Forgets the readers that have ended. Returns the cost of the others, given the database's present
    /// `usage`.
    pub(crate) fn pinned(&self, usage: FileUsage) -> Pinned {
        let mut holders = self.holders.lock();
        holders.retain(|holder| holder.token.strong_count() > 0);
        cost(holders.iter_mut().map(|holder| &mut holder.baseline), usage)
    }

    /// Returns the number of registered readers.
    pub(crate) fn count(&self) -> usize {
        self.holders.lock().len()
    }

    /// Asks the oldest reader to release its checkpoint. Returns its name, unless it has ended or was asked
    /// before.
    pub(crate) fn give_up_oldest(&self) -> Option<&'static str> {
        let holders = self.holders.lock();
        let oldest = holders.first()?;
        let token = oldest.token.upgrade().filter(|token| !token.is_cancelled())?;
        token.cancel();
        Some(oldest.name)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn usage([file_id, disk_bytes, overhead_bytes]: [u64; 3]) -> FileUsage {
        let mut usage = FileUsage::default();
        (usage.file_id, usage.overhead_bytes) = (file_id as usize, overhead_bytes);
        (usage.disk_bytes, usage.used_bytes) = (disk_bytes, disk_bytes);
        usage
    }

    #[test]
    fn a_reader_is_charged_only_for_the_growth_that_it_causes() {
        // The file, its size and its overhead; then the pinned bytes and the growth.
        for (now, expected, why) in [
            ([1, 200, 190], [180, 0], "a compaction"),
            ([1, 300, 10], [0, 0], "new keys"),
            ([1, 300, 290], [280, 100], "overwrites and compactions"),
            ([2, 20, 1], [200, 20], "a defragmentation"),
        ] {
            let pinned = cost([usage([1, 200, 10])].iter_mut(), usage(now));
            assert_eq!([pinned.bytes, pinned.growth_bytes], expected, "{why}");
        }
    }
}
