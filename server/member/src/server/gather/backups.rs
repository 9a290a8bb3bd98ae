//! Looks for a backup of the cluster that a member without data would bootstrap, in its archive and among its
//! scheduled backups.

use std::io;
use std::time::Duration;

use kelson_archive::client::User;
use kelson_archive::object_bucket::ObjectBucket;
use kelson_archive::{loss, name};
use kelson_shared::base::blocking::spawn_blocking;
use kelson_shared::config::Config;
use kelson_shared::config::bootstrap::Bootstrap;
use tracing::warn;

use crate::backup::schedule::find_backup;

/// The time for which a start waits for a destination. A new cluster must start while its bucket is down. A
/// shorter time would let a slow bucket, or slow credentials, pass for an empty one.
const PATIENCE: Duration = Duration::from_secs(10);

/// Returns a description of a backup of the `initial` cluster, if there is one. A destination that cannot be
/// read counts as empty. The description has no path or URL, because the probes show it to anyone.
pub(in crate::server) async fn find(config: &Config, initial: &Bootstrap) -> Option<String> {
    if config.is_throwaway {
        return None;
    }
    let (archived, scheduled) = tokio::join!(
        patiently("--archive-url", in_archive(config, initial)),
        patiently("--auto-backup-dir", in_directory(config, initial)),
    );
    archived.or(scheduled)
}

async fn in_archive(config: &Config, initial: &Bootstrap) -> io::Result<Option<String>> {
    let Some(location) = &config.archive.location else {
        return Ok(None);
    };
    let bucket = ObjectBucket::open(location, User::Member, Vec::new())?;
    let timeline = loss::timeline_with_keys(&bucket, initial.cluster_id).await?;
    Ok(timeline.map(|timeline| {
        format!("the archive has its keys, for example in timeline {}", name::directory(timeline))
    }))
}

async fn in_directory(config: &Config, initial: &Bootstrap) -> io::Result<Option<String>> {
    let Some(schedule) = &config.auto_backup else {
        return Ok(None);
    };
    let (directory, initial) = (schedule.directory.clone(), initial.clone());
    let backup = spawn_blocking(move || find_backup(&directory, &initial)).await??;
    Ok(backup.map(|name| format!("--auto-backup-dir has its backup {name}")))
}

/// Runs `search` in the destination that `flag` names, and logs a failure or a timeout.
async fn patiently(flag: &str, search: impl Future<Output = io::Result<Option<String>>>) -> Option<String> {
    let found = tokio::time::timeout(PATIENCE, search).await.unwrap_or_else(|elapsed| Err(elapsed.into()));
    found.unwrap_or_else(|error| {
        warn!(flag, %error, "cannot check whether this cluster has backups; assuming that it has none");
        None
    })
}
