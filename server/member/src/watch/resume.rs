//! [`Resumption`]: what would happen to the watchers of a stream if the stream ended now, and etcd's Go
//! client created them again on another member.
//!
//! A member that cannot serve may end its watch streams, so that the clients fail over. It first uses this
//! module to find out whether that is safe, because a resumed watcher could be canceled by a compaction, or
//! get an event from before its creation.
//!
//! The Go client resumes a watcher after its last event or progress notification. If it has had neither, it
//! resumes at the start revision or, without one, *at* the revision of the watcher's creation. Source:
//! `serveSubstream` in etcd's `client/v3/watch.go`.

use kelson_storage::store::event_ring::RingRead;

use super::hub::Hub;
use super::source::{Present, Source};
use super::stream::StreamId;
use super::watchers::{Place, Watcher};

/// Maximum number of events of one revision that are searched for a match with a new watcher. A larger
/// revision is assumed to have a match.
const SEARCHED_EVENTS_MAX: usize = 1024;

/// The risks of resuming the watchers of one stream on another member.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Resumption {
    /// The oldest revision at which a watcher would resume; `None` without watchers. A compaction beyond it
    /// would cancel that watcher.
    pub(crate) oldest_revision: Option<u64>,
    /// Whether a watcher would resume too far back for the event ring, or needs `prev_kv`, which the ring
    /// does not have. A compaction that this member has missed could then cancel it.
    pub(crate) needs_database: bool,
    /// Whether a watcher still waits for past events.
    pub(crate) awaits_history: bool,
    /// Whether a watcher could get an event from just before its creation.
    pub(crate) replays_event: bool,
    /// Whether a watcher starts beyond this member's next revision. Its client has then most likely learned
    /// that from another member.
    pub(crate) is_ahead: bool,
}

impl Hub {
    /// Records whether the watcher that the last request has created would get an earlier event if it
    /// resumed. This cannot wait until [`Hub::resumption`], because the ring may have dropped that event by
    /// then.
    pub(crate) fn note_creation(&mut self, source: &impl Source) {
        if let Some(slot) = self.just_created.take() {
            let watcher = self.watchers.at_mut(slot);
            watcher.replays_at = may_have_event(watcher, source).then_some(watcher.resume_revision);
        }
    }

    /// Sends an early progress notification to each watcher of `stream` that requested such notifications,
    /// and that would resume before revision `recent_from`. The watcher would then resume at the current
    /// revision, which is safe from compaction.
    pub(crate) fn notify_old_watchers(&mut self, stream: StreamId, recent_from: u64, present: Present) {
        // A notification cannot move a watcher beyond the current revision, so it would not help.
        if recent_from >= self.next {
            return;
        }
        let Some(state) = self.streams.get(&stream) else {
            return;
        };
        for slot in state.watchers.values() {
            let watcher = self.watchers.at(*slot);
            let is_due =
                watcher.progress_notify && resumes_before(watcher, recent_from) && self.is_complete(watcher);
            if is_due && self.push_progress(&state.send_queue, watcher.id, present) {
                self.watchers.at_mut(*slot).resume_revision = self.next - 1;
            }
        }
    }

    /// Returns the risks of resuming the watchers of `stream`. The other member's event ring is assumed to
    /// hold the revisions from `recent_from` on.
    pub(crate) fn resumption(&self, stream: StreamId, recent_from: u64) -> Resumption {
        let slots = self.streams.get(&stream).into_iter().flat_map(|state| state.watchers.values());
        let mut resumption = Resumption::default();
        for watcher in slots.map(|slot| self.watchers.at(*slot)) {
            match watcher.place {
                Place::Synced { .. } => {}
                Place::Unsynced { .. } => resumption.awaits_history = true,
                Place::Ended => continue,
            }
            let oldest = resumption.oldest_revision.unwrap_or(u64::MAX);
            resumption.oldest_revision = Some(oldest.min(watcher.resume_revision));
            resumption.needs_database |= watcher.prev_kv || resumes_before(watcher, recent_from);
            resumption.is_ahead |= watcher.start_revision > self.next;
            resumption.replays_event |= watcher.replays_at == Some(watcher.resume_revision);
        }
        resumption
    }
}

/// Whether `watcher` would resume before `revision`. Revision 1 does not count, because it has no events.
fn resumes_before(watcher: &Watcher, revision: u64) -> bool {
    watcher.resume_revision.max(2) < revision
}

/// Whether `watcher` may have an event at exactly the revision at which it resumes.
fn may_have_event(watcher: &Watcher, source: &impl Source) -> bool {
    let revision = watcher.resume_revision;
    // Revision 1 is that of an empty store, and has no events.
    if revision <= 1 {
        return false;
    }
    let RingRead::Batches(batches) = source.ring(revision, revision) else {
        return true;
    };
    batches.first().is_none_or(|batch| {
        let mut events = batch.events.iter();
        events.len() > SEARCHED_EVENTS_MAX
            || events
                .any(|event| watcher.range.span().contains(&event.key) && watcher.filters.pass(event.kind))
    })
}
