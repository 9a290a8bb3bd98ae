//! The memory that is left for the page cache, on the machine and in the process's cgroups.

use std::path::Path;

use procfs::process::Process;
use procfs::{Current, Meminfo, ProcessCGroup};

/// Returns the bytes of files that the page cache can hold for this process. A cgroup's limit includes them.
pub(super) fn cache_room_bytes() -> Option<u64> {
    let process = Process::myself().ok()?;
    let available = Meminfo::current().ok()?.mem_available?;
    let anonymous = process.status().ok()?.rssanon? * 1024;
    let limit = lowest_limit(Path::new("/sys/fs/cgroup"), &process.cgroups().ok()?.0);
    Some(limit.map_or(available, |limit| available.min(limit.saturating_sub(anonymous))))
}

/// Returns the lowest memory limit of `groups` and of their ancestors, in bytes. `root` is the mount point of
/// the cgroups. A container may have its own cgroup there, which is why the search includes the root.
fn lowest_limit(root: &Path, groups: &[ProcessCGroup]) -> Option<u64> {
    let mut files = Vec::new();
    for group in groups {
        let (root, names) = if group.hierarchy == 0 {
            (root.to_owned(), &["memory.max", "memory.high"][..])
        } else if group.controllers.iter().any(|controller| controller == "memory") {
            (root.join("memory"), &["memory.limit_in_bytes"][..])
        } else {
            continue;
        };
        for ancestor in Path::new(group.pathname.trim_start_matches('/')).ancestors() {
            files.extend(names.iter().map(|name| root.join(ancestor).join(name)));
        }
    }
    // The file of a cgroup without a limit has the text "max".
    let limit = |file| std::fs::read_to_string(file).ok()?.trim().parse().ok();
    files.into_iter().filter_map(limit).min()
}

#[cfg(test)]
mod tests {
    use procfs::{FromRead, ProcessCGroups};

    use super::*;

    fn limit(groups: &str, files: &[(&str, &str)]) -> Option<u64> {
        let root = tempfile::tempdir().unwrap();
        for (name, content) in files {
            let path = root.path().join(name);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, format!("{content}\n")).unwrap();
        }
        lowest_limit(root.path(), &ProcessCGroups::from_read(groups.as_bytes()).unwrap().0)
    }

    #[test]
    fn the_limit_is_the_lowest_of_the_cgroup_and_its_ancestors() {
        let unlimited = ("pod/member/memory.max", "max");
        assert_eq!(limit("0::/pod/member", &[unlimited, ("other/memory.max", "1")]), None);
        assert_eq!(limit("0::/pod/member", &[unlimited, ("pod/memory.max", "9")]), Some(9));
        assert_eq!(limit("0::/", &[("memory.max", "9"), ("memory.high", "7")]), Some(7));
    }

    #[test]
    fn a_container_with_version_1_has_its_own_cgroup_at_the_root() {
        let files = [("memory/memory.limit_in_bytes", "9"), ("memory/other/memory.limit_in_bytes", "1")];
        assert_eq!(limit("4:memory:/docker/id\n3:cpu:/other\n0::/", &files), Some(9));
    }

    #[test]
    fn the_room_is_a_part_of_the_memory() {
        let room = cache_room_bytes().unwrap();
        assert!(0 < room && room < Meminfo::current().unwrap().mem_total);
    }
}
