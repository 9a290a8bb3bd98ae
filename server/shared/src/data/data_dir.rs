//! Checks of the data directory before the WAL and the database are opened: it must be writable, locked by
//! this process and in Kelson's format.
//!
//! `member/identity` records the member and cluster ids derived at bootstrap, so a member with data never
//! derives them from its flags again. The file is written before the WAL and the database are created, and is
//! marked as started once they exist. A started identity without a WAL means that the member has lost its
//! votes, so startup is refused.
//!
//! A restore can give a member the ids that it had before, so the ids in a WAL do not prove that it belongs
//! to the database. A restore or an adoption therefore writes one random number to `wal-id` in both
//! directories, and a WAL with another number is refused.
//!
//! A directory that holds nothing of value can be discarded, so that its member starts again under a new id.
//! The file `member/discard` exists while that is in progress, and the next start completes it after a crash.

use std::fs;
use std::io::Read;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use kelson_raft::error::replacement_steps;
use kelson_raft::removal::RemovalRecord;
use kelson_storage::disk::os::RealDisk;
use kelson_storage::disk::{Disk, DiskFile, SmallFile, owner};
use kelson_storage::error::{Fault, RESCUE};
use kelson_storage::etcd;
use serde_json::{Value, json};

use crate::config::Config;

/// Version of the layout of the whole directory. A larger one was written by a newer release.
const FORMAT: u64 = 1;
/// Largest identity file that is read, in bytes.
const IDENTITY_BYTES_MAX: u64 = 4096;
/// bbolt's magic number, and where it stands in either of the two first pages.
const BBOLT_MAGIC: [u8; 4] = [0xed, 0xda, 0x0c, 0xed];
const BBOLT_MAGIC_AT: [usize; 2] = [16, 4096 + 16];
/// Bytes at the start of a file that identify its format.
pub const HEAD_BYTES: u64 = 8192;
/// What etcd and we put directly into a data directory.
const KNOWN_ENTRIES: [&str; 3] = ["member", "proxy", "fixtures"];
/// Where the data of a removed member is kept once a successor uses the directory.
const REMOVED: &str = "member.removed";
/// Where an old copy is kept once its member has been replaced.
const OUTDATED: &str = "member.outdated";
/// The file in `member` and in the WAL directory that ties the two together.
pub const WAL_ID: &str = "wal-id";
/// The file in `member` that lists the scheduled backups of this directory's data.
pub const BACKUP_CATALOG: &str = "backups.json";
/// The file that lists the directories for an encrypted member's plaintext backups.
pub const PLAINTEXT_BACKUPS: &str = "plaintext-backups";
/// The mode nobody needs to worry about.
const PRIVATE_MODE: u32 = 0o700;

/// Who a member is, for life.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Identity {
    /// The member.
    pub member_id: u64,
    /// Its cluster.
    pub cluster_id: u64,
}

/// What the identity file says.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Recorded {
    /// The ids.
    pub identity: Identity,
    /// Whether log and database have been made.
    pub started: bool,
}

/// A data directory that this process has to itself until it ends.
#[derive(Debug)]
pub struct DataDir {
    disk: RealDisk,
    member: PathBuf,
    wal: PathBuf,
    recorded: Option<Recorded>,
    joined: bool,
    _lock: Arc<dyn DiskFile>,
}

