//! Scheduled backups (`--auto-backup-dir`): saves a verified snapshot at intervals and deletes the oldest.
//!
//! The schedule continues from the newest backup, so restarts neither postpone one nor flush the older ones
//! out. Only backups of this data directory count for that, and only those are deleted (`catalog.rs`). A
//! failure is logged and counted, and never stops the member. A member without a leader saves a stale backup,
//! which is a failure.

mod catalog;
mod directory;

use std::io::Write;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use kelson_raft::node::Node;
use kelson_shared::base::blocking::spawn_blocking;
use kelson_shared::base::clock::wall_time;
use kelson_shared::base::envelope::{Packer, Recipients};
use kelson_shared::config::bootstrap::Bootstrap;
use kelson_shared::config::{AutoBackup, Config};
use kelson_shared::data::backup_space::own_directories;
use kelson_shared::data::snapshot_file::SnapshotFile;
use kelson_storage::error::Fault;
use kelson_storage::revision::LogPosition;
use parking_lot::Mutex;
use tokio::sync::mpsc;
use tokio::time::Instant;
use tracing::{info, warn};

use self::catalog::{Catalog, Entry};
use self::directory::{Backup, Directory};
pub(crate) use self::directory::{find_backup, has_plaintext_backup};
use super::freshness::Freshness;
use super::stream::{SnapshotError, SnapshotStream};

/// Longest pause after a failed backup. Each attempt reads the whole database.
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(300);

/// The metrics of scheduled backups. All are 0 if there is no schedule.
#[derive(Debug, Default)]
pub(crate) struct BackupMetrics {
    /// `--auto-backup-interval` in seconds.
    pub interval_seconds: AtomicU64,
    /// When the newest backup that is not stale was taken, in Unix seconds.
    pub last_success: AtomicU64,
    /// Failed attempts since the process started.
    pub failures: AtomicU64,
    /// Backups with this member's id that were not taken from its data directory.
    pub other_history_files: AtomicU64,
    /// Whether the member encrypts its data but not its backups or its archive, without the flag that allows
    /// that.
    pub is_plaintext: AtomicBool,
}

#[derive(Debug, thiserror::Error)]
enum BackupError {
    #[error(transparent)]
    Snapshot(#[from] SnapshotError),
    /// A failure of the backup directory, not of the member.
    #[error(transparent)]
    Directory(#[from] Fault),
    #[error("this member has no leader, so its backup is marked as stale: it may lack acknowledged writes")]
    Stale,
    #[error(
        "skipped the backup: the data is encrypted, but its backups in the new --auto-backup-dir would not be. Set \
         --archive-recipient to a public key from `age-keygen`, or give --allow-plaintext-backups"
    )]
    Plaintext,
}

/// The task that takes the backups.
pub(crate) struct Schedule {
    node: Node,
    settings: AutoBackup,
    recipients: Recipients,
    /// Whether backups are skipped until the directory has an unencrypted one.
    needs_precedent: bool,
    directory: Arc<Directory>,
    /// The cluster that this member's flags would bootstrap.
    initial: Option<Bootstrap>,
    /// The directory `member`, and how far its store was before this member served clients.
    member: PathBuf,
    /// The revision before any write of this member's clients.
    startup_revision: u64,
    /// Whether this start has `--force-new-cluster`.
    is_forced: bool,
    /// `None` until it is first needed.
    catalog: Option<Arc<Mutex<Catalog>>>,
    /// The stale backup that this process has saved last, and the position of its data.
    stale: Option<(Backup, Option<LogPosition>)>,
    metrics: Arc<BackupMetrics>,
    faults: mpsc::UnboundedSender<Fault>,
}

impl Schedule {
    /// Returns the schedule that `config` asks for, if any. Corruption of the member's own database is
    /// reported to `faults`. With `needs_precedent`, it writes only into a directory that has an unencrypted
    /// backup.
    pub(crate) fn new(
        config: &Config,
        node: Node,
        needs_precedent: bool,
        metrics: Arc<BackupMetrics>,
        faults: mpsc::UnboundedSender<Fault>,
    ) -> Option<Self> {
        let recipients = config.archive.recipients.clone();
        let settings = config.auto_backup.clone()?;
        metrics.interval_seconds.store(settings.interval.as_secs(), Ordering::Relaxed);
        let member = config.data_dir.join("member");
        let directory = Arc::new(Directory {
            path: settings.directory.clone(),
            member_id: node.id(),
            data: own_directories(config),
        });
        Some(Self {
            startup_revision: node.reader().revision(),
            is_forced: config.membership.force_new_cluster,
            node,
            settings,
            recipients,
            needs_precedent,
            directory,
            initial: Bootstrap::from_flags(config),
            member,
            catalog: None,
            stale: None,
            metrics,
            faults,
        })
    }

