//! Keeps a copy of the database, because a raise of the revision compacts its history.
//!
//! The copy has the database's own format, so its rows stay encrypted. The commands that read a snapshot read
//! it too.
//!
//! Copying a large database would prolong the outage. So [`begin`] saves only what the raise overwrites and
//! the first rows, in `member/before-raise-REVISION-ROWS.tmp`. [`complete`] adds the other rows while the
//! member serves, and renames the file to `member/before-raise-REVISION.db`. The compaction waits meanwhile,
//! even under a NOSPACE alarm. The copy is given up if the volume falls below the margin for backups. Every
//! start continues an unfinished copy, because operators restart a forced member immediately.

use std::io;
use std::mem::ManuallyDrop;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use kelson_storage::disk::{Disk, DiskSpace};
use kelson_storage::store::{HistoryCopy, Store};
use tokio::time::{Instant, sleep};

use super::parent;
use crate::config::NodeConfig;
use crate::runtime::executor::Executor;
use crate::space::Hold;

/// Time from the start of the node to the first step of a copy. It leaves the disk to the clients, which all
/// reconnect and list again after a raise.
const START_DELAY: Duration = Duration::from_secs(3);

/// Most copies that a member keeps. A failover agent forces a member again and again, and deletes none. An
/// operator may need a few attempts at one recovery, and only the first copy has the history.
const COPIES_MAX: usize = 3;

/// The file of a copy that still lacks rows.
pub(crate) struct Unfinished {
    disk: Arc<dyn Disk>,
    member: PathBuf,
    /// The revision of the database before the raise.
    revision: u64,
    /// The number of rows that the database had then.
    rows: u64,
}

impl Unfinished {
    fn path(&self) -> PathBuf {
        self.member.join(format!("before-raise-{}-{}.tmp", self.revision, self.rows))
    }

    /// Makes room for a copy of `store`, and creates its file.
    fn create(&self, store: &Store) -> io::Result<HistoryCopy> {
        let outdated = outdated(self.disk.list(&self.member).unwrap_or_default(), self.revision);
        let outdated: Vec<_> = outdated.iter().map(|name| self.member.join(name)).collect();
        make_room(&*self.disk, store.reader().tables().path(), &outdated)?;
        HistoryCopy::create(store, &self.path()).map_err(io::Error::other)?;
        self.disk.sync_directory(&self.member)?;
        self.open(store)
    }

    fn open(&self, store: &Store) -> io::Result<HistoryCopy> {
        HistoryCopy::open(store, &self.path()).map_err(io::Error::other)
    }

    /// Copies the next rows, and returns `copy` if more remain. Otherwise it gives the file its final name.
    fn step(&self, mut copy: HistoryCopy) -> io::Result<Option<HistoryCopy>> {
        if copy.step().map_err(io::Error::other)? {
            return Ok(Some(copy));
        }
        copy.finish(self.rows).map_err(io::Error::other)?;
        let kept = self.member.join(format!("before-raise-{}.db", self.revision));
        self.disk.rename(&self.path(), &kept)?;
        self.disk.sync_directory(&self.member)?;
        tracing::warn!(
            path = %kept.display(),
            "kept a copy of the database with its history, for `kelson snapshot put-back`; delete it when you no longer \
             need it"
        );
        Ok(None)
    }

    /// Fails if the member needs the space that the copy takes, or the pages that `hold` pins.
    fn check_space(&self, hold: &Hold) -> io::Result<()> {
        let space = DiskSpace::of(&*self.disk, &self.member);
        if hold.check().is_err() || space.is_some_and(|space| space.free_bytes < space.backup_margin_bytes())
        {
            return Err(io::Error::new(io::ErrorKind::StorageFull, "the member is short of disk space"));
        }
        Ok(())
    }

    /// Deletes the file after `error`. The member continues without the copy.
    fn abandon(&self, error: &io::Error) {
        // The file may not exist. If it stays, the next start tries again.
        let _ = self.disk.remove(&self.path());
        tracing::warn!(%error, "cannot keep a copy of the database; its history is discarded, and its keys are kept");
    }
}

/// Begins a copy of `store`, which is durable and has no writer. That completes the copy of a small database.
/// It blocks.
pub(super) fn begin(disk: Arc<dyn Disk>, config: &NodeConfig, store: &Store) {
    let reader = store.reader();
    let file = Unfinished {
        disk,
        member: config.data_dir.join("member"),
        revision: reader.revision(),
        rows: reader.tables().contents().rows,
    };
    if let Err(error) = file.create(store).and_then(|copy| file.step(copy)) {
        file.abandon(&error);
    }
}

