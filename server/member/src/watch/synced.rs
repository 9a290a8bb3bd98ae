//! Delivery to synced watchers, which are those that have received all earlier events.
//!
//! The hub reads each new revision from the event ring, finds the watchers of each event, and queues one
//! response per revision and watcher. A revision is never split over responses, so a client sees all changes
//! of a transaction together. A watcher that cannot take a revision becomes unsynced, and `unsynced.rs` takes
//! over.

use bytes::Bytes;
use kelson_proto::etcdserverpb::WatchResponse;
use kelson_storage::error::Fault;
use kelson_storage::mutant;
use kelson_storage::revision::Revision;
use kelson_storage::store::outcome::{Event, EventBatch};

use super::encode::{Encoder, Past};
use super::hub::{Hub, header, push};
use super::source::Present;
use super::watchers::{Place, Selected, Slot};

impl Hub {
    /// Delivers the next revision from the ring. A watcher whose queue is full becomes unsynced and reads the
    /// revision from history later, so no event is lost. After an error nothing is delivered, and the call
    /// can be repeated.
    pub(crate) fn applied(
        &mut self,
        batch: &EventBatch,
        present: Present,
        past: &impl Past,
    ) -> Result<(), Fault> {
        assert_eq!(batch.revision, self.next, "the ring skipped a revision");
        debug_assert!(self.selected.is_empty(), "events of an earlier revision would be sent again");
        self.select_synced(batch, past).inspect_err(|_| self.selected.clear())?;
        self.next += 1;
        let mut selected = std::mem::take(&mut self.selected);
        // The sort is stable, so each watcher's events stay in their order.
        selected.sort_by_key(|one| one.watcher);
        for of_one in selected.chunk_by(|a, b| a.watcher == b.watcher) {
            self.deliver_synced(of_one, batch.revision, present);
        }
        selected.clear();
        self.selected = selected;
        Ok(())
    }

    /// Returns the revisions of the records that are needed as `prev_kv` to deliver `events` to the synced
    /// watchers, so that the caller can prefetch them.
    pub(crate) fn wanted_previous<'e>(&mut self, events: impl Iterator<Item = &'e Event>) -> Vec<Revision> {
        let wanted = events.filter(|event| {
            self.synced.matches(&event.key, &mut self.matched);
            self.matched.iter().any(|slot| self.watchers.at(*slot).prev_kv)
        });
        wanted.filter_map(|event| event.previous).collect()
    }

    /// Fills `selected` with an encoded event for each pair of an event of `batch` and a synced watcher that
    /// wants it. Nothing is queued yet, so a failed read of `prev_kv` leaves no watcher with half of a
    /// revision.
    fn select_synced(&mut self, batch: &EventBatch, past: &impl Past) -> Result<(), Fault> {
        for event in &batch.events {
            self.synced.matches(&event.key, &mut self.matched);
            let mut encoder = Encoder::new(batch, event);
            for slot in &self.matched {
                let watcher = self.watchers.at(*slot);
                let begun = matches!(watcher.place, Place::Synced { floor } if floor <= batch.revision);
                if begun && watcher.filters.pass(event.kind) {
                    self.selected
                        .push(Selected { watcher: *slot, event: encoder.bytes(watcher.prev_kv, past)? });
                }
            }
        }
        Ok(())
    }

    /// Queues `events`, which are all of one watcher's events of `revision`. If the queue is full, the
    /// watcher becomes unsynced at that revision.
    fn deliver_synced(&mut self, events: &[Selected], revision: u64, present: Present) {
        let slot = events[0].watcher;
        let mut missed_from = revision;
        // Mutant: a slow watcher loses the revision that did not fit in its queue.
        if mutant!("slow-watcher-skips") {
            missed_from += 1;
        }
        let mut events: Vec<Bytes> = events.iter().map(|one| one.event.clone()).collect();
        // Mutant: the events of one revision are split over two responses.
        if mutant!("revision-split")
            && events.len() > 1
            && self.push_events(slot, events[..1].to_vec(), revision, present.term)
        {
            events.remove(0);
        }
        if !self.push_events(slot, events, revision, present.term) {
            kelson_storage::cover!("watch_fell_behind");
            self.leave_groups(slot);
            self.mark_unsynced(slot, missed_from);
        }
    }

    /// Queues one response with all of `events`. Returns false if the queue is full or the stream is closed.
    pub(super) fn push_events(
        &mut self,
        slot: Slot,
        events: Vec<Bytes>,
        header_revision: u64,
        term: u64,
    ) -> bool {
        let watcher = self.watchers.at_mut(slot);
        let Some(stream) = self.streams.get(&watcher.stream) else {
            return false;
        };
        if !stream.send_queue.has_capacity() {
            return false;
        }
        kelson_storage::fail_point!("beforeSendWatchResponse");
        watcher.quiet = false;
        watcher.resume_revision = match watcher.place {
            // The header of a response from history may be later than its last event, so it does not tell
            // where the client would resume.
            Place::Unsynced { position, .. } => position,
            Place::Synced { .. } | Place::Ended => header_revision + 1,
        };
        self.events += events.len() as u64;
        let response = WatchResponse {
            header: Some(header(self.identity, header_revision, term)),
            watch_id: watcher.id,
            events,
            ..WatchResponse::default()
        };
        push(&stream.send_queue, response, watcher.fragment, None);
        true
    }

    /// If there is no watcher at all, advances the hub to `present` without reading the ring. Returns whether
    /// it did.
    pub(crate) fn skip_unwatched(&mut self, present: Present) -> bool {
        let is_unwatched = self.watcher_count() == 0;
        if is_unwatched {
            self.next = self.current(present) + 1;
        }
        is_unwatched
    }

    /// Handles a ring that no longer holds revision `next`, because the hub lagged or a snapshot replaced the
    /// store. Every synced watcher that has missed a revision becomes unsynced.
    pub(crate) fn ring_lost(&mut self, present: Present) {
        kelson_storage::cover!("watch_ring_lost");
        let missed_from = self.next;
        let current = self.current(present);
        self.next = current + 1;
        // Mutant: synced watchers skip the revisions that an installed snapshot covers.
        if mutant!("snapshot-skips-events") {
            return;
        }
        for (slot, floor) in self.synced_watchers() {
            let position = floor.max(missed_from);
            if position <= current {
                self.leave_groups(slot);
                self.mark_unsynced(slot, position);
            }
        }
    }

    fn synced_watchers(&self) -> Vec<(Slot, u64)> {
        self.watchers
            .iter()
            .filter_map(|(slot, watcher)| match watcher.place {
                Place::Synced { floor } => Some((slot, floor)),
                Place::Unsynced { .. } | Place::Ended => None,
            })
            .collect()
    }
}
