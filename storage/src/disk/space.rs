//! [`DiskSpace`]: the size and the free space of a file system.

/// The size and the free space of a file system.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct DiskSpace {
    /// Bytes that an unprivileged process may still write.
    pub free_bytes: u64,
    /// The size of the file system, in bytes.
    pub total_bytes: u64,
}

impl DiskSpace {
    /// Creates a measurement from these numbers of bytes.
    pub fn new(free_bytes: u64, total_bytes: u64) -> Self {
        Self {
            free_bytes,
            total_bytes,
        }
    }

    /// Returns the free share in thousandths, or 1,000 if the file system reports no size.
    pub fn free_permille(self) -> u64 {
        let share = (u128::from(self.free_bytes) * 1000).checked_div(self.total_bytes.into());
        share
            .and_then(|share| u64::try_from(share).ok())
            .map_or(1000, |share| share.min(1000))
    }
}