impl DataDir {
    /// Makes the directory if need be, locks it, and looks at what is in it. The error says which path, why,
    /// and what to do.
    pub fn claim(config: &Config) -> Result<Self, String> {
        let disk = if config.unsafe_no_fsync { RealDisk::without_sync() } else { RealDisk::new() };
        let member = config.data_dir.join("member");
        let wal = config.wal_dir.clone().unwrap_or_else(|| member.join("wal"));
        let created = disk.create_own_directory(&config.data_dir);
        created.map_err(|error| {
            format!("cannot access data directory: {}: {error}", config.data_dir.display())
        })?;
        prepare(&disk, &config.data_dir, "cannot access data directory")?;
        warn_of_etcds_package(&config.data_dir);
        warn_of_entries(&config.data_dir);
        // Before anything is made inside, so that a refused directory stays as it was.
        refuse_etcd(&member.join("snap").join("db"), &wal)?;
        prepare(&disk, &member, "cannot access member directory")?;
        let lock = lock(&disk, &member.join("lock"), &config.data_dir)?;
        prepare(&disk, &wal, "cannot write to WAL directory")?;
        let mut claimed = Self { disk, member, wal, recorded: None, joined: false, _lock: lock };
        let marker = claimed.member.join("discard");
        if marker.try_exists().map_err(|error| unreadable(&marker, &error))? {
            claimed.discard()?;
        }
        if let Some((recorded, joined)) = read_identity(&claimed.member.join("identity"))? {
            (claimed.recorded, claimed.joined) = (Some(recorded), joined);
        }
        check_whole(claimed.recorded, &claimed.member, &claimed.wal)?;
        check_wal_id(&claimed.member, &claimed.wal)?;
        if claimed.recorded.is_none() {
            claimed.remove_leftovers()?;
        }
        Ok(claimed)
    }

    /// Removes the files that describe earlier data, from a directory whose data was deleted without them.
    fn remove_leftovers(&self) -> Result<(), String> {
        for (directory, name) in [
            (&self.member, BACKUP_CATALOG),
            (&self.member, PLAINTEXT_BACKUPS),
            (&self.member, RemovalRecord::FILE),
            (&self.member, WAL_ID),
            (&self.wal, WAL_ID),
        ] {
            let path = directory.join(name);
            match self.disk.remove(&path) {
                Err(error) if is_absent(&error) => Ok(()),
                removed => removed.and_then(|()| self.disk.sync_directory(directory)),
            }
            .map_err(|error| format!("cannot remove {}: {error}", path.display()))?;
        }
        Ok(())
    }

    /// Whether the member was added to a running cluster, as opposed to bootstrapping one.
    pub fn has_joined(&self) -> bool {
        self.joined
    }

    /// Sets what [`Self::has_joined`] returns, and what [`Self::record`] writes from now on.
    pub fn set_joined(&mut self, joined: bool) {
        self.joined = joined;
    }

    /// Deletes the identity, the WAL and the database. The caller must know that the member has never voted
    /// nor accepted an entry, and its node must not be running.
    pub fn discard(&mut self) -> Result<(), String> {
        let Self { disk, member, wal, .. } = &*self;
        let (marker, snap) = (member.join("discard"), member.join("snap"));
        let mut files = Vec::from(["identity", "incarnations"].map(|name| member.join(name)));
        files.extend(
            [BACKUP_CATALOG, PLAINTEXT_BACKUPS, RemovalRecord::FILE, WAL_ID].map(|name| member.join(name)),
        );
        files.extend(names(&snap)?.iter().map(|name| snap.join(name)));
        // `--wal-dir` may be the root of a file system, or be shared with files that are not Kelson's.
        files.extend(names(wal)?.iter().filter(|name| is_wal_file(name)).map(|name| wal.join(name)));
        let delete = || -> std::io::Result<()> {
            disk.open(&marker, true)?.sync()?;
            disk.sync_directory(member)?;
            for file in files.iter().filter(|file| file.is_file()) {
                disk.remove(file)?;
            }
            for directory in [&snap, wal, member].into_iter().filter(|directory| directory.is_dir()) {
                disk.sync_directory(directory)?;
            }
            disk.remove(&marker)?;
            disk.sync_directory(member)
        };
        delete().map_err(|error| format!("cannot discard {}: {error}", member.display()))?;
        (self.recorded, self.joined) = (None, false);
        Ok(())
    }

