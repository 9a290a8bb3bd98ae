//! Checks that a member of Kelson or of etcd is stopped, and that its files can be moved. All calls block.

use std::fs::File;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use kelson_shared::data::data_dir::is_bbolt;
use kelson_storage::disk::os::lock_for_reading;
use kelson_storage::error::Fault;
use kelson_storage::etcd::wal::is_segment;
use rustix::fs::{FlockOperation, fcntl_lock};
use rustix::io::Errno;

use super::staging::{Staging, entries};
use super::unusable;

/// Refuses the member at `own` if it runs. Until the returned files are closed, it cannot start on its
/// present files, and no other import can begin. Nothing is created.
pub(super) fn lock(own: &Staging) -> Result<Vec<File>, Fault> {
    let mut locks: Vec<_> = try_lock(&own.data_dir)?.into_iter().collect();
    locks.extend(try_lock(&own.member.join("lock"))?);
    if own.separate_wal.is_some() && own.wal != own.data_dir {
        locks.extend(try_lock(&own.wal)?);
    }
    // Reading Kelson's database and WAL takes their locks again, so those are only tried.
    if let Some(lock) = try_lock(&own.database())?
        && is_bbolt(&own.database()).unwrap_or(false)
    {
        locks.push(lock);
    }
    try_lock(&own.wal.join("lock"))?;
    // `--wal-dir` may be that of another member. etcd holds a record lock on its newest segments.
    let is_etcds = |path: &&Path| path.file_name().and_then(|name| name.to_str()).is_some_and(is_segment);
    for path in entries(&own.wal)?.iter().map(AsRef::as_ref).filter(is_etcds) {
        let try_record_lock = |file| fcntl_lock(file, FlockOperation::NonBlockingLockShared);
        if let Ok(Err(Errno::AGAIN | Errno::ACCESS)) = File::open(path).map(try_record_lock) {
            return Err(in_use(path));
        }
    }
    Ok(locks)
}

/// Refuses a member at `own` whose files are on another disk than its data directory without `--wal-dir`
/// saying so.
pub(super) fn check_movable(own: &Staging) -> Result<(), Fault> {
    let device = |path: &Path| path.metadata().ok().map(|file| file.dev());
    let paths = ["snap", "wal"].map(|name| own.member.join(name));
    for path in [&own.member].into_iter().chain(&paths).chain([&own.database()]) {
        if path.is_symlink() || path.is_dir() && device(path) != device(&own.data_dir) {
            let what = "it is a symbolic link or a mount point, so its files cannot be set aside; name the real place \
                        with --data-dir or --wal-dir";
            return Err(unusable(path, what));
        }
    }
    Ok(())
}

/// Takes the `flock` of `path`; `None` if there is no such file.
fn try_lock(path: &Path) -> Result<Option<File>, Fault> {
    let file = match File::open(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        opened => opened.map_err(|error| Fault::io("open", path, error))?,
    };
    match lock_for_reading(&file) {
        Ok(()) => Ok(Some(file)),
        Err(error) if error.kind() == io::ErrorKind::WouldBlock => Err(in_use(path)),
        Err(error) => Err(Fault::io("lock", path, error)),
    }
}

fn in_use(path: &Path) -> Fault {
    unusable(path, "locked by another process; stop the member first")
}
