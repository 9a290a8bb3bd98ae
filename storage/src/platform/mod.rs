//! [`Platform`]: everything in this crate that differs between operating systems.
//!
//! The trait's default methods are the portable behavior, which needs only POSIX. It is correct, but slower,
//! and it returns free space only by rewriting a file. Each system overrides what it can do better.

#[cfg(target_os = "linux")]
mod linux;
#[cfg(target_os = "macos")]
mod macos;

use std::fs::File;
use std::io;
use std::ops::Range;
use std::sync::LazyLock;

#[cfg(not(any(target_os = "linux", target_os = "macos")))]
use self::Portable as Native;
#[cfg(target_os = "linux")]
use self::linux::Linux as Native;
#[cfg(target_os = "macos")]
use self::macos::MacOs as Native;

/// Returns the platform that this process runs on.
///
/// A build with debug assertions returns the portable one if `KELSON_PORTABLE` is set, so that tests on Linux
/// can run it.
pub(crate) fn platform() -> &'static dyn Platform {
    static IS_PORTABLE: LazyLock<bool> = LazyLock::new(|| std::env::var_os("KELSON_PORTABLE").is_some());
    if cfg!(debug_assertions) && *IS_PORTABLE { &Portable } else { &Native }
}

/// Whether the calls that only Linux has are in use. Tests of their effects do not apply otherwise.
#[cfg(test)]
pub(crate) fn is_linux() -> bool {
    cfg!(target_os = "linux") && std::env::var_os("KELSON_PORTABLE").is_none()
}

/// The calls on files and threads that POSIX does not offer.
pub(crate) trait Platform {
    /// Fills `buffer` from the page cache and returns whether all of it was there, or fails with
    /// [`io::ErrorKind::Unsupported`].
    fn read_cached(&self, _file: &File, _buffer: &mut [u8], _offset: u64) -> io::Result<bool> {
        Err(io::ErrorKind::Unsupported.into())
    }

    /// Starts to read `bytes` into the page cache, or leaves them to the next read.
    fn read_ahead(&self, _file: &File, _bytes: Range<u64>) {}

    /// Returns the bytes of files that the page cache can hold for this process, or `None` if the system does
    /// not tell.
    fn cache_room_bytes(&self) -> Option<u64> {
        None
    }

    /// Allocates the blocks of the first `length` bytes, or fails with [`io::ErrorKind::Unsupported`].
    fn allocate(&self, _file: &File, _length: u64) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    /// Returns the blocks that this process can still write on the file system of `directory`, which has
    /// these `stats`.
    fn writable_blocks(&self, _directory: &std::fs::Metadata, stats: &rustix::fs::StatVfs) -> u64 {
        stats.f_bavail
    }

    /// Frees the blocks of `bytes` from `offset` on, or fails with [`io::ErrorKind::Unsupported`].
    fn make_hole(&self, _file: &File, _offset: u64, _bytes: u64) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    /// Returns the first range at or after `from` that may hold data, or `None` if only holes follow.
    fn next_data(&self, file: &File, from: u64) -> io::Result<Option<Range<u64>>> {
        let length = file.metadata()?.len();
        Ok((from < length).then_some(from..length))
    }

    /// Writes the dirty pages within `bytes` to the device, or leaves them to the next sync. `0..0` is the
    /// whole file.
    fn write_back(&self, _file: &File, _bytes: Range<u64>) -> io::Result<()> {
        Ok(())
    }

    /// Starts to write the file's dirty pages, or leaves them to the next sync.
    fn start_write_back(&self, _file: &File) {}

    /// Opens `file` again for writes that bypass the page cache.
    fn open_direct(&self, _file: &File) -> io::Result<File> {
        Err(io::Error::from_raw_os_error(libc::EOPNOTSUPP))
    }

    /// Returns whether `file` is also open through another handle, or `None` if the system does not tell.
    fn is_open_elsewhere(&self, _file: &File) -> Option<bool> {
        None
    }

    /// Lowers the priority of the calling thread, and of no other, for good.
    fn lower_thread_priority(&self) {}

    /// Lets threads that wake up preempt the calling thread immediately.
    fn set_long_slice(&self) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }
}

/// The platform that overrides nothing.
struct Portable;

impl Platform for Portable {}
