//! [`Index`]: the ordered in-memory map from each key to its newest record, with range counts and
//! constant-time snapshots.
//!
//! It is a copy-on-write B+tree of `Arc` nodes. [`Index::root`] costs one reference count increment. After
//! that the writer copies a shared node the first time it changes it, and changes unshared nodes in place.
//! Inner nodes store the number and size of the live keys below each child, so counting a range takes two
//! descents. Keys are packed (`keys`) and record metadata is stored by value; there is no allocation per key.
//!
//! The shape of the tree is a deterministic function of the operations applied to it. [`crate::mvcc`] follows
//! one key through the index, with an example.

mod bulk;
mod keys;
mod leaf;
mod location;
mod node;
pub mod prefixes;
mod read;
mod write;

#[cfg(test)]
mod tests;

use std::ops::{Add, ControlFlow, Sub};
use std::sync::Arc;

use bytes::Bytes;

use crate::instrument::work;
use crate::revision::Revision;
use leaf::Leaf;
use node::{Child, Inner, Node};

pub(crate) use keys::common_len;
pub use location::Location;

/// A key's entry in the index: the metadata of its newest record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeyMeta {
    /// The main revision at which the key was created. A key that is deleted and put again counts as newly
    /// created.
    pub create: u64,
    /// Revision of the newest record.
    pub modified: Revision,
    /// Writes since the creation; 1 for a new key.
    pub version: u64,
    /// Lease the key is attached to; 0 for none.
    pub lease: i64,
    /// Size of the encoded record, in bytes; below 2 GiB.
    pub bytes: u32,
    /// Whether the key exists. A deleted key keeps its entry until its tombstone is compacted, because reads
    /// at older revisions start from that entry. Counts ignore it.
    pub live: bool,
}

/// The mutable tree, which only the store's state holds. Readers get an [`IndexRoot`].
#[derive(Debug, Default)]
pub struct Index {
    root: IndexRoot,
}

/// An immutable snapshot of the tree, taken by [`Index::root`]. While it is held, writes copy the nodes that
/// they change, and the old nodes stay allocated. Dropping it can free many nodes, so avoid dropping it under
/// a lock.
#[derive(Clone, Debug)]
pub struct IndexRoot {
    node: Arc<Node>,
    sum: Sum,
}

/// The number of live keys in a subtree, and the total size of their records in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Sum {
    live: u64,
    bytes: u64,
}

impl Index {
    /// An empty index.
    pub fn new() -> Self {
        Self::default()
    }

    /// Builds an index from entries in strictly ascending key order. This is several times faster than
    /// inserting them one by one.
    ///
    /// # Panics
    ///
    /// When the keys do not strictly ascend.
    pub fn bulk_load(entries: impl IntoIterator<Item = (Bytes, KeyMeta)>) -> Self {
        let node = bulk::load(entries.into_iter());
        let sum = node.sum();
        Self { root: IndexRoot { node, sum } }
    }

    /// Returns a tree that begins as `root`, and shares each node with it until that node is changed.
    pub(crate) fn fork(root: &IndexRoot) -> Self {
        Self { root: root.clone() }
    }

    /// The newest record of `key`, a tombstone included.
    pub fn get(&self, key: &[u8]) -> Option<KeyMeta> {
        self.root.get(key)
    }

    /// Sets the entry of `key`, and returns its previous entry.
    ///
    /// # Panics
    ///
    /// When `meta.bytes` is 2 GiB or more, which no protobuf message can be.
    pub fn insert(&mut self, key: &[u8], meta: KeyMeta) -> Option<KeyMeta> {
        self.insert_along(&[], key, meta)
    }

    /// Inserts like [`Index::insert`]. `path` gives the child to take at each level, or is empty if the key
    /// must be searched for.
    fn insert_along(&mut self, mut path: &[u8], key: &[u8], meta: KeyMeta) -> Option<KeyMeta> {
        work::step();
        loop {
            // `path` is used only for the first attempt, because a split can make it wrong.
            let inserted = write::insert(&mut self.root.node, std::mem::take(&mut path), key, meta);
            if let Some(split) = inserted.split {
                let left = Arc::clone(&self.root.node);
                self.root.node = Arc::new(Node::Inner(Inner::above(left, split)));
            }
            // The key's leaf was full, and has only been split. The next attempt finds room.
            if !inserted.placed {
                continue;
            }
            self.root.sum = self.root.sum - Sum::of(inserted.old) + Sum::of(Some(meta));
            return inserted.old;
        }
    }

