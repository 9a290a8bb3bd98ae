//! [`Watcher`], and the [`WatcherSlab`] that stores all watchers of the hub in reusable slots.
//!
//! The hub's indexes and queues refer to a watcher by its slot number, which is smaller and cheaper than a
//! shared pointer.

use bytes::Bytes;
use kelson_storage::store::outcome::EventKind;

use super::range::WatchedRange;
use super::stream::StreamId;

/// A watcher's index in the [`WatcherSlab`]. It is reused after the watcher is removed.
pub(crate) type Slot = u32;

/// One watcher.
pub(crate) struct Watcher {
    /// The stream that the watcher belongs to.
    pub(crate) stream: StreamId,
    /// The watch id, unique within the stream.
    pub(crate) id: i64,
    /// The watched keys.
    pub(crate) range: WatchedRange,
    /// The requested start revision; 0: the revision after the current one.
    pub(crate) start_revision: u64,
    /// The kinds of event to omit.
    pub(crate) filters: Filters,
    /// Whether events include the previous key-value pair.
    pub(crate) prev_kv: bool,
    /// Whether large responses are split.
    pub(crate) fragment: bool,
    /// Whether the watcher receives periodic progress notifications while idle.
    pub(crate) progress_notify: bool,
    /// Whether the watcher has received no event since the last progress tick.
    pub(crate) quiet: bool,
    /// The revision from which etcd's Go client would resume the watcher once it has read all queued
    /// responses, or an earlier one.
    pub(crate) resume_revision: u64,
    /// The revision at which the watcher was created, if that revision may have an event for it. A client
    /// that resumed there would get an event from before the watcher existed.
    pub(crate) replays_at: Option<u64>,
    /// Whether the watcher may have moved here, because a member that could not serve ended its previous
    /// stream.
    pub(crate) has_moved: bool,
    /// The watcher's delivery state.
    pub(crate) place: Place,
}

/// The delivery state of a watcher.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Place {
    /// All matching events below the hub's next revision have been queued.
    Synced {
        /// The lowest revision that the watcher may receive.
        floor: u64,
    },
    /// The watcher is reading history.
    Unsynced {
        /// The first revision that the watcher still needs.
        position: u64,
        /// The watcher's rank in the schedule of turns.
        rank: u64,
    },
    /// Ended by a compaction; keeps its id until the client cancels it.
    Ended,
}

/// The kinds of event that a watcher omits.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Filters {
    /// Omit puts: the filter `NOPUT`.
    pub(crate) no_put: bool,
    /// Omit deletes: the filter `NODELETE`.
    pub(crate) no_delete: bool,
}

impl Filters {
    /// Whether events of this kind pass.
    pub(crate) fn pass(self, kind: EventKind) -> bool {
        match kind {
            EventKind::Put => !self.no_put,
            EventKind::Delete => !self.no_delete,
        }
    }
}

/// An event matched to a watcher, before the matches are grouped into responses.
pub(crate) struct Selected {
    /// The recipient.
    pub(crate) watcher: Slot,
    /// Encoded `mvccpb.Event`.
    pub(crate) event: Bytes,
}

/// All watchers of the hub, indexed by [`Slot`].
#[derive(Default)]
pub(crate) struct WatcherSlab {
    slots: Vec<Option<Watcher>>,
    free: Vec<Slot>,
}

impl WatcherSlab {
    /// Stores a watcher and returns its slot.
    pub(crate) fn add(&mut self, watcher: Watcher) -> Slot {
        if let Some(slot) = self.free.pop() {
            self.slots[slot as usize] = Some(watcher);
            return slot;
        }
        self.slots.push(Some(watcher));
        Slot::try_from(self.slots.len() - 1).expect("memory ends before four billion watchers")
    }

    /// Removes and returns the watcher in `slot`, if any.
    pub(crate) fn remove(&mut self, slot: Slot) -> Option<Watcher> {
        let watcher = self.slots.get_mut(slot as usize)?.take()?;
        self.free.push(slot);
        Some(watcher)
    }

    /// Returns the watcher in `slot`; `None` if the slot is vacant.
    pub(crate) fn get(&self, slot: Slot) -> Option<&Watcher> {
        self.slots.get(slot as usize)?.as_ref()
    }

    /// Returns the watcher in `slot`. Panics if it is vacant, which a slot in an index or a stream never is.
    pub(crate) fn at(&self, slot: Slot) -> &Watcher {
        self.slots[slot as usize].as_ref().expect("a watcher leaves every index before it leaves the slab")
    }

    /// Returns the watcher in `slot` for modification. Panics if the slot is vacant.
    pub(crate) fn at_mut(&mut self, slot: Slot) -> &mut Watcher {
        self.slots[slot as usize].as_mut().expect("a watcher leaves every index before it leaves the slab")
    }

    /// All watchers, by slot.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (Slot, &Watcher)> {
        (0..).zip(&self.slots).filter_map(|(slot, watcher)| Some((slot, watcher.as_ref()?)))
    }

    /// Number of watchers.
    pub(crate) fn len(&self) -> usize {
        self.slots.len() - self.free.len()
    }
}
