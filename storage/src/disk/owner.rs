//! Keeps a member's files usable after root has run a command on them.
//!
//! A file that root creates belongs to root, and the service's user cannot open it. So if the files of an
//! existing member belong to another user, root gives what it creates to that user. The owner of an empty
//! directory gains nothing: a container's new volume belongs to another user, and root without capabilities
//! could not open what it had given away.
//!
//! Giving is best effort, because some file systems refuse it. A link that the user has planted does not lead
//! root to give away a path in another user's directory.

use std::ffi::OsStr;
use std::fs::{File, Metadata};
use std::os::unix::fs::{MetadataExt, fchown};
use std::path::Path;

use parking_lot::Mutex;
use rustix::fs::{AtFlags, Gid, Mode, OFlags, Uid};

/// The user and the group that new paths are given to; `None` if this process keeps them.
static OWNER: Mutex<Option<(u32, u32)>> = Mutex::new(None);

/// Makes this process give the paths that it creates to the owner of `existing`, a file of a member. That
/// happens only if this process is root and the file is another user's. It affects the whole process, so only
/// a program that works on one member may call it.
pub fn follow(existing: &Metadata) {
    let is_foreign = rustix::process::geteuid().is_root() && existing.uid() != 0;
    *OWNER.lock() = is_foreign.then(|| (existing.uid(), existing.gid()));
}

/// Returns the user and the group that this process [follows](follow), if any.
pub fn followed() -> Option<(u32, u32)> {
    *OWNER.lock()
}

/// Creates an empty file at `path` for the user that this process [follows](follow), if there is one and the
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
    path.parent().into_iter().filter(|parent| *parent != Path::new("")).for_each(prepare_directory);
    give(path, |directory, name| {
        rustix::fs::mkdirat(directory, name, Mode::RWXU)?;
        let flags = OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        rustix::fs::openat(directory, name, flags, Mode::empty()).map(File::from)
    });
}

/// As [`prepare_file`], for a file or socket that this process has just created at `path` by other means.
pub fn give_created(path: &Path) {
    if let Some((directory, (user, group))) = recipient(path)
        && let Some(name) = path.file_name()
        && let Ok(found) = rustix::fs::statat(&directory, name, AtFlags::SYMLINK_NOFOLLOW)
        && (found.st_uid, found.st_nlink) == (0, 1)
    {
        let (user, group) = (Some(Uid::from_raw(user)), Some(Gid::from_raw(group)));
        let _ = rustix::fs::chownat(&directory, name, user, group, AtFlags::SYMLINK_NOFOLLOW);
    }
}

/// Calls `create` with the directory and the name of `path` if what is created there must be given away, and
/// gives it away.
fn give(path: &Path, create: impl FnOnce(&File, &OsStr) -> rustix::io::Result<File>) -> Option<()> {
    let (directory, (user, group)) = recipient(path)?;
    let created = create(&directory, path.file_name()?).ok()?;
    fchown(&created, Some(user), Some(group)).ok()
}

/// If a new `path` must be given away, returns its directory, and the user and group that get it.
fn recipient(path: &Path) -> Option<(File, (u32, u32))> {
    let owner @ (user, _) = followed()?;
    let path = std::path::absolute(path).ok()?;
    let parent = path.parent()?;
    let directory = File::open(parent).ok()?;
    let is_users = |found: std::io::Result<Metadata>| found.is_ok_and(|found| found.uid() == user);
    // The user can make a path through one of its directories or links lead anywhere.
    let may_be_redirected =
        || parent.ancestors().any(|step| is_users(step.metadata()) || is_users(step.symlink_metadata()));
    (is_users(directory.metadata()) || !may_be_redirected()).then_some((directory, owner))
}
