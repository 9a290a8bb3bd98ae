//! [`DeletedKeys`]: the keys that a transaction has deleted so far.
//!
//! A transaction can have tens of thousands of deletions, and as many puts that must be checked against them.
//! Both operations here take logarithmic time, so that the whole check does not take quadratic time.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use crate::mvcc::range::Span;

/// A union of spans.
#[derive(Default)]
pub(super) struct DeletedKeys<'a> {
    keys: BTreeSet<&'a [u8]>,
    /// Disjoint intervals, from their first key to their exclusive end. `None` stands for no end.
    intervals: BTreeMap<&'a [u8], Option<&'a [u8]>>,
}

impl<'a> DeletedKeys<'a> {
    pub(super) fn add(&mut self, span: Span<'a>) {
        match span {
            Span::Key(key) => drop(self.keys.insert(key)),
            Span::From(start, Some(end)) if end <= start => {}
            Span::From(start, end) => self.add_interval(start, end),
        }
    }

    /// Adds an interval that is not empty, and absorbs those that overlap or touch it.
    fn add_interval(&mut self, mut start: &'a [u8], mut end: Option<&'a [u8]>) {
        while let Some((other_start, other_end)) = self.last_starting_by(end)
            && other_end.is_none_or(|other_end| start <= other_end)
        {
            self.intervals.remove(other_start);
            start = start.min(other_start);
            end = end.zip(other_end).map(|(one, other)| one.max(other));
        }
        self.intervals.insert(start, end);
    }

    pub(super) fn contains(&self, key: &[u8]) -> bool {
        let interval = self.last_starting_by(Some(key));
        self.keys.contains(key) || interval.is_some_and(|(start, end)| Span::From(start, end).contains(key))
    }

    /// Returns the last interval that starts at or before `limit`, or the last of all without a limit.
    fn last_starting_by(&self, limit: Option<&[u8]>) -> Option<(&'a [u8], Option<&'a [u8]>)> {
        let bounds = (Bound::Unbounded, limit.map_or(Bound::Unbounded, Bound::Included));
        let (start, end) = self.intervals.range::<[u8], _>(bounds).next_back()?;
        Some((start, *end))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn key() -> impl Strategy<Value = Vec<u8>> {
        prop::collection::vec(0..4_u8, 0..3)
    }

    proptest! {
        #[test]
        fn it_contains_exactly_the_keys_of_its_spans(
            deletions in prop::collection::vec((key(), key()), 0..8),
            keys in prop::collection::vec(key(), 16),
        ) {
            let (mut deleted, mut spans) = (DeletedKeys::default(), Vec::new());
            for (key, range_end) in &deletions {
                spans.push(Span::of(key, range_end));
                deleted.add(Span::of(key, range_end));
                for key in &keys {
                    prop_assert_eq!(deleted.contains(key), spans.iter().any(|span| span.contains(key)));
                }
            }
        }
    }
}