    /// Renames `member`, with the WAL in it, and returns the new path. That is a free `member.outdated[.N]`
    /// for an old copy. For a removed member it is `member.removed`, which replaces an earlier one so that
    /// repeated scaling fills no volume.
    pub fn set_aside(self, is_outdated: bool) -> Result<PathBuf, String> {
        let mut kept = self.member.with_file_name(if is_outdated { OUTDATED } else { REMOVED });
        for number in 1.. {
            if !is_outdated || kept.symlink_metadata().is_err() {
                break;
            }
            kept.set_file_name(format!("{OUTDATED}.{number}"));
        }
        let rename = || {
            match fs::remove_dir_all(&kept) {
                Err(error) if is_absent(&error) => {}
                removed => removed?,
            }
            fs::rename(&self.member, &kept)?;
            kept.parent().map_or(Ok(()), |parent| self.disk.sync_directory(parent))
        };
        rename().map_err(|error| format!("cannot move {} aside: {error}", self.member.display()))?;
        Ok(kept)
    }

    /// Who the member is, if that has been decided here before.
    pub fn recorded(&self) -> Option<Recorded> {
        self.recorded
    }

    /// Remembers who the member is, durably. `started`: log and database have been made.
    pub fn record(&self, identity: Identity, started: bool) -> Result<(), String> {
        write_identity(&self.disk, &self.member, identity, started, self.joined)
            .map_err(|error| format!("cannot write {}: {error}", self.member.join("identity").display()))
    }
}

/// Durably replaces the identity file in the directory `member`.
pub fn write_identity(
    disk: &RealDisk,
    member: &Path,
    identity: Identity,
    started: bool,
    joined: bool,
) -> std::io::Result<()> {
    let mut value = json!({
        "format": FORMAT,
        "member_id": format!("{:x}", identity.member_id),
        "cluster_id": format!("{:x}", identity.cluster_id),
        "started": started,
    });
    if joined {
        value["joined"] = true.into();
    }
    replace_file(disk, member, "identity", &format!("{value}\n"))
}

/// Durably replaces the file `name` in `directory`. A crash leaves the old or the new content.
pub fn replace_file(disk: &RealDisk, directory: &Path, name: &str, text: &str) -> std::io::Result<()> {
    let file = SmallFile::new(Arc::new(*disk), directory.join(name));
    // The callers name the file themselves.
    file.replace(text.as_bytes()).map_err(|fault| match fault {
        Fault::Io { source, .. } => source,
        other => std::io::Error::other(other),
    })
}

/// Durably marks the directories `member` and `wal` as belonging together.
pub fn write_wal_id(disk: &RealDisk, member: &Path, wal: &Path) -> std::io::Result<()> {
    let id = format!("{:032x}\n", rand::random::<u128>());
    replace_file(disk, member, WAL_ID, &id)?;
    replace_file(disk, wal, WAL_ID, &id)
}

/// Refuses a log in `wal` that was not created together with the database in `member`.
pub fn check_wal_id(member: &Path, wal: &Path) -> Result<(), String> {
    let read = |directory: &Path| {
        let (path, mut id) = (directory.join(WAL_ID), Vec::new());
        match fs::File::open(&path).and_then(|file| file.take(IDENTITY_BYTES_MAX).read_to_end(&mut id)) {
            Err(error) if !is_absent(&error) => Err(unreadable(&path, &error)),
            _ => Ok(id),
        }
    };
    if !has_log(wal)? {
        return Ok(());
    }
    let ids = [read(member)?, read(wal)?];
    if ids[0] == ids[1] {
        return Ok(());
    }
    let is_corrupt = |id: &[u8]| !id.trim_ascii_end().iter().all(u8::is_ascii_hexdigit);
    if let Some(corrupt) = ids.iter().position(|id| is_corrupt(id)) {
        let paths = [member, wal].map(|directory| directory.join(WAL_ID));
        return Err(format!(
            "{} is corrupt; if the member last ran with this --data-dir and --wal-dir, copy {} over it",
            paths[corrupt].display(),
            paths[1 - corrupt].display()
        ));
    }
    let remedy = misplaced_log(member, wal)?.unwrap_or_else(|| {
        "one of them is from before a restore; use the --data-dir and the --wal-dir of the same restore"
            .to_owned()
    });
    Err(format!(
        "the write-ahead log in {} does not belong to the database in {} (their `{WAL_ID}` files differ): {remedy}",
        wal.display(),
        member.display()
    ))
}

