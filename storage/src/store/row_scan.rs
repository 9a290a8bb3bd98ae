//! [`RowScan`]: validates rows in revision order, and derives the history links and index entries from them.
//! Recovery uses it on the rows of the database, and [`IndexCollector`] on those of a snapshot while it
//! arrives.

use super::newest_records::NewestRecords;
use crate::key_value::KeyValue;
use crate::mvcc::history::History;
use crate::mvcc::index::{Index, KeyMeta};
use crate::mvcc::live_changes::LiveChanges;
use crate::revision::Revision;
use crate::tables::{Meta, Row};

/// What one pass over the rows of a checkpoint has found so far.
pub(super) struct RowScan {
    /// The links from each uncompacted row to the row that it supersedes.
    pub history: History,
    pub live_changes: LiveChanges,
    /// The number of rows.
    pub count: u64,
    /// The first main revision that is both scanned and not compacted.
    first_main: u64,
    /// The checkpoint's main revision, which no row may exceed.
    last_main: u64,
    compact_finished: Option<u64>,
}

/// One row's contribution to the index.
pub(super) struct ScannedRow<'a> {
    pub key: &'a [u8],
    pub meta: KeyMeta,
    /// The row that this one supersedes, if that may still exist.
    pub previous: Option<Revision>,
}

impl RowScan {
    /// Starts a scan at `from` of the checkpoint with the state `meta`. Creations and deletions are appended
    /// to `live_changes`.
    pub(super) fn new(meta: &Meta, from: Revision, live_changes: LiveChanges) -> Self {
        let first_main = from.main.max(meta.compact_scheduled.unwrap_or(0).saturating_add(1));
        Self {
            history: History::new(first_main),
            live_changes,
            count: 0,
            first_main,
            last_main: meta.revision,
            compact_finished: meta.compact_finished,
        }
    }

    /// Starts a scan of all rows of the checkpoint with the state `meta`.
    pub(super) fn of_all_rows(meta: &Meta) -> Self {
        let live_changes = LiveChanges::new(meta.compact_scheduled.unwrap_or(0));
        Self::new(meta, Revision::default(), live_changes)
    }

    /// Adds the next row. An error says why the row cannot belong to the checkpoint.
    pub(super) fn push<'a>(&mut self, revision: Revision, row: &'a Row) -> Result<ScannedRow<'a>, String> {
        let kv = KeyValue::decode(&row.kv).filter(|kv| !kv.key.is_empty());
        let kv = kv.ok_or_else(|| format!("row {revision} is not a valid key-value pair"))?;
        if revision.main > self.last_main {
            return Err(format!("row {revision} is newer than the checkpoint"));
        }
        let meta = KeyMeta {
            create: kv.create_revision as u64,
            modified: revision,
            version: kv.version as u64,
            lease: kv.lease,
            bytes: u32::try_from(row.kv.len()).unwrap_or(u32::MAX),
            live: !row.tombstone,
        };
        if row.tombstone {
            self.history.push_deletion(revision, row.previous);
        } else {
            self.history.push(revision, row.previous);
        }
        let comes_or_goes = row.tombstone || meta.version == 1;
        if comes_or_goes && revision.main >= self.first_main {
            self.live_changes.push(revision.main, kv.key, meta.live);
        }
        self.count += 1;
        let is_compacted = Some(revision.main) <= self.compact_finished;
        Ok(ScannedRow { key: kv.key, meta, previous: if is_compacted { None } else { row.previous } })
    }
}

/// Collects the index entries and the history of a snapshot while its rows arrive.
pub struct IndexCollector {
    scan: RowScan,
    newest: NewestRecords,
}

/// The index and the history of a received snapshot. It saves
/// [`Store::replace_indexed`](super::Store::replace_indexed) a pass over the new database.
pub struct ReceivedIndex {
    pub(super) scan: RowScan,
    pub(super) index: Index,
}

impl IndexCollector {
    /// Starts with the snapshot's state record.
    pub(crate) fn new(meta: &Meta) -> Self {
        Self { scan: RowScan::of_all_rows(meta), newest: NewestRecords::default() }
    }

    /// Adds the snapshot's next row. An error says why the row cannot belong to the snapshot.
    pub(crate) fn push(&mut self, revision: Revision, row: &Row) -> Result<(), String> {
        let row = self.scan.push(revision, row)?;
        self.newest.push(row.key, row.meta, row.previous.is_some());
        Ok(())
    }

    /// Builds the index. Call it on the thread that added the rows: the allocator can then reuse the memory
    /// of the collected entries, which are freed as the index grows.
    pub fn finish(self) -> Box<ReceivedIndex> {
        Box::new(ReceivedIndex { scan: self.scan, index: Index::bulk_load(self.newest.finish()) })
    }
}
