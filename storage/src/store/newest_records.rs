//! [`NewestRecords`]: reduces a scan of rows to the newest record of each key, in key order.
//!
//! Records are appended and sorted afterwards. For millions of keys that is several times faster than a map, in
//! which each step is a cache miss.

use std::ops::Range;

use bytes::Bytes;

use crate::mvcc::index::KeyMeta;

/// Number of superseded records from which they are dropped before the end, once they are also half of all.
const SUPERSEDED_MIN: usize = if cfg!(test) { 4 } else { 64 * 1024 };

/// Bytes of a key that one round of the sort compares.
const DIGIT_BYTES: usize = 7;

/// Records in the order of history. Its memory is bounded by twice that of the newest ones.
#[derive(Default)]
pub(super) struct NewestRecords {
    keys: Vec<u8>,
    /// Each record, with the place of its key in `keys`.
    records: Vec<(Range<usize>, KeyMeta)>,
    superseded: usize,
}

impl NewestRecords {
    /// Adds the next record. `supersedes` says whether an earlier one has the same key; it affects only memory.
    pub(crate) fn push(&mut self, key: &[u8], meta: KeyMeta, supersedes: bool) {
        let start = self.keys.len();
        self.keys.extend_from_slice(key);
        self.records.push((start..self.keys.len(), meta));
        self.superseded += usize::from(supersedes);
        if self.superseded >= SUPERSEDED_MIN.max(self.records.len() / 2) {
            *self = self.reduced();
        }
    }

    /// Returns the newest record of each key, in key order.
    pub(crate) fn finish(self) -> impl Iterator<Item = (Bytes, KeyMeta)> {
        let Self { keys, records, .. } = self.reduced();
        let keys = Bytes::from(keys);
        records
            .into_iter()
            .map(move |(place, meta)| (keys.slice(place), meta))
    }

    fn key(&self, number: usize) -> &[u8] {
        &self.keys[self.records[number].0.clone()]
    }

    fn reduced(&self) -> Self {
        let mut reduced = Self::default();
        for number in self.newest_in_key_order() {
            reduced.push(self.key(number), self.records[number].1, false);
        }
        reduced
    }

    /// Sorts by a few bytes at a time, which are held beside each record's number.
    fn newest_in_key_order(&self) -> Vec<usize> {
        let mut order: Vec<(u64, usize)> = (0..self.records.len()).map(|number| (0, number)).collect();
        let mut newest = Vec::new();
        // Parts of `order` with the length of their keys' common prefix; `None` if they are equal. The first is on top.
        let mut parts = vec![(0..order.len(), Some(0))];
        while let Some((part, depth)) = parts.pop() {
            let (mut end, part) = (part.end, &mut order[part]);
            let has_several_keys = part.len() > 1;
            let (true, Some(depth)) = (has_several_keys, depth) else {
                newest.extend(part.last().map(|(_, number)| *number));
                continue;
            };
            for (digit, number) in part.iter_mut() {
                *digit = digit_of(&self.key(*number)[depth..]);
            }
            part.sort_unstable();
            for same in part.chunk_by(|one, other| one.0 == other.0).rev() {
                let goes_on = usize::from(same[0].0.to_be_bytes()[DIGIT_BYTES]) > DIGIT_BYTES;
                parts.push((end - same.len()..end, goes_on.then_some(depth + DIGIT_BYTES)));
                end -= same.len();
            }
        }
        newest
    }
}

/// Returns a number that sorts as the first [`DIGIT_BYTES`] of `rest` do. Its last byte is their count, plus one if
/// more follow, so that a key sorts before its extensions.
fn digit_of(rest: &[u8]) -> u64 {
    let (mut digit, count) = ([0; 8], rest.len().min(DIGIT_BYTES));
    digit[..count].copy_from_slice(&rest[..count]);
    digit[DIGIT_BYTES] = rest.len().min(DIGIT_BYTES + 1) as u8;
    u64::from_be_bytes(digit)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;
    use crate::revision::Revision;

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        /// Long common prefixes, and keys that differ only in trailing zeros.
        #[test]
        fn it_agrees_with_a_map(keys in prop::collection::vec((0..16usize, prop::collection::vec(0..2u8, 0..3)), 0..200)) {
            let (mut records, mut model) = (NewestRecords::default(), BTreeMap::new());
            for (main, (zeros, tail)) in (2..).zip(keys) {
                let key = Bytes::from([vec![0; zeros], tail].concat());
                let modified = Revision::new(main, 0);
                let meta = KeyMeta { create: 2, modified, version: 1, lease: 0, bytes: 1, live: true };
                records.push(&key.clone(), meta, model.insert(key, meta).is_some());
                prop_assert!(records.records.len() <= 2 * model.len() + SUPERSEDED_MIN);
            }
            prop_assert_eq!(records.finish().collect::<Vec<_>>(), model.into_iter().collect::<Vec<_>>());
        }
    }
}
