//! [`NewestRecords`]: reduces a scan of rows to the newest record of each key, in key order.
//!
//! Recovery reads rows in revision order, but builds the index from entries in key order. Records are
//! therefore sorted in *runs* of bounded size, which are merged at the end. For millions of keys that is
//! several times faster than inserting into a map, in which each step is a cache miss.

use std::ops::Range;

use super::sorted_runs::{Merge, Run};
use crate::mvcc::index::KeyMeta;

/// Maximum number of records that are sorted at a time. Each takes about 120 bytes during the sort, without
/// its key.
const RUN_RECORDS_MAX: usize = if cfg!(test) { 8 } else { 64 * 1024 };

/// Total size of the collected keys, in bytes, at which they are sorted into a run even if there are fewer
/// records.
const RUN_KEY_BYTES: usize = 4 * 1024 * 1024;

/// The runs are merged early once 1/`SUPERSEDED_PART` of their entries are superseded by newer records. A
/// higher value saves memory, and costs more merges.
const SUPERSEDED_PART: usize = 3;

/// The number of bytes of a key that one round of the sort compares. They are called a digit, as in a radix
/// sort.
const DIGIT_BYTES: usize = 7;

/// Collects records in revision order. Early merges keep its runs at no more than 1.5 entries per key.
#[derive(Default)]
pub(super) struct NewestRecords {
    keys: Vec<u8>,
    /// Each record that is in no run yet, with the place of its key in `keys`.
    records: Vec<(Range<usize>, KeyMeta)>,
    runs: Vec<Run>,
    /// The number of entries in `records` and `runs` that are not the newest of their key.
    superseded: usize,
}

impl NewestRecords {
    /// Adds the next record. `supersedes` is whether an earlier record has the same key. It is only a hint
    /// for when to merge, so a wrong value cannot change the result.
    pub(crate) fn push(&mut self, key: &[u8], meta: KeyMeta, supersedes: bool) {
        let start = self.keys.len();
        self.keys.extend_from_slice(key);
        self.records.push((start..self.keys.len(), meta));
        self.superseded += usize::from(supersedes);
        if self.records.len() < RUN_RECORDS_MAX && self.keys.len() < RUN_KEY_BYTES {
            return;
        }
        self.end_run();
        if self.superseded * SUPERSEDED_PART >= self.sorted_entries() {
            let mut merged = Run::default();
            for (key, meta) in Merge::of(std::mem::take(&mut self.runs)) {
                merged.push(&key, &meta);
            }
            self.runs.push(merged);
            self.superseded = 0;
        }
    }

    /// Returns the newest record of each key, in key order.
    pub(crate) fn finish(mut self) -> Merge {
        self.end_run();
        Merge::of(self.runs)
    }

    fn sorted_entries(&self) -> usize {
        self.runs.iter().map(Run::entries).sum()
    }

    fn key(&self, number: usize) -> &[u8] {
        &self.keys[self.records[number].0.clone()]
    }

    /// Moves the unsorted records into a new run.
    fn end_run(&mut self) {
        let mut run = Run::default();
        for number in self.newest_in_key_order() {
            run.push(self.key(number), &self.records[number].1);
        }
        self.superseded = self.superseded.saturating_sub(self.records.len() - run.entries());
        self.runs.push(run);
        self.records.clear();
        self.keys.clear();
    }

    /// Returns the numbers of the newest unsorted record of each key, in key order.
    ///
    /// It sorts by the first digit of each key, and then sorts each group with equal digits by the next
    /// digit. The digit is stored next to the record's number, so a comparison does not have to fetch the
    /// key.
    fn newest_in_key_order(&self) -> Vec<usize> {
        let mut order: Vec<(u64, usize)> = (0..self.records.len()).map(|number| (0, number)).collect();
        let mut newest = Vec::new();
        // A stack of the groups in `order` that remain to be sorted, with the lowest on top. Each has the
        // length of its keys' common prefix, or `None` if its keys are all equal.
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

/// Returns a number that sorts as the first [`DIGIT_BYTES`] of `rest` do. Its last byte is their count, plus
/// one if more follow, so that a key sorts before its extensions.
fn digit_of(rest: &[u8]) -> u64 {
    let (mut digit, count) = ([0; 8], rest.len().min(DIGIT_BYTES));
    digit[..count].copy_from_slice(&rest[..count]);
    digit[DIGIT_BYTES] = rest.len().min(DIGIT_BYTES + 1) as u8;
    u64::from_be_bytes(digit)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use bytes::Bytes;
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
                prop_assert!(2 * records.sorted_entries() <= 3 * model.len());
            }
            prop_assert_eq!(records.finish().collect::<Vec<_>>(), model.into_iter().collect::<Vec<_>>());
        }
    }
}
