//! [`SavedKeys`]: keeps the index entries that the deferred reads of one command must see.
//!
//! A *deferred* read of a transaction runs after apply, but must see the keys as they were at its operation.
//! Keeping a snapshot of the store's index (a *root*) would achieve that. But while a root is kept, the next
//! write must copy every node on its path, which takes about 16 KB. A transaction that alternates between
//! deferred reads and writes, as one with `prev_kv` does, would pay that for each operation. So only a read
//! of many keys keeps the store's root:
//!
//! | the read | gets |
//! |---|---|
//! | a single key | one small index that all such reads of the command share |
//! | a few keys, or a single key that an earlier read has seen in another state | a small index of its own |
//! | many keys | the store's root |

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use bytes::Bytes;

use crate::mvcc::index::{Index, IndexRoot, KeyMeta};
use crate::mvcc::range::Span;
use crate::sys::budget;

/// Maximum number of live keys that are copied for one read. They fit into one leaf of the index.
const COPIED_KEYS_MAX: u64 = 48;

/// Maximum number of index entries that are scanned for such a copy, including those of deleted keys.
const SCANNED_KEYS_MAX: usize = 256;

/// Where the keys of one read have been saved.
pub(super) enum Saved {
    Shared,
    Own(IndexRoot),
}

/// The entries of the keys that single-key reads have seen. `None` stands for a key that did not exist.
#[derive(Default)]
pub(super) struct SavedKeys(BTreeMap<Bytes, Option<KeyMeta>>);

impl SavedKeys {
    /// Saves what `index` now holds for `span`.
    pub(super) fn save(&mut self, index: &Index, span: Span<'_>) -> Saved {
        if let Span::Key(key) = span {
            let live = index.get(key).filter(|meta| meta.live);
            if *self.0.entry(Bytes::copy_from_slice(key)).or_insert(live) == live {
                return Saved::Shared;
            }
        }
        Saved::Own(copy_if_few(index.view(), span).unwrap_or_else(|| index.root()))
    }

    /// Returns a function that gives each read the root that it must use.
    pub(super) fn into_roots(self) -> impl Fn(Saved) -> IndexRoot {
        let live = self.0.into_iter().filter_map(|(key, meta)| Some((key, meta?)));
        let shared = Index::bulk_load(live);
        move |saved| match saved {
            Saved::Shared => shared.root(),
            Saved::Own(root) => root,
        }
    }
}

/// Returns an index with only the live keys of `span`, or `None` if there are many keys to copy or to scan.
fn copy_if_few(root: &IndexRoot, span: Span<'_>) -> Option<IndexRoot> {
    if span.count(root) > COPIED_KEYS_MAX {
        return None;
    }
    let (mut live, mut scanned) = (Vec::new(), 0);
    // The scan gets its own read budget. If the calling thread has a budget and it ran out, the scan would
    // end early without this function noticing, and the copy would be incomplete.
    let scan = budget::without_waiting(|| {
        span.for_each(root, |key, meta| {
            scanned += 1;
            if meta.live {
                live.push((Bytes::copy_from_slice(key), *meta));
            }
            match scanned {
                ..=SCANNED_KEYS_MAX => ControlFlow::Continue(()),
                _ => ControlFlow::Break(()),
            }
        });
    });
    (scan.is_ok() && scanned <= SCANNED_KEYS_MAX).then(|| Index::bulk_load(live).root())
}
