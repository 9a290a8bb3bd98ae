//! [`PackedKeys`]: the sorted keys of one node, prefix-compressed in a single buffer.
//!
//! The common prefix is stored once, followed by the suffixes. Separate arrays hold each suffix's first four
//! bytes (its head) and its end offset. A search counts the smaller heads, which span four cache lines, and
//! reads one offset and one suffix to break a tie. The arrays are inline in the node, because at a million
//! keys every allocation touched costs a cache miss and a TLB miss.
//!
//! For example, `/pods/alpha` and `/pods/beta` are stored as the text `/pods/alphabeta`, with a prefix length
//! of 6, the heads `alph` and `beta`, and the end offsets 11 and 15.

use std::cmp::Ordering;

use crate::sys::prefetch::prefetch;

/// Maximum length of the shared prefix, in bytes. Inserting a key that does not share the prefix forces the
/// node to copy the prefix into every suffix. This limit keeps that copy to some tens of KiB, even if the
/// keys are 1.5 MiB long.
pub(super) const PREFIX_BYTES_MAX: usize = 512;

/// Maximum number of keys in a node.
pub(super) const KEYS_MAX: usize = 64;

/// Bytes of a node's text that are prefetched for a lookup. This covers a node of typical Kubernetes keys.
const PREFETCHED_TEXT_BYTES: usize = 512;

/// The head of an unused slot. It is never smaller than a key's head, so a search can count the smaller heads
/// over the whole array, whatever the number of keys.
const FREE: u32 = u32::MAX;

/// The step by which an inner node's vector of children grows.
const SLACK_CHILDREN: usize = 8;

/// The step by which a node's text grows, in bytes. Doubling would leave a third of the memory unused.
const SLACK_TEXT_BYTES: usize = 128;

const FITS_U32: &str =
    "a node's text stays far below 4 GiB: it is split past 16 KiB, and no key is larger than a message";

/// A sorted set of byte strings. Invariants: every key starts with the prefix, and the suffixes are in
/// strictly ascending order.
#[derive(Debug)]
pub(super) struct PackedKeys {
    /// The prefix, then the suffixes in order.
    text: Vec<u8>,
    /// Length of the prefix, in bytes.
    prefix_len: usize,
    len: usize,
    /// First four bytes of each suffix, big-endian, padded with zeros; [`FREE`] from `len` on.
    heads: [u32; KEYS_MAX],
    /// Where each suffix ends in the text; it starts where the one before ends. 0 from `len` on.
    ends: [u32; KEYS_MAX],
}

impl Default for PackedKeys {
    fn default() -> Self {
        Self::with_prefix(&[], &[], 0)
    }
}

impl Clone for PackedKeys {
    /// Copies the keys and reserves spare capacity, because a node is only cloned in order to be changed.
    fn clone(&self) -> Self {
        let mut text = Vec::with_capacity(self.text.len() + SLACK_TEXT_BYTES);
        text.extend_from_slice(&self.text);
        Self { text, prefix_len: self.prefix_len, len: self.len, heads: self.heads, ends: self.ends }
    }
}

