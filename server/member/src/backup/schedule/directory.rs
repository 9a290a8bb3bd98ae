//! [`Directory`]: one member's files in the backup directory, and the free space there. All calls block.
//!
//! A backup is named `kelson-<member id>-<UTC time>.db`, followed by `.zst.age` if it is encrypted, and by
//! `.stale` if it was taken without a leader. No other member's file is touched, so members can share a
//! directory.
//!
//! A member that has lost its data knows only the ids that its flags give. If it runs under another id, as
//! after a restore, the empty file `.kelson-cluster-<cluster id of the flags>-member-<member id>` leads from
//! those flags to its backups.

use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, io};

use jiff::civil::DateTime;
use jiff::tz::Offset;
use kelson_shared::base::calendar::timestamp;
use kelson_shared::config::bootstrap::Bootstrap;
use kelson_shared::data::backup_space::check_reserve;
use kelson_shared::data::snapshot_file::PART_SUFFIX;
use kelson_storage::disk::os::RealDisk;
use kelson_storage::disk::{Disk, owner};
use kelson_storage::error::Fault;
use serde::{Deserialize, Serialize};

/// The time in the name of a backup.
const TIME_LAYOUT: &str = "%Y%m%dT%H%M%SZ";

/// What is appended to the name of a stale backup. A script that takes the newest `*.db` does not see it.
const STALE_SUFFIX: &str = ".stale";

/// What is appended to the name of an encrypted backup.
const ENCRYPTED_SUFFIX: &str = ".zst.age";

/// What the name of a backup says. Backups are ordered by time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct Backup {
    /// When it was begun, in Unix seconds.
    pub time: u64,
    /// Whether the member had no leader.
    #[serde(rename = "stale")]
    pub is_stale: bool,
    /// Whether it is compressed and encrypted.
    #[serde(rename = "encrypted", default)]
    pub is_encrypted: bool,
}

/// The backup directory of a member.
pub(super) struct Directory {
    pub path: PathBuf,
    pub member_id: u64,
    /// The member's data and WAL directories.
    pub data: Vec<PathBuf>,
}

impl Directory {
    /// Returns the path of a backup.
    pub(crate) fn path_of(&self, Backup { time, is_stale, is_encrypted }: Backup) -> PathBuf {
        let (id, time) = (self.member_id, timestamp(Duration::from_secs(time)).strftime(TIME_LAYOUT));
        let suffixes = [(is_encrypted, ENCRYPTED_SUFFIX), (is_stale, STALE_SUFFIX)];
        let suffix: String = suffixes.into_iter().filter_map(|(has, suffix)| has.then_some(suffix)).collect();
        self.path.join(format!("kelson-{id:016x}-{time}.db{suffix}"))
    }

    /// Returns the backup with this name; `None` if it is not one of this member's.
    fn parse(&self, name: &str) -> Option<Backup> {
        let (text, _) = name.rsplit_once('-')?.1.split_once('.')?;
        let time = DateTime::strptime(TIME_LAYOUT, text).ok()?;
        let time = u64::try_from(Offset::UTC.to_timestamp(time).ok()?.as_second()).ok()?;
        let is_stale = name.ends_with(STALE_SUFFIX);
        let is_encrypted = name.contains(ENCRYPTED_SUFFIX);
        Some(Backup { time, is_stale, is_encrypted })
            .filter(|backup| self.path_of(*backup) == self.path.join(name))
    }

    /// Creates the directory if it is missing, and removes incomplete backups. Returns the complete ones,
    /// oldest first.
    pub(crate) fn scan(&self) -> Result<Vec<Backup>, Fault> {
        let disk = RealDisk::new();
        let names = disk.create_directory(&self.path).and_then(|()| disk.list(&self.path));
        let names = names.map_err(|error| Fault::io("open directory", &self.path, error))?;
        for name in &names {
            if name.strip_suffix(PART_SUFFIX).is_some_and(|name| self.parse(name).is_some()) {
                remove(&self.path.join(name))?;
            }
        }
        Ok(names.iter().filter_map(|name| self.parse(name)).collect())
    }

