//! Finds the user that a member's files belong to, so that root can [give new
//! paths](kelson_storage::disk::owner) to that user.

use std::fs::Metadata;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use super::copies;

/// The permission bit to enter a directory.
const ENTER: u32 = 0o1;
/// The permission bits to list, change and enter a directory.
const ALL_ACCESS: u32 = 0o7;

/// Makes this process, if it is root, create all paths for the owner of the member in `data_dir`. The member
/// can be etcd's, or one that was set aside. Without a member, the directory's owner counts only if the
/// directory is private, like that of a service.
pub fn follow_member(data_dir: &Path) {
    follow(data_dir, ENTER);
}

/// As [`follow_member`], for a restore. Root usually restores for a service, so the directory's owner counts
/// unless root can write there without its capabilities, as in a container's new volume.
pub fn follow_restored_member(data_dir: &Path) {
    follow(data_dir, ALL_ACCESS);
}

/// Follows the member's owner, or else the directory's owner if root lacks the permission bits `access`
/// there.
fn follow(data_dir: &Path, access: u32) {
    let members = std::iter::once(data_dir.join("member")).chain(copies::list(data_dir, None));
    let mut files = members.flat_map(|member| ["snap/db", "identity", "lock"].map(|name| member.join(name)));
    let private = || data_dir.metadata().ok().filter(|directory| !grants_root(directory, access));
    if let Some(existing) = files.find_map(|file| file.symlink_metadata().ok()).or_else(private) {
        kelson_storage::disk::owner::follow(&existing);
    }
}

/// Whether root has the permission bits `access` in `directory` without its capabilities.
fn grants_root(directory: &Metadata, access: u32) -> bool {
    let bits = if directory.gid() == 0 { access << 3 } else { access };
    directory.uid() == 0 || directory.mode() & bits == bits
}