/// Returns the remedy for a member whose log is in `member/wal` although `--wal-dir` names `wal`.
fn misplaced_log(member: &Path, wal: &Path) -> Result<Option<String>, String> {
    let inside = member.join("wal");
    Ok((inside != wal && has_log(&inside)?).then(|| misplaced_log_remedy(&inside, wal)))
}

/// Returns what to do about a log in `inside` that should be in `wal`.
pub fn misplaced_log_remedy(inside: &Path, wal: &Path) -> String {
    format!(
        "the data directory has a log of its own, as after a restore without --wal-dir; repeat that with \
         `kelson snapshot restore --replace` and the flag, or move everything out of {1}, and then all files of {0} into it",
        inside.display(),
        wal.display()
    )
}

/// Whether `directory` has a segment of Kelson's log.
pub fn has_log(directory: &Path) -> Result<bool, String> {
    Ok(names(directory)?.iter().any(|name| is_segment(name)))
}

/// Makes `directory` if it is missing, warns when others may look into it, and tries to write there.
fn prepare(disk: &RealDisk, directory: &Path, failure: &str) -> Result<(), String> {
    let attempt = || -> std::io::Result<()> {
        disk.create_directory(directory)?;
        let mode = fs::metadata(directory)?.permissions().mode() & 0o777;
        if mode != PRIVATE_MODE {
            tracing::warn!(
                path = %directory.display(),
                mode = format_args!("{mode:o}"),
                recommended = format_args!("{PRIVATE_MODE:o}"),
                "check file permission: other users can read the data"
            );
        }
        let probe = directory.join(".touch");
        owner::prepare_file(&probe);
        fs::write(&probe, b"")?;
        fs::remove_file(&probe)
    };
    attempt().map_err(|error| format!("{failure}: {}: {error}", directory.display()))
}

/// Warns if the data is where a purge of Debian's etcd would delete it.
fn warn_of_etcds_package(data_dir: &Path) {
    let is_etcds = data_dir.canonicalize().is_ok_and(|path| path.starts_with("/var/lib/etcd"));
    if is_etcds && Path::new("/var/lib/dpkg/info/etcd-server.postrm").exists() {
        tracing::warn!(
            "data-dir" = %data_dir.display(),
            "purging the package etcd-server would delete this data directory; move it as docs/migration.md describes"
        );
    }
}

fn warn_of_entries(data_dir: &Path) {
    let Ok(entries) = fs::read_dir(data_dir) else {
        return;
    };
    for entry in entries.flatten() {
        let name = entry.file_name();
        // The log may be kept in a directory beside.
        let known = KNOWN_ENTRIES.iter().any(|known| name == *known) || name == "wal" || name == "lost+found";
        if !known && !super::copies::is_copy(&name) {
            tracing::warn!(
                filename = %name.display(),
                "data-dir" = %data_dir.display(),
                "found invalid file under data directory"
            );
        }
    }
}

fn lock(disk: &RealDisk, path: &Path, data_dir: &Path) -> Result<Arc<dyn DiskFile>, String> {
    let file = disk.open(path, true).map_err(|error| format!("cannot open {}: {error}", path.display()))?;
    file.try_lock().map_err(|error| {
        if error.kind() == std::io::ErrorKind::WouldBlock {
            format!(
                "data directory {} is in use: {} is locked by another process; stop it, or use another --data-dir",
                data_dir.display(),
                path.display()
            )
        } else {
            format!("cannot lock {}: {error}", path.display())
        }
    })?;
    Ok(file)
}

