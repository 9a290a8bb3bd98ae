//! [`MacOs`]: the portable behavior, and the kernel's own limit on open files.
//!
//! `/metrics` has neither the memory nor the CPU time of the process, and abstract Unix sockets do not exist.

use super::{OPEN_MAX, Platform};

/// A platform for development.
pub(super) struct MacOs;

impl Platform for MacOs {
    /// The hard limit is usually infinite, and the kernel enforces `kern.maxfilesperproc` instead
    /// (sysctl(3)).
    fn open_files_max(&self) -> Option<u64> {
        let mut files: libc::c_int = 0;
        let mut bytes = size_of_val(&files);
        // SAFETY: the name is a C string, the kernel writes at most `bytes` to `files`, and no new value is
        // passed.
        let result = unsafe {
            libc::sysctlbyname(
                c"kern.maxfilesperproc".as_ptr(),
                (&raw mut files).cast(),
                &raw mut bytes,
                std::ptr::null_mut(),
                0,
            )
        };
        match u64::try_from(files) {
            Ok(files) if result == 0 => Some(files),
            _ => Some(OPEN_MAX),
        }
    }
}
