//! Finds the user that a member's files belong to, so that root can [give new paths](kelson_storage::disk::owner) to that user.

use std::fs::Metadata;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use super::copies;

/// Makes this process, if it is root, create all paths for the owner of the member in `data_dir`. The member can be etcd's, or one that was
/// set aside. Without a member, the directory's owner counts only if the directory is private, like that of a service.
pub(crate) fn follow_member(data_dir: &Path) {
    let members = std::iter::once(data_dir.join("member")).chain(copies::list(data_dir, None));
    let mut files = members.flat_map(|member| ["snap/db", "identity", "lock"].map(|name| member.join(name)));
    let private = || data_dir.metadata().ok().filter(is_closed_to_root);
    if let Some(existing) = files
        .find_map(|file| file.symlink_metadata().ok())
        .or_else(private)
    {
        kelson_storage::disk::owner::follow(&existing);
    }
}

/// Whether root needs its capabilities to enter `directory`. It then gains nothing by keeping the files in there.
fn is_closed_to_root(directory: &Metadata) -> bool {
    let search_bit = if directory.gid() == 0 { 0o010 } else { 0o001 };
    directory.uid() != 0 && directory.mode() & search_bit == 0
}
