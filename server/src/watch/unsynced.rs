//! The catch-up group: watchers that re-read history, in bounded bites and fair turns, until they meet the ring.
//!
//! Streams take turns, and the watchers of a stream take turns. One bite serves every watcher whose position lies in
//! it, so ten thousand watchers that resume together read history once, not ten thousand times. A stream whose queue
//! is full loses its turn until its client has taken half of the queue.

use std::collections::{BTreeSet, VecDeque};
use std::ops::Range;

use kelson_proto::etcdserverpb::WatchResponse;
use kelson_storage::error::Fault;
use kelson_storage::store::HistoryBite;

use super::encode::{Encoder, Past};
use super::hub::{Hub, Present, header, push};
use super::index::GroupIndex;
use super::range::WatchedRange;
use super::stream::StreamId;
use super::watchers::{Place, Selected, Slot};

/// About how many bytes of history are read at once: the runtime is not kept from other work for longer.
pub(crate) const BATCH_BYTES: usize = 64 * 1024;

/// The same while there are events for those who are level: they wait for no more than this.
pub(crate) const BATCH_BYTES_DURING_EVENTS: usize = 16 * 1024;

/// Most distinct revisions in one response. Source: etcd `watchBatchMaxRevs`.
pub(crate) const RESPONSE_REVISIONS_MAX: usize = 1000;

/// Most watchers that one bite serves. Source: etcd `maxWatchersPerSync`.
const BATCH_WATCHERS_MAX: usize = 512;

/// Who is behind, and whose turn it is.
pub(super) struct UnsyncedGroup {
    index: GroupIndex,
    /// By the first revision that is still needed.
    positions: BTreeSet<(u64, Slot)>,
    /// Streams that have watchers behind and room for responses; closed ones are skipped when their turn comes.
    turns: VecDeque<StreamId>,
    next_turn: u64,
}

impl UnsyncedGroup {
    /// Nobody is behind.
    pub(super) fn new() -> Self {
        Self {
            index: GroupIndex::new(),
            positions: BTreeSet::new(),
            turns: VecDeque::new(),
            next_turn: 0,
        }
    }

    /// Number of watchers that are behind.
    pub(super) fn len(&self) -> usize {
        self.positions.len()
    }

    fn insert(&mut self, range: &WatchedRange, slot: Slot, position: u64) {
        self.index.insert(range, slot);
        self.positions.insert((position, slot));
    }

    /// Forgets a watcher that stood at `position`.
    pub(super) fn remove(&mut self, range: &WatchedRange, slot: Slot, position: u64) {
        self.index.remove(range, slot);
        self.positions.remove(&(position, slot));
    }

    fn take_turn(&mut self) -> u64 {
        self.next_turn += 1;
        self.next_turn
    }
}

/// A watcher that a bite serves.
struct Recipient {
    slot: Slot,
    /// The first revision that it still needs.
    position: u64,
}

impl Hub {
    /// Number of watchers that are behind.
    pub(crate) fn unsynced_count(&self) -> usize {
        self.unsynced.len()
    }

    /// Puts a watcher that is in no group into the catch-up group; it needs history from `position` on.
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

    /// A queue that was full has room again.
    pub(crate) fn drained(&mut self, stream: StreamId) {
        self.queue_for_turn(stream);
    }

    /// Puts a stream in line if it has watchers behind; if its queue is full, asks to be told when it has drained.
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

    /// The revision from which somebody wants to read history next, and it is that somebody's turn; none if nobody
    /// is behind who could be served. The answer goes to [`Hub::history`] or [`Hub::history_compacted`].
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

    /// Moves a watcher to the end of its stream's line and returns its position.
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

    /// A bite of history from `from` on has been read. Returns whether it was of use: a store that fills its ring
    /// before it publishes the revision has, for a moment, no history at the hub's newest revision.
    pub(crate) fn history(
        &mut self,
        from: u64,
        history: &HistoryBite,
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

    /// Watchers with room for responses whose position is in `positions`, by slot.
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
        history: &HistoryBite,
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

    /// Pushes a watcher's events of one bite. Returns the first revision that found no room.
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

    /// The watcher needs nothing below `position` any more. If that is the end of history, it is level.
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

    /// History could not be read because everything below `compacted` is gone: ends the watchers that need it.
    pub(crate) fn history_compacted(&mut self, compacted: u64, present: Present) {
        for recipient in self.recipients(0..compacted) {
            kelson_storage::reached!("watch_compacted");
            self.leave_groups(recipient.slot);
            let watcher = self.watchers.at(recipient.slot);
            let Some(stream) = self.streams.get(&watcher.stream) else {
                continue;
            };
            let response = WatchResponse {
                // API specification 6.6: the revision is 0, only `compact_revision` has a meaning.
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
    /// What must stay true, checked watcher by watcher.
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

/// How many of `events` go into one response: at most [`RESPONSE_REVISIONS_MAX`] revisions, all of them whole.
fn end_of_response(events: &[Selected]) -> usize {
    events
        .chunk_by(|a, b| a.revision == b.revision)
        .take(RESPONSE_REVISIONS_MAX)
        .map(<[Selected]>::len)
        .sum()
}
