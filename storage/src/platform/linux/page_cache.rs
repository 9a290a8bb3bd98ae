//! Reads that do not wait for the device.

use std::fs::File;
use std::io::{self, IoSliceMut};
use std::num::NonZeroU64;
use std::ops::Range;

use rustix::fs::{Advice, fadvise};
use rustix::io::{Errno, ReadWriteFlags, preadv2};

/// Fills `buffer` from the page cache, and returns whether all of it was there. See `RWF_NOWAIT` in
/// preadv2(2).
pub(super) fn read_cached(file: &File, buffer: &mut [u8], offset: u64) -> io::Result<bool> {
    match preadv2(file, &mut [IoSliceMut::new(buffer)], offset, ReadWriteFlags::NOWAIT) {
        Ok(bytes) => Ok(bytes == buffer.len()),
        Err(Errno::AGAIN | Errno::INTR) => Ok(false),
        Err(error) => Err(error.into()),
    }
}

/// Starts to read `bytes` into the page cache.
pub(super) fn read_ahead(file: &File, bytes: Range<u64>) {
    // This is only advice, and the read that follows reports any error.
    let _ = fadvise(file, bytes.start, NonZeroU64::new(bytes.end - bytes.start), Advice::WillNeed);
}
