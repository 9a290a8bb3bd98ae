//! Keeps an encrypted member from beginning to write backups that are not encrypted.
//!
//! A destination that has such backups already is not new, and they continue. The evidence is in the
//! destination itself, so it outlasts an upgrade and a restore.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use kelson_raft::offline::has_records;
use kelson_storage::disk::read_only::ReadOnlyDisk;

use crate::archive::check::{has_plaintext, plaintext_refusal};
use crate::archive::client::User;
use crate::archive::object_bucket::ObjectBucket;
use crate::backup::schedule::is_plaintext_backup;
use crate::base::blocking::spawn_blocking;
use crate::base::encryption::KeySource;
use crate::config::Config;
use crate::config::archive::Location;
use crate::data::data_dir;

/// The time for which a start waits for a destination. A member must start while its bucket is down, and its
/// archiver then makes the check before its first write.
const PATIENCE: Duration = Duration::from_secs(3);

/// Whether the member encrypts its data, has backups, and would write them in plaintext without being asked
/// to.
pub(super) fn is_unintended(config: &Config) -> bool {
    let archive = &config.archive;
    config.storage.keys != KeySource::None
        && (archive.location.is_some() || config.auto_backup.is_some())
        && !archive.recipients.encrypts()
        && !archive.allows_plaintext
}

/// Fails if the member is known to begin such backups in a new destination. `is_founder` says that the
/// member is about to bootstrap a cluster, which has no earlier backups.
pub(super) async fn refuse_new_destination(config: &Config, is_founder: bool) -> Result<(), String> {
    if !is_unintended(config) {
        return Ok(());
    }
    if let Some(schedule) = config
        .auto_backup
        .as_ref()
        .filter(|schedule| is_founder || !may_continue(config, &schedule.directory))
    {
        let directory = schedule.directory.clone();
        let scan = tokio::time::timeout(PATIENCE, spawn_blocking(move || is_new(&directory)));
        if let Ok(Ok(true)) = scan.await {
            return Err(plaintext_refusal("--auto-backup-dir"));
        }
    }
    let is_excused =
        local_archive(config).is_some_and(|directory| !is_founder && may_continue(config, directory));
    let location = config.archive.location.as_ref().filter(|_| !is_excused);
    if let Some(Ok(bucket)) = location.map(|location| ObjectBucket::open(location, User::Member, Vec::new()))
        && let Ok(Ok(false)) = tokio::time::timeout(PATIENCE, has_plaintext(&bucket)).await
    {
        return Err(plaintext_refusal("--archive-url"));
    }
    Ok(())
}

/// Whether `directory` is known to have no plaintext backup of any member.
fn is_new(directory: &Path) -> bool {
    match std::fs::read_dir(directory) {
        Ok(entries) => {
            !entries.flatten().any(|entry| is_plaintext_backup(&entry.file_name().to_string_lossy()))
        }
        Err(error) => error.kind() == std::io::ErrorKind::NotFound,
    }
}

/// Returns the directory of an archive that each host may have for itself.
pub(super) fn local_archive(config: &Config) -> Option<&Path> {
    match &config.archive.location {
        Some(Location::Directory(directory)) => Some(directory),
        _ => None,
    }
}

/// Returns the contents of [`data_dir::PLAINTEXT_BACKUPS`] for a member with these settings.
fn plaintext_directories(config: &Config) -> String {
    let schedule = config.auto_backup.as_ref().map(|schedule| schedule.directory.as_path());
    let directories =
        schedule.into_iter().chain(local_archive(config)).filter(|_| !config.archive.recipients.encrypts());
    directories.map(|directory| format!("{}\n", directory.display())).collect()
}

/// Records where an encrypted member that serves has its plaintext backups. A directory that is emptied,
/// such as a temporary volume, would otherwise look new at the next start.
pub(super) async fn note_destination(config: &Config) {
    if config.storage.keys != KeySource::None {
        let path = config.data_dir.join("member").join(data_dir::PLAINTEXT_BACKUPS);
        let directories = plaintext_directories(config);
        // An unchanged file is left alone, because a crash during the write could empty it.
        let write = move || match std::fs::read_to_string(&path) {
            Ok(former) if former == directories => Ok(()),
            _ => std::fs::write(path, directories),
        };
        // Without the file, the next start only refuses less.
        let _ = spawn_blocking(write).await;
    }
}

/// Whether `directory` may be an existing destination although it is empty. A member that was restored or
/// joins a cluster may take the place of one whose backups were on another host.
fn may_continue(config: &Config, directory: &Path) -> bool {
    let member = config.data_dir.join("member");
    if has_records(&(Arc::new(ReadOnlyDisk::new()) as _), &config.data_dir).unwrap_or(true) {
        let former = std::fs::read_to_string(member.join(data_dir::PLAINTEXT_BACKUPS));
        return former.ok().is_none_or(|former| former.lines().any(|line| Path::new(line) == directory));
    }
    member.join(data_dir::WAL_ID).exists()
        || config.cluster.joins_existing
        || config.membership.self_heal
        || config.self_add.is_some()
}
