//! The file system interface: [`Disk`] and [`DiskFile`] are small traits, so that tests can control every
//! write and fsync.
//!
//! [`os`] is the implementation for production, with direct I/O in `direct_io`.
//! [`read_only`] keeps all writes in memory, for offline tools.
//!
//! The crate assumes this of a disk:
//!
//! * An fsync of a file makes all earlier writes to that file durable.
//! * An fsync of a directory makes the creations, renames and removals in it durable.
//! * A 512-byte sector is written atomically. A torn sector is detected by its checksum.
//! * A failed fsync may have dropped the data that it should have written.

mod direct_io;
mod encoded;
mod keystream;
pub mod os;
pub mod owner;
pub mod read_only;
mod small_file;
mod space;

use std::io;
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

pub use self::encoded::EncodedDisk;
pub use self::keystream::Keystream;
pub use self::small_file::SmallFile;
pub use self::space::{DiskSpace, SpaceReport};
use crate::encoding::Encoding;

/// Files and directories below some root. Paths are whole paths.
pub trait Disk: Send + Sync + 'static {
    /// Opens a file for reading and writing; with `create`, makes an empty one when it is missing.
    fn open(&self, path: &Path, create: bool) -> io::Result<Arc<dyn DiskFile>>;
    /// Names (not paths) of the files and directories in `directory`, sorted.
    fn list(&self, directory: &Path) -> io::Result<Vec<String>>;
    /// Renames within one file system, replacing `to`. Durable after `sync_directory`.
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;
    /// Removes a file. Durable after `sync_directory`.
    fn remove(&self, path: &Path) -> io::Result<()>;
    /// Makes a directory and its missing parents, mode 0700.
    fn create_directory(&self, path: &Path) -> io::Result<()>;
    /// Makes creations, renames and removals in `directory` durable.
    fn sync_directory(&self, directory: &Path) -> io::Result<()>;
    /// Whether something of that name is there; `false` also if the lookup fails. Prefer
    /// [`Disk::try_exists`].
    fn exists(&self, path: &Path) -> bool;
    /// Whether `path` exists. A failed lookup is an error, so that a caller never replaces a file that it
    /// could not see.
    fn try_exists(&self, path: &Path) -> io::Result<bool> {
        Ok(self.exists(path))
    }
    /// Returns what the file system of `path` reports about its space, or `Unsupported` if the disk cannot
    /// tell. [`DiskSpace::measure`] interprets the report.
    fn space(&self, _path: &Path) -> io::Result<SpaceReport> {
        Err(io::ErrorKind::Unsupported.into())
    }
    /// Returns the encoding in which the crate writes files on this disk; see [`EncodedDisk`].
    fn encoding(&self) -> Encoding {
        Encoding::default()
    }
}

/// One open file. Methods take `&self`: the owner decides who writes.
pub trait DiskFile: Send + Sync + std::fmt::Debug + 'static {
    /// Fills `buffer` from `offset`; an end of file before that is an error of kind `UnexpectedEof`.
    fn read_exact_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()>;
    /// Fills `buffer` from `offset` and returns `true`, or returns `false` if that would wait for the device.
    /// It fails if the disk cannot tell.
    fn read_cached_at(&self, _buffer: &mut [u8], _offset: u64) -> io::Result<bool> {
        Err(io::ErrorKind::Unsupported.into())
    }
    /// Announces a read of `bytes`, so that the device can serve several reads concurrently.
    fn read_ahead(&self, _bytes: Range<u64>) {}
    /// Returns the bytes of files that the page cache can hold for this process; `None` if that is unknown.
    fn cache_room_bytes(&self) -> Option<u64> {
        None
    }
    /// Writes all of `data` at `offset`, growing the file as needed.
    fn write_all_at(&self, data: &[u8], offset: u64) -> io::Result<()>;
    /// As [`DiskFile::write_all_at`], for what is synced next and not read soon: hands it to the device and
    /// keeps it out of the system's memory. Only a sync makes it durable. A part of a page costs a read,
    /// unless the write before ended in that page.
    fn write_past_cache(&self, data: &[u8], offset: u64) -> io::Result<()> {
        self.write_all_at(data, offset)
    }
    /// Length in bytes.
    fn length(&self) -> io::Result<u64>;
    /// Returns the bytes that the file takes on the disk, without its holes; `None` if the disk cannot report
    /// that.
    fn disk_bytes(&self) -> Option<u64> {
        None
    }
    /// Whether the file has no name left, not even a hard link; `false` if the disk cannot report that.
    fn is_unlinked(&self) -> bool {
        false
    }
    /// Whether it is certain that `path` no longer leads to this file: the file or a directory above it was
    /// deleted, moved or replaced. It is `false` if the lookup fails in any other way, or if the disk cannot
    /// report that.
    fn is_missing_from(&self, _path: &Path) -> bool {
        false
    }
    /// Whether the file is open through another handle too, in any process; `None` if the disk cannot report
    /// that.
    fn is_open_elsewhere(&self) -> Option<bool> {
        None
    }
    /// Cuts or grows (with zeros) to `length`.
    fn set_length(&self, length: u64) -> io::Result<()>;
    /// Grows to `length` and reserves the space, so that no write within it finds the disk full. File systems
    /// that cannot reserve only grow the file.
    fn allocate(&self, length: u64) -> io::Result<()> {
        self.set_length(length)
    }
    /// Makes data and length durable (fdatasync).
    fn sync(&self) -> io::Result<()>;
    /// Brings what has been written on its way to the device and waits until it is there, so that the next
    /// sync has little to do and other files' syncs need not wait behind it. Promises nothing: only a sync
    /// makes durable. An error is as serious as that of a sync, which will not report it again.
    fn write_back(&self) -> io::Result<()> {
        Ok(())
    }
    /// As [`DiskFile::write_back`], but does not wait. The next sync reports any error of these writes.
    fn start_write_back(&self) {}
    /// As [`DiskFile::write_back`] for these bytes, part after part, and leaves the device to others after
    /// each part for as long as it took, but for no longer than the given time in all.
    fn write_back_in_parts(&self, _parts: &[Range<u64>], _rests_max: Duration) -> io::Result<()> {
        Ok(())
    }
    /// Gives the file system back what these bytes take; they read as zeros from then on, or as before after
    /// a crash without a sync. `Unsupported` where that cannot be done.
    fn make_hole(&self, _offset: u64, _bytes: u64) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }
    /// The first bytes from `from` on that take space, as far as the file system can tell; none if there are
    /// none.
    fn next_data(&self, from: u64) -> io::Result<Option<Range<u64>>> {
        let length = self.length()?;
        Ok((from < length).then_some(from..length))
    }
    /// Takes an exclusive lock without waiting; `WouldBlock` when another process has it. Held until the file
    /// closes.
    fn try_lock(&self) -> io::Result<()>;
}
