//! [`Catalog`]: the scheduled backups that were taken from this data directory, which are the only ones that
//! its member deletes. All calls block.
//!
//! Neither ids nor revisions identify a history: an empty or restored directory can have the same ids, and
//! passes any revision in time. So the list is kept with the data, in `member/backups.json`, and shares its
//! fate. An empty or restored directory starts without one, and an old copy lists only the backups that
//! preceded it. A lost list makes the member keep more files, never fewer.

use std::io::{self, Read};
use std::path::PathBuf;
use std::sync::Arc;

use kelson_raft::offline::is_restored_between;
use kelson_shared::data::data_dir::{BACKUP_CATALOG, replace_file};
use kelson_storage::disk::os::RealDisk;
use kelson_storage::error::Fault;
use serde::{Deserialize, Serialize};
use tracing::warn;

use super::directory::{Backup, Directory};

/// Version of the file's layout. A file of another one counts as empty.
const FORMAT: u64 = 1;

/// Most entries without a file that are kept. Their files return when a backup volume is mounted again.
const ABSENT_ENTRIES_MAX: usize = 1024;

/// Largest file that is read, in bytes: about 1 million entries.
const FILE_BYTES_MAX: u64 = 64 * 1024 * 1024;

/// A backup of this data directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Entry {
    #[serde(flatten)]
    pub backup: Backup,
    pub revision: u64,
}

#[derive(Serialize, Deserialize)]
struct Content {
    format: u64,
    /// The member's Raft term when it saved the list.
    term: Option<u64>,
    backups: Vec<Entry>,
}

/// The list of a member's own backups.
pub(super) struct Catalog {
    directory: Arc<Directory>,
    /// The directory of the file.
    member: PathBuf,
    /// In the order in which they were taken, whatever the clock did.
    entries: Vec<Entry>,
    /// The member's Raft term.
    pub term: u64,
}

impl Catalog {
    /// Reads the list in the directory `member`, whose store was at `revision` at startup, and which is in
    /// `term`. `is_forced` says that this start has `--force-new-cluster`, which skips terms as a restore
    /// does, but loses no write of this directory's backups.
    pub(crate) fn open(
        directory: Arc<Directory>,
        member: PathBuf,
        revision: u64,
        term: u64,
        is_forced: bool,
    ) -> Self {
        let (path, mut bytes) = (member.join(BACKUP_CATALOG), Vec::new());
        let read =
            std::fs::File::open(&path).and_then(|file| file.take(FILE_BYTES_MAX).read_to_end(&mut bytes));
        let mut entries = match read {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
            read => match read.and_then(|_| decode(&bytes, if is_forced { 0 } else { term })) {
                Ok(entries) => entries,
                Err(error) => {
                    warn!(path = %path.display(), %error, "cannot read the list of backups; keeping the existing ones");
                    Vec::new()
                }
            },
        };
        // The database and the WAL may have been reverted without the list.
        entries.retain(|entry| entry.revision <= revision);
        let catalog = Self { directory, member, entries, term };
        catalog.save();
        catalog
    }

    /// Whether `backup` was taken from this data directory.
    pub(crate) fn contains(&self, backup: Backup) -> bool {
        self.entries.iter().any(|entry| entry.backup == backup)
    }

    /// Lists a backup before its file is written, so that a crash leaves no file that is never deleted.
    /// `found` are the files that exist, in order.
    pub(crate) fn add(&mut self, entry: Entry, found: &[Backup]) {
        let is_absent = |entry: &Entry| found.binary_search(&entry.backup).is_err();
        self.entries.retain(|listed| listed.backup != entry.backup);
        let absent = self.entries.iter().filter(|entry| is_absent(entry)).count();
        let mut surplus = absent.saturating_sub(ABSENT_ENTRIES_MAX - 1);
        self.entries.retain(|entry| {
            let is_dropped = surplus > 0 && is_absent(entry);
            surplus -= usize::from(is_dropped);
            !is_dropped
        });
        self.entries.push(entry);
        self.save();
    }

    /// Deletes what the newest backup supersedes: older stale ones and, unless it is stale itself, the oldest
    /// good ones beyond `retention`.
    pub(crate) fn prune(&mut self, retention: u64) -> Result<(), Fault> {
        let found = self.directory.scan()?;
        let listed = self.entries.iter().rev().map(|entry| entry.backup);
        let mut own = listed.filter(|backup| found.binary_search(backup).is_ok());
        let Some(newest) = own.next() else {
            return Ok(());
        };
        let (mut superseded, good): (Vec<_>, Vec<_>) = own.partition(|backup| backup.is_stale);
        if !newest.is_stale {
            let kept = usize::try_from(retention.saturating_sub(1)).unwrap_or(usize::MAX);
            superseded.extend(good.into_iter().skip(kept));
        }
        // The next `add` saves the shorter list. One file that cannot be deleted does not keep the others.
        let mut result = Ok(());
        for backup in superseded {
            match self.directory.remove(backup) {
                Ok(()) => self.entries.retain(|entry| entry.backup != backup),
                failed => result = failed,
            }
        }
        result
    }

