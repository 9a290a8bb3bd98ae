//! The process's limit on open files, and how much of it is in use.

use rustix::process::{Resource, getrlimit, setrlimit};

use crate::base::platform::platform;

/// Limits above this count as this. Source: the highest value of Linux's `fs.nr_open`, rounded down.
const LIMIT_MAX: usize = 1 << 30;

/// Sets the soft limit to the most that the hard limit and the system allow. If that fails, the soft limit
/// stays and the budget is derived from it.
pub(super) fn raise() {
    let mut limit = getrlimit(Resource::Nofile);
    // `None` means unlimited.
    limit.current = limit.maximum.into_iter().chain(platform().open_files_max()).min();
    let _ = setrlimit(Resource::Nofile, limit);
}

/// The soft limit as the kernel reports it; `None` if it is unlimited.
pub fn soft_limit() -> Option<u64> {
    getrlimit(Resource::Nofile).current
}

/// The soft limit to divide: at most [`LIMIT_MAX`].
pub(super) fn current() -> usize {
    let limit = soft_limit().and_then(|limit| usize::try_from(limit).ok());
    limit.map_or(LIMIT_MAX, |limit| limit.min(LIMIT_MAX))
}

/// The number of open descriptors, inherited ones included; 0 if the system does not list them.
pub(super) fn in_use() -> usize {
    // The listing includes the descriptor that reads it.
    std::fs::read_dir(platform().descriptor_directory())
        .map_or(0, |entries| entries.count().saturating_sub(1))
}