/// Opens the unfinished copies of `store`, which keeps its compaction from deleting their rows. It blocks.
pub(super) fn resume(
    disk: &Arc<dyn Disk>,
    config: &NodeConfig,
    store: &Store,
) -> Vec<(Unfinished, HistoryCopy)> {
    let member = config.data_dir.join("member");
    let open = |name: String| {
        let (revision, rows) = name.strip_prefix("before-raise-")?.strip_suffix(".tmp")?.split_once('-')?;
        let (revision, rows) = (revision.parse().ok()?, rows.parse().ok()?);
        let file = Unfinished { disk: disk.clone(), member: member.clone(), revision, rows };
        let copy = file.open(store).inspect_err(|error| file.abandon(error)).ok()?;
        Some((file, copy))
    };
    disk.list(&member).unwrap_or_default().into_iter().filter_map(open).collect()
}

/// Adds the missing rows to `copy`, for as long as `hold` lets it pin a checkpoint. It may be cancelled.
pub(crate) async fn complete(file: Unfinished, mut copy: HistoryCopy, hold: Hold, executor: Executor) {
    tracing::info!(path = %file.path().display(), "copying the history from before the raise in the background");
    // A shutdown cancels this task before the storage thread's last steps, which must not delete the rows.
    let rows = ManuallyDrop::new(copy.keep_rows());
    let (file, mut pause) = (Arc::new(file), START_DELAY);
    loop {
        // A pause as long as the previous step leaves half of the disk's time to the WAL.
        sleep(pause).await;
        let (began, file, hold) = (Instant::now(), file.clone(), hold.clone());
        let step = executor.blocking(move || {
            let rest = file.check_space(&hold).and_then(|()| file.step(copy));
            Ok(rest.inspect_err(|error| file.abandon(error)).ok().flatten())
        });
        match step.await {
            Ok(Some(rest)) => (copy, pause) = (rest, began.elapsed()),
            Ok(None) => return drop(ManuallyDrop::into_inner(rows)),
            Err(_) => return,
        }
    }
}

/// Returns those of the file `names` to delete before a copy at `revision` is made.
fn outdated(names: Vec<String>, revision: u64) -> Vec<String> {
    let with_revision = |name: String| {
        let number = name.strip_prefix("before-raise-")?.strip_suffix(".db")?;
        Some((number.parse::<u64>().ok()?, name))
    };
    let mut copies: Vec<_> = names.into_iter().filter_map(with_revision).collect();
    copies.retain(|(own, _)| *own != revision);
    copies.sort();
    copies.truncate(copies.len().saturating_sub(COPIES_MAX - 1));
    copies.into_iter().map(|(_, name)| name).collect()
}

/// Fails unless a copy of `database` fits. Deletes the `outdated` copies only if the new one then fits.
fn make_room(disk: &dyn Disk, database: &Path, outdated: &[PathBuf]) -> io::Result<()> {
    let source = disk.open(database, false)?;
    let bytes = source.disk_bytes().unwrap_or(source.length()?);
    let stored_bytes = |path: &PathBuf| disk.open(path, false).ok()?.disk_bytes();
    let freed_bytes = outdated.iter().filter_map(stored_bytes).sum();
    let check_room = |freed_bytes| match DiskSpace::of(disk, parent(database)) {
        Some(space) if !has_room(space, freed_bytes, bytes) => {
            let what = format!("no room for {bytes} bytes, with {} free", space.free_bytes);
            Err(io::Error::new(io::ErrorKind::StorageFull, what))
        }
        _ => Ok(()),
    };
    check_room(freed_bytes)?;
    // Some file systems report freed space late, so the room is checked again only if a file stays.
    for path in outdated {
        if let Err(error) = disk.remove(path) {
            tracing::warn!(%error, path = %path.display(), "cannot delete an old copy of the database");
            check_room(0)?;
        }
    }
    Ok(())
}

/// Whether a copy of `bytes` leaves the room that a backup leaves, and room for a snapshot from the leader,
/// once `freed_bytes` have been deleted.
fn has_room(space: DiskSpace, freed_bytes: u64, bytes: u64) -> bool {
    let left = space.backup_margin_bytes().max(bytes + space.reserve_bytes());
    space.free_bytes + freed_bytes >= bytes + left
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_oldest_copies_are_deleted() {
        let names =
            ["before-raise-10.db", "before-raise-9.db", "before-raise-11.db", "before-raise-own.db", "snap"];
        let outdated = |revision| outdated(names.map(str::to_owned).into(), revision);
        assert_eq!(outdated(12), ["before-raise-9.db"]);
        assert!(outdated(11).is_empty());
    }

    #[test]
    fn a_copy_leaves_room_for_a_snapshot_of_the_same_size() {
        let space = |free_gib: u64| DiskSpace::new(free_gib << 30, 20 << 30);
        assert!(has_room(space(17), 0, 8 << 30));
        assert!(has_room(space(9), 8 << 30, 8 << 30));
        assert!(!has_room(space(16), 0, 8 << 30));
        assert!(!has_room(space(0), 0, 1 << 20));
    }
}