    /// Writes the list. A failure is only logged, because a member with a full disk needs its backup.
    fn save(&self) {
        let content = Content { format: FORMAT, term: Some(self.term), backups: self.entries.clone() };
        let text = serde_json::to_string(&content).expect("numbers and booleans are valid JSON") + "\n";
        if let Err(error) = replace_file(&RealDisk::new(), &self.member, BACKUP_CATALOG, &text) {
            warn!(%error, "cannot save the list of backups; after a restart the newest are not deleted");
        }
    }
}

/// Returns the entries for a member in `term`. A directory that has joined a restored cluster since has none:
/// its backups may have writes that the restore lost.
fn decode(bytes: &[u8], term: u64) -> io::Result<Vec<Entry>> {
    match serde_json::from_slice(bytes)? {
        Content { term: Some(saved), .. } if is_restored_between(saved, term) => Ok(Vec::new()),
        Content { format: FORMAT, backups, .. } => Ok(backups),
        Content { format, .. } => Err(io::Error::other(format!("it has the unknown format {format}"))),
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::path::Path;

    use super::*;

    const FORMAT_1: &str = r#"{"format":1,"backups":[{"time":10,"stale":false,"revision":5},{"time":20,"stale":true,"revision":9}]}"#;

    fn open(path: &Path, revision: u64) -> Catalog {
        let directory = Arc::new(Directory { path: path.to_owned(), member_id: 1, data: Vec::new() });
        Catalog::open(directory, path.to_owned(), revision, 1, false)
    }

    /// Takes a backup with a retention of 2, and returns the times of the remaining files.
    fn take(catalog: &mut Catalog, time: u64, is_stale: bool) -> Vec<u64> {
        let backup = Backup { time, is_stale, is_encrypted: false };
        catalog.add(Entry { backup, revision: 1 }, &catalog.directory.scan().unwrap());
        fs::write(catalog.directory.path_of(backup), b"").unwrap();
        catalog.prune(2).unwrap();
        let found = catalog.directory.scan().unwrap();
        found.iter().map(|backup| backup.time).collect()
    }

    #[test]
    fn the_last_taken_are_kept_and_a_stale_one_displaces_only_its_like() {
        let scratch = tempfile::tempdir().unwrap();
        let mut catalog = open(scratch.path(), 1);
        take(&mut catalog, 50, false);
        take(&mut catalog, 60, false);
        assert_eq!(take(&mut catalog, 70, true), [50, 60, 70]);
        assert_eq!(take(&mut catalog, 80, true), [50, 60, 80]);
        // The clock goes back.
        assert_eq!(take(&mut open(scratch.path(), 1), 10, false), [10, 60]);
        assert_eq!(take(&mut open(scratch.path(), 1), 20, false), [10, 20]);
    }

    #[test]
    fn format_1_is_read_without_what_the_store_has_not_reached() {
        let scratch = tempfile::tempdir().unwrap();
        let times = |revision| -> Vec<u64> {
            let entries = open(scratch.path(), revision).entries;
            entries.iter().map(|entry| entry.backup.time).collect()
        };
        fs::write(scratch.path().join(BACKUP_CATALOG), FORMAT_1).unwrap();
        assert_eq!([times(9), times(8), times(9)], [vec![10, 20], vec![10], vec![10]]);
        for unreadable in [&FORMAT_1[..40], &FORMAT_1.replace(":1,", ":2,")] {
            fs::write(scratch.path().join(BACKUP_CATALOG), unreadable).unwrap();
            assert!(times(9).is_empty());
        }
    }

    #[test]
    fn the_backups_from_before_a_restore_are_not_listed_after_it() {
        let scratch = tempfile::tempdir().unwrap();
        take(&mut open(scratch.path(), 1), 50, false);
        let bytes = fs::read(scratch.path().join(BACKUP_CATALOG)).unwrap();
        assert_eq!([900, 1 << 50].map(|term| decode(&bytes, term).unwrap().len()), [1, 0]);
    }

    #[test]
    fn entries_without_a_file_are_bounded() {
        let scratch = tempfile::tempdir().unwrap();
        let mut catalog = open(scratch.path(), 1);
        let entry =
            |time| Entry { backup: Backup { time, is_stale: false, is_encrypted: false }, revision: 1 };
        catalog.entries = (0..2000).map(entry).collect();
        catalog.add(entry(2000), &[entry(0).backup]);
        assert_eq!(catalog.entries.len(), 1 + ABSENT_ENTRIES_MAX);
        assert!(catalog.contains(entry(0).backup) && !catalog.contains(entry(1).backup));
    }
}
