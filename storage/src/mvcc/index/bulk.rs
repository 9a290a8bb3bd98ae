//! Bulk loading: builds the B+tree of the index bottom-up from sorted entries. It fills the leaves from left
//! to right, and then adds levels of inner nodes until one root remains. Recovery uses it, because it is
//! several times faster than inserting each key.

use std::sync::Arc;

use bytes::Bytes;

use super::KeyMeta;
use super::keys::{PackedKeys, separator_before};
use super::leaf::{LEAF_KEYS_MAX, Leaf};
use super::node::{CHILDREN_ALWAYS, CHILDREN_MAX, Child, Inner, Node, TEXT_BYTES_MAX};

/// Keys per loaded leaf. One eighth stays free; otherwise each of the first inserts after a restart would
/// split a leaf.
const LEAF_KEYS_LOADED: usize = LEAF_KEYS_MAX / 8 * 7;

/// Children per loaded inner node, with the same share left free.
const CHILDREN_LOADED: usize = CHILDREN_MAX / 8 * 7;

/// A finished node, preceded by its separator: the lowest key that the node may hold. The separator of the
/// leftmost node is empty.
type Placed = (Vec<u8>, Child);

/// Builds the tree and returns its root.
pub(super) fn load(entries: impl Iterator<Item = (Bytes, KeyMeta)>) -> Arc<Node> {
    let mut level = load_leaves(entries);
    while level.len() > 1 {
        level = load_inners(level);
    }
    match level.pop() {
        Some((_, root)) => root.node,
        None => Arc::new(Node::Leaf(Leaf::default())),
    }
}

fn load_leaves(entries: impl Iterator<Item = (Bytes, KeyMeta)>) -> Vec<Placed> {
    let mut leaves = Vec::new();
    let mut separator = Vec::new();
    let mut pending: Vec<(Bytes, KeyMeta)> = Vec::with_capacity(LEAF_KEYS_LOADED);
    let mut pending_bytes = 0;
    for (key, meta) in entries {
        if let Some((last, _)) = pending.last() {
            assert!(*last < key, "keys to load must strictly ascend");
            if pending.len() == LEAF_KEYS_LOADED || pending_bytes + key.len() > TEXT_BYTES_MAX {
                let next_separator = separator_before(last, &key);
                leaves.push((separator, leaf_of(&pending)));
                separator = next_separator;
                pending.clear();
                pending_bytes = 0;
            }
        }
        pending_bytes += key.len();
        pending.push((key, meta));
    }
    if !pending.is_empty() {
        leaves.push((separator, leaf_of(&pending)));
    }
    leaves
}

fn leaf_of(entries: &[(Bytes, KeyMeta)]) -> Child {
    Child::of(Arc::new(Node::Leaf(Leaf::from_ascending(entries))))
}

/// Groups the nodes of one level under new inner nodes, and returns those parents.
fn load_inners(level: Vec<Placed>) -> Vec<Placed> {
    let mut parents = Vec::with_capacity(level.len() / CHILDREN_LOADED + 1);
    let mut pending: Vec<Placed> = Vec::with_capacity(CHILDREN_LOADED);
    let mut pending_bytes = 0;
    let mut below = level.into_iter().peekable();
    while let Some(placed) = below.next() {
        // The last child joins the current parent even if that parent counts as full. It would otherwise get
        // a parent of its own, and an inner node must have at least two children.
        let last = below.peek().is_none();
        let full = pending.len() >= CHILDREN_LOADED
            || pending.len() >= CHILDREN_ALWAYS && pending_bytes + placed.0.len() > TEXT_BYTES_MAX;
        if full && !last {
            parents.push(inner_of(&mut pending));
            pending_bytes = 0;
        }
        pending_bytes += placed.0.len();
        pending.push(placed);
    }
    parents.push(inner_of(&mut pending));
    parents
}

/// Builds one inner node from the `pending` children, and empties `pending`. The first child's separator
/// becomes the separator of the new node.
fn inner_of(pending: &mut Vec<Placed>) -> Placed {
    let separators =
        PackedKeys::from_ascending(pending.iter().skip(1).map(|(separator, _)| separator.as_slice()));
    let mut children = Vec::with_capacity(pending.len());
    let mut first_separator = Vec::new();
    for (at, (separator, child)) in pending.drain(..).enumerate() {
        if at == 0 {
            first_separator = separator;
        }
        children.push(child);
    }
    let inner = Inner { separators, children };
    (first_separator, Child::of(Arc::new(Node::Inner(inner))))
}
