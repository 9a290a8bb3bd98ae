//! Keeps a member's files usable after root has run a command on them.
//!
//! A file that root creates belongs to root, and the service's user cannot open it. So in a directory of another user, root gives
//! what it creates to that user, as SQLite does with its journals. Giving is best effort, because some file systems refuse it.
//!
//! Only what this process has just created is given away, by its descriptor. The directory's owner can therefore not obtain another
//! file by planting a link.

use std::ffi::OsStr;
use std::fs::File;
use std::os::unix::fs::{MetadataExt, fchown};
use std::path::Path;

use rustix::fs::{Mode, OFlags};

/// Creates an empty file at `path` for the owner of its directory, if this process is root, the directory is another user's and the
/// file is missing. Otherwise it does nothing, and the caller creates the file as usual.
pub fn prepare_file(path: &Path) {
    give(path, |directory, name| {
        let flags = OFlags::CREATE | OFlags::EXCL | OFlags::WRONLY | OFlags::CLOEXEC;
        rustix::fs::openat(directory, name, flags, Mode::RUSR | Mode::WUSR).map(File::from)
    });
}

/// As [`prepare_file`], for the directory `path` and its missing parents.
pub fn prepare_directory(path: &Path) {
    if path.symlink_metadata().is_ok() {
        return;
    }
    path.parent()
        .into_iter()
        .filter(|parent| *parent != Path::new(""))
        .for_each(prepare_directory);
    give(path, |directory, name| {
        rustix::fs::mkdirat(directory, name, Mode::RWXU)?;
        let flags = OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        rustix::fs::openat(directory, name, flags, Mode::empty()).map(File::from)
    });
}

/// Calls `create` with the directory and the name of `path` if what is created there must be given away, and gives it away.
fn give(path: &Path, create: impl FnOnce(&File, &OsStr) -> rustix::io::Result<File>) -> Option<()> {
    if !rustix::process::geteuid().is_root() {
        return None;
    }
    let directory = File::open(path.parent()?).ok()?;
    let metadata = directory.metadata().ok()?;
    // In a directory that everyone can write to, its owner has no special claim.
    let is_private = metadata.mode() & 0o002 == 0;
    if metadata.uid() == 0 || !is_private {
        return None;
    }
    let created = create(&directory, path.file_name()?).ok()?;
    fchown(&created, Some(metadata.uid()), Some(metadata.gid())).ok()
}
