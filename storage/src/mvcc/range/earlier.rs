//! [`Earlier`]: the keys of a span as they were in the middle of a transaction, seen through a later index.
//!
//! Every change of a transaction has its own sub revision, which the key's index entry holds. So an entry
//! shows whether it was written after a given operation, and its sub revision is the position of the entry
//! that it replaced in a list. Undoing a change during a scan therefore takes constant time and no copy of
//! the key.

use std::sync::Arc;

use crate::mvcc::index::KeyMeta;
use crate::revision::Revision;

/// The index entries that consecutive changes of one transaction have replaced.
#[derive(Debug, Default)]
pub struct Replaced {
    /// The revision of the first of those changes.
    first: Revision,
    /// `None` stands for a key that had no entry.
    entries: Vec<Option<KeyMeta>>,
}

impl Replaced {
    /// Records that the change at `revision` replaces `old`.
    ///
    /// # Panics
    /// If `revision` does not directly follow the one that was recorded last.
    pub(crate) fn push(&mut self, revision: Revision, old: Option<KeyMeta>) {
        if self.entries.is_empty() {
            self.first = revision;
        }
        assert_eq!(self.place_of(revision), Some(self.entries.len()), "a change was not recorded");
        self.entries.push(old);
    }

    /// Returns the number of recorded changes.
    pub(crate) fn count(&self) -> usize {
        self.entries.len()
    }

    /// Returns what a key's entry was after the first `seen` changes, given its entry after all of them.
    pub(super) fn undo(&self, mut meta: KeyMeta, seen: usize) -> Option<KeyMeta> {
        while let Some(place) = self.place_of(meta.modified)
            && (seen..self.entries.len()).contains(&place)
        {
            meta = self.entries[place]?;
        }
        Some(meta)
    }

    fn place_of(&self, revision: Revision) -> Option<usize> {
        let place = revision.sub.checked_sub(self.first.sub)?;
        (revision.main == self.first.main).then_some(place as usize)
    }
}

/// The state of one span at an operation of a transaction. It serves only reads of that span that name no
/// revision.
#[derive(Clone, Debug)]
pub enum Earlier {
    /// The entry of a span of one key, or `None` for any span without a live key. The index is not read.
    Only(Option<KeyMeta>),
    /// The entries of the index, without the changes that came after the operation.
    Undone {
        /// The changes that the index has. The operation saw the first `seen` of them.
        replaced: Arc<Replaced>,
        /// See `replaced`.
        seen: usize,
        /// The number of live keys in the span.
        keys: u64,
        /// The bytes of their records.
        bytes: u64,
    },
}

impl Earlier {
    /// Returns the number of live keys in the span.
    pub(crate) fn keys(&self) -> u64 {
        match self {
            Self::Only(live) => live.is_some().into(),
            Self::Undone { keys, .. } => *keys,
        }
    }

    /// Returns the bytes of the records of those keys.
    pub(crate) fn bytes(&self) -> u64 {
        match self {
            Self::Only(live) => live.map_or(0, |meta| meta.bytes.into()),
            Self::Undone { bytes, .. } => *bytes,
        }
    }
}
