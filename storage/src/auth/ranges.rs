//! [`Ranges`]: the keys that a role may read, or write, as sorted and disjoint intervals.

use super::Permission;

/// A half-open interval of keys.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Interval {
    start: Vec<u8>,
    /// `None`: all keys from `start` on.
    end: Option<Vec<u8>>,
}

/// Intervals that neither overlap nor touch, ordered by key.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Ranges(Vec<Interval>);

impl Ranges {
    /// Merges the ranges of `permissions`. Invalid ones, which old releases of etcd have stored, cover
    /// nothing.
    pub(crate) fn of<'a>(permissions: impl Iterator<Item = &'a Permission>) -> Self {
        let interval = |permission: &Permission| Interval {
            start: permission.key.clone(),
            end: match &permission.range_end[..] {
                [] => Some([&permission.key[..], &[0]].concat()),
                [0] => None,
                end => Some(end.to_vec()),
            },
        };
        Self::merged(permissions.filter(|held| held.is_valid()).map(interval).collect())
    }

    /// Returns the keys that are in any of `all`.
    pub(crate) fn union<'a>(all: impl Iterator<Item = &'a Self>) -> Self {
        Self::merged(all.flat_map(|ranges| &ranges.0).cloned().collect())
    }

    /// Returns the number of intervals.
    pub(crate) fn len(&self) -> usize {
        self.0.len()
    }

    /// Returns the bytes of memory that the intervals take.
    pub(crate) fn bytes(&self) -> usize {
        let keys = |interval: &Interval| interval.start.len() + interval.end.as_ref().map_or(0, Vec::len);
        self.0.capacity() * size_of::<Interval>() + self.0.iter().map(keys).sum::<usize>()
    }

    fn merged(mut intervals: Vec<Interval>) -> Self {
        intervals.sort_by(|one, other| one.start.cmp(&other.start));
        intervals.dedup_by(|next, kept| {
            let touches = kept.end.as_ref().is_none_or(|end| next.start <= *end);
            if touches {
                kept.end = kept.end.take().zip(next.end.take()).map(|(one, other)| one.max(other));
            }
            touches
        });
        intervals.shrink_to_fit();
        Self(intervals)
    }

    /// Returns the end of the interval that contains `key`, which is `Some(None)` if it has no end.
    pub(crate) fn end_from(&self, key: &[u8]) -> Option<Option<&[u8]>> {
        let after = self.0.partition_point(|interval| &interval.start[..] <= key);
        let end = self.0[..after].last()?.end.as_deref();
        end.is_none_or(|end| key < end).then_some(end)
    }
}
