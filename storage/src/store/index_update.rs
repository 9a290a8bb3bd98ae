//! [`IndexUpdate`]: derives the index of a received snapshot from the index that the snapshot replaces.
//!
//! A lagging member serves reads from its old index until the new one is complete. The two trees share every
//! leaf whose keys have not changed, so the member needs extra memory only for what it has missed. Recovery
//! checks the result against the snapshot's rolling hash, because after a restore the old index can belong to
//! another history.

use std::ops::ControlFlow;

use super::newest_records::NewestRecords;
use crate::mvcc::index::{Index, IndexRoot, KeyMeta};
use crate::revision::Revision;

/// An old index, and the differences between it and the rows of a snapshot.
pub(super) struct IndexUpdate {
    old: IndexRoot,
    /// The main revision of `old`.
    revision: u64,
    /// The revisions of the snapshot's puts up to `revision`. An entry of `old` that is in this set still has
    /// its row.
    puts: RevisionSet,
    /// The snapshot's tombstones that are entries of `old`.
    tombstones: RevisionSet,
    /// The snapshot's remaining rows, mostly those after `revision`. They are inserted into the new index.
    others: NewestRecords,
}

impl IndexUpdate {
    /// Starts from `old`, which is the index at the main revision `revision`.
    pub(super) fn new(old: IndexRoot, revision: u64) -> Self {
        Self {
            old,
            revision,
            puts: RevisionSet::default(),
            tombstones: RevisionSet::default(),
            others: NewestRecords::default(),
        }
    }

    /// Adds the snapshot's next row, in revision order. `previous` is the revision of the row that it
    /// supersedes, if that row may be in the snapshot.
    pub(super) fn push(&mut self, key: &[u8], meta: KeyMeta, previous: Option<Revision>) {
        let is_old = meta.modified.main <= self.revision;
        if is_old && meta.live {
            self.puts.push(meta.modified);
        } else if is_old && self.old.get(key) == Some(meta) {
            self.tombstones.push(meta.modified);
        } else {
            let supersedes = is_old || previous.is_some_and(|previous| previous.main > self.revision);
            self.others.push(key, meta, supersedes);
        }
    }

    /// Returns the snapshot's index.
    pub(super) fn finish(self) -> Index {
        let has_row = |meta: &KeyMeta| {
            let rows = if meta.live { &self.puts } else { &self.tombstones };
            rows.contains(meta.modified)
        };
        let mut index = Index::fork(&self.old);
        for (key, meta) in self.others.finish() {
            let is_superseded = meta.modified.main <= self.revision
                && self.old.get(&key).is_some_and(|old| old.modified > meta.modified && has_row(&old));
            if !is_superseded {
                index.insert(&key, meta);
            }
        }
        // A key that was deleted and compacted has left no row.
        self.old.for_each(&[], None, |key, meta| {
            if !has_row(meta) && index.get(key) == Some(*meta) {
                index.remove(key);
            }
            ControlFlow::Continue(())
        });
        index
    }
}

/// A sparse bitmap of revisions. It takes 16 bytes for up to 32 consecutive revisions.
#[derive(Default)]
struct RevisionSet {
    /// Two sorted lists of `(main, sub, bits)`, where `main` and `sub` are the address of the 32 bits. The
    /// first list holds the revisions with `sub` 0, with one bit per main revision. The second holds the
    /// other changes of multi-key revisions, with one bit per sub revision.
    lists: [Vec<(u64, u32, u32)>; 2],
}

impl RevisionSet {
    /// Adds a revision that is above all others.
    fn push(&mut self, revision: Revision) {
        let (list, address, bit) = Self::locate(revision);
        match self.lists[list].last_mut() {
            Some((main, sub, word)) if (*main, *sub) == address => *word |= bit,
            _ => self.lists[list].push((address.0, address.1, bit)),
        }
    }

    fn contains(&self, revision: Revision) -> bool {
        let (list, address, bit) = Self::locate(revision);
        let words = &self.lists[list];
        let found = words.binary_search_by_key(&address, |(main, sub, _)| (*main, *sub));
        found.is_ok_and(|at| words[at].2 & bit != 0)
    }

    /// Returns the list, the word's address and the bit of a revision.
    fn locate(Revision { main, sub }: Revision) -> (usize, (u64, u32), u32) {
        match sub {
            0 => (0, (main / 32, 0), 1 << (main % 32)),
            _ => (1, (main, sub / 32), 1 << (sub % 32)),
        }
    }
}
