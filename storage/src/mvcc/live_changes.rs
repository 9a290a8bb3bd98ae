//! [`LiveChanges`]: a log of recent key creations and deletions, so that a count at a recent revision need
//! not scan the range.
//!
//! The index counts keys at the current revision. The count at an older revision `r` is that count minus
//! [`LiveChanges::count_delta_since`], which is the number of keys created after `r` minus the number deleted
//! after `r`. For example, if a range has 10 keys now, and since `r` three were created and one was deleted,
//! it had 10 - (3 - 1) = 8 keys at `r`. The index file preserves the log across a restart.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};

use crate::instrument::work;

/// Maximum number of changes in the log. A count examines each change after its revision, so this also bounds
/// the work of a count.
pub const LIVE_CHANGES_MAX: usize = 64 * 1024;

/// Maximum total size of the keys in the log, in bytes.
pub const LIVE_CHANGES_KEY_BYTES_MAX: usize = 8 * 1024 * 1024;

/// The newest creations and deletions of keys, in revision order. All changes after `complete_after` are
/// present.
///
/// The changes are stored in chunks that clones share. A clone therefore takes microseconds, which matters
/// because it is made under the store's state lock.
#[derive(Clone, Debug)]
pub struct LiveChanges {
    /// No chunk is empty, and only the last one grows.
    chunks: VecDeque<Arc<Vec<Change>>>,
    /// The number of changes at the start of the first chunk that have been removed from the log.
    forgotten: usize,
    /// The number of changes in the log.
    len: usize,
    /// The unused part of the buffer that stores the keys of the last chunk.
    buffer: BytesMut,
    /// Total size of the keys in the log, in bytes.
    key_bytes: usize,
    /// All changes with a main revision above this are here.
    complete_after: u64,
}

/// The creation or deletion of a key.
#[derive(Clone, Debug)]
pub struct Change {
    /// The main revision of its record.
    pub main: u64,
    /// `true` for a creation, `false` for a deletion.
    pub created: bool,
    /// A copy of the key. A slice of the Raft log entry would keep that whole entry in memory.
    pub key: Bytes,
}

/// Maximum number of changes per chunk. The first push after a clone copies the last chunk, so chunks are
/// small.
const CHANGES_PER_CHUNK: usize = if cfg!(test) { 4 } else { 512 };

/// Size of the buffer that the keys of one chunk share. They are freed together, so separate allocations
/// would gain nothing.
const KEYS_BUFFER_BYTES: usize = 16 * 1024;

impl LiveChanges {
    /// Creates an empty log for a store at main revision `present`.
    pub fn new(present: u64) -> Self {
        Self {
            chunks: VecDeque::new(),
            forgotten: 0,
            len: 0,
            buffer: BytesMut::new(),
            key_bytes: 0,
            complete_after: present,
        }
    }

    /// Records that `key` was created or deleted at main revision `main`. A put to an existing key changes no
    /// count, and must not be recorded.
    ///
    /// # Panics
    ///
    /// When `main` is before [`LiveChanges::newest`].
    pub fn push(&mut self, main: u64, key: &[u8], created: bool) {
        let newest = self.newest();
        assert!(main >= newest, "change at main revision {main} after one at {newest}");
        let last = self.chunks.back();
        if last.is_none_or(|last| last.len() == CHANGES_PER_CHUNK) || self.buffer.capacity() < key.len() {
            self.buffer = BytesMut::with_capacity(KEYS_BUFFER_BYTES.max(key.len()));
            self.chunks.push_back(Arc::default());
        }
        self.buffer.extend_from_slice(key);
        let change = Change { main, created, key: self.buffer.split().freeze() };
        let last = self.chunks.back_mut().expect("there is one with room");
        Arc::make_mut(last).push(change);
        self.len += 1;
        self.key_bytes += key.len();
        while self.len > LIVE_CHANGES_MAX || self.key_bytes > LIVE_CHANGES_KEY_BYTES_MAX {
            self.pop();
        }
    }

    /// Forgets the oldest change and returns it.
    pub fn pop(&mut self) -> Option<Change> {
        let first = self.chunks.front()?;
        let oldest = first[self.forgotten].clone();
        self.forgotten += 1;
        if self.forgotten == first.len() {
            self.chunks.pop_front();
            self.forgotten = 0;
        }
        self.len -= 1;
        self.key_bytes -= oldest.key.len();
        // A count at an earlier revision would need the removed change, so the log can no longer serve one.
        self.complete_after = oldest.main;
        Some(oldest)
    }

    /// Whether there are no changes.
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// All changes after this main revision are known.
    pub fn complete_after(&self) -> u64 {
        self.complete_after
    }

    /// The main revision of the newest change, or [`LiveChanges::complete_after`] if the log is empty.
    pub fn newest(&self) -> u64 {
        let last = self.chunks.back().and_then(|last| last.last());
        last.map_or(self.complete_after, |change| change.main)
    }

    /// Returns the number of changes after main revision `main`, which is the work that a count at `main`
    /// takes. Returns `None` if the log does not reach back that far.
    pub fn changes_since(&self, main: u64) -> Option<usize> {
        (main >= self.complete_after).then(|| self.after(main).map(<[Change]>::len).sum())
    }