impl PackedKeys {
    /// Packs keys that strictly ascend.
    pub(crate) fn from_ascending<'a>(
        keys: impl ExactSizeIterator<Item = &'a [u8]> + DoubleEndedIterator + Clone,
    ) -> Self {
        let (Some(first), Some(last)) = (keys.clone().next(), keys.clone().next_back()) else {
            return Self::default();
        };
        let prefix_len = common_len(first, last).min(PREFIX_BYTES_MAX);
        let suffixes_len = keys.clone().map(|key| key.len() - prefix_len).sum::<usize>();
        let mut packed = Self::with_prefix(&first[..prefix_len], &[], suffixes_len);
        for key in keys {
            packed.push_suffix(&[], &key[prefix_len..]);
        }
        packed
    }

    /// Number of keys.
    pub(crate) fn len(&self) -> usize {
        self.len
    }

    /// Bytes of the prefix and all suffixes.
    #[cfg(test)]
    pub(crate) fn text_len(&self) -> usize {
        self.text.len()
    }

    /// A prefix of every key, though not necessarily the longest one.
    pub(crate) fn prefix(&self) -> &[u8] {
        &self.text[..self.prefix_len]
    }

    /// The key at `at` without the prefix.
    pub(crate) fn suffix(&self, at: usize) -> &[u8] {
        &self.text[self.suffix_start(at)..self.ends[at] as usize]
    }

    /// The whole key at `at`.
    pub(crate) fn key(&self, at: usize) -> Vec<u8> {
        [self.prefix(), self.suffix(at)].concat()
    }

    /// Prefetches the start of the text, which is allocated separately from the node, into the CPU cache.
    pub(crate) fn prefetch_text(&self) {
        prefetch(&self.text[..self.text.len().min(PREFETCHED_TEXT_BYTES)]);
    }

    /// Whether `key` is the one at `at`.
    pub(crate) fn is(&self, at: usize, key: &[u8]) -> bool {
        at < self.len && key.strip_prefix(self.prefix()) == Some(self.suffix(at))
    }

    /// Returns `Ok` with the position of `key`, or `Err` with the position at which it would be inserted.
    pub(crate) fn search(&self, key: &[u8]) -> Result<usize, usize> {
        let prefix = self.prefix();
        let Some(suffix) = key.strip_prefix(prefix) else {
            return Err(if key < prefix { 0 } else { self.len() });
        };
        let head = head_of(suffix);
        // Compare with all heads instead of searching. In a binary search each memory load depends on the
        // previous one, and those waits dominate when the node is not in the CPU cache.
        let below: u32 = self.heads.iter().map(|other| u32::from(*other < head)).sum();
        let mut low = below as usize;
        let mut high = low;
        while high < self.len && self.heads[high] == head {
            high += 1;
        }
        while low < high {
            let middle = usize::midpoint(low, high);
            match self.suffix(middle).cmp(suffix) {
                Ordering::Less => low = middle + 1,
                Ordering::Equal => return Ok(middle),
                Ordering::Greater => high = middle,
            }
        }
        Err(low)
    }

    /// Number of keys below `bound`.
    pub(crate) fn rank(&self, bound: &[u8]) -> usize {
        self.search(bound).unwrap_or_else(|at| at)
    }

    /// Returns the length that the text would have after inserting `key`.
    pub(crate) fn text_len_with(&self, key: &[u8]) -> usize {
        let shared = common_len(self.prefix(), key);
        self.text.len() + self.expansion(shared) + (key.len() - shared)
    }

    /// Inserts `key` at `at`, where [`PackedKeys::search`] said it belongs.
    pub(crate) fn insert(&mut self, at: usize, key: &[u8]) {
        if self.len == 0 {
            *self = Self::from_ascending(std::iter::once(key));
            return;
        }
        let shared = common_len(self.prefix(), key);
        if shared < self.prefix_len {
            self.shorten_prefix(shared);
        }
        let suffix = &key[self.prefix_len..];
        let start = self.suffix_start(at);
        let old_len = self.text.len();
        grow(&mut self.text, suffix.len(), SLACK_TEXT_BYTES);
        self.text.resize(old_len + suffix.len(), 0);
        self.text.copy_within(start..old_len, start + suffix.len());
        self.text[start..start + suffix.len()].copy_from_slice(suffix);
        let added = as_u32(suffix.len());
        self.heads.copy_within(at..self.len, at + 1);
        self.heads[at] = head_of(suffix);
        self.ends.copy_within(at..self.len, at + 1);
        self.ends[at] = as_u32(start);
        self.len += 1;
        for end in &mut self.ends[at..self.len] {
            *end += added;
        }
    }

    /// Removes the key at `at`.
    pub(crate) fn remove(&mut self, at: usize) {
        let (start, end) = (self.suffix_start(at), self.ends[at] as usize);
        self.text.drain(start..end);
        self.heads.copy_within(at + 1..self.len, at);
        self.ends.copy_within(at + 1..self.len, at);
        self.len -= 1;
        self.heads[self.len] = FREE;
        self.ends[self.len] = 0;
        let removed = as_u32(end - start);
        for end in &mut self.ends[at..self.len] {
            *end -= removed;
        }
    }

    /// Keeps the keys before `at` and returns the others. Each half gets the longest prefix that its keys
    /// share.
    pub(crate) fn split_off(&mut self, at: usize) -> Self {
        let right = self.repacked(at..self.len());
        *self = self.repacked(0..at);
        right
    }

    /// Appends the keys of `other`, which must all be greater than the keys of `self`.
    pub(crate) fn append(&mut self, other: &Self) {
        if self.len == 0 {
            *self = other.clone();
            return;
        }
        if other.len == 0 {
            return;
        }
        let shared = common_len(self.prefix(), other.prefix());
        if shared < self.prefix_len {
            self.shorten_prefix(shared);
        }
        let between = &other.prefix()[shared..];
        for at in 0..other.len() {
            self.push_suffix(between, other.suffix(at));
        }
    }

    /// Returns the length that the text would have after appending `other`.
    pub(crate) fn text_len_joined(&self, other: &Self) -> usize {
        let shared = common_len(self.prefix(), other.prefix());
        self.text.len() + self.expansion(shared) + (other.text.len() - shared) + other.expansion(shared)
    }

    /// Returns the position that splits the text most evenly while leaving at least `least` keys on each
    /// side.
    pub(crate) fn middle_by_bytes(&self, least: usize) -> usize {
        let half = self.prefix_len + (self.text.len() - self.prefix_len) / 2;
        let at = self.ends[..self.len].partition_point(|end| (*end as usize) <= half);
        at.clamp(least, self.len() - least)
    }

    /// Bytes of heap allocated outside the node itself, including spare capacity.
    pub(crate) fn heap_bytes(&self) -> usize {
        self.text.capacity()
    }

    /// Panics when an invariant does not hold.
    #[cfg(test)]
    pub(crate) fn check(&self) {
        assert!(self.prefix_len <= PREFIX_BYTES_MAX, "prefix over its bound");
        let end = self.suffix_start(self.len);
        assert!(self.heads[self.len..].iter().all(|head| *head == FREE), "stale head");
        assert!(self.ends[self.len..].iter().all(|end| *end == 0), "stale end");
        assert_eq!(end, self.text.len(), "text behind the last suffix");
        for at in 0..self.len() {
            assert_eq!(self.heads[at], head_of(self.suffix(at)), "wrong head");
            assert!(at == 0 || self.suffix(at - 1) < self.suffix(at), "keys out of order");
        }
    }

    fn suffix_start(&self, at: usize) -> usize {
        match at.checked_sub(1) {
            Some(before) => self.ends[before] as usize,
            None => self.prefix_len,
        }
    }

    /// Bytes of text added when the prefix shrinks to `shared`.
    fn expansion(&self, shared: usize) -> usize {
        (self.prefix_len - shared) * self.len().saturating_sub(1)
    }

    /// Creates an empty set whose prefix is `front` followed by `back`, with capacity for `suffixes_len`
    /// bytes of suffixes.
    fn with_prefix(front: &[u8], back: &[u8], suffixes_len: usize) -> Self {
        let prefix_len = front.len() + back.len();
        let mut text = Vec::with_capacity(prefix_len + suffixes_len);
        text.extend_from_slice(front);
        text.extend_from_slice(back);
        Self { text, prefix_len, len: 0, heads: [FREE; KEYS_MAX], ends: [0; KEYS_MAX] }
    }

    fn push_suffix(&mut self, front: &[u8], back: &[u8]) {
        let start = self.text.len();
        grow(&mut self.text, front.len() + back.len(), SLACK_TEXT_BYTES);
        self.text.extend_from_slice(front);
        self.text.extend_from_slice(back);
        self.heads[self.len] = head_of(&self.text[start..]);
        self.ends[self.len] = as_u32(self.text.len());
        self.len += 1;
    }

    fn shorten_prefix(&mut self, prefix_len: usize) {
        let suffixes_len = self.text.len() - prefix_len + self.expansion(prefix_len) + SLACK_TEXT_BYTES;
        let mut shorter = Self::with_prefix(&self.text[..prefix_len], &[], suffixes_len);
        for at in 0..self.len() {
            shorter.push_suffix(&self.text[prefix_len..self.prefix_len], self.suffix(at));
        }
        *self = shorter;
    }

    /// The keys of `range` with the longest prefix they share.
    fn repacked(&self, range: std::ops::Range<usize>) -> Self {
        if range.is_empty() {
            return Self::default();
        }
        let last = self.suffix(range.end - 1);
        let more = common_len(self.suffix(range.start), last).min(PREFIX_BYTES_MAX - self.prefix_len);
        let text_len = self.ends[range.end - 1] as usize - self.suffix_start(range.start);
        let suffixes_len = text_len - more * range.len() + SLACK_TEXT_BYTES;
        let mut packed = Self::with_prefix(self.prefix(), &last[..more], suffixes_len);
        for at in range {
            packed.push_suffix(&[], &self.suffix(at)[more..]);
        }
        packed
    }
}

