//! Recovery: rebuilds the in-memory state from a checkpoint, and verifies it against the checkpoint's rolling
//! hash.
//!
//! If the [index file](super::index_file) is usable, only the rows after its revision are read. Otherwise all
//! rows are. The caller then replays the Raft log from the checkpoint's position. [`super::checkpoint`] has
//! an example.

use std::cmp::Ordering;
use std::iter::Peekable;
use std::ops::ControlFlow;
use std::sync::Arc;

use super::Operations;
use super::apply::key_hints::KeyHints;
use super::hash::rolling::RollingHash;
use super::index_file::{Entry, Reader, Unfit};
use super::index_update::IndexUpdate;
use super::leases::Leases;
use super::newest_records::NewestRecords;
use super::row_scan::{ReceivedIndex, RowScan, ScannedRow};
use super::state::{Extras, State};
use crate::error::Fault;
use crate::feature_level::FeatureLevel;
use crate::key_value::RecordArena;
use crate::mutant;
use crate::mvcc::history::History;
use crate::mvcc::index::Index;
use crate::mvcc::live_changes::LiveChanges;
use crate::mvcc::overlay::Overlay;
use crate::revision::Revision;
use crate::tables::{LeaseCheckpoints, LeaseRow, Meta, Tables};

/// The revision of an empty database. It has no rows.
pub(super) const FIRST_REVISION: u64 = 1;

/// How the state was loaded at startup.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Opening {
    /// Whether the index came from the index file.
    pub from_index_file: bool,
    /// Why an existing index file was rejected.
    pub unfit: Option<String>,
    /// The number of rows read.
    pub rows: u64,
    /// The number of keys in the index, including deleted ones.
    pub keys: u64,
}

/// Rows or keys between two reports of a [`Progress`].
const ITEMS_PER_REPORT: u64 = if cfg!(test) { 2 } else { 256 };

/// How far [`Store::open_observed`](super::Store::open_observed) has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Progress {
    /// What the store is doing, as a phrase for the log.
    pub stage: &'static str,
    /// The number of rows or keys that this stage has handled.
    pub done: u64,
    /// An estimate of the share of the stage that is done, in percent, if there is one.
    pub percent: Option<u64>,
}

/// A cheaper way to the index of a received snapshot than reading and sorting all of its rows.
pub(super) enum Shortcut {
    /// The index was built from the rows as they arrived, so no row is read.
    Received(Box<ReceivedIndex>),
    /// The rows are read, and change the index that the snapshot replaces.
    Update(Box<IndexUpdate>),
}

/// The parts of the state that are derived from the rows, or from an index file and the rows after it.
struct Rebuilt {
    index: Index,
    history: History,
    live_changes: LiveChanges,
    leases: Leases,
    hash: RollingHash,
    /// The main revision of the newest live key.
    newest: u64,
    opening: Opening,
}

/// Why an attempt to rebuild the state failed.
enum Failure {
    /// The database could not be read, so no other attempt can succeed.
    Fault(Fault),
    /// The rebuilt state does not match the checkpoint, for this reason. If it came from an index file,
    /// recovery falls back to reading all rows.
    Mismatch(String),
}

impl From<Fault> for Failure {
    fn from(fault: Fault) -> Self {
        Self::Fault(fault)
    }
}

impl From<Unfit> for Failure {
    fn from(unfit: Unfit) -> Self {
        Self::Mismatch(unfit.to_string())
    }
}

