//! Finds out whether this process may write to the blocks that ext4 reserves for root, which `f_bavail`
//! leaves out.
//!
//! The rule is that of `ext4_has_free_clusters` in Linux's `fs/ext4/balloc.c`. Other file systems get nothing
//! beyond `f_bavail`. On Btrfs, for example, `f_bfree` is larger too, but the difference is space that no
//! file can use.
//!
//! A trial allocation would need no rule. But it would have to take all unreserved blocks first, and other
//! writes would fail meanwhile.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::MetadataExt;

use parking_lot::Mutex;
use rustix::fs::StatVfs;
use rustix::process::{getegid, geteuid, getgroups};
use rustix::thread::{CapabilitySet, capabilities};

/// By default, ext4 keeps at most one block in 50 for its own metadata, even from root. This is 40, because
/// `f_blocks` leaves out the file system's overhead. Source: `ext4_set_resv_clusters` in `fs/ext4/super.c`.
const BLOCKS_PER_METADATA_BLOCK: u64 = 40;

/// Returns the blocks that this process can still write on the file system of `directory`, which has these
/// `stats`.
pub(super) fn writable_blocks(directory: &fs::Metadata, stats: &StatVfs) -> u64 {
    /// The blocks that each file system in use keeps for metadata; `None` if this process may not use its
    /// reserve. A node of Kubernetes has thousands of mounts, so their table is read only once.
    static FOR_METADATA: Mutex<BTreeMap<u64, Option<u64>>> = Mutex::new(BTreeMap::new());
    if stats.f_bfree <= stats.f_bavail {
        return stats.f_bavail;
    }
    let device = directory.dev();
    let mut known = FOR_METADATA.lock();
    // A failure, such as a lack of file descriptors, is not remembered.
    if !known.contains_key(&device)
        && let (Ok(mounts), Some(process)) =
            (fs::read("/proc/self/mountinfo"), Credentials::of_this_process())
    {
        let number = format!("{}:{}", rustix::fs::major(device), rustix::fs::minor(device));
        let may_use = process.may_use_reserve(&String::from_utf8_lossy(&mounts), &number);
        // An estimate must not be too low, because the member would then run out of space before it raises
        // NOSPACE.
        let for_metadata = || match metadata_clusters(&number) {
            Some(clusters) => clusters.saturating_mul(blocks_per_cluster(directory, stats)),
            None => stats.f_blocks / BLOCKS_PER_METADATA_BLOCK,
        };
        known.insert(device, may_use.then(for_metadata));
    }
    match known.get(&device) {
        Some(Some(for_metadata)) => stats.f_bfree.saturating_sub(*for_metadata).max(stats.f_bavail),
        _ => stats.f_bavail,
    }
}

/// Returns an upper bound of the blocks in a cluster, which is ext4's unit of allocation. With the `bigalloc`
/// feature, a cluster has several blocks. No system call reports their number. But it is a power of two, and
/// it divides both the free blocks and those of a directory.
fn blocks_per_cluster(directory: &fs::Metadata, stats: &StatVfs) -> u64 {
    const STAT_BLOCK_BYTES: u64 = 512;
    let of_directory = directory.blocks() * STAT_BLOCK_BYTES / stats.f_frsize.max(1);
    1 << (of_directory | stats.f_bfree).max(1).trailing_zeros()
}

/// Reads the number of clusters that ext4 keeps for metadata on `device`, which is `MAJOR:MINOR`. It differs
/// between kernels, and an operator can change it.
fn metadata_clusters(device: &str) -> Option<u64> {
    let target = fs::read_link(format!("/sys/dev/block/{device}")).ok()?;
    let path = format!("/sys/fs/ext4/{}/reserved_clusters", target.file_name()?.to_str()?);
    fs::read_to_string(path).ok()?.trim().parse().ok()
}

/// Who a process is outside of all user namespaces. Ids and capabilities within such a namespace mean nothing
/// to ext4.
#[derive(Default)]
struct Credentials {
    user: Option<u32>,
    groups: Vec<u32>,
    has_sys_resource: bool,
}

impl Credentials {
    fn of_this_process() -> Option<Self> {
        let is_in_namespace = match fs::read_to_string("/proc/self/uid_map") {
            Ok(map) => !map.split_whitespace().eq(["0", "0", "4294967295"]),
            // The kernel has no user namespaces.
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => false,
            Err(_) => return None,
        };
        if is_in_namespace {
            // `/proc` belongs to the host's root, so its owner shows whether this namespace's root is that
            // user.
            let is_root = geteuid().is_root() && fs::metadata("/proc").ok()?.uid() == 0;
            return Some(Self { user: is_root.then_some(0), ..Self::default() });
        }
        let groups = getgroups().ok()?.into_iter().chain([getegid()]);
        Some(Self {
            user: Some(geteuid().as_raw()),
            groups: groups.map(|group| group.as_raw()).collect(),
            has_sys_resource: capabilities(None)
                .is_ok_and(|sets| sets.effective.contains(CapabilitySet::SYS_RESOURCE)),
        })
    }

    /// Whether the process may use reserved blocks on `device`, which is `MAJOR:MINOR`. `mounts` has the
    /// format of proc_pid_mountinfo(5).
    fn may_use_reserve(&self, mounts: &str, device: &str) -> bool {
        let mount = mounts.lines().find(|line| line.split(' ').nth(2) == Some(device));
        let Some((_, file_system)) = mount.and_then(|line| line.split_once(" - ")) else {
            return false;
        };
        let mut fields = file_system.split(' ');
        let (Some("ext2" | "ext3" | "ext4"), Some(options)) = (fields.next(), fields.nth(1)) else {
            return false;
        };
        let id = |name: &str| {
            let value = options.split(',').find_map(|option| option.strip_prefix(name)?.parse().ok());
            value.unwrap_or(0u32)
        };
        let (user, group) = (id("resuid="), id("resgid="));
        self.user == Some(user) || (group != 0 && self.groups.contains(&group)) || self.has_sys_resource
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MOUNTS: &str = "\
        21 1 8:1 / / rw shared:1 - ext4 /dev/sda1 rw,errors=remount-ro\n\
        22 21 8:17 / /a\\040b rw - ext4 /dev/sdb1 rw,resuid=7,resgid=9\n\
        23 21 0:40 / /c rw - btrfs /dev/sdc rw,subvol=/\n";

    #[test]
    fn only_the_privileged_may_use_the_reserve_and_only_on_ext4() {
        // On a default ext4, on one that names a user and a group, on Btrfs, and on an unknown device.
        for (user, group, has_sys_resource, expected) in [
            (Some(0), 0, true, [true, true, false, false]),
            (Some(0), 0, false, [true, false, false, false]),
            (Some(1000), 0, false, [false; 4]),
            (Some(7), 7, false, [false, true, false, false]),
            (Some(1000), 9, false, [false, true, false, false]),
            (None, 0, false, [false; 4]),
        ] {
            let process = Credentials { user, groups: vec![group], has_sys_resource };
            let found = ["8:1", "8:17", "0:40", "8:2"].map(|device| process.may_use_reserve(MOUNTS, device));
            assert_eq!(found, expected, "{user:?} {group}");
        }
    }
}
