//! Finds the user that a member's files belong to, so that root can [give new paths](kelson_storage::disk::owner) to that user.

use std::path::Path;

use super::copies;

/// Makes this process, if it is root, create all paths for the owner of the member in `data_dir`. The member can be etcd's, or one that was
/// set aside. Without a member, this does nothing.
pub(crate) fn follow_member(data_dir: &Path) {
    let members = std::iter::once(data_dir.join("member")).chain(copies::list(data_dir, None));
    let mut files = members.flat_map(|member| ["snap/db", "identity", "lock"].map(|name| member.join(name)));
    if let Some(existing) = files.find_map(|file| file.symlink_metadata().ok()) {
        kelson_storage::disk::owner::follow(&existing);
    }
}
