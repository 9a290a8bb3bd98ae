//! Key counts and sizes by prefix, computed from the subtree sums without visiting the keys.
//!
//! The *children* of a prefix partition its keys as a directory listing does: a child is either a longer
//! prefix that ends at the next `/`, or a single key.
//!
//! A *byte offset* is a position in the records of all live keys, as if those records were concatenated in
//! key order. Each child covers one range of offsets, whose length is its size. So sampling at evenly spaced
//! offsets finds every child that is at least as large as the spacing.

use super::node::Node;
use super::{IndexRoot, KeyMeta, Sum, read};

/// Maximum number of bytes by which a child's name is longer than its parent's. A longer segment is split
/// there, which bounds the cost of long keys.
const SEGMENT_BYTES_MAX: usize = 256;

/// The number of children that [`IndexRoot::usage`] lists without skipping any. After those it only samples,
/// advancing by at least 1/`STEPS` of the prefix's bytes each time, which adds at most `STEPS` more children.
/// Each child costs three descents of the tree.
const STEPS: u64 = 128;

/// The keys of one prefix, or one key.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Usage {
    /// The prefix or the key.
    pub name: Vec<u8>,
    /// Whether `name` is a prefix.
    pub is_prefix: bool,
    /// Number of records.
    pub count: u64,
    /// Encoded size of the records, in bytes.
    pub bytes: u64,
}

/// Returns the child of `key[..parent_len]` that holds `key`, and whether that child is a prefix. A segment
/// has at least one byte before its `/`, so the child of the empty prefix for `/a/b` is `/a/`.
pub fn child_of(parent_len: usize, key: &[u8]) -> (&[u8], bool) {
    let len_max = parent_len + SEGMENT_BYTES_MAX;
    let head = &key[..key.len().min(len_max)];
    match (parent_len + 1..head.len()).find(|at| head[*at] == b'/') {
        Some(slash) => (&head[..=slash], true),
        None => (head, head.len() == len_max),
    }
}

impl IndexRoot {
    /// Returns the usage of the live keys that begin with `prefix`, and that of its children in key order.
    ///
    /// If the prefix has up to 128 children, all are listed. Beyond those, the list has every child with at
    /// least 1% of the prefix's bytes, and some smaller ones. The cost is at most 800 descents, whatever the
    /// number of keys.
    pub fn usage(&self, prefix: &[u8]) -> (Usage, Vec<Usage>) {
        let (total, bytes) = self.measure(prefix, true);
        let (mut children, mut offset) = (Vec::new(), bytes.start);
        while offset < bytes.end {
            let (key, _) = key_at_byte(&self.node, offset, prefix.len() + SEGMENT_BYTES_MAX);
            let (name, is_prefix) = child_of(prefix.len(), &key);
            let (child, bytes) = self.measure(name, is_prefix);
            children.push(child);
            // Sampling skips `stride` bytes at a time, so it finds every child that is at least that large.
            let is_probing = children.len() as u64 >= STEPS;
            let stride = if is_probing { total.bytes.div_ceil(STEPS) } else { 0 };
            offset = bytes.end.max(offset + stride);
        }
        (total, children)
    }

    /// Returns the children of `prefix` whose records take at least `bytes_min` bytes, and some smaller ones.
    /// It samples at most `steps_max` byte offsets, at three descents each. So it can miss a child that has
    /// less than 1/`steps_max` of the prefix's bytes, even if that child reaches `bytes_min`.
    pub(crate) fn large_children(&self, prefix: &[u8], bytes_min: u64, steps_max: u64) -> Vec<Usage> {
        let (total, bytes) = self.measure(prefix, true);
        let stride = bytes_min.max(total.bytes.div_ceil(steps_max.max(1)));
        let (mut children, mut offset) = (Vec::new(), bytes.start);
        while offset < bytes.end {
            let (key, _) = key_at_byte(&self.node, offset, prefix.len() + SEGMENT_BYTES_MAX);
            let (name, is_prefix) = child_of(prefix.len(), &key);
            let (child, bytes) = self.measure(name, is_prefix);
            children.push(child);
            offset = bytes.end.max(offset.saturating_add(stride));
        }
        children
    }

    /// Returns the live keys at `count` evenly spaced byte offsets, cut to `len_max` bytes, with their
    /// entries. A key that is larger than the spacing is repeated. Each costs one descent.
    pub(crate) fn sample(&self, count: u64, len_max: usize) -> Vec<(Vec<u8>, KeyMeta)> {
        let offsets = (0..count).map(|number| self.sum.bytes * number / count);
        let offsets = offsets.filter(|offset| *offset < self.sum.bytes);
        offsets.map(|offset| key_at_byte(&self.node, offset, len_max)).collect()
    }

    /// Returns the record bytes of the live keys that begin with `prefix`. It costs two descents.
    pub(crate) fn prefix_bytes(&self, prefix: &[u8]) -> u64 {
        self.bytes(prefix, prefix_end(prefix).as_deref())
    }

    /// Returns the usage of a prefix or key, and the range of byte offsets that its records cover.
    fn measure(&self, name: &[u8], is_prefix: bool) -> (Usage, std::ops::Range<u64>) {
        let end = if is_prefix { prefix_end(name) } else { Some([name, &[0]].concat()) };
        let before = read::sum_below(&self.node, name);
        let through = end.map_or(self.sum, |end| read::sum_below(&self.node, &end));
        let usage = Usage {
            name: name.to_vec(),
            is_prefix,
            count: through.live - before.live,
            bytes: through.bytes - before.bytes,
        };
        (usage, before.bytes..through.bytes)
    }
}

