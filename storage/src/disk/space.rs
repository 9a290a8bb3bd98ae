//! [`DiskSpace`]: the size and the free space of a file system, and every threshold below which its free
//! space counts as short.
//!
//! `docs/internals/space.md` describes what happens at each.

use crate::limits::WAL_SEGMENT_BYTES;

/// The size and the free space of a file system.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DiskSpace {
    /// Bytes that this process can still write. They include the blocks that ext4 reserves for root, if the
    /// process may use those.
    pub free_bytes: u64,
    /// The size of the file system, in bytes.
    pub total_bytes: u64,
    /// The number of files that can still be created; `None` if the file system has no such limit.
    pub free_inodes: Option<u64>,
    /// The file system's device number, which shows whether two directories share their space.
    pub device: Option<u64>,
}

impl DiskSpace {
    /// Free bytes of a quorum below which puts are paced. No cluster is fast enough to need that with more.
    pub const PACED_BELOW_BYTES: u64 = 2 << 30;

    /// Free bytes below which the status page reports a critical problem, because the next WAL segment may
    /// not fit.
    pub const CRITICAL_BYTES: u64 = WAL_SEGMENT_BYTES;

    /// Creates a measurement from these numbers of bytes.
    pub fn new(free_bytes: u64, total_bytes: u64) -> Self {
        Self {
            free_bytes,
            total_bytes,
            free_inodes: None,
            device: None,
        }
    }

    /// Returns the free bytes that a member needs to keep running while it refuses puts: for the writes in
    /// flight, for deletions and for a compaction.
    pub fn reserve_bytes(self) -> u64 {
        (self.total_bytes / 16).min(32 << 20)
    }

    /// Returns the free bytes below which space is short, and housekeeping is cut back. A quarter of the file
    /// system stays clear of the 15% at which the kubelet evicts pods.
    pub fn margin_bytes(self) -> u64 {
        self.total_bytes / 4
    }

    /// Returns the part of the reserve that not even a spare segment or a received snapshot may take. The
    /// database and the member's small files need it to keep the member running.
    pub fn last_reserve_bytes(self) -> u64 {
        self.reserve_bytes() / 4
    }

    /// Returns the free bytes that a rewrite of the database leaves to the WAL and to the writes during it.
    pub(crate) fn rewrite_reserve_bytes(self) -> u64 {
        (self.total_bytes / 10).min(256 << 20)
    }

    /// Returns the free bytes that backups and archives leave on a file system that also holds the member's
    /// data.
    pub fn backup_margin_bytes(self) -> u64 {
        self.margin_bytes().min(1 << 30)
    }

    /// Returns the free bytes below which the status page warns: 10%, but at least four WAL segments, and at
    /// most five times the default quota. `deploy/prometheus/kelson.rules.yaml` has the same formula.
    pub fn warning_bytes(self) -> u64 {
        (self.total_bytes / 10).clamp(4 * WAL_SEGMENT_BYTES, 10 << 30)
    }

    /// Returns the free share in thousandths, or 1,000 if the file system reports no size.
    pub fn free_permille(self) -> u64 {
        let share = (u128::from(self.free_bytes) * 1000).checked_div(self.total_bytes.into());
        share
            .and_then(|share| u64::try_from(share).ok())
            .map_or(1000, |share| share.min(1000))
    }
}
