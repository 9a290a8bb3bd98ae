//! The process's limit on open files, and how much of it is in use.

/// The limit that is assumed if it cannot be read. Source: Linux's default soft limit.
const DEFAULT_LIMIT: usize = 1024;
/// Limits above this count as this. Source: the highest value of Linux's `fs.nr_open`, rounded down.
const LIMIT_MAX: usize = 1 << 30;

fn read() -> Option<libc::rlimit> {
    let mut limit = libc::rlimit {
        rlim_cur: 0,
        rlim_max: 0,
    };
    // SAFETY: the pointer is to a live value of the right type.
    (unsafe { libc::getrlimit(libc::RLIMIT_NOFILE, &raw mut limit) } == 0).then_some(limit)
}

/// Raises the soft limit to the hard limit. If that fails, the soft limit stays and the budget is derived from it.
pub(super) fn raise() {
    let Some(mut limit) = read() else { return };
    limit.rlim_cur = limit.rlim_max;
    // SAFETY: the pointer is to a live value of the right type.
    unsafe { libc::setrlimit(libc::RLIMIT_NOFILE, &raw const limit) };
}

/// The soft limit as the kernel reports it; `None` if it is unlimited or cannot be read.
pub(crate) fn soft_limit() -> Option<libc::rlim_t> {
    let soft = read()?.rlim_cur;
    (soft != libc::RLIM_INFINITY).then_some(soft)
}

/// The soft limit to divide: at most [`LIMIT_MAX`], and [`DEFAULT_LIMIT`] if it cannot be read.
pub(super) fn current() -> usize {
    read().map_or(DEFAULT_LIMIT, |limit| {
        usize::try_from(limit.rlim_cur).map_or(LIMIT_MAX, |limit| limit.min(LIMIT_MAX))
    })
}

/// The number of open descriptors, inherited ones included; 0 without `/proc`.
pub(super) fn in_use() -> usize {
    // The listing includes the descriptor that reads it.
    std::fs::read_dir("/proc/self/fd").map_or(0, |entries| entries.count().saturating_sub(1))
}
