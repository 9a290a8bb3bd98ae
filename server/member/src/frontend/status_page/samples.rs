//! Estimates which prefixes are written and read most, from samples of the keys.
//!
//! Writes are a stratified sample of the event ring. Apply does nothing for it, and it covers the writes
//! through all members. Reads are sampled by [`crate::api::activity`], and cover only this member's.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};

use kelson_storage::mvcc::index::prefixes::{Usage, child_of};
use kelson_storage::store::event_ring::EventRing;

use crate::api::activity::{KEY_BYTES_MAX, KeySample};

/// Most revisions in the sample of one interval. Up to this many, every revision is in it.
const REVISIONS_MAX: u64 = 32;
/// Most events in the sample of one revision.
const EVENTS_MAX: u64 = 2;

/// Samples the revisions above `after`, up to and including `last`. If the ring has evicted some of them, the
/// rest stand for those too.
pub(super) fn writes(ring: &EventRing, after: u64, last: u64) -> Vec<KeySample> {
    let first = ring.oldest().unwrap_or(u64::MAX).max(after + 1);
    if first > last {
        return Vec::new();
    }
    let (all, held) = (last - after, last - first + 1);
    let mut writes = Vec::new();
    for (at, revisions) in strata(held, REVISIONS_MAX, last) {
        let Some(batch) = ring.get(first + at) else {
            continue;
        };
        for (at, events) in strata(batch.events.len() as u64, EVENTS_MAX, batch.revision) {
            let event = &batch.events[at as usize];
            let count = (revisions * events).saturating_mul(all) / held;
            let bytes = count.saturating_mul(event.kv.len() as u64);
            writes.push(KeySample::new(&event.key, count, bytes));
        }
    }
    writes
}

/// Divides `0..len` into at most `parts_max` parts, and returns one position in each with the part's length.
/// The position is pseudorandom, because a fixed stride would see only one of several writers that alternate.
fn strata(len: u64, parts_max: u64, seed: u64) -> impl Iterator<Item = (u64, u64)> {
    let parts = len.min(parts_max);
    (0..parts).map(move |part| {
        let (start, end) = (part * len / parts, (part + 1) * len / parts);
        let mut hasher = DefaultHasher::new();
        (seed, part).hash(&mut hasher);
        (start + hasher.finish() % (end - start), end - start)
    })
}

/// Returns the estimated writes or reads below `prefix`, and those of each of its children.
pub(super) fn usage(samples: &[KeySample], prefix: &[u8]) -> (Usage, Vec<Usage>) {
    let add = |usage: &mut Usage, sample: &KeySample| {
        usage.count = usage.count.saturating_add(sample.count);
        usage.bytes = usage.bytes.saturating_add(sample.bytes);
    };
    let (mut total, mut children) = (Usage::default(), BTreeMap::new());
    for sample in samples.iter().filter(|sample| sample.key.starts_with(prefix)) {
        let (name, is_prefix) = child_of(prefix.len(), &sample.key);
        let child = children.entry(name).or_insert_with(|| Usage {
            name: name.to_vec(),
            is_prefix: is_prefix || name.len() == KEY_BYTES_MAX,
            ..Usage::default()
        });
        add(child, sample);
        add(&mut total, sample);
    }
    (total, children.into_values().collect())
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use kelson_storage::revision::Revision;
    use kelson_storage::store::outcome::{Event, EventBatch, EventKind};

    use super::*;

    /// Returns a ring in which every fourth revision up to `last` writes below `/b/`, and the others below
    /// `/a/`.
    fn ring(bytes_max: usize, last: u64) -> EventRing {
        let ring = EventRing::new(bytes_max);
        for revision in 1..=last {
            let event = Event {
                kind: EventKind::Put,
                revision: Revision::new(revision, 0),
                key: format!("/{}/{revision}", if revision % 4 == 0 { "b" } else { "a" }).into(),
                kv: vec![0; 10].into(),
                previous: None,
            };
            ring.push(Arc::new(EventBatch { revision, events: vec![event] }));
        }
        ring
    }

    #[test]
    fn few_writes_are_counted_exactly() {
        let ring = ring(usize::MAX, 24);
        let (_, children) = usage(&writes(&ring, 4, 24), b"");
        let counts: Vec<_> =
            children.iter().map(|child| (&child.name[..], child.count, child.bytes)).collect();
        assert_eq!(counts, [(&b"/a/"[..], 15, 150), (b"/b/", 5, 50)]);
        assert!(writes(&ring, 24, 24).is_empty());
    }

    #[test]
    fn a_bounded_sample_estimates_periodic_writers() {
        let ring = ring(usize::MAX, 30 * 128);
        let sample: Vec<_> = (0..30).flat_map(|at| writes(&ring, at * 128, at * 128 + 128)).collect();
        let (total, children) = usage(&sample, b"");
        assert_eq!((sample.len(), total.count), (30 * 32, 30 * 128));
        assert!((720..1200).contains(&children[1].count), "{children:?}");
    }

    #[test]
    fn evicted_revisions_count_towards_the_total() {
        let ring = ring(138 * 100, 10_000);
        assert_eq!(usage(&writes(&ring, 0, 10_000), b"").0.count, 10_000);
    }
}
