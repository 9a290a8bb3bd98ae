//! The files that a migration keeps on a machine, and questions about paths and mounts.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Component, Path, PathBuf};

use kelson_storage::disk::DiskSpace;
use kelson_storage::disk::os::RealDisk;

/// Kelson's settings.
pub(super) const ENVIRONMENT_FILE: &str = "/etc/kelson/kelson.env";

/// Returns the absolute `path` without links, also if its last components do not exist.
pub(super) fn resolve(path: &Path) -> PathBuf {
    let mut resolved = PathBuf::new();
    for component in std::path::absolute(path).as_deref().unwrap_or(path).components() {
        if component == Component::ParentDir {
            resolved.pop();
        } else {
            resolved.push(component);
            let dangling_target = || Some(resolved.parent()?.join(fs::read_link(&resolved).ok()?));
            resolved = resolved.canonicalize().ok().or_else(dangling_target).unwrap_or(resolved);
        }
    }
    resolved
}

/// Returns `path` if it exists, and otherwise its closest ancestor that does.
pub(super) fn existing_ancestor(path: &Path) -> &Path {
    let mut ancestors = path.ancestors();
    ancestors.find(|path| path.exists()).unwrap_or(Path::new("/"))
}

/// Whether both paths exist and lead to one file, by any of its mounts.
pub(super) fn is_same(one: &Path, other: &Path) -> bool {
    let id = |path: &Path| path.metadata().ok().map(|file| (file.dev(), file.ino()));
    id(one).is_some_and(|one| id(other) == Some(one))
}

/// Whether `path` is `directory` or lies below it, by any of its mounts.
pub(super) fn is_within(path: &Path, directory: &Path) -> bool {
    path.ancestors().any(|ancestor| is_same(ancestor, directory))
}

/// Returns the paths in `directory`, sorted; none if it cannot be read.
pub(super) fn entries(directory: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(directory).into_iter().flatten().flatten();
    let mut paths: Vec<_> = entries.map(|entry| entry.path()).collect();
    paths.sort();
    paths
}

/// Returns the last component of `path`.
pub(super) fn name_of(path: &Path) -> &str {
    path.file_name().and_then(|name| name.to_str()).unwrap_or_default()
}

/// Returns the directories in `directory` that are named `stem` or `stem.SUFFIX`.
pub(super) fn copies_in(directory: &Path, stem: &str) -> Vec<PathBuf> {
    let mut copies = entries(directory);
    copies.retain(|path| name_of(path).split('.').next() == Some(stem) && path.is_dir());
    copies
}

/// Whether `directory` holds a member. An interrupted conversion can leave only `member.SUFFIX` directories.
pub(super) fn has_member(directory: &Path) -> bool {
    !copies_in(directory, "member").is_empty()
}

/// Returns the mount point and the options of the file system that has `path`, or would have it.
fn mount_of(path: &Path) -> (PathBuf, String) {
    let path = resolve(path);
    let table = fs::read("/proc/self/mountinfo").unwrap_or_default();
    let table = String::from_utf8_lossy(&table);
    let mounts = table.lines().filter_map(|line| {
        let mut fields = line.split(' ').skip(4);
        let point = fields.next()?.replace(r"\040", " ").replace(r"\134", r"\");
        Some((PathBuf::from(point), fields.next()?.to_owned()))
    });
    // Of several mounts at one point, the last one hides the others.
    let enclosing_mounts = mounts.filter(|(point, _)| path.starts_with(point));
    enclosing_mounts.max_by(|one, other| one.0.cmp(&other.0)).unwrap_or_default()
}

/// Whether the file system of `path` is mounted with `noexec`.
pub(super) fn forbids_programs(path: &Path) -> bool {
    mount_of(path).1.split(',').any(|option| option == "noexec")
}

pub(super) fn is_mount_point(path: &Path) -> bool {
    mount_of(path).0 == resolve(path)
}

/// Whether `one` can be renamed to `other`, which needs both the same device and the same mount.
pub(super) fn can_rename(one: &Path, other: &Path) -> bool {
    let device = |path| existing_ancestor(path).metadata().ok().map(|file| file.dev());
    device(one) == device(other) && mount_of(one).0 == mount_of(other).0
}

/// Returns the bytes that are free for an ordinary user on the file system of `path`. Returns `None` if the
/// file system reports no size.
pub(super) fn free_bytes(path: &Path) -> Option<u64> {
    DiskSpace::of(&RealDisk::new(), existing_ancestor(path)).map(|space| space.unprivileged_bytes)
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use super::*;

    #[test]
    fn a_file_system_without_a_size_is_not_full() {
        assert_eq!(free_bytes(Path::new("/proc/self")), None);
    }
}
