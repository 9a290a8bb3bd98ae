//! [`Applying`]: the state lock as apply holds it. In a long entry, it shares the lock with readers.
//!
//! Scans run without the lock, and writes release it at short intervals. Readers are then served from
//! [`State::settled_root`], so a revision still becomes visible all at once.

use std::ops::{Deref, DerefMut};

use parking_lot::MutexGuard;

use super::key_hints::KeyHints;
use crate::mvcc::index::IndexRoot;
use crate::store::Shared;
use crate::store::state::State;
use crate::sys::throttle;

/// Writes between two checks for waiting readers: about 0.1 ms of work.
const WRITES_PER_SLICE: usize = 64;

/// The locked state during apply.
pub(in crate::store) struct Applying<'a> {
    shared: &'a Shared,
    state: MutexGuard<'a, State>,
    is_long: bool,
    /// Writes since the lock was last offered to readers.
    writes: usize,
}

impl<'a> Applying<'a> {
    /// Locks the state. Unless `is_long`, the lock is held until [`Applying::unlock`].
    pub(crate) fn lock(shared: &'a Shared, is_long: bool) -> Self {
        Self { shared, state: shared.state.lock(), is_long, writes: 0 }
    }

    /// Releases the lock, to a waiting reader if there is one.
    pub(crate) fn unlock(self) {
        MutexGuard::unlock_fair(self.state);
    }

    /// Whether the entry can take long, so that apply shares the lock with readers.
    pub(super) fn is_long(&self) -> bool {
        self.is_long
    }

    /// Saves the current index for readers. It must be called before a command that may release the lock
    /// while its revision is incomplete.
    pub(super) fn begin_revision(&mut self) {
        if self.is_long {
            self.state.settled_root = Some(self.state.index.root());
        }
    }

    /// Lets readers see the current index again.
    pub(super) fn end_revision(&mut self) {
        if let Some(root) = self.state.settled_root.take() {
            // Dropping the root frees every node that the revision has replaced, which can take long.
            self.unlocked(|| drop(root));
        }
    }

    /// Runs `scan` on the current index; in a long entry, without the lock.
    pub(super) fn scan<T>(&mut self, scan: impl FnOnce(&IndexRoot, &Shared) -> T) -> T {
        let shared = self.shared;
        if !self.is_long {
            return scan(self.state.index.view(), shared);
        }
        let root = self.state.index.root();
        self.unlocked(move || scan(&root, shared))
    }

    /// Counts one write. In a long entry, after every [`WRITES_PER_SLICE`] writes it releases the lock and
    /// pauses if readers are waiting. Handing over the lock without a pause would not be enough: a runtime
    /// thread with many reads queued would complete only one of them each time.
    pub(super) fn wrote(&mut self) {
        self.writes += 1;
        if self.is_long && self.writes >= WRITES_PER_SLICE {
            self.writes = 0;
            #[cfg(test)]
            if let Some(reader) = super::long_tests::READER.with_borrow(Clone::clone) {
                return self.unlocked(&*reader);
            }
            if self.shared.state.take_contended() {
                self.unlocked(throttle::pause);
            }
        }
    }

    /// Runs `work`; in a long entry, without the lock.
    pub(super) fn unlocked<T>(&mut self, work: impl FnOnce() -> T) -> T {
        if !self.is_long {
            return work();
        }
        debug_assert!(
            self.state.events.is_empty() || self.state.settled_root.is_some(),
            "readers would see a part of a revision"
        );
        // A compaction can remove keys from the index while the lock is released, which makes the hints
        // stale.
        self.state.key_hints = KeyHints::default();
        MutexGuard::unlocked_fair(&mut self.state, work)
    }
}

impl Deref for Applying<'_> {
    type Target = State;

    fn deref(&self) -> &State {
        &self.state
    }
}

impl DerefMut for Applying<'_> {
    fn deref_mut(&mut self) -> &mut State {
        &mut self.state
    }
}
