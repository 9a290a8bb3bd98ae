//! Removes the files of one member from the page cache, and leaves all other files cached.
//!
//! Evicting the pages that etcd has mapped needs Linux 5.10 and `CAP_SYS_NICE`.

use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;
use std::path::Path;

use anyhow::Context;
use procfs::process::{MMapPath, Process};
use rustix::fs::{Advice, fadvise};
use rustix::process::{Pid, PidfdFlags, pidfd_open};

/// The address range of one `process_madvise` call. Linux truncates a range of 2 GiB or more.
const ADVICE_BYTES_MAX: usize = 1 << 30;

/// Evicts `path`, or all files below it, except for pages that a process has mapped. A file that is deleted
/// meanwhile is skipped.
pub(crate) fn evict(path: &Path) -> io::Result<()> {
    let result = if path.is_dir() {
        std::fs::read_dir(path).and_then(|mut entries| entries.try_for_each(|entry| evict(&entry?.path())))
    } else {
        File::open(path).and_then(|file| {
            // Linux does not evict dirty pages.
            file.sync_data()?;
            Ok(fadvise(&file, 0, None, Advice::DontNeed)?)
        })
    };
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        result => result,
    }
}

/// Evicts the pages that `process` has mapped from files below `directory`, as etcd maps its database.
///
/// If there is such a mapping, this needs Linux 5.10 and `CAP_SYS_NICE`.
pub(crate) fn evict_mapped(process: &Process, directory: &Path) -> anyhow::Result<()> {
    let directory = directory.canonicalize()?;
    for mapping in process.maps()? {
        if !matches!(&mapping.pathname, MMapPath::Path(path) if path.starts_with(&directory)) {
            continue;
        }
        let pid = Pid::from_raw(process.pid()).context("the process has no id")?;
        let pidfd = pidfd_open(pid, PidfdFlags::empty())?;
        let (start, end) = (mapping.address.0 as usize, mapping.address.1 as usize);
        for address in (start..end).step_by(ADVICE_BYTES_MAX) {
            let range = libc::iovec {
                iov_base: std::ptr::without_provenance_mut(address),
                iov_len: ADVICE_BYTES_MAX.min(end - address),
            };
            // SAFETY: the kernel only reads `range`, which outlives the call. MADV_PAGEOUT changes no
            // memory's content.
            let result = unsafe {
                libc::syscall(
                    libc::SYS_process_madvise,
                    pidfd.as_raw_fd(),
                    &raw const range,
                    1_usize,
                    libc::MADV_PAGEOUT,
                    0_u32,
                )
            };
            anyhow::ensure!(result >= 0, "process_madvise: {}", io::Error::last_os_error());
        }
    }
    Ok(())
}
