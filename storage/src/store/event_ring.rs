//! [`EventRing`]: a buffer of the newest events, encoded once and shared by all synced watchers.

use std::collections::VecDeque;
use std::sync::Arc;

use parking_lot::Mutex;

use super::outcome::EventBatch;

/// A queue of the newest revisions, bounded in bytes. Apply never waits for a watcher: one that needs evicted
/// events reads them from history.
pub struct EventRing {
    inner: Mutex<Inner>,
    bytes_max: usize,
}

struct Inner {
    batches: VecDeque<Arc<EventBatch>>,
    bytes: usize,
    began_at: Option<u64>,
    /// The number of newest batches that fit into half of the ring (at least one), and their size in bytes.
    /// They are updated on each push rather than computed on demand, because every health report to a peer
    /// calls [`EventRing::oldest_lasting`].
    lasting: usize,
    lasting_bytes: usize,
}

impl Inner {
    /// Returns the oldest of the `lasting` batches.
    fn oldest_lasting(&self) -> Option<&EventBatch> {
        self.batches.get(self.batches.len() - self.lasting).map(Arc::as_ref)
    }
}

/// The result of [`EventRing::read_from`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RingRead {
    /// All batches from the requested revision on; empty if there are none yet.
    Batches(Vec<Arc<EventBatch>>),
    /// The requested revision is older than the ring's content; the caller must read history.
    Behind,
}

impl EventRing {
    /// Creates an empty ring of at most `bytes_max` bytes. The newest batch is kept even if it is larger.
    pub fn new(bytes_max: usize) -> Self {
        Self {
            inner: Mutex::new(Inner {
                batches: VecDeque::new(),
                bytes: 0,
                began_at: None,
                lasting: 0,
                lasting_bytes: 0,
            }),
            bytes_max,
        }
    }

    /// Appends the next revision and evicts the oldest as needed. Only apply calls this, in revision order.
    pub fn push(&self, batch: Arc<EventBatch>) {
        let mut inner = self.inner.lock();
        if let Some(last) = inner.batches.back() {
            assert_eq!(batch.revision, last.revision + 1, "events out of order in the ring");
        }
        inner.began_at.get_or_insert(batch.revision);
        let bytes = batch_bytes(&batch);
        inner.batches.push_back(batch);
        inner.bytes += bytes;
        inner.lasting += 1;
        inner.lasting_bytes += bytes;
        while inner.lasting_bytes > self.bytes_max / 2 && inner.lasting > 1 {
            inner.lasting_bytes -= inner.oldest_lasting().map_or(0, batch_bytes);
            inner.lasting -= 1;
        }
        while inner.bytes > self.bytes_max && inner.batches.len() > 1 {
            if let Some(dropped) = inner.batches.pop_front() {
                inner.bytes -= batch_bytes(&dropped);
                let events = dropped.events.len();
                crate::sys::discard::discard(dropped, events);
            }
        }
    }

    /// Discards all events after a snapshot has replaced the store, so that watchers fall back to history.
    pub fn clear(&self) {
        let mut inner = self.inner.lock();
        inner.batches.clear();
        inner.bytes = 0;
        (inner.began_at, inner.lasting, inner.lasting_bytes) = (None, 0, 0);
    }

    /// Returns the oldest revision that the ring holds; `None` if it is empty.
    pub fn oldest(&self) -> Option<u64> {
        self.inner.lock().batches.front().map(|batch| batch.revision)
    }

    /// Returns the oldest revision that is not about to be evicted: it will still be in the ring after new
    /// events have filled another half of the capacity. The newest revision always qualifies, whatever its
    /// size. Returns `None` if the ring is empty.
    pub fn oldest_lasting(&self) -> Option<u64> {
        self.inner.lock().oldest_lasting().map(|batch| batch.revision)
    }

    /// Returns the first revision that was pushed since the ring was created or cleared; `None` if it is
    /// empty.
    pub fn began_at(&self) -> Option<u64> {
        self.inner.lock().began_at
    }

    /// Returns the events of `revision`, if the ring holds them.
    pub fn get(&self, revision: u64) -> Option<Arc<EventBatch>> {
        let inner = self.inner.lock();
        let at = revision.checked_sub(inner.batches.front()?.revision)?;
        inner.batches.get(usize::try_from(at).ok()?).cloned()
    }

    /// Returns all batches from revision `from` (inclusive) on. `present` is the store's revision as the
    /// caller knows it; if the ring is empty, it distinguishes "nothing new" from [`RingRead::Behind`].
    pub fn read_from(&self, from: u64, present: u64) -> RingRead {
        let inner = self.inner.lock();
        let Some(first) = inner.batches.front().map(|batch| batch.revision) else {
            return if from > present { RingRead::Batches(Vec::new()) } else { RingRead::Behind };
        };
        if from < first {
            return RingRead::Behind;
        }
        let skip = usize::try_from(from - first).unwrap_or(usize::MAX);
        RingRead::Batches(inner.batches.iter().skip(skip).cloned().collect())
    }
}

fn batch_bytes(batch: &EventBatch) -> usize {
    const OVERHEAD_BYTES: usize = 64;
    batch.events.iter().map(|event| event.kv.len() + OVERHEAD_BYTES).sum::<usize>() + OVERHEAD_BYTES
}

#[cfg(test)]
mod tests {
    use super::*;

    fn batch(revision: u64) -> Arc<EventBatch> {
        Arc::new(EventBatch { revision, events: Vec::new() })
    }

    #[test]
    fn the_lasting_revisions_are_the_newest_that_fit_into_half_of_the_ring() {
        // An empty batch counts as 64 bytes.
        for (bytes_max, lasting) in [(64 * 6, 3), (64 * 5, 2), (64, 1)] {
            let ring = EventRing::new(bytes_max);
            for _ in 0..2 {
                assert_eq!(ring.oldest_lasting(), None);
                for revision in 10..30 {
                    ring.push(batch(revision));
                    assert_eq!(ring.oldest_lasting(), Some((revision + 1 - lasting).max(10)));
                }
                ring.clear();
            }
        }
    }

    #[test]
    fn reader_gets_everything_from_its_position_or_learns_that_it_is_behind() {
        let ring = EventRing::new(64 * 3);
        assert_eq!(ring.read_from(2, 1), RingRead::Batches(vec![]));
        assert_eq!(ring.read_from(2, 5), RingRead::Behind);
        for revision in 2..=6 {
            ring.push(batch(revision));
        }
        assert_eq!(ring.read_from(3, 6), RingRead::Behind);
        assert_eq!(ring.read_from(5, 6), RingRead::Batches(vec![batch(5), batch(6)]));
        assert_eq!(ring.read_from(7, 6), RingRead::Batches(vec![]));
        assert_eq!(ring.oldest(), Some(4));
        assert_eq!([3, 5, 7].map(|at| ring.get(at)), [None, Some(batch(5)), None]);
        ring.clear();
        assert_eq!(ring.read_from(5, 6), RingRead::Behind);
    }
}