    /// Removes `key` and returns its entry. A compaction calls this when it has deleted the key's tombstone.
    /// If the key is absent, no node is copied.
    pub fn remove(&mut self, key: &[u8]) -> Option<KeyMeta> {
        self.root.get(key)?;
        let removed = write::remove(&mut self.root.node, key);
        // Merging can leave the root with a single child, which then becomes the root.
        while let Node::Inner(inner) = &*self.root.node
            && let [only] = inner.children.as_slice()
        {
            self.root.node = Arc::clone(&only.node);
        }
        self.root.sum = self.root.sum - Sum::of(removed);
        debug_assert_eq!(self.root.sum, self.root.node.sum(), "the totals of the index are wrong");
        removed
    }

    /// Returns a snapshot of the current tree, at the cost of one reference count increment.
    pub fn root(&self) -> IndexRoot {
        self.root.clone()
    }

    /// Borrows the current tree. Unlike [`Index::root`], this does not make later writes copy nodes.
    pub fn view(&self) -> &IndexRoot {
        &self.root
    }

    /// Number of keys that exist.
    pub fn len_live(&self) -> u64 {
        self.root.sum.live
    }
}

impl Default for IndexRoot {
    fn default() -> Self {
        Self { node: Arc::new(Node::Leaf(Leaf::default())), sum: Sum::default() }
    }
}

impl IndexRoot {
    /// The newest record of `key`, a tombstone included.
    pub fn get(&self, key: &[u8]) -> Option<KeyMeta> {
        read::get(&self.node, key)
    }

    /// Returns the number of live keys in `[start, end)`. An `end` of `None` means no upper bound. It costs
    /// two descents of the tree, whatever the size of the range.
    pub fn count(&self, start: &[u8], end: Option<&[u8]>) -> u64 {
        self.sum_of(start, end).live
    }

    /// Like [`IndexRoot::count`], but returns the total size of the live keys' records, in bytes.
    pub fn bytes(&self, start: &[u8], end: Option<&[u8]>) -> u64 {
        self.sum_of(start, end).bytes
    }

    /// Calls `visit` for each entry in `[start, end)` in ascending order, tombstones included, until it
    /// breaks.
    pub fn for_each(
        &self,
        start: &[u8],
        end: Option<&[u8]>,
        mut visit: impl FnMut(&[u8], &KeyMeta) -> ControlFlow<()>,
    ) {
        let _ = read::ascend(&self.node, Some(start), end, &mut Vec::new(), &mut visit);
    }

    /// Calls `visit` for each entry in `[start, end)` in descending order, tombstones included, until it
    /// breaks.
    pub fn for_each_rev(
        &self,
        start: &[u8],
        end: Option<&[u8]>,
        mut visit: impl FnMut(&[u8], &KeyMeta) -> ControlFlow<()>,
    ) {
        let _ = read::descend(&self.node, Some(start), end, &mut Vec::new(), &mut visit);
    }

    /// Bytes of heap this tree keeps alive, those shared with other roots included. Visits every node.
    pub fn heap_bytes(&self) -> usize {
        self.node.heap_bytes()
    }

    fn sum_of(&self, start: &[u8], end: Option<&[u8]>) -> Sum {
        if end.is_some_and(|end| end <= start) {
            return Sum::default();
        }
        let below_end = end.map_or(self.sum, |end| read::sum_below(&self.node, end));
        if start.is_empty() {
            return below_end;
        }
        below_end - read::sum_below(&self.node, start)
    }
}

impl Inner {
    /// Creates a new root whose children are the two halves of the old root.
    fn above(left: Arc<Node>, split: node::Split) -> Self {
        Self {
            separators: keys::PackedKeys::from_ascending(std::iter::once(split.separator.as_slice())),
            children: vec![Child::of(left), Child::of(split.right)],
        }
    }
}

impl Sum {
    /// The contribution of one entry to the totals, which is zero for a tombstone.
    fn of(meta: Option<KeyMeta>) -> Self {
        match meta {
            Some(meta) if meta.live => Self { live: 1, bytes: u64::from(meta.bytes) },
            _ => Self::default(),
        }
    }
}

impl Add for Sum {
    type Output = Self;

    fn add(self, other: Self) -> Self {
        Self { live: self.live + other.live, bytes: self.bytes + other.bytes }
    }
}

impl Sub for Sum {
    type Output = Self;

    fn sub(self, other: Self) -> Self {
        Self { live: self.live - other.live, bytes: self.bytes - other.bytes }
    }
}
