//! [`Location`]: the position at which a lookup found a key or would insert it, so that the write that
//! follows needs no second search.

use std::sync::Arc;

use super::leaf::Leaf;
use super::node::Node;
use super::{Index, IndexRoot, KeyMeta, Sum};
use crate::sys::prefetch::prefetch;

/// Live keys below which the tree is taken to be in the processor's caches. Tests have small trees, and look here all the same.
const LARGE_FROM_KEYS: u64 = if cfg!(any(test, feature = "testing")) {
    1
} else {
    20_000
};

/// Levels above the leaves that a location can name; there are five at a billion keys.
const LEVELS_MAX: usize = 7;

/// The way down the tree to the entry of a key. Whoever follows it must know the key: the tree may have changed since.
#[derive(Clone, Copy, Debug, Default)]
pub struct Location {
    /// The child to take at each level.
    children: [u8; LEVELS_MAX],
    /// The entry of the leaf; none if the key was not there.
    entry: Option<u8>,
}

impl IndexRoot {
    /// Looks for all these keys at once, and brings what a read or a write of them will touch into the processor's caches. In a
    /// large tree lookups wait for memory most of the time, each for itself; here they wait together. Says where each belongs;
    /// nothing at all of a few keys or of a small tree.
    pub fn locate(&self, keys: &[&[u8]]) -> Vec<Option<Location>> {
        if self.sum.live < LARGE_FROM_KEYS || keys.len() < 2 {
            return Vec::new();
        }
        // All keys go down level by level. No step of a loop depends on the one before, so that the processor has many of them
        // under way at once.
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
                // The counts of its owners lie before a node, and a write looks at them.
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

    /// What [`IndexRoot::get`] would say of `key`, if `location` still tells that.
    pub fn get_at(&self, location: Location, key: &[u8]) -> Option<Option<KeyMeta>> {
        let leaf = self.leaf_at(location)?;
        match location.entry.map(usize::from) {
            Some(entry) => leaf.keys.is(entry, key).then(|| Some(leaf.meta(entry))),
            // Between two keys of this leaf it cannot be in another one.
            None => leaf
                .keys
                .search(key)
                .is_err_and(|at| 0 < at && at < leaf.len())
                .then_some(None),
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
    /// As [`Index::insert`], at a `location` by which [`IndexRoot::get_at`] has just told of `key`.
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

/// Recurses once per level of the tree.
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