/// Refuses etcd's files. An adoption has moved them away by now, unless a part of them is missing.
fn refuse_etcd(database: &Path, wal: &Path) -> Result<(), String> {
    let foreign = if is_bbolt(database).map_err(|error| unreadable(database, &error))? {
        Some(database.to_owned())
    } else {
        let segment = names(wal)?.into_iter().find(|name| etcd::wal::is_segment(name));
        segment.map(|name| wal.join(name))
    };
    match foreign {
        None => Ok(()),
        Some(path) => Err(format!(
            "{} belongs to etcd, and cannot be adopted without the rest of that member's files; check --data-dir \
             and --wal-dir",
            path.display()
        )),
    }
}

/// Whether `path` starts like a bbolt database. A missing file does not.
pub fn is_bbolt(path: &Path) -> std::io::Result<bool> {
    let file = match fs::File::open(path) {
        Err(error) if is_absent(&error) => return Ok(false),
        opened => opened?,
    };
    let mut head = Vec::new();
    file.take(HEAD_BYTES).read_to_end(&mut head)?;
    Ok(starts_like_bbolt(&head))
}

/// Whether `head`, the first [`HEAD_BYTES`] of a file, is that of a bbolt database.
pub fn starts_like_bbolt(head: &[u8]) -> bool {
    BBOLT_MAGIC_AT.iter().any(|at| head.get(*at..).is_some_and(|rest| rest.starts_with(&BBOLT_MAGIC)))
}

/// Whether `error` proves that a path does not exist, as opposed to a lookup that failed.
fn is_absent(error: &std::io::Error) -> bool {
    matches!(error.kind(), std::io::ErrorKind::NotFound | std::io::ErrorKind::NotADirectory)
}

fn unreadable(path: &Path, error: &std::io::Error) -> String {
    format!("cannot read {}: {error}", path.display())
}

/// The UTF-8 names in `directory`; empty if it does not exist.
fn names(directory: &Path) -> Result<Vec<String>, String> {
    match RealDisk::new().list(directory) {
        Err(error) if is_absent(&error) => Ok(Vec::new()),
        listed => listed.map_err(|error| unreadable(directory, &error)),
    }
}

/// Who the member is whose data directory this is; none if there is no identity in it. The error says what is
/// wrong.
pub fn identity_in(data_dir: &Path) -> Result<Option<Identity>, String> {
    identity_of(&data_dir.join("member"))
}

/// As [`identity_in`], for the directory `member` or a copy of it.
pub fn identity_of(member: &Path) -> Result<Option<Identity>, String> {
    let recorded = read_identity(&member.join("identity"))?;
    Ok(recorded.map(|(recorded, _)| recorded.identity))
}

/// Returns what the identity file says, and whether the member has joined a running cluster.
fn read_identity(path: &Path) -> Result<Option<(Recorded, bool)>, String> {
    let mut text = String::new();
    match fs::File::open(path) {
        Ok(file) => file
            .take(IDENTITY_BYTES_MAX)
            .read_to_string(&mut text)
            .map_err(|error| format!("cannot read {}: {error}", path.display()))?,
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(format!("cannot read {}: {error}", path.display())),
    };
    let damaged = || format!("{} is corrupt; {RESCUE}", path.display());
    let value: Value = serde_json::from_str(&text).map_err(|_| damaged())?;
    let format = value["format"].as_u64().ok_or_else(damaged)?;
    if format > FORMAT {
        return Err(format!(
            "{} was written by a newer release (format {format}, this release supports {FORMAT}); start that release",
            path.display()
        ));
    }
    let id = |key: &str| {
        let id = value[key].as_str().and_then(|text| u64::from_str_radix(text, 16).ok());
        id.filter(|id| *id != 0).ok_or_else(damaged)
    };
    let identity = Identity { member_id: id("member_id")?, cluster_id: id("cluster_id")? };
    let started = value["started"].as_bool().ok_or_else(damaged)?;
    Ok(Some((Recorded { identity, started }, value["joined"] == true)))
}