/// A copy with room for a few more items.
pub(super) fn clone_with_slack<T: Clone>(items: &[T]) -> Vec<T> {
    let mut copy = Vec::with_capacity(items.len() + SLACK_CHILDREN);
    copy.extend_from_slice(items);
    copy
}

/// Makes room for one more item, in steps instead of doublings.
pub(super) fn grow_by_one<T>(items: &mut Vec<T>) {
    grow(items, 1, SLACK_CHILDREN);
}

/// Returns a short separator in `(low, high]` that is close to `low`. Later keys between `low` and `high`
/// then mostly go to the right node.
pub(super) fn separator_after(low: &[u8], high: &[u8]) -> Vec<u8> {
    debug_assert!(low < high, "a separator needs a gap");
    let shared = common_len(low, high);
    let mut separator = Vec::with_capacity(shared + 1);
    separator.extend_from_slice(&low[..shared]);
    separator.push(low.get(shared).map_or(0, |byte| byte + 1));
    separator
}

/// Returns a short separator in `(low, high]` that is a prefix of `high`. Later keys between `low` and `high`
/// then mostly go to the left node.
pub(super) fn separator_before(low: &[u8], high: &[u8]) -> Vec<u8> {
    debug_assert!(low < high, "a separator needs a gap");
    high[..=common_len(low, high)].to_vec()
}

fn grow<T>(items: &mut Vec<T>, more: usize, step: usize) {
    if items.capacity() - items.len() < more {
        items.reserve_exact(more.next_multiple_of(step));
    }
}

pub(crate) fn common_len(a: &[u8], b: &[u8]) -> usize {
    a.iter().zip(b).take_while(|(a, b)| a == b).count()
}

fn head_of(suffix: &[u8]) -> u32 {
    match suffix.first_chunk::<4>() {
        Some(head) => u32::from_be_bytes(*head),
        None => {
            let mut head = [0; 4];
            head[..suffix.len()].copy_from_slice(suffix);
            u32::from_be_bytes(head)
        }
    }
}

fn as_u32(bytes: usize) -> u32 {
    u32::try_from(bytes).expect(FITS_U32)
}
