//! Catching up: the hub's side of serving unsynced watchers, which are those that still need past events.
//!
//! An unsynced watcher gets *turns*, in each of which one batch of its past events is read. `schedule.rs`
//! decides whose turn it is, `history.rs` reads on another thread, and this file starts the turns and queues
//! their results.
//!
//! Writes continue during a read, so a watcher would never reach the present by reads alone. After the last
//! batch, the hub therefore takes the remaining revisions from the event ring, and marks the watcher as
//! synced in the same step. [The parent module](super) has an example.

use kelson_proto::etcdserverpb::WatchResponse;
use kelson_storage::error::Fault;
use kelson_storage::store::event_ring::RingRead;

use super::encode::Encoder;
use super::history::{FinishedTurn, Interest, Outcome, Response, Turn, into_responses};
use super::hub::{Hub, header, push};
use super::source::{Present, Source};
use super::stream::StreamId;
use super::watchers::{Place, Slot};

/// Maximum number of the ring's events, of all keys, that the hub looks through for one watcher. A watcher
/// that is further behind takes another turn.
const RECENT_EVENTS_MAX: usize = 4096;

/// Bytes of the ring's events that the hub encodes for all watchers of one read together. It bounds the delay
/// of synced watchers to about a millisecond.
const RECENT_BYTES_MAX: usize = 1024 * 1024;

/// Bytes that count towards [`RECENT_BYTES_MAX`] for each event, in addition to its size.
const EVENT_COST_BYTES: usize = 256;

impl Hub {
    /// Number of unsynced watchers.
    pub(crate) fn unsynced_count(&self) -> usize {
        self.unsynced.len()
    }

    /// Marks a watcher that is in no group as unsynced. It needs history from revision `position` on.
    pub(super) fn mark_unsynced(&mut self, slot: Slot, position: u64) {
        let watcher = self.watchers.at_mut(slot);
        debug_assert_eq!(watcher.place, Place::Ended, "a watcher is in two groups");
        let rank = self.schedule.join(watcher.stream, slot);
        watcher.place = Place::Unsynced { position, rank };
        self.unsynced.insert((position, slot));
    }

    /// Resumes the turns of a stream whose full queue has drained.
    pub(crate) fn drained(&mut self, stream: StreamId) {
        self.schedule.unblock(stream);
    }

    /// Returns the turns for one read of history; none if no watcher can be served. These watchers get no
    /// other turn until the result has been passed to [`Hub::finish_turns`].
    pub(crate) fn begin_turns(&mut self) -> Vec<Turn> {
        // Skip a stream whose queue is more than half full, because the result might not fit. That stream
        // notifies the hub when it has drained.
        let streams = &self.streams;
        let taken = (self.schedule).take(|stream| streams[&stream].send_queue.wait_for_capacity());
        let turn = |(slot, rank)| {
            let watcher = self.watchers.at(slot);
            let Place::Unsynced { position, .. } = watcher.place else {
                unreachable!("only unsynced watchers are scheduled");
            };
            let interest =
                Interest { range: watcher.range.clone(), filters: watcher.filters, prev_kv: watcher.prev_kv };
            Turn { slot, rank, interest, position, has_moved: watcher.has_moved }
        };
        taken.into_iter().map(turn).collect()
    }

    /// Queues the events that a read has found, and schedules the watchers that are still behind.
    pub(crate) fn finish_turns(
        &mut self,
        turns: Vec<FinishedTurn>,
        source: &impl Source,
    ) -> Result<(), Fault> {
        // The ring's events up to `present` are delivered below. Read the permissions after `present`, so
        // that a revocation that precedes any of those events is enforced first.
        let present = source.present();
        if let Some(auth) = source.auth() {
            self.enforce(auth, || present);
        }
        let mut recent_bytes_left = RECENT_BYTES_MAX;
        for (turn, outcome) in turns {
            // The watcher may have been canceled during the read, and another may have its slot.
            let place = Place::Unsynced { position: turn.position, rank: turn.rank };
            let Some(watcher) = self.watchers.get(turn.slot).filter(|watcher| watcher.place == place) else {
                continue;
            };
            let stream = watcher.stream;
            let has_capacity = self.streams[&stream].send_queue.has_capacity();
            match outcome {
                Outcome::Compacted(compacted) if has_capacity => {
                    self.schedule.served(stream);
                    self.end_compacted(turn.slot, compacted, present);
                }
                Outcome::Events { mut responses, mut next, is_last } if has_capacity => {
                    if is_last {
                        let last = self.current(present);
                        let recent =
                            read_ring(&turn.interest, &mut next, last, &mut recent_bytes_left, source)?;
                        responses.extend(recent);
                    }
                    self.schedule.served(stream);
                    self.advance(turn.slot, responses, next, present);
                }
                // The turn was not served, or the queue has filled up meanwhile. The watcher keeps its
                // position and its place in the schedule, and the events are read again later.
                _ => self.schedule.put_back(stream, turn.slot, turn.rank),
            }
        }
        Ok(())
    }