/// Refuses a directory of which a part is missing: what is left must not come back as a member that forgot
/// what it promised.
fn check_whole(recorded: Option<Recorded>, member: &Path, wal: &Path) -> Result<(), String> {
    let database = member.join("snap").join("db");
    let has_log = has_log(wal)?;
    let has_database = database.try_exists().map_err(|error| unreadable(&database, &error))?;
    let remedy = match recorded {
        Some(recorded) => format!("put it back, or {}", replacement_steps(recorded.identity.member_id)),
        None => format!("put it back, or {RESCUE}"),
    };
    match recorded {
        Some(Recorded { started: true, .. }) if !has_database => {
            Err(format!("database file ({}) of the backend is missing; {remedy}", database.display()))
        }
        Some(Recorded { started: true, .. }) if !has_log => Err(format!(
            "the write-ahead log in {} is missing; {}",
            wal.display(),
            misplaced_log(member, wal)?.unwrap_or(format!("check --wal-dir, {remedy}"))
        )),
        None if has_log && !has_database && !wal.starts_with(member) => Err(format!(
            "--wal-dir {} has a write-ahead log, but {} has no data; check --data-dir and that its disk is mounted. If this member is \
             being replaced, move the files of the old log out of --wal-dir too: see docs/by-hand.md#replace-a-member-by-hand",
            wal.display(),
            member.display()
        )),
        None if has_database || has_log => Err(format!(
            "{} is missing although the directory contains data; {remedy}",
            member.join("identity").display()
        )),
        _ => Ok(()),
    }
}

/// Whether `name` is that of a file that Kelson puts into a WAL directory, other than its lock.
pub fn is_wal_file(name: &str) -> bool {
    let name = name.strip_suffix(".tmp").unwrap_or(name);
    let is_record_of_newest = name.starts_with("newest-") && name.ends_with(".wal");
    name == WAL_ID || is_record_of_newest || is_segment(name.strip_prefix("spare-").unwrap_or(name))
}

/// Names of our own segments: `<16 hex>.wal`.
fn is_segment(name: &str) -> bool {
    name.strip_suffix(".wal")
        .is_some_and(|stem| stem.len() == 16 && stem.bytes().all(|byte| byte.is_ascii_hexdigit()))
}

#[cfg(test)]
mod tests {
    use std::net::IpAddr;

    use super::*;

    const IDENTITY: Identity =
        Identity { member_id: 0x8e9e_05c5_2164_694d, cluster_id: 0xcdf8_1819_4e3a_8c32 };

    fn config(directory: &Path) -> Config {
        let arguments = ["--name", "m", "--data-dir", directory.to_str().expect("text")].map(str::to_owned);
        Config::load(&arguments, &[], || None::<IpAddr>).expect("valid").0
    }

    fn refusal(directory: &Path) -> String {
        DataDir::claim(&config(directory)).expect_err("to be refused")
    }

    /// A directory as a member leaves it that has run before.
    fn lived_in() -> tempfile::TempDir {
        let scratch = tempfile::tempdir().unwrap();
        let claimed = DataDir::claim(&config(scratch.path())).unwrap();
        fs::create_dir(scratch.path().join("member/snap")).unwrap();
        fs::write(scratch.path().join("member/snap/db"), b"redb").unwrap();
        fs::write(scratch.path().join("member/wal/0000000000000001.wal"), b"").unwrap();
        claimed.record(IDENTITY, true).unwrap();
        scratch
    }

    #[test]
    fn an_identity_is_remembered() {
        let scratch = tempfile::tempdir().unwrap();
        let claimed = DataDir::claim(&config(scratch.path())).unwrap();
        assert_eq!(claimed.recorded(), None);
        claimed.record(IDENTITY, false).unwrap();
        drop(claimed);
        let recorded = DataDir::claim(&config(scratch.path())).unwrap().recorded();
        assert_eq!(recorded, Some(Recorded { identity: IDENTITY, started: false }));
    }

