//! Write-back of dirty pages with `sync_file_range`, and the classification of its errors.
//!
//! Waiting for write-back consumes the file's pending write-back error: the next `fdatasync` does not report
//! it again. The error can be any errno of the block layer (`ENODATA`, `ETIMEDOUT`, `EREMOTEIO` and more), so
//! every error is returned unless the system call itself is unavailable.

use std::fs::File;
use std::io;
use std::ops::Range;

/// Writes the dirty pages within `bytes` to the device and waits for them, without flushing the device's
/// cache. `0..0` is the whole file. Where the system call is unavailable, this does nothing and leaves the
/// work to the next sync.
pub(super) fn write_back(file: &File, bytes: Range<u64>) -> io::Result<()> {
    use std::os::fd::AsRawFd;
    let offset = |at: u64| libc::off64_t::try_from(at).map_err(|_| io::ErrorKind::InvalidInput);
    let (start, length) = (offset(bytes.start)?, offset(bytes.end - bytes.start)?);
    write_and_wait(|flags| {
        // SAFETY: the descriptor is open while `file` is borrowed, and the call takes no pointers.
        // rustix has no `sync_file_range`.
        let result = unsafe { libc::sync_file_range(file.as_raw_fd(), start, length, flags) };
        (result == 0).then_some(()).ok_or_else(io::Error::last_os_error)
    })
}

/// Hands the file's dirty pages to the device. Only a call that waits consumes the error of a write, so the
/// next sync still reports it.
pub(super) fn start_write_back(file: &File) {
    use std::os::fd::AsRawFd;
    // SAFETY: the descriptor is open while `file` is borrowed, and the call takes no pointers.
    unsafe { libc::sync_file_range(file.as_raw_fd(), 0, 0, libc::SYNC_FILE_RANGE_WRITE) };
}

/// Calls `sync_file_range` with the flags that write and wait, and drops its error only if the call is
/// unsupported.
fn write_and_wait(sync_file_range: impl Fn(libc::c_uint) -> io::Result<()>) -> io::Result<()> {
    let flags =
        libc::SYNC_FILE_RANGE_WAIT_BEFORE | libc::SYNC_FILE_RANGE_WRITE | libc::SYNC_FILE_RANGE_WAIT_AFTER;
    let Err(error) = sync_file_range(flags) else {
        return Ok(());
    };
    let is_unsupported = match error.raw_os_error() {
        Some(libc::ENOSYS) => true,
        // A sandbox rejects the call with one of these, but a failed write can carry them too. Without flags
        // the call does no I/O, so it fails in the same way only if the call itself is rejected.
        code @ Some(libc::EINVAL | libc::ESPIPE | libc::EPERM | libc::EOPNOTSUPP) => {
            sync_file_range(0).is_err_and(|probe| probe.raw_os_error() == code)
        }
        _ => false,
    };
    if is_unsupported { Ok(()) } else { Err(error) }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Every errno that Linux defines.
    const ERRNOS: std::ops::RangeInclusive<i32> = 1..=libc::EHWPOISON;

    #[test]
    fn a_failed_write_is_reported_whatever_its_errno() {
        for code in ERRNOS.filter(|code| *code != libc::ENOSYS) {
            let result = write_and_wait(|flags| match flags {
                0 => Ok(()),
                _ => Err(io::Error::from_raw_os_error(code)),
            });
            assert_eq!(result.map_err(|error| error.raw_os_error()), Err(Some(code)));
        }
    }

    #[test]
    fn a_call_that_always_fails_is_ignored_only_if_it_is_unsupported() {
        let is_ignored = |code: &i32| write_and_wait(|_| Err(io::Error::from_raw_os_error(*code))).is_ok();
        let mut unsupported = [libc::EPERM, libc::EINVAL, libc::ESPIPE, libc::ENOSYS, libc::EOPNOTSUPP];
        unsupported.sort_unstable();
        assert_eq!(ERRNOS.filter(is_ignored).collect::<Vec<_>>(), unsupported);
    }
}