/// Rebuilds the state that `tables` holds, using the index file if one is given and usable. `shortcut`
/// is for a received snapshot. `observe` is called regularly.
///
/// # Errors
/// [`Fault::Damaged`] if rows are missing or inconsistent. A member must not start from a state that differs
/// from the one that it checkpointed.
pub(super) fn recover(
    tables: Arc<Tables>,
    index_file: Result<Option<Reader>, Unfit>,
    shortcut: Option<Shortcut>,
    overlay_bytes: usize,
    generation: u64,
    observe: &dyn Fn(Progress),
) -> Result<(State, Opening), Fault> {
    let meta = tables.meta()?;
    let damaged = |what: String| Fault::damaged(tables.path(), 0, what);
    let Extras {
        level: feature_level,
        sessions,
        hash: mut log_hash,
        quota_alarms,
        timeline,
        history_id,
        bump_row,
        auth,
    } = Extras::of(&meta, &tables)?;
    log_hash.replace_auth(None, (&auth, feature_level));
    log_hash.replace_history_id(None, history_id);
    for member in &quota_alarms {
        log_hash.add_quota_alarm(*member);
    }
    let (leases, remaining) = tables.leases_and_checkpoints()?;
    let checkpoint = Checkpoint { tables: &tables, meta: &meta, log_hash, leases, remaining, observe };
    let mut file_revision = None;
    let (from_file, unfit) = match index_file {
        Ok(Some(reader)) => {
            let revision = reader.revision();
            match checkpoint.read_index_file(reader) {
                Ok(rebuilt) => {
                    crate::cover!("index_file_taken");
                    file_revision = Some(revision);
                    (Some(rebuilt), None)
                }
                Err(Failure::Fault(fault)) => return Err(fault),
                Err(Failure::Mismatch(why)) if meta.compact_scheduled > Some(revision) => {
                    (None, Some(format!("a compaction has passed revision {revision}, and {why}")))
                }
                Err(Failure::Mismatch(why)) => (None, Some(why)),
            }
        }
        Ok(None) => (None, None),
        Err(unfit) => (None, Some(unfit.to_string())),
    };
    let rebuilt = match from_file {
        Some(rebuilt) => rebuilt,
        None => match checkpoint.read_all_rows(shortcut) {
            Ok(rebuilt) => rebuilt,
            Err(Failure::Fault(fault)) => return Err(fault),
            Err(Failure::Mismatch(what)) => return Err(damaged(what)),
        },
    };
    if unfit.is_some() {
        crate::cover!("index_file_refused");
    }
    if meta.compact_finished < meta.compact_scheduled {
        crate::cover!("compaction_began_again");
    }
    let mut revision = meta.revision;
    // Mutant: recovery takes the revision from the newest key instead of the state record.
    if mutant!("revision-from-keys") {
        // What the newest live key says: too low if the last change was a delete.
        revision = rebuilt.newest.max(1);
    }
    let mut opening = rebuilt.opening;
    opening.from_index_file = file_revision.is_some();
    opening.unfit = unfit;
    let state = State {
        applied: meta.applied,
        membership: meta.membership,
        revision,
        compacted: meta.compact_scheduled,
        compact_finished: meta.compact_finished,
        fully_compacted: meta.compact_finished,
        index: rebuilt.index,
        settled_root: None,
        history: rebuilt.history,
        key_hints: KeyHints::default(),
        live_changes: rebuilt.live_changes,
        overlay: Overlay::new(meta.revision, overlay_bytes),
        tables,
        arena: RecordArena::default(),
        events: Vec::new(),
        leases: rebuilt.leases,
        alarms: meta.alarms.into_iter().collect(),
        quota_alarms,
        members: meta.members.into_iter().map(|member| (member.id, member)).collect(),
        removed_members: meta.removed_members.into_iter().collect(),
        cluster_version: meta.cluster_version,
        feature_level,
        bump_row,
        auth: Arc::new(auth),
        timeline,
        history_id,
        lease_writers: Default::default(),
        sessions,
        hash: rebuilt.hash,
        compaction_hashes: Default::default(),
        operations: Operations::default(),
        put_bytes: 0,
        index_file: file_revision,
        generation,
    };
    Ok((state, opening))
}

/// The content of the database from which the state is rebuilt.
struct Checkpoint<'a> {
    tables: &'a Tables,
    meta: &'a Meta,
    /// The part of the rolling hash that cannot be recomputed from the rows and leases.
    log_hash: RollingHash,
    leases: Vec<LeaseRow>,
    remaining: LeaseCheckpoints,
    observe: &'a dyn Fn(Progress),
}

