//! [`DiskSpace`]: the size and the free space of a file system.

/// The size and the free space of a file system.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct DiskSpace {
    /// Bytes that this process can still write. They include the blocks that ext4 reserves for root, if the process may use those.
    pub free_bytes: u64,
    /// The size of the file system, in bytes.
    pub total_bytes: u64,
    /// The number of files that can still be created; `None` if the file system has no such limit.
    pub free_inodes: Option<u64>,
    /// The file system's device number, which shows whether two directories share their space.
    pub device: Option<u64>,
}

impl DiskSpace {
    /// Creates a measurement from these numbers of bytes.
    pub fn new(free_bytes: u64, total_bytes: u64) -> Self {
        Self {
            free_bytes,
            total_bytes,
            free_inodes: None,
            device: None,
        }
    }

    /// Returns the free bytes that a member needs to keep running while it refuses puts: for the writes in flight, for deletions
    /// and for a compaction.
    pub fn reserve_bytes(self) -> u64 {
        (self.total_bytes / 16).min(32 << 20)
    }

    /// Returns the free bytes below which space is short, and housekeeping is cut back. A quarter of the file system stays
    /// clear of the 15% at which the kubelet evicts pods.
    pub fn margin_bytes(self) -> u64 {
        self.total_bytes / 4
    }

    /// Returns the free share in thousandths, or 1,000 if the file system reports no size.
    pub fn free_permille(self) -> u64 {
        let share = (u128::from(self.free_bytes) * 1000).checked_div(self.total_bytes.into());
        share
            .and_then(|share| u64::try_from(share).ok())
            .map_or(1000, |share| share.min(1000))
    }
}
