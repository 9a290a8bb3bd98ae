//! Finds out whether a file is open through another handle, such as that of a program which is copying it.

use std::fs::File;

/// Returns whether `file` is also open through another handle; `None` if the kernel does not tell, as on NFS
/// or for a file of another user.
///
/// Linux grants a write lease only on a file that has no other open file description (fcntl(2), "Leases").
/// The lease is returned immediately.
pub(super) fn exist(file: &File) -> Option<bool> {
    use std::os::fd::AsRawFd;

    /// The command that chooses the signal for a broken lease. The `libc` crate lacks it for glibc.
    const F_SETSIG: libc::c_int = 10;

    let fcntl = |command: libc::c_int, argument: libc::c_int| {
        // SAFETY: the descriptor is open, and these commands take an integer. rustix has no leases.
        let result = unsafe { libc::fcntl(file.as_raw_fd(), command, argument) };
        (result == 0).then_some(()).ok_or_else(std::io::Error::last_os_error)
    };
    // If another program opens the file during the lease, the kernel signals this process. The default is
    // SIGIO, which would end it. SIGURG is ignored.
    fcntl(F_SETSIG, libc::SIGURG).ok()?;
    match fcntl(libc::F_SETLEASE, libc::F_WRLCK) {
        Ok(()) => fcntl(libc::F_SETLEASE, libc::F_UNLCK).ok().map(|()| false),
        Err(error) if error.kind() == std::io::ErrorKind::WouldBlock => Some(true),
        Err(_) => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// With the default signal, the first open during a lease would end the test's process.
    #[test]
    fn opening_a_file_while_it_is_checked_is_harmless() {
        let file = tempfile::NamedTempFile::new().unwrap();
        assert_eq!(exist(file.as_file()), Some(false));
        std::thread::scope(|scope| {
            let opener = scope.spawn(|| (0..5000).for_each(|_| drop(File::open(file.path()).unwrap())));
            while !opener.is_finished() {
                assert!(exist(file.as_file()).is_some());
            }
        });
        let _reader = File::open(file.path()).unwrap();
        assert_eq!(exist(file.as_file()), Some(true));
    }
}