impl Checkpoint<'_> {
    /// Reports every [`ITEMS_PER_REPORT`]th row or key of `stage`. `share` is a part and its whole.
    fn report(&self, stage: &'static str, done: u64, share: Option<(u64, u64)>) {
        if done.is_multiple_of(ITEMS_PER_REPORT) {
            let percent = share.map(|(part, whole)| (part.saturating_mul(100) / whole.max(1)).min(100));
            (self.observe)(Progress { stage, done, percent });
        }
    }

    /// Builds the index of `entries`, which are in key order.
    fn build_index(&self, entries: impl Iterator<Item = Entry>) -> Index {
        Index::bulk_load(entries.zip(1..).map(|(entry, done)| {
            self.report("building the index", done, None);
            entry
        }))
    }

    /// Rebuilds from all rows. If `shortcut` yields a wrong index, the rows are read without it.
    fn read_all_rows(&self, shortcut: Option<Shortcut>) -> Result<Rebuilt, Failure> {
        let (from, new_scan) = (Revision::default(), || RowScan::of_all_rows(self.meta));
        let attempt = match shortcut {
            Some(Shortcut::Received(received)) => self.verify(received.index, received.scan).ok(),
            Some(Shortcut::Update(mut update)) => {
                let rows =
                    self.read_rows(from, new_scan(), |row| update.push(row.key, row.meta, row.previous))?;
                self.verify(update.finish(), rows).ok()
            }
            None => None,
        };
        if let Some(rebuilt) = attempt {
            return Ok(rebuilt);
        }
        let mut newest = NewestRecords::default();
        let rows =
            self.read_rows(from, new_scan(), |row| newest.push(row.key, row.meta, row.previous.is_some()))?;
        self.verify(self.build_index(newest.finish()), rows)
    }

    /// Rebuilds from an index file and the rows after it.
    ///
    /// The file describes an earlier revision than the checkpoint. Four things may have happened since:
    ///
    /// * Keys got newer rows. These rows are read, and replace the file's entries.
    /// * A compaction deleted superseded rows. The index does not refer to those, and their history links are
    ///   dropped here.
    /// * A compaction deleted a tombstone that the file lists. [`Self::has_tombstone`] detects that, and the
    ///   key is left out.
    /// * A key was deleted after the file was written. Compactions normally keep its tombstone for this
    ///   purpose. If one did not, the key would reappear, so the hash differs and the file is rejected.
    fn read_index_file(&self, mut reader: Reader) -> Result<Rebuilt, Failure> {
        let compacted = self.meta.compact_scheduled.unwrap_or(0);
        let revision = reader.revision();
        if revision > self.meta.revision {
            return Err(reader.unfit(format!("revision {revision} is after the checkpoint")).into());
        }
        let mut live_changes = reader.live_changes()?;
        // The creations and deletions since the file are rebuilt from the rows. A compaction has deleted some
        // of those rows, so the log can only start at the compact revision.
        if compacted > revision {
            live_changes = LiveChanges::new(compacted);
        }
        let (from, mut newest) = (Revision::new(revision + 1, 0), NewestRecords::default());
        let mut rows = self.read_rows(from, RowScan::new(self.meta, from, live_changes), |row| {
            newest.push(row.key, row.meta, row.previous >= Some(from))
        })?;
        let mut merged = Merged {
            checkpoint: self,
            reader,
            older: Vec::new().into_iter(),
            newer: newest.finish().peekable(),
        };
        let index = merged.load()?;
        let mut history = merged.reader.history()?;
        // Mutant: reads at revisions whose links the file had lost already find nothing there.
        if history.first_main() > compacted.max(FIRST_REVISION) + 1 && !mutant!("incomplete-index-file") {
            return Err(Failure::Mismatch(format!(
                "the index file has no history links before revision {}",
                history.first_main()
            )));
        }
        history.truncate_before(compacted + 1);
        history.append(&rows.history);
        history.mark_possible_deletions(index.view());
        rows.history = history;
        self.verify(index, rows)
    }

    /// Attaches the keys of `index` to their leases, and compares the result with the checkpoint's hash.
    fn verify(&self, index: Index, rows: RowScan) -> Result<Rebuilt, Failure> {
        let mut hash = self.log_hash;
        let mut leases = Leases::restore(self.leases.iter().map(|lease| (lease.id, lease.ttl)))
            .with_checkpoints(self.remaining.clone());
        let mut opening = Opening { rows: rows.count, ..Opening::default() };
        let mut newest = 0;
        let (mut live_keys, mut live_bytes) = (0_u64, 0_u64);
        let mut missing_lease = None;
        index.view().for_each(&[], None, |key, meta| {
            opening.keys += 1;
            self.report("verifying the index", opening.keys, Some((live_keys, index.len_live())));
            if meta.live {
                hash.replace_key(key, None, Some(meta));
                newest = newest.max(meta.modified.main);
                live_keys += 1;
                live_bytes += u64::from(meta.bytes);
                if !leases.move_key(key, 0, meta.lease) {
                    missing_lease = Some(meta.lease);
                    return ControlFlow::Break(());
                }
            }
            ControlFlow::Continue(())
        });
        if let Some(lease) = missing_lease {
            return Err(Failure::Mismatch(format!("a key refers to missing lease {lease}")));
        }
        hash_non_key_state(&mut hash, &leases, self.meta);
        if hash.value() != self.meta.hash {
            return Err(Failure::Mismatch("the rows do not match the checkpoint's hash".into()));
        }
        debug_assert_eq!(
            (index.len_live(), index.view().bytes(&[], None)),
            (live_keys, live_bytes),
            "the totals of the index differ from those of its keys"
        );
        Ok(Rebuilt {
            index,
            history: rows.history,
            live_changes: rows.live_changes,
            leases,
            hash,
            newest,
            opening,
        })
    }

    /// Adds the rows from `from` on to `scan`, and calls `visit` for each.
    fn read_rows(
        &self,
        from: Revision,
        mut scan: RowScan,
        mut visit: impl FnMut(ScannedRow<'_>),
    ) -> Result<RowScan, Fault> {
        let (all_rows, mains) =
            (self.tables.contents().rows, (self.meta.revision + 1).saturating_sub(from.main));
        self.tables.scan_from(from, |revision, row| {
            let scanned = scan.push(revision, &row);
            visit(scanned.map_err(|what| Fault::damaged(self.tables.path(), 0, what))?);
            // The number of rows after the index file is unknown, so their revisions stand in for it.
            let (stage, share) = match from.main {
                0 => ("reading all rows", (scan.count, all_rows)),
                _ => ("reading the rows after the index file", (revision.main - from.main, mains)),
            };
            self.report(stage, scan.count, Some(share));
            Ok(())
        })?;
        Ok(scan)
    }

    /// Whether the tombstone at `revision` still exists. The database is read only if the tombstone is in the
    /// range of a compaction that may be unfinished.
    fn has_tombstone(&self, revision: Revision) -> Result<bool, Fault> {
        let compacted = self.meta.compact_scheduled;
        if Some(revision.main) > compacted {
            return Ok(true);
        }
        if Some(revision.main) < self.meta.compact_finished {
            return Ok(false);
        }
        Ok(self.tables.read(revision)?.is_some())
    }
}

