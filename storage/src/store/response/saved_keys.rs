//! [`SavedKeys`]: lets the reads of a transaction run after apply, and still see the keys as they were at
//! their place in the transaction.
//!
//! Take a store with `a` and `b`, and this transaction:
//!
//! | operation | what is saved | what the read returns later |
//! |---|---|---|
//! | get `a` | the index entry of `a` | the old `a` |
//! | get `a..z` | that no write has come before it | the old `a`, and `b` |
//! | put `a` | the entry of `a` that it replaces | |
//! | put `c` | that `c` is new | |
//! | get `a..z` | that two writes have come before it | the new `a`, `b` and `c` |
//!
//! Both reads of the range scan one snapshot of the index, which is taken after the transaction. Each scan
//! undoes the writes that came after its read ([`Earlier`]). So each read and each write takes a constant
//! amount of memory. A snapshot for each read would make each write in between copy its path in the index,
//! about 16 KB, and a copy of each read's keys would take their size once for every read.
//!
//! The reads that share a snapshot are a [`Period`]. Only a very large transaction has several.

use std::sync::{Arc, LazyLock};

use crate::mvcc::index::{Index, IndexRoot, KeyMeta};
use crate::mvcc::range::{Earlier, Replaced, Span};
use crate::revision::Revision;

/// The value of `Period::passes` that ends a period. A scan may have to pass over the keys that were added
/// after its read, whereas each further snapshot makes the following writes copy their leaves again. With
/// this number, a request of the default maximum size has about a dozen periods at most.
const PASSES_MAX: usize = if cfg!(test) { 256 } else { 1 << 24 };

/// The root for the reads that need none.
static EMPTY_ROOT: LazyLock<IndexRoot> = LazyLock::new(IndexRoot::default);

/// What one read has saved. It becomes an [`Earlier`] once its period has ended.
pub(super) enum Saved {
    Only(Option<KeyMeta>),
    Undone { period: usize, seen: usize, keys: u64, bytes: u64 },
}

/// The periods of one command.
#[derive(Default)]
pub(super) struct SavedKeys {
    ended: Vec<(IndexRoot, Arc<Replaced>)>,
    open: Option<Period>,
}

#[derive(Default)]
struct Period {
    replaced: Replaced,
    reads: usize,
    /// How often the scans may pass over an added key: the sum, for each such key, of the reads before it.
    passes: usize,
}

impl SavedKeys {
    /// Saves what `index` now holds for `span`.
    pub(super) fn save(&mut self, index: &Index, span: Span<'_>) -> Saved {
        if let Span::Key(key) = span {
            return Saved::Only(index.get(key).filter(|meta| meta.live));
        }
        match span.count(index.view()) {
            0 => Saved::Only(None),
            keys => {
                let period = self.open.get_or_insert_default();
                period.reads += 1;
                Saved::Undone {
                    period: self.ended.len(),
                    seen: period.replaced.count(),
                    keys,
                    bytes: span.bytes(index.view()),
                }
            }
        }
    }

    /// Must be called before each change of `index`. The change has `revision`, and replaces the entry `old`.
    pub(super) fn before_change(&mut self, index: &Index, revision: Revision, old: Option<KeyMeta>) {
        match &mut self.open {
            None => {}
            Some(period) if period.passes >= PASSES_MAX => self.end_period(index),
            Some(period) => {
                period.passes += if old.is_none() { period.reads } else { 0 };
                period.replaced.push(revision, old);
            }
        }
    }

    fn end_period(&mut self, index: &Index) {
        if let Some(period) = self.open.take() {
            self.ended.push((index.root(), Arc::new(period.replaced)));
        }
    }

    /// Returns a function that gives each read its root and its view of that root. `index` is the one after
    /// the command.
    pub(super) fn finish(mut self, index: &Index) -> impl Fn(Saved) -> (IndexRoot, Earlier) + use<> {
        self.end_period(index);
        move |saved| match saved {
            Saved::Only(live) => (EMPTY_ROOT.clone(), Earlier::Only(live)),
            Saved::Undone { period, seen, keys, bytes } => {
                let (root, replaced) = self.ended[period].clone();
                (root, Earlier::Undone { replaced, seen, keys, bytes })
            }
        }
    }
}
