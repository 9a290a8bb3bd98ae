//! Read-only operations: lookup, the number and size of the keys below a bound, and iteration in both
//! directions.
//!
//! Iteration recurses once per tree level; a billion keys need six levels.

use std::ops::ControlFlow;

use super::leaf::Leaf;
use super::node::Node;
use super::{KeyMeta, Sum};
use crate::instrument::work;

/// The callback that an iteration calls with each key and its entry.
pub(super) type Visit<'a> = dyn FnMut(&[u8], &KeyMeta) -> ControlFlow<()> + 'a;

/// The newest record of `key`.
pub(super) fn get(node: &Node, key: &[u8]) -> Option<KeyMeta> {
    work::step();
    let leaf = leaf_of(node, key);
    leaf.keys.search(key).ok().map(|at| leaf.meta(at))
}

/// Returns the leaf whose key range includes `key`.
fn leaf_of<'n>(mut node: &'n Node, key: &[u8]) -> &'n Leaf {
    loop {
        match node {
            Node::Inner(inner) => node = &inner.children[inner.child_of(key)].node,
            Node::Leaf(leaf) => return leaf,
        }
    }
}

/// Returns the number and size of the live keys below `bound`. It descends once, and at each level adds the
/// stored totals of the subtrees to the left of its path.
pub(super) fn sum_below(mut node: &Node, bound: &[u8]) -> Sum {
    work::step();
    let mut sum = Sum::default();
    loop {
        match node {
            Node::Inner(inner) => {
                let at = inner.child_of(bound);
                sum = sum + inner.sum_before(at);
                node = &inner.children[at].node;
            }
            Node::Leaf(leaf) => return sum + leaf.sum_before(leaf.keys.rank(bound)),
        }
    }
}

/// Visits `[start, end)` in ascending order; `None` on either side is no bound. `key` is scratch space.
pub(super) fn ascend(
    node: &Node,
    start: Option<&[u8]>,
    end: Option<&[u8]>,
    key: &mut Vec<u8>,
    visit: &mut Visit<'_>,
) -> ControlFlow<()> {
    match node {
        Node::Leaf(leaf) => {
            let (from, to) = bounds(leaf, start, end);
            key.clear();
            key.extend_from_slice(leaf.keys.prefix());
            for at in from..to {
                visit_entry(leaf, at, key, visit)?;
            }
        }
        Node::Inner(inner) => {
            let first = start.map_or(0, |start| inner.child_of(start));
            let last = end.map_or(inner.children.len() - 1, |end| inner.last_child_below(end));
            for (at, child) in inner.children.iter().enumerate().take(last + 1).skip(first) {
                // Only the outermost children reach beyond the range.
                let start = if at == first { start } else { None };
                let end = if at == last { end } else { None };
                ascend(&child.node, start, end, key, visit)?;
            }
        }
    }
    ControlFlow::Continue(())
}

/// Visits `[start, end)` in descending order; `None` on either side is no bound. `key` is scratch space.
pub(super) fn descend(
    node: &Node,
    start: Option<&[u8]>,
    end: Option<&[u8]>,
    key: &mut Vec<u8>,
    visit: &mut Visit<'_>,
) -> ControlFlow<()> {
    match node {
        Node::Leaf(leaf) => {
            let (from, to) = bounds(leaf, start, end);
            key.clear();
            key.extend_from_slice(leaf.keys.prefix());
            for at in (from..to).rev() {
                visit_entry(leaf, at, key, visit)?;
            }
        }
        Node::Inner(inner) => {
            let first = start.map_or(0, |start| inner.child_of(start));
            let last = end.map_or(inner.children.len() - 1, |end| inner.last_child_below(end));
            for at in (first..=last).rev() {
                // Only the outermost children reach beyond the range.
                let start = if at == first { start } else { None };
                let end = if at == last { end } else { None };
                descend(&inner.children[at].node, start, end, key, visit)?;
            }
        }
    }
    ControlFlow::Continue(())
}

fn bounds(leaf: &Leaf, start: Option<&[u8]>, end: Option<&[u8]>) -> (usize, usize) {
    let from = start.map_or(0, |start| leaf.keys.rank(start));
    let to = end.map_or(leaf.len(), |end| leaf.keys.rank(end));
    (from, to)
}

/// Calls `visit` for the entry at position `at`. The buffer `key` must start with the leaf's prefix; the
/// suffix of the previous entry is replaced.
fn visit_entry(leaf: &Leaf, at: usize, key: &mut Vec<u8>, visit: &mut Visit<'_>) -> ControlFlow<()> {
    work::step();
    key.truncate(leaf.keys.prefix().len());
    key.extend_from_slice(leaf.keys.suffix(at));
    visit(key, &leaf.meta(at))
}
