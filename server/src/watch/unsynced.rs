//! Delivery to unsynced watchers, which read history in bounded batches until they reach the ring.
//!
//! Scheduling is round-robin among streams, and among the watchers of a stream. One batch serves up to 512
//! watchers whose positions fall within it, so watchers that resume together share their history reads. A
//! stream whose queue is full is skipped until its client has drained half of the queue. Watchers that only take turns
//! never meet, and many of them would all be slower than the writes, so further batches go in order of position.

use std::collections::{BTreeSet, VecDeque};
use std::ops::Range;

use kelson_proto::etcdserverpb::WatchResponse;
use kelson_storage::error::Fault;
use kelson_storage::store::HistoryBatch;

use super::encode::{Encoder, Past};
use super::hub::{Hub, Present, header, push};
use super::index::GroupIndex;
use super::range::WatchedRange;
use super::stream::StreamId;
use super::watchers::{Place, Selected, Slot};

/// Approximate bytes of history read in one batch. It bounds how long a read blocks the runtime.
pub(crate) const BATCH_BYTES: usize = 64 * 1024;

/// Approximate bytes of history read in a slice's first batch while new events are arriving. Synced watchers wait for
/// it, so it is smaller than [`BATCH_BYTES`].
pub(crate) const BATCH_BYTES_DURING_EVENTS: usize = 16 * 1024;

/// Maximum number of distinct revisions in one response. Source: etcd `watchBatchMaxRevs`.
pub(crate) const RESPONSE_REVISIONS_MAX: usize = 1000;

/// Maximum number of watchers served by one history batch. Source: etcd `maxWatchersPerSync`.
const BATCH_WATCHERS_MAX: usize = 512;

/// The unsynced watchers, and the round-robin order in which their streams read history.
pub(super) struct UnsyncedGroup {
    index: GroupIndex,
    /// The watchers, ordered by the first revision that each still needs.
    positions: BTreeSet<(u64, Slot)>,
    /// Streams with unsynced watchers and free queue capacity. Closed streams are skipped when dequeued.
    turns: VecDeque<StreamId>,
    next_turn: u64,
}

impl UnsyncedGroup {
    /// Creates an empty group.
    pub(super) fn new() -> Self {
        Self {
            index: GroupIndex::new(),
            positions: BTreeSet::new(),
            turns: VecDeque::new(),
            next_turn: 0,
        }
    }

    /// Number of watchers in the group.
    pub(super) fn len(&self) -> usize {
        self.positions.len()
    }

    /// The watchers with the first revision that each still needs, lowest first.
    pub(super) fn by_position(&self) -> impl Iterator<Item = (u64, Slot)> {
        self.positions.iter().copied()
    }

    fn insert(&mut self, range: &WatchedRange, slot: Slot, position: u64) {
        self.index.insert(range, slot);
        self.positions.insert((position, slot));
    }

    /// Removes a watcher whose next needed revision is `position`.
    pub(super) fn remove(&mut self, range: &WatchedRange, slot: Slot, position: u64) {
        self.index.remove(range, slot);
        self.positions.remove(&(position, slot));
    }

    fn take_turn(&mut self) -> u64 {
        self.next_turn += 1;
        self.next_turn
    }
}

/// A watcher served by the current history batch.
struct Recipient {
    slot: Slot,
    /// The first revision that it still needs.
    position: u64,
}

impl Hub {
    /// Number of unsynced watchers.
    pub(crate) fn unsynced_count(&self) -> usize {
        self.unsynced.len()
    }

    /// Adds a watcher that is in no group to the unsynced group. It needs history from revision `position`
    /// on.
    pub(super) fn mark_unsynced(&mut self, slot: Slot, position: u64) {
        let turn = self.unsynced.take_turn();
        let watcher = self.watchers.at_mut(slot);
        watcher.place = Place::Unsynced { position, turn };
        let stream = watcher.stream;
        self.unsynced.insert(&watcher.range, slot, position);
        if let Some(state) = self.streams.get_mut(&stream) {
            state.unsynced.insert((turn, slot));
        }
        self.queue_for_turn(stream);
    }

    /// Resumes history reads for a stream whose full queue has drained.
    pub(crate) fn drained(&mut self, stream: StreamId) {
        self.queue_for_turn(stream);
    }