    /// Queues `responses`, which hold a watcher's events below revision `next`, as far as they fit. The
    /// watcher is then synced, or waits for another turn.
    ///
    /// The header of each response has the last revision up to which the watcher then has all of its events.
    /// The store's revision would be wrong: a client that resumes after the header's revision, as Node's
    /// `etcd3` does, would skip events.
    fn advance(&mut self, slot: Slot, responses: Vec<Response>, next: u64, present: Present) {
        let current = self.current(present);
        let mut position = next;
        let mut responses = responses.into_iter().peekable();
        while let Some(Response { revision, events }) = responses.next() {
            let first_missing = responses.peek().map_or(next, |following| following.revision);
            if !self.push_events(slot, events, first_missing - 1, present.term) {
                position = revision;
                break;
            }
        }
        debug_assert!(
            matches!(self.watchers.at(slot).place, Place::Unsynced { position: old, .. } if old <= position),
            "a watcher would get events again from revision {position}"
        );
        self.leave_groups(slot);
        // The watcher is synced only once it is beyond `current`, not merely beyond the hub's `next`. The
        // response to its creation may have reported `current`, and a later progress notification must not
        // report less.
        if position > current {
            self.mark_synced(slot, position);
        } else {
            self.mark_unsynced(slot, position);
        }
    }

    /// Cancels a watcher with the compact revision `compacted`. It keeps its id until the client cancels it
    /// too.
    pub(super) fn end_compacted(&mut self, slot: Slot, compacted: u64, present: Present) {
        kelson_storage::cover!("watch_compacted");
        self.leave_groups(slot);
        let watcher = self.watchers.at(slot);
        let response = WatchResponse {
            // As in etcd, the header's revision is 0; only `compact_revision` is meaningful.
            header: Some(header(self.identity, 0, present.term)),
            watch_id: watcher.id,
            canceled: true,
            compact_revision: i64::try_from(compacted).unwrap_or(i64::MAX),
            ..WatchResponse::default()
        };
        push(&self.streams[&watcher.stream].send_queue, response, false, None);
    }
}

/// Returns the ring's events of `interest` from revision `next` up to `last`, and advances `next` past them.
/// It stops early, at the end of a revision, at [`RECENT_EVENTS_MAX`] or when `bytes_left` is used up.
fn read_ring(
    interest: &Interest,
    next: &mut u64,
    last: u64,
    bytes_left: &mut usize,
    source: &impl Source,
) -> Result<Vec<Response>, Fault> {
    let is_near = last.checked_sub(*next).is_some_and(|gap| gap < RECENT_EVENTS_MAX as u64);
    let Some(RingRead::Batches(batches)) = is_near.then(|| source.ring(*next, last)) else {
        return Ok(Vec::new());
    };
    let (span, mut events, mut seen) = (interest.range.span(), Vec::new(), 0);
    for batch in batches.iter().take_while(|batch| batch.revision <= last) {
        seen += batch.events.len();
        if seen > RECENT_EVENTS_MAX {
            break;
        }
        let own = batch.events.iter();
        let mut own =
            own.filter(|event| span.contains(&event.key) && interest.filters.pass(event.kind)).peekable();
        if *bytes_left == 0 && own.peek().is_some() {
            break;
        }
        for event in own {
            let encoded = Encoder::new(batch, event).bytes(interest.prev_kv, source)?;
            *bytes_left = bytes_left.saturating_sub(encoded.len() + EVENT_COST_BYTES);
            events.push((batch.revision, encoded));
        }
        *next = batch.revision + 1;
    }
    Ok(into_responses(&events))
}

#[cfg(any(test, feature = "testing"))]
impl Hub {
    /// Asserts that each watcher is in exactly the indexes and queues that its state requires. `reading` has
    /// the turns that have begun and not finished.
    pub(crate) fn assert_consistent<'t>(&self, reading: impl Iterator<Item = &'t Turn>) {
        use std::collections::BTreeSet;

        use super::range::WatchedRange;

        let reading: BTreeSet<_> = reading.map(|turn| (turn.slot, turn.rank)).collect();
        let mut waiting: BTreeSet<_> = self.schedule.waiting().collect();
        let mut behind = BTreeSet::new();
        for (slot, watcher) in self.watchers.iter() {
            let key: &[u8] = match &watcher.range {
                WatchedRange::Key(key) => key,
                WatchedRange::Range(keys) => &keys.start,
            };
            let mut found = Vec::new();
            self.synced.matches(key, &mut found);
            assert_eq!(found.contains(&slot), matches!(watcher.place, Place::Synced { .. }));
            if let Place::Unsynced { position, rank } = watcher.place {
                assert_ne!(waiting.remove(&(slot, rank)), reading.contains(&(slot, rank)));
                behind.insert((position, slot));
            }
        }
        assert_eq!(behind, self.unsynced);
        assert!(waiting.is_empty(), "{waiting:?} wait, and are not unsynced");
    }
}
