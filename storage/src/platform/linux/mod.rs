//! [`Linux`]: the system calls that make Kelson fast and thrifty in production.

mod extents;
mod memory;
mod other_handles;
mod page_cache;
mod reserved_blocks;
mod scheduler;
mod write_back;

use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::fd::AsRawFd;
use std::os::unix::fs::OpenOptionsExt;

use super::Platform;

/// The platform of production.
pub(super) struct Linux;

impl Platform for Linux {
    fn read_cached(&self, file: &File, buffer: &mut [u8], offset: u64) -> io::Result<bool> {
        page_cache::read_cached(file, buffer, offset)
    }

    fn read_ahead(&self, file: &File, bytes: Range<u64>) {
        page_cache::read_ahead(file, bytes);
    }

    fn cache_room_bytes(&self) -> Option<u64> {
        memory::cache_room_bytes()
    }

    fn allocate(&self, file: &File, length: u64) -> io::Result<()> {
        extents::allocate(file, length)
    }

    fn writable_blocks(&self, directory: &std::fs::Metadata, stats: &rustix::fs::StatVfs) -> u64 {
        reserved_blocks::writable_blocks(directory, stats)
    }

    fn make_hole(&self, file: &File, offset: u64, bytes: u64) -> io::Result<()> {
        extents::make_hole(file, offset, bytes)
    }

    fn next_data(&self, file: &File, from: u64) -> io::Result<Option<Range<u64>>> {
        extents::next_data(file, from)
    }

    fn write_back(&self, file: &File, bytes: Range<u64>) -> io::Result<()> {
        write_back::write_back(file, bytes)
    }

    fn start_write_back(&self, file: &File) {
        write_back::start_write_back(file);
    }

    fn open_direct(&self, file: &File) -> io::Result<File> {
        // The file's path may name another file by now.
        let path = format!("/proc/self/fd/{}", file.as_raw_fd());
        File::options().write(true).custom_flags(libc::O_DIRECT).open(path)
    }

    fn is_open_elsewhere(&self, file: &File) -> Option<bool> {
        other_handles::exist(file)
    }

    fn lower_thread_priority(&self) {
        scheduler::lower_priority();
    }

    fn set_long_slice(&self) -> io::Result<()> {
        scheduler::set_long_slice()
    }
}