    /// Schedules a stream for a history read if it has unsynced watchers. If its queue is more than half
    /// full, requests a drain notification instead.
    fn queue_for_turn(&mut self, stream: StreamId) {
        let Some(state) = self.streams.get_mut(&stream) else {
            return;
        };
        if state.in_turn || state.unsynced.is_empty() || state.send_queue.wait_for_capacity() {
            return;
        }
        state.in_turn = true;
        self.unsynced.turns.push_back(stream);
    }

    /// Selects the next unsynced watcher in round-robin order and returns the revision from which it needs
    /// history; `None` if no watcher can be served. Pass the result of the read to [`Hub::history`] or
    /// [`Hub::history_compacted`].
    pub(crate) fn wants_history(&mut self) -> Option<u64> {
        while let Some(stream) = self.unsynced.turns.pop_front() {
            let Some(state) = self.streams.get_mut(&stream) else {
                continue;
            };
            state.in_turn = false;
            let has_capacity = state.send_queue.has_capacity();
            let first = state.unsynced.first().copied();
            self.queue_for_turn(stream);
            if let (true, Some((turn, slot))) = (has_capacity, first) {
                return Some(self.rotate(slot, turn));
            }
        }
        None
    }

    /// Returns the positions from `lowest` on of the watchers with free queue capacity, in ascending order.
    pub(crate) fn servable_positions(&self, lowest: u64) -> impl DoubleEndedIterator<Item = u64> {
        let positions = self.unsynced.positions.range((lowest, 0)..);
        positions
            .filter(|(_, slot)| self.has_capacity(*slot))
            .map(|(position, _)| *position)
    }

    /// Moves a watcher to the back of its stream's round-robin order and returns its position.
    fn rotate(&mut self, slot: Slot, former: u64) -> u64 {
        let turn = self.unsynced.take_turn();
        let watcher = self.watchers.at_mut(slot);
        let Place::Unsynced { position, .. } = watcher.place else {
            unreachable!("only unsynced watchers are scheduled");
        };
        watcher.place = Place::Unsynced { position, turn };
        if let Some(state) = self.streams.get_mut(&watcher.stream) {
            state.unsynced.remove(&(former, slot));
            state.unsynced.insert((turn, slot));
        }
        position
    }

    /// Delivers a batch of history that starts at revision `from`, and returns whether it made progress. The
    /// store fills the ring before it publishes the revision, so history may briefly lack the hub's newest
    /// revision.
    pub(crate) fn history(
        &mut self,
        from: u64,
        history: &HistoryBatch,
        present: Present,
        past: &impl Past,
    ) -> Result<bool, Fault> {
        if history.next <= from {
            return Ok(false);
        }
        let current = self.current(present);
        let recipients = self.recipients(from..history.next);
        self.select_unsynced(&recipients, history, past)?;
        let mut selected = std::mem::take(&mut self.selected);
        selected.sort_by_key(|one| one.watcher);
        let header_revision = current.max(history.next - 1);
        let mut rest = selected.as_slice();
        for recipient in &recipients {
            let own = rest.partition_point(|one| one.watcher <= recipient.slot);
            let (events, others) = rest.split_at(own);
            rest = others;
            let position = self
                .push_history(recipient.slot, events, header_revision, present.term)
                .unwrap_or(history.next);
            self.move_on(recipient, position, current);
        }
        selected.clear();
        self.selected = selected;
        Ok(true)
    }

    /// Returns the watchers with a position in `positions` and free queue capacity, sorted by slot.
    fn recipients(&self, positions: Range<u64>) -> Vec<Recipient> {
        let mut recipients: Vec<Recipient> = self
            .unsynced
            .positions
            .range((positions.start, 0)..(positions.end, 0))
            .map(|(position, slot)| Recipient {
                slot: *slot,
                position: *position,
            })
            .filter(|recipient| self.has_capacity(recipient.slot))
            .take(BATCH_WATCHERS_MAX)
            .collect();
        recipients.sort_by_key(|recipient| recipient.slot);
        recipients
    }

    fn has_capacity(&self, slot: Slot) -> bool {
        let stream = self.streams.get(&self.watchers.at(slot).stream);
        stream.is_some_and(|stream| stream.send_queue.has_capacity())
    }

