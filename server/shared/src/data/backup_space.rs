//! Keeps backups and archives from filling a file system that also holds the member's data.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use kelson_storage::disk::DiskSpace;
use kelson_storage::disk::os::RealDisk;
use kelson_storage::error::Fault;

use crate::config::Config;

/// Returns the directories of a member's data and WAL.
pub fn own_directories(config: &Config) -> Vec<PathBuf> {
    let member = config.data_dir.join("member");
    vec![config.wal_dir.clone().unwrap_or_else(|| member.join("wal")), member]
}

/// Fails unless `bytes` more fit into the directory `path` without endangering the member's files in `own`.
pub fn check_reserve(path: &Path, own: &[PathBuf], bytes: u64) -> Result<(), Fault> {
    let failed = |error| Fault::io("look up", path, error);
    let device = path.metadata().map_err(failed)?.dev();
    let is_shared = |own: &PathBuf| own.metadata().is_ok_and(|own| own.dev() == device);
    // Elsewhere a write simply fails.
    if !own.iter().any(is_shared) {
        return Ok(());
    }
    let Some(space) = DiskSpace::measure(&RealDisk::new(), path).map_err(failed)? else {
        return Ok(());
    };
    let (free, margin) = (space.free_bytes, space.backup_margin_bytes());
    if free >= bytes.saturating_add(margin) {
        return Ok(());
    }
    Err(Fault::Unusable {
        path: path.to_owned(),
        what: format!(
            "no space for a backup: {free} bytes are free, it needs {bytes}, and {margin} are reserved \
             for the member's data on this file system"
        ),
    })
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use super::*;

    #[test]
    fn a_backup_fits_beside_the_data_on_a_file_system_without_a_size() {
        check_reserve(Path::new("/proc/self"), &["/proc".into()], 1 << 30).unwrap();
    }
}
