//! [`Resumption`]: what would happen to the watchers of a stream if it ended now, and etcd's Go client created them again.
//!
//! That client resumes a watcher behind its last event or progress notification. Before the first of those, it resumes at the start
//! revision, or else *at* the revision of the watcher's creation. Source: `serveSubstream` in etcd's `client/v3/watch.go`.

use kelson_storage::store::event_ring::RingRead;

use super::hub::Hub;
use super::source::Source;
use super::stream::StreamId;
use super::watchers::{Place, Watcher};

/// The prospects of the watchers of one stream.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Resumption {
    /// The oldest revision at which a watcher would resume; `None` without watchers. A compaction behind it cancels that watcher.
    pub(crate) oldest_revision: Option<u64>,
    /// Whether a watcher still waits for past events.
    pub(crate) awaits_history: bool,
    /// Whether a watcher would get an event from just before its creation, as far as the event ring shows.
    pub(crate) replays_event: bool,
    /// Whether a watcher starts beyond this member's next revision. Its client has then most likely learned that from another member.
    pub(crate) is_ahead: bool,
}

impl Hub {
    /// Returns the prospects of the watchers of `stream`.
    pub(crate) fn resumption(&self, stream: StreamId, source: &impl Source) -> Resumption {
        let slots = self
            .streams
            .get(&stream)
            .into_iter()
            .flat_map(|state| state.watchers.values());
        let (mut resumption, mut at_creation) = (Resumption::default(), Vec::new());
        for watcher in slots.map(|slot| self.watchers.at(*slot)) {
            match watcher.place {
                Place::Synced { floor } if watcher.start_revision == 0 && watcher.resume_revision < floor => {
                    at_creation.push(watcher)
                }
                Place::Synced { .. } => {}
                Place::Unsynced { .. } => resumption.awaits_history = true,
                Place::Ended => continue,
            }
            let oldest = resumption.oldest_revision.unwrap_or(u64::MAX);
            resumption.oldest_revision = Some(oldest.min(watcher.resume_revision));
            resumption.is_ahead |= watcher.start_revision > self.next;
        }
        resumption.replays_event = any_has_event(at_creation, source);
        resumption
    }
}

/// Whether the ring has an event for one of `watchers` at exactly the revision at which that watcher resumes.
fn any_has_event(mut watchers: Vec<&Watcher>, source: &impl Source) -> bool {
    let present = source.present().revision;
    // The first read that succeeds covers all later revisions, so the ring is copied only once.
    watchers.sort_unstable_by_key(|watcher| watcher.resume_revision);
    let read = watchers
        .iter()
        .find_map(|watcher| match source.ring(watcher.resume_revision, present) {
            RingRead::Batches(batches) => Some(batches),
            RingRead::Behind => None,
        });
    let batches = read.unwrap_or_default();
    watchers.iter().any(|watcher| {
        let found = batches.binary_search_by_key(&watcher.resume_revision, |batch| batch.revision);
        let mut events = found.iter().flat_map(|place| &batches[*place].events);
        events.any(|event| watcher.range.span().contains(&event.key) && watcher.filters.pass(event.kind))
    })
}
