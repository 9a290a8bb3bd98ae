//! Cancels the watchers that start so far ahead that their start revision must be from another history.
//!
//! A recovery raises the revision by millions. If a later recovery returns to lower revisions, as a restore
//! by `etcdutl` does, the clients resume their watchers at revisions that the cluster will never reach. They
//! would wait in silence, and keep their outdated caches. So these watchers are canceled as compacted, which
//! makes their clients list again.
//!
//! This member may also just lag, or may have missed the raise. So it first catches up with its leader, and
//! cancels only the watchers that are still far ahead then. Meanwhile they are ordinary synced watchers.

use std::collections::BTreeSet;

use super::hub::Hub;
use super::source::Present;
use super::watchers::Slot;

/// Most revisions by which a watcher may start ahead of the cluster. A raise by the clock adds this many for
/// each second since the previous one.
pub(super) const REVISIONS_AHEAD_MAX: u64 = 100_000;

/// The start revision from which a client means "never", and only waits for its stream to end. etcd's gRPC
/// proxy watches at `MaxInt64 - 2` to notice the loss of the leader. Even a Unix time in nanoseconds is
/// lower.
const NEVER: u64 = 1 << 62;

/// The watchers that started far ahead of this member, and are not checked yet.
#[derive(Default)]
pub(super) struct FarAhead {
    /// Those that the running check decides on.
    checking: BTreeSet<Slot>,
    /// Those that were created after the running check began, so that they may know of a later revision.
    waiting: BTreeSet<Slot>,
}

impl FarAhead {
    /// Records a new watcher, if its `start` revision is far ahead of the `current` one.
    pub(super) fn note(&mut self, slot: Slot, start: u64, current: u64) {
        if is_far_ahead(start, current) {
            self.waiting.insert(slot);
        }
    }

    /// Forgets a watcher that is removed, or whose start revision this member has reached.
    pub(super) fn forget(&mut self, slot: Slot) {
        self.checking.remove(&slot);
        self.waiting.remove(&slot);
    }
}

impl Hub {
    /// Begins a check of the watchers that start far ahead, and returns whether there are any. The caller
    /// must then let the member catch up with its leader, and call [`Hub::finish_far_ahead_check`].
    pub(crate) fn begin_far_ahead_check(&mut self) -> bool {
        let FarAhead { checking, waiting } = &mut self.far_ahead;
        checking.append(waiting);
        !checking.is_empty()
    }

    /// Cancels those watchers of the check that are still far ahead. `compacted` is the store's compact
    /// revision, or 0.
    pub(crate) fn finish_far_ahead_check(&mut self, compacted: u64, present: Present) {
        for slot in std::mem::take(&mut self.far_ahead.checking) {
            if is_far_ahead(self.watchers.at(slot).start_revision, self.current(present)) {
                // A client may resume at the compact revision, so it must be one that this history has. With
                // 0, etcd's Go client would close the watch without an error.
                self.end_compacted(slot, compacted.max(1), present);
            }
        }
    }
}

fn is_far_ahead(start: u64, current: u64) -> bool {
    start.saturating_sub(current) > REVISIONS_AHEAD_MAX && start < NEVER
}
