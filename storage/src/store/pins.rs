//! [`Pins`]: the revisions that long reads still need.
//!
//! A streamed response loads its records while it is sent, so a compaction could delete records that it has
//! not sent yet. The read therefore *pins* its revision, and a compaction beyond that revision waits before
//! it deletes rows. A stalled client must not block compaction forever, so the compaction *expires* the pins
//! if their reads stop advancing or disk space runs short. An expired read fails as compacted when it misses
//! a record.
//!
//! A [`HistoryCopy`](super::HistoryCopy) is never expired, because a restart would then lose its rows for
//! good. It ends by itself when disk space runs short.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;

/// The number of long reads at each revision.
#[derive(Debug, Default)]
pub(super) struct Pins {
    at: Mutex<BTreeMap<u64, usize>>,
    /// Pins below this revision protect nothing: a compaction has stopped waiting for them.
    expired_below: AtomicU64,
    /// The oldest pinned revision whose read has made progress since [`Pins::has_advanced_below`] was last
    /// called.
    advanced: Mutex<Option<u64>>,
    /// The number of pins that belong to a copy.
    copies: AtomicU64,
    /// The compaction that was waiting at its last step.
    pub(super) waiting: Mutex<Option<WaitingCompaction>>,
}

/// A compaction that waits for long reads before it deletes its rows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WaitingCompaction {
    /// The compaction's revision. The reads are at older revisions.
    pub revision: u64,
    /// A number that grows whenever one of these reads advances.
    pub advances: u64,
}

/// The pin of one long read, released on drop.
#[derive(Debug)]
pub(super) struct Pin {
    pins: Arc<Pins>,
    revision: u64,
    is_of_copy: bool,
}

impl Pins {
    /// Pins the records that are live at `revision`. The caller must hold the state lock and have checked
    /// that the compact revision is not above `revision`, so that no compaction past it has begun.
    pub(crate) fn pin(self: &Arc<Self>, revision: u64) -> Pin {
        *self.at.lock().entry(revision).or_default() += 1;
        Pin { pins: Arc::clone(self), revision, is_of_copy: false }
    }

    /// As [`Pins::pin`], for a copy of the history.
    pub(crate) fn pin_for_copy(self: &Arc<Self>, revision: u64) -> Pin {
        self.copies.fetch_add(1, Ordering::SeqCst);
        let mut pin = self.pin(revision);
        pin.is_of_copy = true;
        pin
    }

    /// Whether a compaction may stop waiting for the pins.
    pub(crate) fn may_expire(&self) -> bool {
        self.copies.load(Ordering::SeqCst) == 0
    }

    /// The oldest revision with a pin that has not expired.
    pub(crate) fn oldest(&self) -> Option<u64> {
        let expired_below = self.expired_below.load(Ordering::SeqCst);
        self.at.lock().range(expired_below..).next().map(|(revision, _)| *revision)
    }

    /// Whether a read below `target` has advanced since the last call.
    pub(crate) fn has_advanced_below(&self, target: u64) -> bool {
        self.advanced.lock().take().is_some_and(|revision| revision < target)
    }

    /// Records that a compaction at `target` proceeds despite older pins. To be called before it deletes
    /// anything.
    pub(crate) fn expire_below(&self, target: u64) {
        self.expired_below.fetch_max(target, Ordering::SeqCst);
    }
}

impl Pin {
    /// Returns another pin of a copy at the same revision.
    pub(crate) fn duplicate_for_copy(&self) -> Self {
        self.pins.pin_for_copy(self.revision)
    }

    /// Records that the read has advanced, so that compactions keep waiting for it.
    pub(crate) fn advance(&self) {
        if !self.holds() {
            return;
        }
        let mut advanced = self.pins.advanced.lock();
        *advanced = Some(advanced.map_or(self.revision, |other| other.min(self.revision)));
    }

    /// Whether the pin still protects its records, because it has not been expired.
    pub(crate) fn holds(&self) -> bool {
        self.revision >= self.pins.expired_below.load(Ordering::SeqCst)
    }
}

impl Drop for Pin {
    fn drop(&mut self) {
        self.pins.copies.fetch_sub(self.is_of_copy.into(), Ordering::SeqCst);
        let mut at = self.pins.at.lock();
        debug_assert!(at.contains_key(&self.revision), "a pin was released twice");
        if let Some(reads) = at.get_mut(&self.revision) {
            *reads -= 1;
            if *reads == 0 {
                at.remove(&self.revision);
            }
        }
    }
}