    #[test]
    fn an_interrupted_discard_is_completed_and_spares_foreign_files() {
        let scratch = lived_in();
        fs::write(scratch.path().join("member/wal/notes"), b"").unwrap();
        fs::write(scratch.path().join("member/discard"), b"").unwrap();
        fs::remove_file(scratch.path().join("member/snap/db")).unwrap();
        assert_eq!(DataDir::claim(&config(scratch.path())).unwrap().recorded(), None);
        assert_eq!(names(&scratch.path().join("member/wal")).unwrap(), ["notes"]);
        assert!(!scratch.path().join("member/discard").exists());
    }

    #[test]
    fn a_directory_belongs_to_one_process_at_a_time() {
        let scratch = tempfile::tempdir().unwrap();
        let first = DataDir::claim(&config(scratch.path())).unwrap();
        let message = refusal(scratch.path());
        assert!(message.contains("is locked by another process"), "{message}");
        drop(first);
        DataDir::claim(&config(scratch.path())).unwrap();
    }

    #[test]
    fn etcds_own_files_are_recognised_and_left_alone() {
        for (path, bytes) in [
            ("member/snap/db", [&[0; 16][..], &BBOLT_MAGIC].concat()),
            ("member/snap/db", [&[0; 4096 + 16][..], &BBOLT_MAGIC].concat()),
            ("member/wal/0000000000000000-0000000000000000.wal", vec![0; 8]),
        ] {
            let scratch = tempfile::tempdir().unwrap();
            let path = scratch.path().join(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(&path, bytes).unwrap();
            let message = refusal(scratch.path());
            assert!(
                message.contains("belongs to etcd") && message.contains(path.to_str().unwrap()),
                "{message}"
            );
            assert!(!scratch.path().join("member/lock").exists());
        }
    }

    #[test]
    fn a_directory_with_a_missing_part_is_refused() {
        for (part, words) in [
            ("member/snap/db", "of the backend is missing"),
            ("member/wal/0000000000000001.wal", "the write-ahead log in"),
            ("member/identity", "is missing although the directory contains data"),
        ] {
            let scratch = lived_in();
            DataDir::claim(&config(scratch.path())).unwrap();
            fs::remove_file(scratch.path().join(part)).unwrap();
            let message = refusal(scratch.path());
            assert!(message.contains(words), "{part}: {message}");
        }
    }

    #[test]
    fn a_new_member_inherits_nothing_from_deleted_data() {
        let scratch = tempfile::tempdir().unwrap();
        let (member, wal) = (scratch.path().join("member"), scratch.path().join("member/wal"));
        fs::create_dir_all(&wal).unwrap();
        write_wal_id(&RealDisk::new(), &member, &wal).unwrap();
        fs::write(member.join(BACKUP_CATALOG), b"").unwrap();
        DataDir::claim(&config(scratch.path())).unwrap();
        assert_eq!(names(&member).unwrap(), ["lock", "wal"]);
        assert!(names(&wal).unwrap().is_empty());
    }

    /// A symbolic link to itself makes every lookup fail with `ELOOP`.
    #[test]
    fn a_part_that_cannot_be_read_does_not_count_as_absent() {
        for part in ["member/snap", "member/wal"] {
            let scratch = tempfile::tempdir().unwrap();
            fs::create_dir(scratch.path().join("member")).unwrap();
            let path = scratch.path().join(part);
            std::os::unix::fs::symlink(&path, &path).unwrap();
            let message = refusal(scratch.path());
            assert!(message.starts_with(&format!("cannot read {}", path.display())), "{message}");
        }
    }

    #[test]
    fn newer_and_damaged_identities_are_refused() {
        for (text, words) in [
            (r#"{"format":2}"#, "newer release (format 2"),
            (r#"{"format":1,"member_id":"0","cluster_id":"1","started":true}"#, "is corrupt"),
            ("", "is corrupt"),
        ] {
            let scratch = lived_in();
            fs::write(scratch.path().join("member/identity"), text).unwrap();
            let message = refusal(scratch.path());
            assert!(message.contains(words), "{text}: {message}");
        }
    }
}
