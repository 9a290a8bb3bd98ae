//! Finds the backups that release 0.2.0, which keeps no list of them, took from this data directory. All
//! calls block.
//!
//! Without them an upgrade would double the size of the backup directory. A file counts only if it is younger
//! than the data directory, agrees with the store, and is followed by backups whose positions rise to the
//! member's own.

use std::path::Path;
use std::time::SystemTime;

use kelson_storage::disk::read_only::ReadOnlyDisk;
use kelson_storage::error::Fault;
use kelson_storage::etcd::{Change, Database};
use kelson_storage::store::StoreReader;

use super::catalog::Entry;
use super::directory::Directory;

/// How far a history has got. No field ever decreases within one.
#[derive(Clone, Copy, Debug)]
pub(super) struct Progress {
    term: u64,
    index: u64,
    pub revision: u64,
}

impl Progress {
    /// Returns the present progress of `store`.
    pub(crate) fn of(store: &StoreReader) -> Self {
        let applied = store.applied().unwrap_or_default();
        Self {
            term: applied.term,
            index: applied.index,
            revision: store.revision(),
        }
    }

    fn can_precede(self, later: Self) -> bool {
        self.term <= later.term && self.index <= later.index && self.revision <= later.revision
    }
}

/// Returns the backups in `directory` that lead up to `store`, oldest first. The store was at `startup`
/// before it took any write from this member's clients, and `member` is its directory.
pub(super) fn inherit(
    directory: &Directory,
    member: &Path,
    store: &StoreReader,
    startup: Progress,
) -> Result<Vec<Entry>, Fault> {
    // The identity is written when a member is bootstrapped, restored or adopted.
    let created = modified(&member.join("identity"))?;
    let created_seconds = created
        .duration_since(SystemTime::UNIX_EPOCH)
        .unwrap_or_default()
        .as_secs();
    let (mut entries, mut later) = (Vec::new(), startup);
    for backup in directory.scan()?.into_iter().rev() {
        let path = directory.path_of(backup);
        let Ok((progress, newest)) = read(&path) else {
            continue;
        };
        let is_younger = backup.time >= created_seconds && modified(&path)? > created;
        if !is_younger || !progress.can_precede(later) || !agrees(store, newest)? {
            break;
        }
        entries.push(Entry {
            backup,
            revision: progress.revision,
        });
        later = progress;
    }
    entries.reverse();
    Ok(entries)
}

fn modified(path: &Path) -> Result<SystemTime, Fault> {
    let modified = path.metadata().and_then(|metadata| metadata.modified());
    modified.map_err(|error| Fault::io("look up", path, error))
}

/// Returns the progress and the newest change of the backup at `path`.
fn read(path: &Path) -> Result<(Progress, Option<Change>), Fault> {
    let database = Database::open(&ReadOnlyDisk::new(), path)?;
    let (header, (revision, newest)) = (database.header(), database.newest()?);
    let progress = Progress {
        term: header.position().term,
        index: header.consistent_index,
        revision,
    };
    Ok((progress, newest))
}

/// Whether `store` has the same `change`, or has compacted its revision.
fn agrees(store: &StoreReader, change: Option<Change>) -> Result<bool, Fault> {
    let Some(change) = change else {
        return Ok(true);
    };
    Ok(match store.record(change.revision)? {
        Some(record) => record == change.encoded,
        None => store.compacted() >= Some(change.revision.main),
    })
}
