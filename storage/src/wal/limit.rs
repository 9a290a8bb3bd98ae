//! Keeps the log's files within a number of bytes, when their disk is short of space. No entry is deleted
//! before it is purged.

use std::path::Path;

use super::Wal;
use super::open::lock;
use super::segment::Name;
use crate::disk::Disk;
use crate::error::Fault;

impl Wal {
    /// Returns the bytes of all files of the log, including spares and purged segments.
    pub fn file_bytes(&self) -> u64 {
        let (free, live) = self.free_and_live_bytes();
        free + live + self.spares.bytes()
    }

    /// Returns the argument of the last [`Wal::limit_files`], or `u64::MAX`.
    pub fn limit_bytes(&self) -> u64 {
        self.spares.limit_bytes
    }

    /// Sizes later segments for a log whose files may take `limit_bytes`. If the files take more, it deletes
    /// the purged segments and replaces large spares by small ones. Within the limit it does no I/O.
    ///
    /// # Errors
    /// [`Fault::Io`] when the disk fails or has failed before.
    pub fn limit_files(&mut self, limit_bytes: u64) -> Result<(), Fault> {
        self.spares.limit_bytes = limit_bytes;
        if self.file_bytes() <= limit_bytes {
            return Ok(());
        }
        self.guarded(|wal| {
            if wal.purged_durably != wal.purged {
                wal.write_pending(true, &mut |_| ())?;
            }
            wal.release_one()?;
            while wal.front_is_free() {
                wal.retire_front()?;
            }
            // Space comes before latency here, and each of these steps needs the files of the one before.
            wal.spares.await_allocation()?;
            wal.spares.delete_surplus()?;
            wal.spares.reserve()?;
            wal.spares.await_allocation()?;
            // A segment is allocated in full, and can be deleted only once another follows it.
            if wal.spares.is_oversized(wal.active.bytes() / 4) && wal.spares.has_any() {
                wal.roll(0)?;
            }
            Ok(())
        })
    }

    /// Deletes the spare files of the closed log in `directory`. It writes nothing, so it works on a full
    /// disk.
    ///
    /// # Errors
    /// [`Fault::Unusable`] when another process has the log open, and [`Fault::Io`].
    pub fn delete_spares(disk: &dyn Disk, directory: &Path) -> Result<(), Fault> {
        let _lock = lock(disk, directory)?;
        let names = disk.list(directory);
        for name in names.map_err(|error| Fault::io("list", directory, error))? {
            if matches!(Name::parse(&name), Some(Name::Spare(_) | Name::Unfinished)) {
                let path = directory.join(name);
                disk.remove(&path).map_err(|error| Fault::io("remove", &path, error))?;
            }
        }
        Ok(())
    }
}
