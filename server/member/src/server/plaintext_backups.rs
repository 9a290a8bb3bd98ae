//! Keeps an encrypted member from beginning to write backups that are not encrypted.
//!
//! A destination that has such backups already is not new, and they continue. The evidence is in the
//! destination itself, so it outlasts an upgrade and a restore.
//!
//! A member refuses to start with a new destination, so that the operator notices the mistake at once. A
//! member that was restored or joins a cluster may have its flags from a host that had such backups, and is
//! needed for a recovery. It therefore starts with a new directory, but writes no backup there.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use kelson_archive::check::{has_plaintext, plaintext_refusal};
use kelson_archive::client::User;
use kelson_archive::object_bucket::ObjectBucket;
use kelson_raft::offline::has_records;
use kelson_shared::base::blocking::spawn_blocking;
use kelson_shared::base::encryption::KeySource;
use kelson_shared::config::Config;
use kelson_shared::config::archive::Location;
use kelson_shared::data::data_dir;
use kelson_storage::disk::read_only::ReadOnlyDisk;

use crate::backup::schedule::has_plaintext_backup;

/// The time for which a start waits for a destination. A member must start while its bucket is down, and it
/// then makes the check before its first write.
const PATIENCE: Duration = Duration::from_secs(3);

/// Precedes a directory in [`data_dir::PLAINTEXT_BACKUPS`] whose backups are [`Withheld`].
const WITHHELD: &str = "withheld ";

/// The destinations that get no backups until they are found to have an unencrypted one.
#[derive(Clone, Copy, Default)]
pub(super) struct Withheld {
    /// `--auto-backup-dir`.
    pub schedule: bool,
    /// `--archive-url`.
    pub archive: bool,
}

/// What the data directory says about a destination.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Record {
    /// This member has written unencrypted backups there, so they continue even if it has been emptied.
    Used,
    /// The member was given this destination when it was restored or joined its cluster.
    Inherited,
    /// Nothing.
    None,
}

/// Whether the member encrypts its data, has backups, and would write them in plaintext without being asked
/// to.
pub(super) fn is_unintended(config: &Config) -> bool {
    let archive = &config.archive;
    config.storage.keys != KeySource::None
        && (archive.location.is_some() || config.auto_backup.is_some())
        && !archive.recipients.encrypts()
        && !archive.allows_plaintext
}

/// Fails if the member is known to begin such backups in a new destination, and otherwise returns the
/// destinations that must not get any yet. `is_founder` says that the member is about to bootstrap a cluster,
/// which has no earlier backups.
pub(super) async fn refuse_new_destination(config: &Config, is_founder: bool) -> Result<Withheld, String> {
    let mut withheld = Withheld::default();
    if !is_unintended(config) {
        return Ok(withheld);
    }
    let record = |directory: Option<&Path>| match directory {
        Some(directory) if !is_founder => record_of(config, directory),
        _ => Record::None,
    };
    if let Some(schedule) = &config.auto_backup {
        let directory = schedule.directory.clone();
        let scan = async { spawn_blocking(move || has_plaintext_backup(&directory)).await? };
        withheld.schedule = is_withheld("--auto-backup-dir", record(Some(&schedule.directory)), scan).await?;
    }
    if let Some(location) = &config.archive.location {
        let scan = async { has_plaintext(&ObjectBucket::open(location, User::Member, Vec::new())?).await };
        withheld.archive = is_withheld("--archive-url", record(local_archive(config)), scan).await?;
    }
    Ok(withheld)
}

/// Whether the destination in `flag` must not get backups yet. `scan` says whether it has an unencrypted one.
/// Returns the refusal if it is new, and `record` does not excuse that.
async fn is_withheld(
    flag: &str,
    record: Record,
    scan: impl Future<Output = io::Result<bool>>,
) -> Result<bool, String> {
    if record == Record::Used {
        return Ok(false);
    }
    match tokio::time::timeout(PATIENCE, scan).await {
        Ok(Ok(true)) => Ok(false),
        Ok(Ok(false)) if record == Record::None => Err(plaintext_refusal(flag)),
        _ => Ok(true),
    }
}

/// Returns the directory of an archive that each host may have for itself.
fn local_archive(config: &Config) -> Option<&Path> {
    match &config.archive.location {
        Some(Location::Directory(directory)) => Some(directory),
        _ => None,
    }
}

/// Returns the contents of [`data_dir::PLAINTEXT_BACKUPS`] for a member with these settings: a line for each
/// directory that it starts with, and a second line if that directory is `withheld`.
fn plaintext_directories(config: &Config, withheld: Withheld) -> String {
    if config.archive.recipients.encrypts() {
        return String::new();
    }
    let schedule = config.auto_backup.as_ref().map(|schedule| schedule.directory.as_path());
    let mut lines = String::new();
    for (directory, is_withheld) in [(schedule, withheld.schedule), (local_archive(config), withheld.archive)]
    {
        match directory.map(Path::display) {
            Some(directory) if is_withheld => lines += &format!("{directory}\n{WITHHELD}{directory}\n"),
            Some(directory) => lines += &format!("{directory}\n"),
            None => {}
        }
    }
    lines
}

/// Records where an encrypted member has its plaintext backups. A directory that is emptied, such as a
/// temporary volume, would otherwise look new at the next start. Call it before the node starts, because a
/// restored member cannot be told from any other afterwards.
pub(super) async fn note_destinations(config: &Config, withheld: Withheld) {
    if config.storage.keys != KeySource::None {
        let (disk, member) = (config.disk(), config.data_dir.join("member"));
        let directories = plaintext_directories(config, withheld);
        let write = move || match std::fs::read_to_string(member.join(data_dir::PLAINTEXT_BACKUPS)) {
            Ok(former) if former == directories => Ok(()),
            _ => data_dir::replace_file(&disk, &member, data_dir::PLAINTEXT_BACKUPS, &directories),
        };
        // A member must start on a full disk. Without the file, the next start only refuses less.
        let _ = spawn_blocking(write).await;
    }
}

/// Returns what the data directory says about the destination `directory`.
fn record_of(config: &Config, directory: &Path) -> Record {
    let member = config.data_dir.join("member");
    let former = std::fs::read_to_string(member.join(data_dir::PLAINTEXT_BACKUPS)).ok();
    let lists = |prefix| {
        let lines = former.iter().flat_map(|former| former.lines());
        lines.filter_map(|line| line.strip_prefix::<&str>(prefix)).any(|line| Path::new(line) == directory)
    };
    let has_run = has_records(&(Arc::new(ReadOnlyDisk::new()) as _), &config.data_dir).unwrap_or(true);
    let is_restored_or_joining = member.join(data_dir::WAL_ID).exists()
        || config.cluster.joins_existing
        || config.membership.self_heal
        || config.self_add.is_some();
    if lists(WITHHELD) || (!has_run && is_restored_or_joining) {
        Record::Inherited
    } else if has_run && (former.is_none() || lists("")) {
        // A member has no such file at its first start with an encryption key.
        Record::Used
    } else {
        Record::None
    }
}