    /// Takes backups until the future is dropped.
    pub(crate) async fn run(mut self) {
        let interval = self.settings.interval;
        // If the directory cannot be read, the first attempt reports it.
        let newest = self.newest_success().await.unwrap_or(0);
        self.metrics.last_success.store(newest, Ordering::Relaxed);
        let mut pause =
            interval.saturating_sub(Duration::from_secs(wall_time().as_secs().saturating_sub(newest)));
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

    /// Returns the time of this data directory's newest backup that is not stale; 0 if there is none.
    async fn newest_success(&mut self) -> Result<u64, BackupError> {
        let (catalog, found) = self.scan().await?;
        // A file from the future would postpone every backup and silence the alert.
        let counts = |backup: &Backup| !backup.is_stale && backup.time <= wall_time().as_secs();
        let newest = found.into_iter().rfind(|backup| counts(backup) && catalog.lock().contains(*backup));
        Ok(newest.map_or(0, |backup| backup.time))
    }

    /// Returns the catalog and all backups with this member's id, and reports those that the catalog lacks.
    async fn scan(&mut self) -> Result<(Arc<Mutex<Catalog>>, Vec<Backup>), BackupError> {
        let catalog = self.catalog().await?;
        let (directory, listed) = (self.directory.clone(), catalog.clone());
        let (found, files) = blocking(move || {
            let (found, listed) = (directory.scan()?, listed.lock());
            let others = found.iter().filter(|backup| !listed.contains(**backup)).count();
            Ok((found, others as u64))
        })
        .await?;
        if self.metrics.other_history_files.swap(files, Ordering::Relaxed) < files {
            warn!(
                path = %self.directory.path.display(),
                files,
                "keeping backups of another history: they have this member's id, but were not taken from this data \
                 directory; delete them when you no longer need them"
            );
        }
        Ok((catalog, found))
    }

    async fn catalog(&mut self) -> Result<Arc<Mutex<Catalog>>, BackupError> {
        if let Some(catalog) = &self.catalog {
            return Ok(catalog.clone());
        }
        let (directory, member) = (self.directory.clone(), self.member.clone());
        let (revision, term, is_forced) = (self.startup_revision, self.node.status().term, self.is_forced);
        let catalog = blocking(move || Ok(Catalog::open(directory, member, revision, term, is_forced)));
        let catalog = Arc::new(Mutex::new(catalog.await?));
        Ok(self.catalog.insert(catalog).clone())
    }

    async fn back_up(&mut self) -> Result<(), BackupError> {
        let (catalog, found) = self.scan().await?;
        self.refuse_first_plaintext().await?;
        let (began, time) = (Instant::now(), unused_time(&found).await);
        let freshness = Freshness::wait(&self.node).await?;
        let (is_stale, applied) = (freshness == Freshness::Stale, self.node.reader().applied());
        let is_saved = |(backup, position)| position == applied && found.contains(&backup);
        if is_stale && self.stale.is_some_and(is_saved) {
            return Err(BackupError::Stale);
        }
        let stream = SnapshotStream::start(&self.node, freshness, self.faults.clone(), ()).await?;
        let is_encrypted = self.recipients.encrypts();
        let (backup, revision, bytes) =
            (Backup { time, is_stale, is_encrypted }, stream.revision, stream.remaining_bytes);
        let (path, listing) = (self.directory.path_of(backup), catalog.clone());
        let term = self.node.status().term;
        blocking(move || {
            let mut listing = listing.lock();
            listing.term = term;
            listing.add(Entry { backup, revision }, &found);
            Ok(())
        })
        .await?;
        self.save(stream, path.clone()).await?;
        if !is_stale {
            self.metrics.last_success.store(time, Ordering::Relaxed);
        }
        let retention = self.settings.retention;
        if let Err(error) = blocking(move || catalog.lock().prune(retention)).await {
            warn!(%error, "cannot delete an old backup");
        }
        if let Some(initial) = self.initial.clone() {
            let directory = self.directory.clone();
            if let Err(error) = blocking(move || directory.link_to(&initial)).await {
                warn!(%error, "cannot record the cluster id beside the backups");
            }
        }
        if is_stale {
            self.stale = Some((backup, applied));
            warn!(path = %path.display(), revision, bytes, "saved a stale backup");
            return Err(BackupError::Stale);
        }
        info!(path = %path.display(), revision, bytes, took = ?began.elapsed(), "saved a scheduled backup");
        Ok(())
    }

    /// Fails if the directory must have an unencrypted backup, and has none. It is read again for each
    /// backup, because its volume may have been mounted since.
    async fn refuse_first_plaintext(&mut self) -> Result<(), BackupError> {
        if self.needs_precedent {
            let path = self.directory.path.clone();
            let scan = move || {
                has_plaintext_backup(&path).map_err(|error| Fault::io("open directory", &path, error))
            };
            if !blocking(scan).await? {
                return Err(BackupError::Plaintext);
            }
            self.needs_precedent = false;
        }
        Ok(())
    }

    /// Writes `stream` to `path` on a blocking thread. If the backup disk hangs, the stream's stall timeout
    /// releases the pinned checkpoint.
    async fn save(&self, mut stream: SnapshotStream, path: PathBuf) -> Result<(), BackupError> {
        let (directory, recipients) = (self.directory.clone(), self.recipients.clone());
        let save = move || {
            let mut file = SnapshotFile::create(&path)?;
            let failed = |error| Fault::io("write", &path, error);
            // Checked at each block, because the member and other members' backups use up space too.
            let mut copy = |output: &mut dyn Write| loop {
                directory.check_space(stream.remaining_bytes)?;
                match stream.blocking_next()? {
                    Some(block) => output.write_all(&block).map_err(failed)?,
                    None => return Ok::<_, BackupError>(()),
                }
            };
            if !recipients.encrypts() {
                copy(&mut file)?;
                return Ok(file.commit(&mut |_| ())?);
            }
            let mut packer = Packer::new(&mut file, "backup", &recipients).map_err(failed)?;
            copy(&mut packer)?;
            packer.finish().map_err(failed)?;
            Ok(file.commit_opaque()?)
        };
        spawn_blocking(save).await.map_err(|_| SnapshotError::Unavailable)?
    }
}

/// Returns the time in Unix seconds, once it is that of no backup in `found`. A backup never replaces
/// another.
async fn unused_time(found: &[Backup]) -> u64 {
    loop {
        let time = wall_time().as_secs();
        if found.iter().all(|backup| backup.time != time) {
            return time;
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

/// Runs an operation on the backup directory off the runtime.
async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, Fault> + Send + 'static,
) -> Result<T, BackupError> {
    Ok(spawn_blocking(work).await.map_err(|_| SnapshotError::Unavailable)??)
}