/// A merge, in key order, of the entries of an index file (`older`) with those of the rows after it
/// (`newer`). If both have a key, the newer entry wins.
struct Merged<'a, N: Iterator> {
    checkpoint: &'a Checkpoint<'a>,
    reader: Reader,
    older: std::vec::IntoIter<Entry>,
    newer: Peekable<N>,
}

impl<N: Iterator<Item = Entry>> Merged<'_, N> {
    /// Builds the index of all entries.
    fn load(&mut self) -> Result<Index, Failure> {
        let mut failure = None;
        let checkpoint = self.checkpoint;
        let index = checkpoint.build_index(std::iter::from_fn(|| {
            self.next_entry().unwrap_or_else(|error| {
                failure = Some(error);
                None
            })
        }));
        failure.map_or(Ok(index), Err)
    }

    fn next_entry(&mut self) -> Result<Option<Entry>, Failure> {
        loop {
            if self.older.as_slice().is_empty() {
                self.older = self.reader.entries()?.into_iter();
            }
            let order = match (self.older.as_slice().first(), self.newer.peek()) {
                (Some((old, _)), Some((new, _))) => new.cmp(old),
                (Some(_), None) => Ordering::Greater,
                (None, _) => Ordering::Less,
            };
            if order != Ordering::Greater {
                if order == Ordering::Equal {
                    self.older.next();
                }
                return Ok(self.newer.next());
            }
            if let Some((key, meta)) = self.older.next()
                && (meta.live || self.checkpoint.has_tombstone(meta.modified)?)
            {
                return Ok(Some((key, meta)));
            }
        }
    }
}

/// Adds the state other than keys to the hash: leases, alarms, members, the cluster version, the feature
/// level and the compact revision.
pub(super) fn hash_non_key_state(hash: &mut RollingHash, leases: &Leases, meta: &Meta) {
    for (id, ttl) in leases.iter() {
        hash.add_lease(id, ttl);
    }
    for (id, seconds) in leases.checkpoints() {
        hash.replace_lease_checkpoint(*id, None, Some(*seconds));
    }
    for (member, kind) in &meta.alarms {
        hash.add_alarm(*member, *kind);
    }
    for member in &meta.members {
        hash.replace_member(None, Some(member));
    }
    for id in &meta.removed_members {
        hash.add_removed_member(*id);
    }
    hash.replace_version(None, meta.cluster_version.as_deref());
    hash.replace_feature_level(FeatureLevel::One, meta.feature_level());
    hash.replace_compacted(None, meta.compact_scheduled);
}