    fn select_unsynced(
        &mut self,
        recipients: &[Recipient],
        history: &HistoryBatch,
        past: &impl Past,
    ) -> Result<(), Fault> {
        for batch in &history.batches {
            for event in &batch.events {
                self.unsynced.index.matches(&event.key, &mut self.matched);
                let mut encoder = Encoder::new(batch, event);
                for slot in &self.matched {
                    let Ok(at) = recipients.binary_search_by_key(slot, |recipient| recipient.slot) else {
                        continue;
                    };
                    let watcher = self.watchers.at(*slot);
                    if recipients[at].position <= batch.revision && watcher.filters.pass(event.kind) {
                        self.selected.push(Selected {
                            watcher: *slot,
                            revision: batch.revision,
                            event: encoder.bytes(watcher.prev_kv, past)?,
                        });
                    }
                }
            }
        }
        Ok(())
    }

    /// Queues a watcher's events from one batch. Returns the first revision that did not fit, if any.
    fn push_history(
        &mut self,
        slot: Slot,
        events: &[Selected],
        header_revision: u64,
        term: u64,
    ) -> Option<u64> {
        let mut rest = events;
        while let Some(first) = rest.first() {
            let end = end_of_response(rest);
            if !self.push_events(slot, &rest[..end], header_revision, term) {
                return Some(first.revision);
            }
            rest = &rest[end..];
        }
        None
    }

    /// Advances a watcher to `position`, and marks it as synced if that is past the `current` revision.
    fn move_on(&mut self, recipient: &Recipient, position: u64, current: u64) {
        assert!(position >= recipient.position, "a watcher went back in history");
        if position > current {
            self.leave_groups(recipient.slot);
            self.mark_synced(recipient.slot, position);
            return;
        }
        self.unsynced
            .positions
            .remove(&(recipient.position, recipient.slot));
        self.unsynced.positions.insert((position, recipient.slot));
        let watcher = self.watchers.at_mut(recipient.slot);
        if let Place::Unsynced { turn, .. } = watcher.place {
            watcher.place = Place::Unsynced { position, turn };
        }
    }

    /// Cancels the watchers that need revisions below `compacted`, after a history read failed for that
    /// reason.
    pub(crate) fn history_compacted(&mut self, compacted: u64, present: Present) {
        for recipient in self.recipients(0..compacted) {
            kelson_storage::cover!("watch_compacted");
            self.leave_groups(recipient.slot);
            let watcher = self.watchers.at(recipient.slot);
            let Some(stream) = self.streams.get(&watcher.stream) else {
                continue;
            };
            let response = WatchResponse {
                // As in etcd, the header's revision is 0; only `compact_revision` is meaningful.
                header: Some(header(self.identity, 0, present.term)),
                watch_id: watcher.id,
                canceled: true,
                compact_revision: i64::try_from(compacted).unwrap_or(i64::MAX),
                ..WatchResponse::default()
            };
            push(&stream.send_queue, response, false, None);
        }
    }
}

#[cfg(any(test, feature = "testing"))]
impl Hub {
    /// Asserts that each watcher is in exactly the indexes and queues that its state requires.
    pub(crate) fn assert_consistent(&self) {
        let mut behind = 0;
        for (slot, watcher) in self.watchers.iter() {
            let key: &[u8] = match &watcher.range {
                WatchedRange::Key(key) => key,
                WatchedRange::Range(keys) => &keys.start,
            };
            let is_in = |index: &GroupIndex| {
                let mut found = Vec::new();
                index.matches(key, &mut found);
                found.contains(&slot)
            };
            let groups = (is_in(&self.synced), is_in(&self.unsynced.index));
            let stream = &self.streams[&watcher.stream];
            match watcher.place {
                Place::Synced { floor } => {
                    assert_eq!(groups, (true, false));
                    assert!(floor > 0);
                }
                Place::Unsynced { position, turn } => {
                    assert_eq!(groups, (false, true));
                    assert!(self.unsynced.positions.contains(&(position, slot)));
                    assert!(stream.unsynced.contains(&(turn, slot)));
                    behind += 1;
                }
                Place::Ended => assert_eq!(groups, (false, false)),
            }
        }
        assert_eq!(behind, self.unsynced.positions.len());
        let queued = |stream: &StreamId| self.unsynced.turns.contains(stream);
        assert!(self.streams.iter().all(|(id, state)| state.in_turn == queued(id)));
        let lines: usize = self.streams.values().map(|state| state.unsynced.len()).sum();
        assert_eq!(behind, lines);
    }
}

/// Returns how many of `events` go into one response: at most [`RESPONSE_REVISIONS_MAX`] complete revisions.
fn end_of_response(events: &[Selected]) -> usize {
    events
        .chunk_by(|a, b| a.revision == b.revision)
        .take(RESPONSE_REVISIONS_MAX)
        .map(<[Selected]>::len)
        .sum()
}
