//! Allocates, frees and finds the blocks of a file, with `fallocate` and `lseek`.

use std::fs::File;
use std::io;
use std::ops::Range;

use rustix::fs::FallocateFlags;

use crate::platform::{Platform, Portable};

/// Allocates the blocks of the first `length` bytes.
pub(super) fn allocate(file: &File, length: u64) -> io::Result<()> {
    fallocate(file, FallocateFlags::empty(), 0..length)
}

/// Frees the blocks of `bytes` from `offset` on, and keeps the file's length.
pub(super) fn make_hole(file: &File, offset: u64, bytes: u64) -> io::Result<()> {
    let end = offset.checked_add(bytes).ok_or(io::ErrorKind::InvalidInput)?;
    fallocate(file, FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE, offset..end)
}

/// Rejects an offset or length above `i64::MAX`. rustix would pass it on as a negative number, and the
/// kernel's error would be mistaken for a lack of support or for the end of the file.
fn checked_offset(offset: u64) -> io::Result<u64> {
    i64::try_from(offset).map_err(|_| io::ErrorKind::InvalidInput)?;
    Ok(offset)
}

/// Allocates the blocks of `bytes` if `mode` is empty, and otherwise changes them as `mode` specifies.
fn fallocate(file: &File, mode: FallocateFlags, bytes: Range<u64>) -> io::Result<()> {
    use rustix::io::{Errno, retry_on_intr};
    let (start, length) = (checked_offset(bytes.start)?, checked_offset(bytes.end - bytes.start)?);
    retry_on_intr(|| rustix::fs::fallocate(file, mode, start, length)).map_err(|errno| match errno {
        // Kernels and file systems report a lack of support in several ways.
        Errno::OPNOTSUPP | Errno::NOSYS | Errno::INVAL | Errno::PERM => io::ErrorKind::Unsupported.into(),
        errno => errno.into(),
    })
}

/// Implements [`Platform::next_data`]. It moves the file offset, which positioned reads and writes do not
/// use.
pub(super) fn next_data(file: &File, from: u64) -> io::Result<Option<Range<u64>>> {
    use rustix::fs::{SeekFrom, seek};
    use rustix::io::Errno;
    let start = seek(file, SeekFrom::Data(checked_offset(from)?));
    match start.and_then(|start| Ok(start..seek(file, SeekFrom::Hole(start))?)) {
        Ok(data) => Ok(Some(data)),
        Err(Errno::NXIO) => Ok(None),
        // The file system does not report holes.
        Err(Errno::INVAL | Errno::OPNOTSUPP | Errno::NOSYS) => Portable.next_data(file, from),
        Err(errno) => Err(errno.into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_offset_above_the_kernels_range_is_invalid_input() {
        let file = tempfile::tempfile().unwrap();
        let results = [
            make_hole(&file, 1 << 63, 4096),
            make_hole(&file, 0, 1 << 63),
            next_data(&file, 1 << 63).map(drop),
        ];
        let kinds = results.map(|result| result.map_err(|error| error.kind()));
        assert_eq!(kinds, [Err(io::ErrorKind::InvalidInput); 3]);
    }
}