    /// Lets [`find_backup`] find this member's backups for the `initial` cluster, which need not list it.
    pub(crate) fn link_to(&self, initial: &Bootstrap) -> Result<(), Fault> {
        let path = self.path.join(format!("{}{:016x}", link_prefix(initial), self.member_id));
        if initial.members.iter().any(|member| member.id == self.member_id) || path.exists() {
            return Ok(());
        }
        owner::prepare_file(&path);
        fs::write(&path, b"").map_err(|error| Fault::io("write", &path, error))
    }

    /// Deletes a backup.
    pub(crate) fn remove(&self, backup: Backup) -> Result<(), Fault> {
        remove(&self.path_of(backup))
    }

    /// Fails unless `bytes` more fit without endangering the member's own files.
    pub(crate) fn check_space(&self, bytes: u64) -> Result<(), Fault> {
        check_reserve(&self.path, &self.data, bytes)
    }
}

/// Returns the name of the newest backup in `directory` that was taken by a member of the `initial` cluster,
/// or by a member that had the same flags.
pub(crate) fn find_backup(directory: &Path, initial: &Bootstrap) -> io::Result<Option<String>> {
    let (names, prefix) = (names_in(directory)?, link_prefix(initial));
    let linked = names.iter().filter_map(|name| u64::from_str_radix(name.strip_prefix(&prefix)?, 16).ok());
    let mut newest = None;
    for member_id in initial.members.iter().map(|member| member.id).chain(linked) {
        let member = Directory { path: directory.to_owned(), member_id, data: Vec::new() };
        newest = newest.max(names.iter().filter_map(|name| Some((member.parse(name)?, name))).max());
    }
    Ok(newest.map(|(_, name)| name.clone()))
}

/// Returns what the names begin with that [`Directory::link_to`] writes for the `initial` cluster.
fn link_prefix(initial: &Bootstrap) -> String {
    format!(".kelson-cluster-{:016x}-member-", initial.cluster_id)
}

/// Whether `directory` has a backup of any member that is not encrypted.
pub(crate) fn has_plaintext_backup(directory: &Path) -> io::Result<bool> {
    let names = names_in(directory)?;
    Ok(names
        .iter()
        .any(|name| name.starts_with("kelson-") && name.trim_end_matches(STALE_SUFFIX).ends_with("Z.db")))
}

/// Returns the names in `directory`, which need not exist.
fn names_in(directory: &Path) -> io::Result<Vec<String>> {
    match fs::read_dir(directory) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
        entries => entries?.map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned())).collect(),
    }
}

fn remove(path: &Path) -> Result<(), Fault> {
    fs::remove_file(path).map_err(|error| Fault::io("remove", path, error))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn directory(path: &Path, member_id: u64) -> Directory {
        let (path, data) = (path.to_owned(), vec![path.to_owned()]);
        Directory { path, member_id, data }
    }

    #[test]
    fn a_scan_finds_the_members_backups_and_spares_all_foreign_files() {
        let scratch = tempfile::tempdir().unwrap();
        let (own, other) = (directory(scratch.path(), 0xa), directory(scratch.path(), 0xb));
        let backups =
            [false, true].map(|is_stale| Backup { time: 1_700_000_000, is_stale, is_encrypted: false });
        let name = "kelson-000000000000000a-20231114T221320Z.db";
        let named = |suffix| scratch.path().join(format!("{name}{suffix}"));
        let kept = [
            named(""),
            named(".stale"),
            named(".keep"),
            other.path_of(backups[0]).with_extension("db.part"),
            scratch.path().join("-é"),
        ];
        let parts = [named(".part"), named(".stale.part")];
        for path in kept.iter().chain(&parts) {
            fs::write(path, b"").unwrap();
        }
        assert_eq!(own.scan().unwrap(), backups);
        assert!(kept.iter().all(|path| path.exists()) && !parts.iter().any(|path| path.exists()));
    }

    #[test]
    fn space_is_reserved_on_the_members_own_file_system() {
        let scratch = tempfile::tempdir().unwrap();
        let disk = kelson_storage::disk::os::RealDisk::new();
        let space = kelson_storage::disk::DiskSpace::of(&disk, scratch.path());
        let all = space.unwrap().free_bytes;
        let error = directory(scratch.path(), 1).check_space(all).unwrap_err();
        assert!(error.to_string().contains("reserved for the member's data"), "{error}");
    }
}
