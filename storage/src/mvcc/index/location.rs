//! [`Location`]: the position at which a lookup found a key or would insert it, so that the write that
//! follows needs no second search.
//!
//! Reusing the position raises the throughput of transactions of 10 puts by 8%.

use std::sync::Arc;

use super::leaf::Leaf;
use super::node::Node;
use super::{Index, IndexRoot, KeyMeta, Sum};
use crate::sys::prefetch::prefetch;

/// Number of live keys below which the tree is assumed to fit in the CPU caches. It is 1 in tests, so that
/// their small trees exercise this code too.
const LARGE_FROM_KEYS: u64 = if cfg!(any(test, feature = "testing")) { 1 } else { 20_000 };

/// Maximum number of inner levels that a location can describe. A billion keys need five.
const LEVELS_MAX: usize = 7;

/// The path from the root to a key's entry. It is only a hint: the tree may have changed since the lookup, so
/// it must be checked against the key.
#[derive(Clone, Copy, Debug, Default)]
pub struct Location {
    /// The child to take at each level.
    children: [u8; LEVELS_MAX],
    /// The entry's position in the leaf, or `None` if the key was absent.
    entry: Option<u8>,
}

impl IndexRoot {
    /// Looks up `keys` as a batch and returns the location of each, prefetching the memory that a read or
    /// write of them will touch. Returns an empty vector for fewer than two keys or a small tree.
    ///
    /// A lookup in a large tree spends most of its time on cache misses. Batching overlaps those misses.
    pub fn locate(&self, keys: &[&[u8]]) -> Vec<Option<Location>> {
        if self.sum.live < LARGE_FROM_KEYS || keys.len() < 2 {
            return Vec::new();
        }
        // All keys descend one level at a time. The iterations of each loop are independent, so the CPU keeps
        // many loads in flight.
        let mut found = vec![(&self.node, Location::default()); keys.len()];
        let mut level = 0;
        while let Node::Inner(_) = &**found[0].0 {
            if level == LEVELS_MAX {
                return Vec::new();
            }
            for ((node, location), key) in found.iter_mut().zip(keys) {
                if let Node::Inner(inner) = &***node {
                    let at = inner.child_of(key);
                    prefetch(&inner.children[at]);
                    *node = &inner.children[at].node;
                    location.children[level] = at as u8;
                }
            }
            for (node, _) in &found {
                // The reference counts precede the node in memory, and a write reads them.
                std::hint::black_box(Arc::strong_count(node));
                prefetch(node.keys());
            }
            for (node, _) in &found {
                node.keys().prefetch_text();
                if let Node::Leaf(leaf) = &***node {
                    leaf.prefetch_places();
                }
            }
            level += 1;
        }
        let locate = |((node, location), key): ((&Arc<Node>, Location), &&[u8])| {
            let Node::Leaf(leaf) = &**node else { return None };
            let entry = leaf.keys.search(key);
            leaf.prefetch_record(entry);
            let entry = entry.ok().map(|entry| entry as u8);
            Some(Location { entry, ..location })
        };
        found.into_iter().zip(keys).map(locate).collect()
    }

    /// Returns the result of [`IndexRoot::get`] for `key`, or `None` if `location` no longer determines it.
    pub fn get_at(&self, location: Location, key: &[u8]) -> Option<Option<KeyMeta>> {
        let leaf = self.leaf_at(location)?;
        match location.entry.map(usize::from) {
            Some(entry) => leaf.keys.is(entry, key).then(|| Some(leaf.meta(entry))),
            // A key that sorts between two keys of this leaf cannot be in another leaf.
            None => leaf.keys.search(key).is_err_and(|at| 0 < at && at < leaf.len()).then_some(None),
        }
    }

    fn leaf_at(&self, location: Location) -> Option<&Leaf> {
        let mut node = &self.node;
        let mut children = location.children.iter();
        loop {
            match &**node {
                Node::Inner(inner) => node = &inner.children.get(usize::from(*children.next()?))?.node,
                Node::Leaf(leaf) => return Some(leaf),
            }
        }
    }
}

impl Index {
    /// Inserts like [`Index::insert`], at a `location` that [`IndexRoot::get_at`] has just confirmed for
    /// `key`.
    ///
    /// # Panics
    ///
    /// When `meta.bytes` is 2 GiB or more, which no protobuf message can be.
    pub fn insert_at(&mut self, location: Location, key: &[u8], meta: KeyMeta) {
        let Some(entry) = location.entry else {
            self.insert_along(&location.children, key, meta);
            return;
        };
        let old = replace(&mut self.root.node, &location.children, entry, meta);
        self.root.sum = self.root.sum - Sum::of(Some(old)) + Sum::of(Some(meta));
    }
}

/// Replaces the entry at the end of the path `children`, updates the sums along it, and returns the old
/// value. Recurses once per level of the tree.
fn replace(node: &mut Arc<Node>, children: &[u8], entry: u8, meta: KeyMeta) -> KeyMeta {
    match Arc::make_mut(node) {
        Node::Leaf(leaf) => leaf.replace(usize::from(entry), meta),
        Node::Inner(inner) => {
            let (at, below) = children.split_first().expect("a location leads to a leaf");
            let child = &mut inner.children[usize::from(*at)];
            let old = replace(&mut child.node, below, entry, meta);
            child.sum = child.sum - Sum::of(Some(old)) + Sum::of(Some(meta));
            old
        }
    }
}
