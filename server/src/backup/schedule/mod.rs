//! Scheduled backups (`--auto-backup-dir`): saves a verified snapshot at intervals and deletes the oldest.
//!
//! The schedule continues from the newest file, so restarts neither postpone a backup nor flush the older ones
//! out. A failure is logged and counted, and never stops the member.

mod directory;

use std::io::Write;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, SystemTime};

use kelson_raft::node::Node;
use kelson_storage::error::Fault;
use tokio::sync::mpsc;
use tokio::time::Instant;
use tracing::{info, warn};

use self::directory::Directory;
use super::file::SnapshotFile;
use super::stream::{SnapshotError, SnapshotStream};
use crate::config::{AutoBackup, Config};

/// Longest pause after a failed backup. Each attempt reads the whole database.
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(300);

/// The metrics of scheduled backups. All are 0 if there is no schedule.
#[derive(Debug, Default)]
pub(crate) struct BackupMetrics {
    /// `--auto-backup-interval` in seconds.
    pub interval_seconds: AtomicU64,
    /// When the newest backup was taken, in Unix seconds.
    pub last_success: AtomicU64,
    /// Failed attempts since the process started.
    pub failures: AtomicU64,
}

#[derive(Debug, thiserror::Error)]
enum BackupError {
    #[error(transparent)]
    Snapshot(#[from] SnapshotError),
    /// A failure of the backup directory, not of the member.
    #[error(transparent)]
    Directory(#[from] Fault),
}

/// The task that takes the backups.
pub(crate) struct Schedule {
    node: Node,
    settings: AutoBackup,
    directory: Arc<Directory>,
    metrics: Arc<BackupMetrics>,
    faults: mpsc::UnboundedSender<Fault>,
}

impl Schedule {
    /// Returns the schedule that `config` asks for, if any. Corruption of the member's own database is reported to
    /// `faults`.
    pub fn new(
        config: &Config,
        node: Node,
        metrics: Arc<BackupMetrics>,
        faults: mpsc::UnboundedSender<Fault>,
    ) -> Option<Self> {
        let settings = config.auto_backup.clone()?;
        metrics
            .interval_seconds
            .store(settings.interval.as_secs(), Ordering::Relaxed);
        let member = config.data_dir.join("member");
        let directory = Arc::new(Directory {
            path: settings.directory.clone(),
            member_id: node.id(),
            data: [
                config.wal_dir.clone().unwrap_or_else(|| member.join("wal")),
                member,
            ],
        });
        Some(Self {
            node,
            settings,
            directory,
            metrics,
            faults,
        })
    }

    /// Takes backups until the future is dropped.
    pub async fn run(self) {
        let (interval, directory) = (self.settings.interval, self.directory.clone());
        // If the directory cannot be read, the first attempt reports it.
        let times = blocking(move || directory.scan()).await.unwrap_or_default();
        // A file from the future would postpone every backup and silence the alert.
        let newest = times
            .into_iter()
            .rfind(|time| *time <= unix_seconds())
            .unwrap_or(0);
        self.metrics.last_success.store(newest, Ordering::Relaxed);
        let mut pause = interval.saturating_sub(Duration::from_secs(unix_seconds().saturating_sub(newest)));
        loop {
            tokio::time::sleep(pause).await;
            let began = Instant::now();
            pause = match self.back_up().await {
                Ok(()) => interval.saturating_sub(began.elapsed()),
                Err(error) => {
                    self.metrics.failures.fetch_add(1, Ordering::Relaxed);
                    warn!(%error, "scheduled backup failed");
                    interval.min(RETRY_PAUSE_MAX)
                }
            };
        }
    }

    async fn back_up(&self) -> Result<(), BackupError> {
        let (began, time) = (Instant::now(), unix_seconds());
        let (path, directory) = (self.directory.path_of(time), self.directory.clone());
        blocking(move || directory.scan()).await?;
        let stream = SnapshotStream::start(&self.node, self.faults.clone(), ()).await?;
        let (revision, bytes) = (stream.revision, stream.remaining_bytes);
        self.save(stream, path.clone()).await?;
        self.metrics.last_success.store(time, Ordering::Relaxed);
        let (directory, retention) = (self.directory.clone(), self.settings.retention);
        if let Err(error) = blocking(move || directory.prune(time, retention)).await {
            warn!(%error, "cannot delete an old backup");
        }
        info!(path = %path.display(), revision, bytes, took = ?began.elapsed(), "saved a scheduled backup");
        Ok(())
    }

    /// Writes `stream` to `path` on a blocking thread. If the backup disk hangs, the stream's stall timeout
    /// releases the pinned checkpoint.
    async fn save(&self, mut stream: SnapshotStream, path: PathBuf) -> Result<(), BackupError> {
        let directory = self.directory.clone();
        let save = move || {
            let mut file = SnapshotFile::create(&path)?;
            // Checked at each block, because the member and other members' backups use up space too.
            loop {
                directory.check_space(stream.remaining_bytes)?;
                let Some(block) = stream.blocking_next()? else {
                    return Ok(file.commit(&mut |_| ())?);
                };
                file.write_all(&block).map_err(|error| file.write_failed(error))?;
            }
        };
        tokio::task::spawn_blocking(save)
            .await
            .map_err(|_| SnapshotError::Unavailable)?
    }
}

/// Runs an operation on the backup directory off the runtime.
async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, Fault> + Send + 'static,
) -> Result<T, BackupError> {
    Ok(tokio::task::spawn_blocking(work)
        .await
        .map_err(|_| SnapshotError::Unavailable)??)
}

#[expect(
    clippy::disallowed_methods,
    reason = "backups are named and aged by wall time"
)]
fn unix_seconds() -> u64 {
    SystemTime::now()
        .duration_since(SystemTime::UNIX_EPOCH)
        .map_or(0, |since| since.as_secs())
}
