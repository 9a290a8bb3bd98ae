//! [`DiskSpace`]: the one measurement of a file system's free space, and every threshold below which that
//! counts as short.
//!
//! Some file systems report a size of 0 and no free space, such as ramfs, a tmpfs without a limit, and some
//! FUSE and network file systems. They have no [`DiskSpace`], so nothing is refused or given up on them in
//! advance.
//!
//! | threshold | free space | below it |
//! |---|---|---|
//! | pacing | 2 GiB, on a quorum of members | Writes are rate-limited. |
//! | margin | 25% | The log and readers may keep only a third of the remaining free space. |
//! | backup margin | 25%, at most 1 GiB | Backups and archives on the member's own volume fail. |
//! | warning | 10%, from 256 MiB to 10 GiB | The status page reports a problem. |
//! | rewrite reserve | 10%, at most 256 MiB | A rewrite is abandoned. |
//! | reserve | 1/16, at most 32 MiB | Puts are refused, and an index file is abandoned. |
//! | last reserve | a quarter of the reserve | No spare segment is made, and no snapshot is received. |
//! | start reserve | 256 KiB | A compaction uses free pages, or deletes the index file and waits. |

use std::io;
use std::path::Path;

use super::Disk;
use crate::limits::WAL_SEGMENT_BYTES;

/// Free inodes that spare segments leave to the files that the member replaces atomically.
const INODES_LEFT: u64 = 4;

/// The numbers that a file system reports, which may be meaningless. Only this module can read them.
pub struct SpaceReport(DiskSpace);

impl From<DiskSpace> for SpaceReport {
    fn from(numbers: DiskSpace) -> Self {
        Self(numbers)
    }
}

impl SpaceReport {
    fn known(&self) -> Option<DiskSpace> {
        (self.0.total_bytes > 0).then_some(self.0)
    }

    /// Whether a spare WAL segment of `bytes` fits. A spare can wait, whereas the database and the member's
    /// small files need the last space to keep the member running.
    pub(crate) fn has_room_for_spare(&self, bytes: u64) -> bool {
        let has_bytes = |space: DiskSpace| space.free_bytes >= bytes + space.last_reserve_bytes();
        // A file system without a size can still limit the number of files.
        self.known().is_none_or(has_bytes) && self.0.free_inodes.is_none_or(|free| free > INODES_LEFT)
    }
}

/// The size and the free space of a file system.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DiskSpace {
    /// Bytes that this process can still write. They include the blocks that ext4 reserves for root, if the
    /// process may use those.
    pub free_bytes: u64,
    /// Bytes that a user without privileges can still write, as `df` shows them.
    pub unprivileged_bytes: u64,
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

    /// Free bytes that background work leaves on a volume of any size, so that the member can start: for the
    /// small files that a start replaces, and for a commit without rows.
    pub(crate) const START_BYTES: u64 = 256 * 1024;

    /// Creates a measurement from these numbers of bytes.
    pub fn new(free_bytes: u64, total_bytes: u64) -> Self {
        Self { free_bytes, unprivileged_bytes: free_bytes, total_bytes, free_inodes: None, device: None }
    }

    /// Measures the file system that holds `path`. Returns `None` if that reports no size.
    ///
    /// # Errors
    /// The system call has failed, or `disk` cannot tell.
    pub fn measure(disk: &dyn Disk, path: &Path) -> io::Result<Option<Self>> {
        Ok(disk.space(path)?.known())
    }

    /// Like [`DiskSpace::measure`], but also returns `None` if the measurement fails.
    pub fn of(disk: &dyn Disk, path: &Path) -> Option<Self> {
        Self::measure(disk, path).ok().flatten()
    }

    /// Whether less than the [reserve](Self::reserve_bytes) is free.
    pub fn is_below_reserve(self) -> bool {
        self.free_bytes < self.reserve_bytes()
    }

    /// Whether less than the last reserve is free, so that the member is about to stop.
    pub fn is_below_last_reserve(self) -> bool {
        self.free_bytes < self.last_reserve_bytes()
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

    /// Returns the bytes that one step of background work may take, if `promised_bytes` are about to be
    /// written anyway. That is half of what a start does not need, because the WAL and other programs take
    /// space during the step.
    pub(crate) fn background_bytes(self, promised_bytes: u64) -> u64 {
        self.free_bytes.saturating_sub(Self::START_BYTES + promised_bytes) / 2
    }

    /// Returns the free bytes that a rewrite of the database leaves to the WAL and to the writes during it.
    pub(crate) fn rewrite_reserve_bytes(self) -> u64 {
        (self.total_bytes / 10).min(256 << 20)
    }

    /// Whether so little is free that a replaced file must be freed without pauses. A copy is abandoned at
    /// the rewrite reserve, and the next commit can be larger than what one step frees.
    pub(crate) fn is_near_rewrite_reserve(self) -> bool {
        self.free_bytes < 2 * self.rewrite_reserve_bytes()
    }

    /// Returns the most bytes of a temporary, unpacked copy of a backup. That is half of the free space,
    /// because a restore needs the other half for its result. Returns `None` if nothing seems to be free:
    /// some network file systems always report that, and on a disk that is really full the first write fails.
    pub fn unpacked_bytes_max(self) -> Option<u64> {
        (self.free_bytes > 0).then_some(self.free_bytes / 2)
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

    /// Returns the free share in thousandths.
    pub fn free_permille(self) -> u64 {
        let share = (u128::from(self.free_bytes) * 1000).checked_div(self.total_bytes.into());
        share.and_then(|share| u64::try_from(share).ok()).map_or(1000, |share| share.min(1000))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[cfg(target_os = "linux")]
    #[test]
    fn a_file_system_without_a_size_has_no_measurement_and_a_missing_path_is_an_error() {
        let (disk, scratch) = (crate::disk::os::RealDisk::new(), tempfile::tempdir().unwrap());
        assert_eq!(DiskSpace::measure(&disk, Path::new("/proc/self")).unwrap(), None);
        let space = DiskSpace::of(&disk, scratch.path()).unwrap();
        assert!(space.unprivileged_bytes <= space.free_bytes && space.free_bytes <= space.total_bytes);
        DiskSpace::measure(&disk, &scratch.path().join("missing")).unwrap_err();
    }

    #[test]
    fn a_spare_leaves_the_last_reserve_and_the_last_inodes() {
        let fits = |free_bytes, total_bytes, free_inodes| {
            let numbers = DiskSpace { free_inodes, ..DiskSpace::new(free_bytes, total_bytes) };
            SpaceReport(numbers).has_room_for_spare(1000)
        };
        assert!(fits(1100, 6400, None) && !fits(1099, 6400, None));
        assert!(fits(0, 0, None) && fits(0, 0, Some(INODES_LEFT + 1)));
        assert!(!fits(0, 0, Some(INODES_LEFT)) && !fits(1100, 6400, Some(INODES_LEFT)));
    }
}
