//! [`Node`], [`Inner`] and [`Child`]: the structure of the index's B+tree above the leaves.
//!
//! An inner node has a list of children and, between each two of them, a *separator* key that directs a
//! search to the left or to the right. It also stores the totals of each child's subtree, from which ranges
//! are counted.

use std::sync::Arc;

use super::Sum;
use super::keys::{KEYS_MAX, PackedKeys, clone_with_slack, grow_by_one};
use super::leaf::Leaf;

/// Maximum number of children of an inner node.
pub(super) const CHILDREN_MAX: usize = KEYS_MAX;

/// An inner node with fewer children than this is never split, however long its separators are. One half
/// would be left with a single child.
pub(super) const CHILDREN_ALWAYS: usize = 4;

/// A node whose key text would exceed this many bytes is split as if it were full, so that copying a node
/// stays cheap even if the keys are large. A node that is too small to split may exceed the limit.
pub(super) const TEXT_BYTES_MAX: usize = 16 * 1024;

/// A node of the tree. It is shared by all snapshots that were taken since it last changed.
#[derive(Clone, Debug)]
#[expect(
    clippy::large_enum_variant,
    reason = "there are fifty leaves for each inner node, and a box would cost each of them a cache miss"
)]
pub(super) enum Node {
    Leaf(Leaf),
    Inner(Inner),
}

/// A node with children. Invariants: it has at least two children and one separator fewer than children, and
/// child `i` holds exactly the keys from separator `i - 1` (inclusive) to separator `i` (exclusive).
#[derive(Debug)]
pub(super) struct Inner {
    pub separators: PackedKeys,
    pub children: Vec<Child>,
}

/// A subtree, with the number and size of its live keys.
#[derive(Clone, Debug)]
pub(super) struct Child {
    pub node: Arc<Node>,
    pub sum: Sum,
}

impl Node {
    /// Keys of a leaf, separators of an inner node.
    pub(crate) fn keys(&self) -> &PackedKeys {
        match self {
            Self::Leaf(leaf) => &leaf.keys,
            Self::Inner(inner) => &inner.separators,
        }
    }

    /// The number and size of the live keys in this subtree.
    pub(crate) fn sum(&self) -> Sum {
        match self {
            Self::Leaf(leaf) => leaf.sum(),
            Self::Inner(inner) => inner.sum_before(inner.children.len()),
        }
    }

    /// The number of keys of a leaf, or of children of an inner node.
    pub(crate) fn len(&self) -> usize {
        match self {
            Self::Leaf(leaf) => leaf.len(),
            Self::Inner(inner) => inner.children.len(),
        }
    }

    /// Bytes of heap that this subtree takes, including spare capacity and reference counts.
    pub(crate) fn heap_bytes(&self) -> usize {
        const COUNTS_BYTES: usize = 2 * size_of::<usize>();
        let own = COUNTS_BYTES + size_of::<Self>();
        own + match self {
            Self::Leaf(leaf) => leaf.keys.heap_bytes(),
            Self::Inner(inner) => {
                let below: usize = inner.children.iter().map(|child| child.node.heap_bytes()).sum();
                below + inner.separators.heap_bytes() + inner.children.capacity() * size_of::<Child>()
            }
        }
    }
}

impl Child {
    /// Wraps `node` as a child, and computes its totals.
    pub(crate) fn of(node: Arc<Node>) -> Self {
        let sum = node.sum();
        Self { node, sum }
    }
}

impl Clone for Inner {
    fn clone(&self) -> Self {
        Self { separators: self.separators.clone(), children: clone_with_slack(&self.children) }
    }
}

/// The right half of a node that was split, and the lowest key that this half may hold.
#[derive(Debug)]
pub(super) struct Split {
    pub separator: Vec<u8>,
    pub right: Arc<Node>,
}

impl Inner {
    /// Returns the position of the child whose key range includes `key`.
    pub(crate) fn child_of(&self, key: &[u8]) -> usize {
        match self.separators.search(key) {
            Ok(at) => at + 1,
            Err(at) => at,
        }
    }

    /// The last child that can hold keys below `bound`.
    pub(crate) fn last_child_below(&self, bound: &[u8]) -> usize {
        self.separators.rank(bound)
    }

    /// The number and size of the live keys in the children before position `at`.
    pub(crate) fn sum_before(&self, at: usize) -> Sum {
        self.children[..at].iter().fold(Sum::default(), |sum, child| sum + child.sum)
    }

    /// Inserts the right half of child `at`, which was split, after that child. If this node has no room, it
    /// is split too, and its own right half is returned.
    pub(crate) fn insert_right_of(&mut self, at: usize, split: Split) -> Option<Split> {
        let count = self.children.len();
        let fits = count < CHILDREN_MAX && self.separators.text_len_with(&split.separator) <= TEXT_BYTES_MAX;
        if count < CHILDREN_ALWAYS || fits {
            self.insert_child(at, split);
            return None;
        }
        // If the insert is at either end, split off only the child at that end. Keys that arrive in order
        // then leave full nodes behind, instead of half-empty ones.
        let middle = if at == 0 {
            1
        } else if at + 1 == count {
            count - 1
        } else {
            (self.separators.middle_by_bytes(1) + 1).clamp(2, count - 2)
        };
        let mut half = self.split_off(middle);
        if let Node::Inner(right) = Arc::make_mut(&mut half.right) {
            let left_count = self.children.len();
            if at < left_count {
                self.insert_child(at, split);
            } else {
                right.insert_child(at - left_count, split);
            }
        }
        Some(half)
    }

    /// Keeps the children before `at` and returns the others.
    pub(crate) fn split_off(&mut self, at: usize) -> Split {
        let separator = self.separators.key(at - 1);
        let separators = self.separators.split_off(at);
        self.separators.remove(at - 1);
        let children = clone_with_slack(&self.children[at..]);
        self.children.truncate(at);
        self.children.shrink_to(at + at / 8);
        let right = Self { separators, children };
        Split { separator, right: Arc::new(Node::Inner(right)) }
    }

    /// Appends the children of `other`, whose keys must all be at or above `separator`.
    pub(crate) fn append(&mut self, separator: &[u8], other: &Self) {
        self.separators.insert(self.separators.len(), separator);
        self.separators.append(&other.separators);
        self.children.extend_from_slice(&other.children);
    }

    /// Removes child `at`. A neighbor takes over its key range.
    pub(crate) fn remove_child(&mut self, at: usize) -> Child {
        self.separators.remove(at.saturating_sub(1));
        self.children.remove(at)
    }

    /// Like [`Inner::insert_right_of`], but the caller must have checked that there is room.
    pub(crate) fn insert_child(&mut self, at: usize, split: Split) {
        self.separators.insert(at, &split.separator);
        grow_by_one(&mut self.children);
        self.children.insert(at + 1, Child::of(split.right));
    }
}