    /// Returns the number of keys in `[start, end)` that were created after main revision `main`, minus the
    /// number that were deleted after it. An `end` of `None` means no upper bound. Returns `None` if the log
    /// does not reach back to `main`.
    pub fn count_delta_since(&self, main: u64, start: &[u8], end: Option<&[u8]>) -> Option<i64> {
        if main < self.complete_after {
            return None;
        }
        let mut delta = 0;
        for change in self.after(main).flatten() {
            work::step();
            if *change.key >= *start && end.is_none_or(|end| *change.key < *end) {
                delta += if change.created { 1 } else { -1 };
            }
        }
        Some(delta)
    }

    /// Returns the changes after main revision `main`. `main` must be at least `complete_after`, so that the
    /// result includes no change that was removed from the log.
    fn after(&self, main: u64) -> impl Iterator<Item = &[Change]> {
        let is_before = move |change: &Change| change.main <= main;
        let first = self.chunks.partition_point(|chunk| chunk.last().is_some_and(is_before));
        let chunks = self.chunks.range(first..);
        // Only the first of these chunks can start with changes at or before `main`.
        chunks.map(move |chunk| &chunk[chunk.partition_point(is_before)..])
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;

    #[test]
    fn changes_that_fell_out_make_older_counts_unknown() {
        let mut changes = LiveChanges::new(1);
        for main in 2..2 + LIVE_CHANGES_MAX as u64 {
            changes.push(main, b"k", main % 2 == 0);
        }
        assert_eq!(changes.count_delta_since(1, b"", None), Some(0));
        assert_eq!(changes.changes_since(1), Some(LIVE_CHANGES_MAX));
        let next = 2 + LIVE_CHANGES_MAX as u64;
        changes.push(next, b"k", true);
        assert_eq!(changes.count_delta_since(1, b"", None), None);
        assert_eq!(changes.changes_since(1), None);
        assert_eq!(changes.count_delta_since(2, b"", None), Some(0));
        assert_eq!(changes.count_delta_since(next, b"", None), Some(0));
        assert_eq!(changes.count_delta_since(next - 1, b"", None), Some(1));
    }

    #[test]
    fn large_keys_are_bounded_by_their_bytes() {
        let mut changes = LiveChanges::new(1);
        let key = vec![b'k'; 1024 * 1024];
        for main in 2..100 {
            changes.push(main, &key, true);
        }
        assert_eq!(changes.changes_since(99 - 8), Some(8));
        assert_eq!(changes.changes_since(99 - 9), None);
    }

    #[test]
    fn a_key_larger_than_the_bound_leaves_nothing_known_before_it() {
        let mut changes = LiveChanges::new(1);
        changes.push(2, &vec![0; LIVE_CHANGES_KEY_BYTES_MAX + 1], true);
        assert_eq!(changes.count_delta_since(1, b"", None), None);
        assert_eq!(changes.count_delta_since(2, b"", None), Some(0));
        changes.push(3, b"k", true);
        assert_eq!(changes.count_delta_since(2, b"", None), Some(1));
    }

    /// The index file is written from a clone while the state goes on.
    #[test]
    fn a_clone_stays_as_it_was() {
        let mut changes = LiveChanges::new(1);
        for main in 2..8 {
            changes.push(main, b"k", true);
        }
        let mut clone = changes.clone();
        for main in 8..20 {
            changes.push(main, b"k", true);
        }
        while changes.complete_after() < 10 {
            changes.pop();
        }
        assert_eq!(changes.changes_since(10), Some(9));
        let mains = std::iter::from_fn(|| clone.pop()).map(|change| change.main);
        assert!(mains.eq(2..8));
        assert!(clone.is_empty());
        assert_eq!(clone.newest(), 7);
        clone.push(8, b"k", false);
        assert_eq!(clone.count_delta_since(7, b"", None), Some(-1));
    }

    proptest! {
        #[test]
        fn older_counts_come_out_of_the_present_one(
            toggles in prop::collection::vec((0u8..6, any::<bool>()), 1..60),
            start in 0u8..7,
            end in prop::option::of(0u8..7),
        ) {
            let (mut changes, mut live, mut main) = (LiveChanges::new(1), BTreeSet::new(), 1);
            let mut counts = vec![(1, 0)];
            let in_range = |key: &u8| *key >= start && end.is_none_or(|end| *key < end);
            for (key, new_main) in toggles {
                if new_main || main == 1 {
                    main += 1;
                }
                let created = live.insert(key);
                if !created {
                    live.remove(&key);
                }
                changes.push(main, &[key], created);
                let count = live.iter().filter(|key| in_range(key)).count() as i64;
                counts.retain(|(at, _)| *at != main);
                counts.push((main, count));
            }
            let present = counts.last().expect("at least one").1;
            for (at, count) in counts {
                let delta = changes.count_delta_since(at, &[start], end.as_ref().map(std::slice::from_ref));
                prop_assert_eq!(delta, Some(present - count));
            }
        }
    }
}
