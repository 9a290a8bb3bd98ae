//! [`SavedEvents`]: an in-memory copy of compacted events, kept for the watchers of a lagging member.
//!
//! A member that has fallen behind may send its watchers to this member. If this member has compacted their
//! revisions meanwhile, they would be canceled, although they were never slow themselves. So a compaction
//! first copies the events that they may need. It does not have to wait for the lagging member. The copy is
//! freed once the peers report that they have applied the compaction, or have been silent for a minute.

use std::collections::VecDeque;
use std::sync::Arc;

use parking_lot::Mutex;

use super::scan::{event_batches, forget_replaced};
use crate::error::Fault;
use crate::revision::Revision;
use crate::store::event_ring::RingRead;
use crate::store::outcome::{Event, EventBatch};
use crate::store::recovery::FIRST_REVISION;
use crate::store::{Shared, StoreReader};

/// The size limit of the copy, as a multiple of the event ring's. That is 64 MiB by default.
const RINGS_MAX: usize = 12;

/// Approximate memory that an event takes in addition to its record.
const EVENT_OVERHEAD_BYTES: usize = 2 * size_of::<Event>();

/// Bytes of rows that are read from the database at once.
const READ_STEP_BYTES: usize = 256 * 1024;

/// Most revisions that one call of [`StoreReader::saved_events`] returns.
const RETURNED_REVISIONS_MAX: usize = 4096;

/// The compacted events that another member's watchers may need.
pub(in crate::store) struct SavedEvents {
    /// The oldest revision that those watchers may need. It has its own lock, because `events` stays locked
    /// during disk reads.
    wanted_from: Mutex<Option<u64>>,
    /// The saved events. To avoid a deadlock, take this lock before the store's state lock.
    pub(in crate::store) events: Mutex<Events>,
    bytes_max: usize,
}

/// The content of [`SavedEvents`].
pub(in crate::store) struct Events {
    /// Either empty, or every revision from the first one up to `compacted`.
    batches: VecDeque<Arc<EventBatch>>,
    /// The newest compaction that may have begun to delete rows.
    compacted: u64,
}

impl Events {
    /// Creates an empty copy for a store with this compact revision.
    pub(in crate::store) fn new(compacted: Option<u64>) -> Self {
        Self { batches: VecDeque::new(), compacted: compacted.unwrap_or(0) }
    }

    /// Drops the events before revision `from`, and all of them if the database can serve that revision.
    fn trim(&mut self, from: Option<u64>) {
        match from {
            Some(from) if from < self.compacted => {
                let older = self.batches.partition_point(|batch| batch.revision < from);
                self.batches.drain(..older);
            }
            _ => self.batches = VecDeque::new(),
        }
    }
}

impl SavedEvents {
    /// Creates an empty copy for a store with this compact revision and an event ring of `ring_bytes`.
    pub(in crate::store) fn new(compacted: Option<u64>, ring_bytes: usize) -> Self {
        Self {
            wanted_from: Mutex::new(None),
            events: Mutex::new(Events::new(compacted)),
            bytes_max: ring_bytes.saturating_mul(RINGS_MAX),
        }
    }
}

impl StoreReader {
    /// Makes later compactions save the events from revision `from` on, and frees the saved events before it.
    /// With `None`, no events are saved. Call it regularly, because it frees nothing while a compaction is
    /// saving events.
    pub fn save_events_from(&self, from: Option<u64>) {
        *self.shared.saved.wanted_from.lock() = from;
        if let Some(mut events) = self.shared.saved.events.try_lock() {
            events.trim(from);
        }
    }

    /// Returns the next saved events from the compacted revision `from` on; `None` if they were not saved. It
    /// may read from the disk.
    ///
    /// # Errors
    /// If a row is corrupt or cannot be read.
    pub fn saved_events(&self, from: u64) -> Result<Option<Vec<Arc<EventBatch>>>, Fault> {
        // The checkpointer may not have begun the newest compaction yet.
        self.shared.save_compacted_events()?;
        let batches = &self.shared.saved.events.lock().batches;
        let first = batches.binary_search_by_key(&from, |batch| batch.revision).ok();
        Ok(first.map(|first| batches.range(first..).take(RETURNED_REVISIONS_MAX).cloned().collect()))
    }
}

impl Shared {
    /// Saves the wanted events up to the compact revision, or drops all if they exceed the size limit. A
    /// compaction must call this before it deletes a row.
    pub(in crate::store) fn save_compacted_events(&self) -> Result<(), Fault> {
        let mut events = self.saved.events.lock();
        let compacted = self.state.lock().compacted.unwrap_or(0);
        if compacted == events.compacted {
            return Ok(());
        }
        let wanted_from = *self.saved.wanted_from.lock();
        events.trim(wanted_from);
        // The new copy has three parts: the events saved earlier, then rows from the database, then the
        // newest events from the ring. If it turns out too large, `events` stays empty.
        let mut earlier = std::mem::replace(&mut *events, Events::new(Some(compacted)));
        let Some(wanted_from) = wanted_from.filter(|from| *from < compacted) else {
            return Ok(());
        };
        let first = match earlier.batches.is_empty() {
            true => wanted_from.max(earlier.compacted).max(FIRST_REVISION + 1),
            false => earlier.compacted + 1,
        };
        let from_ring = match self
            .event_ring
            .oldest()
            .map(|oldest| self.event_ring.read_from(first.max(oldest), compacted))
        {
            // Use the ring only if it has reached the compact revision. Apply pushes a revision into the ring
            // shortly after it has changed the state.
            Some(RingRead::Batches(mut batches))
                if batches.last().is_some_and(|last| last.revision >= compacted) =>
            {
                batches.retain(|batch| batch.revision <= compacted);
                batches
            }
            _ => Vec::new(),
        };
        let in_memory = earlier.batches.iter().chain(&from_ring).flat_map(|batch| &batch.events);
        let mut bytes: usize = in_memory.map(|event| event.kv.len() + EVENT_OVERHEAD_BYTES).sum();

        let end = from_ring.first().map_or(compacted + 1, |batch| batch.revision);
        let (mut rows, mut next) = (Vec::new(), Revision::new(first, 0));
        while next.main < end && bytes <= self.saved.bytes_max {
            let mut step = self.rows_from(next, READ_STEP_BYTES)?;
            step.retain(|(revision, _)| revision.main < end);
            let Some((last, _)) = step.last() else { break };
            next = Revision::new(last.main, last.sub + 1);
            bytes += step.iter().map(|(_, row)| row.kv.len() + EVENT_OVERHEAD_BYTES).sum::<usize>();
            rows.extend(step);
        }
        if bytes <= self.saved.bytes_max {
            forget_replaced(&mut rows, earlier.compacted);
            let from_rows = event_batches(&rows, Some(compacted)).into_iter().map(Arc::new);
            earlier.batches.extend(from_rows.chain(from_ring));
            events.batches = earlier.batches;
        }
        Ok(())
    }
}
