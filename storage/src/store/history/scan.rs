//! Reads past events by scanning the rows of all keys in revision order.

use std::collections::HashSet;
use std::sync::Arc;

use crate::error::{Fault, Rejected};
use crate::key_value::{KeyValue, key_of};
use crate::revision::Revision;
use crate::store::outcome::{Event, EventBatch, EventKind};
use crate::store::{HistoryBatch, ReadError, Shared, StoreReader};
use crate::tables::Row;

/// Bytes of records that one step reads of a revision that is longer than its history batch.
const REVISION_STEP_BYTES: usize = 64 * 1024;

impl StoreReader {
    /// Returns the events from main revision `from` (inclusive) on, in complete revisions, up to about
    /// `bytes` of records. Rejected as compacted if `from` is below the compact revision.
    pub fn history(&self, from: u64, bytes: usize) -> Result<HistoryBatch, ReadError> {
        let present = self.revision();
        if self.compacted() > Some(from) {
            return Err(Rejected::Compacted.into());
        }
        if from > present {
            return Ok(HistoryBatch { batches: Vec::new(), next: from });
        }
        let mut rows = self.shared.rows_from(Revision::new(from, 0), bytes)?;
        self.complete_last_revision(&mut rows)?;
        // The check is repeated after the read, because a compaction may have deleted rows meanwhile. The
        // watcher would miss their events without an error.
        let compacted = self.compacted();
        if compacted > Some(from) {
            return Err(Rejected::Compacted.into());
        }
        let next = rows.last().map_or(present, |(revision, _)| revision.main) + 1;
        if compacted == Some(from) {
            forget_replaced(&mut rows, from);
        }
        Ok(HistoryBatch { batches: event_batches(&rows, compacted), next })
    }

    /// Makes `rows` end with a complete revision: drops a partial last one, or completes it if it is the only
    /// one.
    ///
    /// The watcher continues at the next main revision, so it would never receive the rest of a partial one.
    fn complete_last_revision(&self, rows: &mut Vec<(Revision, Arc<Row>)>) -> Result<(), Fault> {
        // The first read fetches as little as possible, because one row shows whether the revision continues.
        let mut step_bytes = 0;
        while let Some((last, _)) = rows.last() {
            let last = *last;
            if self.changes_in(last.main) == u64::from(last.sub) + 1 {
                return Ok(());
            }
            // The history links do not cover the compact revision after a restart, so the next row decides.
            let rest = self.shared.rows_from(Revision::new(last.main, last.sub + 1), step_bytes)?;
            if rest.first().is_none_or(|(revision, _)| revision.main != last.main) {
                return Ok(());
            }
            let has_earlier_revision = rows[0].0.main != last.main;
            if has_earlier_revision {
                // The next batch reads the partial revision from its beginning.
                rows.retain(|(revision, _)| revision.main != last.main);
                return Ok(());
            }
            // The only revision must be completed, even beyond the byte limit. An empty batch would mean that
            // no events are left, and the watcher would skip to the present.
            rows.extend(rest.into_iter().take_while(|(revision, _)| revision.main == last.main));
            step_bytes = REVISION_STEP_BYTES;
        }
        Ok(())
    }
}

/// Drops the rows at the compact revision that a later change in the same revision supersedes. The compaction
/// deletes those rows in the background, and the result must not depend on how far it has got.
pub(super) fn forget_replaced(rows: &mut Vec<(Revision, Arc<Row>)>, compacted: u64) {
    let at_it = rows.iter().take_while(|(revision, _)| revision.main == compacted);
    let replaced: HashSet<_> = at_it.filter_map(|(_, row)| row.previous).collect();
    rows.retain(|(revision, _)| !replaced.contains(revision) || revision.main != compacted);
}

/// Rebuilds the events of `rows`, which are in revision order. `compacted` is the compact revision after they
/// were read.
pub(super) fn event_batches(rows: &[(Revision, Arc<Row>)], compacted: Option<u64>) -> Vec<EventBatch> {
    let revisions = rows.chunk_by(|(one, _), (other, _)| one.main == other.main);
    let batches = revisions.map(|rows| EventBatch {
        revision: rows[0].0.main,
        events: rows.iter().filter_map(|(revision, row)| event(*revision, row, compacted)).collect(),
    });
    batches.collect()
}

/// Rebuilds the event of one row.
fn event(revision: Revision, row: &Row, compacted: Option<u64>) -> Option<Event> {
    let created = KeyValue::decode(&row.kv)?.version == 1;
    // An event has no previous pair if it creates its key, because the previous record is then a tombstone at
    // most. It also has none at or below the compact revision, where the previous record is compacted.
    let has_previous = !created && compacted.is_none_or(|compacted| revision.main > compacted);
    Some(Event {
        kind: if row.tombstone { EventKind::Delete } else { EventKind::Put },
        revision,
        key: key_of(&row.kv)?,
        kv: row.kv.clone(),
        previous: if has_previous { row.previous } else { None },
    })
}

impl Shared {
    /// Returns rows from `from` on, in order, until they exceed `bytes`; at least one if any exists.
    ///
    /// Revisions that the overlay covers are read only from there. The database may already have deleted some
    /// of their rows, and a caller that makes several batched passes would otherwise see a row in one pass
    /// but not in another.
    pub(in crate::store) fn rows_from(
        &self,
        mut from: Revision,
        bytes: usize,
    ) -> Result<Vec<(Revision, Arc<Row>)>, Fault> {
        loop {
            let (tables, in_memory) = {
                let state = self.state.lock();
                if state.overlay.covers(from.main) {
                    let mut total = 0;
                    let rows = state.overlay.from(from).take_while(|(revision, row)| {
                        let fits = total == 0 || total <= bytes;
                        total += row.kv.len();
                        fits && revision.main <= state.revision
                    });
                    return Ok(rows.map(|(revision, row)| (revision, Arc::clone(row))).collect());
                }
                (Arc::clone(&state.tables), state.overlay.first_main())
            };
            let mut rows = tables.read_from(from, bytes)?;
            rows.truncate(rows.partition_point(|(revision, _)| revision.main < in_memory));
            if !rows.is_empty() {
                let rows = rows.into_iter();
                return Ok(rows.map(|(revision, row)| (revision, Arc::new(row))).collect());
            }
            // A compaction has deleted all rows from `from` up to the overlay, so continue in the overlay.
            from = Revision::new(in_memory, 0);
        }
    }
}