/// Returns the lowest key above all that begin with `prefix`; `None` if there is none.
fn prefix_end(prefix: &[u8]) -> Option<Vec<u8>> {
    let last = prefix.iter().rposition(|byte| *byte != u8::MAX)?;
    Some([&prefix[..last], &[prefix[last] + 1]].concat())
}

/// Returns the first `len_max` bytes and the entry of the live key whose record covers `offset`, which must
/// be below the sum of `node`. Tombstones have no size, so any number of them is skipped in one descent.
fn key_at_byte(mut node: &Node, mut offset: u64, len_max: usize) -> (Vec<u8>, KeyMeta) {
    const IN_RANGE: &str = "the offset is below the node's sum";
    let mut covers = |sum: Sum| match offset.checked_sub(sum.bytes) {
        Some(rest) => {
            offset = rest;
            false
        }
        None => true,
    };
    loop {
        match node {
            Node::Inner(inner) => {
                let child = inner.children.iter().find(|child| covers(child.sum));
                node = &child.expect(IN_RANGE).node;
            }
            Node::Leaf(leaf) => {
                let at = (0..leaf.len()).find(|at| covers(Sum::of(Some(leaf.meta(*at)))));
                let at = at.expect(IN_RANGE);
                let key = leaf.keys.prefix().iter().chain(leaf.keys.suffix(at));
                return (key.take(len_max).copied().collect(), leaf.meta(at));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::collection::{btree_map, vec};
    use proptest::prelude::*;
    use proptest::sample::select;

    use super::super::Index;
    use super::*;
    use crate::revision::Revision;

    /// Builds an index of keys with these sizes; size 0 stands for a tombstone.
    fn index(keys: &BTreeMap<Vec<u8>, u32>) -> IndexRoot {
        let meta = |bytes: u32| KeyMeta {
            create: 1,
            modified: Revision::new(1, 0),
            version: 1,
            lease: 0,
            bytes: bytes.max(1),
            live: bytes > 0,
        };
        Index::bulk_load(keys.iter().map(|(key, bytes)| (key.clone().into(), meta(*bytes)))).root()
    }

    #[test]
    fn a_child_ends_at_the_next_slash_or_at_the_length_limit() {
        let child = |parent: &str, key: &'static str| child_of(parent.len(), key.as_bytes());
        assert_eq!(child("", "/a/b/c"), (&b"/a/"[..], true));
        assert_eq!(child("/a/", "/a/b/c"), (&b"/a/b/"[..], true));
        assert_eq!(child("/a/b/", "/a/b/c"), (&b"/a/b/c"[..], false));
        assert_eq!(child("/a/", "/a/"), (&b"/a/"[..], false));
        assert_eq!(child_of(2, &[b'k'; 1000]), (&[b'k'; 258][..], true));
    }

    #[test]
    fn a_large_child_is_found_among_many_small_ones_in_a_bounded_number_of_steps() {
        let small = (0..20_000).map(|number| (format!("/{number:05}").into_bytes(), 10));
        let large = (0..210).map(|number| (format!("/12345x/{number}").into_bytes(), 10));
        let (total, children) = index(&small.chain(large).collect()).usage(b"");
        assert_eq!((total.count, total.bytes), (20_210, 202_100));
        assert!(children.len() <= 257, "{}", children.len());
        let large = children.iter().find(|child| child.name == b"/12345x/").unwrap();
        assert_eq!((large.count, large.bytes), (210, 2_100));
    }

    #[test]
    fn a_child_above_a_given_size_is_found_among_a_thousand_smaller_ones() {
        for large in 700..710 {
            let keys = (0..1000).map(|number| {
                (format!("/{number:04}/k").into_bytes(), if number == large { 80 } else { 30 })
            });
            let children = index(&keys.collect()).large_children(b"/", 80, 1000);
            assert!(children.iter().any(|child| child.bytes == 80), "{large}");
        }
    }

    #[test]
    fn a_sample_has_each_live_key_in_proportion_to_its_size() {
        let keys = [("aa", 30), ("bb", 0), ("cc", 10)].map(|(key, bytes)| (key.as_bytes().to_vec(), bytes));
        let sample = index(&keys.into()).sample(4, 1);
        let found: Vec<_> = sample.iter().map(|(key, meta)| (key[0], key.len(), meta.bytes)).collect();
        assert_eq!(found, [(b'a', 1, 30), (b'a', 1, 30), (b'a', 1, 30), (b'c', 1, 10)]);
        assert!(index(&BTreeMap::new()).sample(4, 1).is_empty());
    }

    proptest! {
        #[test]
        fn the_children_equal_those_of_a_scan(
            keys in btree_map(vec(select(&b"/a\x00\xff"[..]), 1..5), 0..4_u32, 0..120),
            prefix in vec(select(&b"/a\xff"[..]), 0..3),
        ) {
            let mut expected = BTreeMap::<_, (u64, u64)>::new();
            for (key, bytes) in keys.iter().filter(|(key, bytes)| key.starts_with(&prefix) && **bytes > 0) {
                let sum = expected.entry(child_of(prefix.len(), key)).or_default();
                *sum = (sum.0 + 1, sum.1 + u64::from(*bytes));
            }
            let (total, children) = index(&keys).usage(&prefix);
            let found = children.iter().map(|child| ((&child.name[..], child.is_prefix), (child.count, child.bytes)));
            prop_assert_eq!(total.count, expected.values().map(|sum| sum.0).sum::<u64>());
            prop_assert_eq!(found.collect::<Vec<_>>(), expected.into_iter().collect::<Vec<_>>());
        }
    }
}
