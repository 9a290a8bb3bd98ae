//! [`Reads`]: a bounded sample of the keys that clients read.
//!
//! Each read draws a *rank*, which is at least `n` for one read in 2^`n`. The sample holds the reads whose
//! rank reaches its *level*, and each of them stands for 2^level reads. When the sample is full, the level
//! rises by one, and about half of its reads drop out. So few reads are counted exactly, and of many reads
//! most cost only one atomic increment and one comparison.
//!
//! A large response gets a bonus on its rank, and stands for correspondingly fewer reads. Otherwise a few
//! long lists, which can be most of a member's load, would be missed among many small gets.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU32, AtomicU64};

use bytes::Bytes;
use kelson_proto::etcdserverpb::request_op::Request;
use kelson_proto::etcdserverpb::{RangeRequest, TxnRequest};
use parking_lot::Mutex;
use prost::Message;

/// Most bytes that are kept of a key.
pub(crate) const KEY_BYTES_MAX: usize = 256;

/// Most reads in the sample. More would improve the estimates, and more reads would be decoded for it.
const READS_MAX: usize = 128;

/// Size from which a response is twice as likely to be sampled, and again with each doubling. Sending this
/// much costs about as much CPU time as a small get.
const BONUS_BYTES: u64 = 4096;

/// 2^64 divided by the golden ratio. Its multiples are spread evenly, so that clients that take turns are all
/// sampled.
const SPREAD: u64 = 0x9e37_79b9_7f4a_7c15;

/// A sampled write or read.
#[derive(Clone)]
pub(crate) struct KeySample {
    /// The beginning of its key. It is a copy, because a slice would keep the whole message alive.
    pub key: Arc<[u8]>,
    /// Number of writes or reads that it stands for.
    pub count: u64,
    /// Size of the records or responses that it stands for.
    pub bytes: u64,
}

impl KeySample {
    /// Copies up to [`KEY_BYTES_MAX`] of `key`.
    pub(crate) fn new(key: &[u8], count: u64, bytes: u64) -> Self {
        let key = key[..key.len().min(KEY_BYTES_MAX)].into();
        Self { key, count, bytes }
    }
}

/// The sample of one member, since it was last taken.
#[derive(Default)]
pub(super) struct Reads {
    offered: AtomicU64,
    /// It changes only while `kept` is locked.
    level: AtomicU32,
    kept: Mutex<Vec<Kept>>,
}

struct Kept {
    read: KeySample,
    /// It includes the bonus.
    rank: u32,
    bonus: u32,
}

impl Reads {
    /// Records that `bytes` were sent in response to the encoded Range `request`. `calls` is 0 for a later
    /// part of a response.
    pub(super) fn offer(&self, request: &Bytes, calls: u64, bytes: u64) {
        self.offer_range(calls, bytes, || {
            RangeRequest::decode(request.clone()).ok().map(|range| (range.key, range.range_end))
        });
    }

    /// Records that `bytes` were sent in response to the encoded read-only transaction `request`. It counts
    /// for one of its ranges, chosen at random, or for one of its comparisons if it has no range.
    pub(super) fn offer_txn(&self, request: &Bytes, bytes: u64) {
        self.offer_range(1, bytes, || {
            let txn = TxnRequest::decode(request.clone()).ok()?;
            let ranges = txn.success.into_iter().chain(txn.failure).filter_map(|op| match op.request? {
                Request::RequestRange(range) => Some((range.key, range.range_end)),
                _ => None,
            });
            let mut ranges: Vec<_> = ranges.collect();
            if ranges.is_empty() {
                ranges.extend(txn.compare.into_iter().map(|compare| (compare.key, compare.range_end)));
            }
            // The high bits decide the rank, so the middle ones choose the range.
            let random = (self.offered.load(Relaxed).wrapping_mul(SPREAD) >> 16) as u16;
            let chosen = usize::from(random).checked_rem(ranges.len())?;
            Some(ranges.swap_remove(chosen))
        });
    }

    /// `range` returns the key and the range end. It is called only if the read is sampled.
    fn offer_range(&self, calls: u64, bytes: u64, range: impl FnOnce() -> Option<(Bytes, Bytes)>) {
        let number = self.offered.fetch_add(1, Relaxed).wrapping_add(1);
        let bonus = (bytes / BONUS_BYTES).bit_width();
        let rank = number.wrapping_mul(SPREAD).leading_zeros() + bonus;
        if rank >= self.level.load(Relaxed)
            && let Some((key, range_end)) = range()
        {
            let read = KeySample::new(shared_prefix(&key, &range_end), calls, bytes);
            self.keep(Kept { read, rank, bonus });
        }
    }

    fn keep(&self, read: Kept) {
        let mut kept = self.kept.lock();
        // Another thread may have raised the level meanwhile.
        if read.rank >= self.level.load(Relaxed) {
            kept.push(read);
        }
        while kept.len() > READS_MAX {
            let level = self.level.fetch_add(1, Relaxed) + 1;
            kept.retain(|read| read.rank >= level);
        }
    }

    /// Returns the sample, and begins a new one.
    pub(super) fn take(&self) -> Vec<KeySample> {
        let mut kept = self.kept.lock();
        let level = self.level.swap(0, Relaxed);
        let estimate = |Kept { read, bonus, .. }| {
            let factor = 2_u64.saturating_pow(level.saturating_sub(bonus));
            KeySample {
                count: read.count.saturating_mul(factor),
                bytes: read.bytes.saturating_mul(factor),
                key: read.key,
            }
        };
        kept.drain(..).map(estimate).collect()
    }
}

/// Returns the longest prefix that all keys of a range share. So every page of a list counts for the prefix
/// that is listed.
fn shared_prefix<'a>(key: &'a [u8], range_end: &[u8]) -> &'a [u8] {
    let equal = key.iter().zip(range_end).take_while(|(one, other)| one == other).count();
    match (key.get(equal), &range_end[equal..]) {
        _ if range_end.is_empty() => key,
        _ if range_end == [0] => &[],
        (Some(byte), [end]) if byte.checked_add(1) == Some(*end) => &key[..=equal],
        _ => &key[..equal],
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn get(key: &'static str) -> Bytes {
        let request = RangeRequest { key: key.into(), ..RangeRequest::default() };
        request.encode_to_vec().into()
    }

    /// Returns the estimated calls and bytes of `key`.
    fn estimate(sample: &[KeySample], key: &str) -> (u64, u64) {
        let reads = sample.iter().filter(|read| *read.key == *key.as_bytes());
        reads.fold((0, 0), |(count, bytes), read| (count + read.count, bytes + read.bytes))
    }

    #[test]
    fn a_few_long_lists_are_counted_among_many_gets_and_few_reads_exactly() {
        let (reads, keys) = (Reads::default(), [get("a"), get("b"), get("list")]);
        for number in 0..100_000 {
            reads.offer(&keys[usize::from(number % 4 == 0)], 1, 100);
            if number % 25_000 == 0 {
                reads.offer(&keys[2], 1, 8 << 20);
            }
        }
        let sample = reads.take();
        assert!(sample.len() <= READS_MAX);
        assert_eq!(estimate(&sample, "list"), (4, 32 << 20));
        let [(a, _), (b, _)] = ["a", "b"].map(|key| estimate(&sample, key));
        assert!((60_000..90_000).contains(&a) && (15_000..35_000).contains(&b), "{a} {b}");

        (0..100).for_each(|_| reads.offer(&keys[0], 1, 100));
        assert_eq!(estimate(&reads.take(), "a"), (100, 10_000));
    }

    #[test]
    fn a_range_counts_for_the_prefix_that_its_keys_share() {
        for (key, range_end, expected) in [
            ("/pods/a", "", "/pods/a"),
            ("/pods/", "/pods0", "/pods/"),
            ("/pods/default/web\0", "/pods0", "/pods/"),
            ("/pods/a", "/pods/x", "/pods/"),
            ("/a", "/b/c", "/"),
            ("/a", "/a/c", "/a"),
            ("/pods/", "\0", ""),
            ("\0", "\0", ""),
        ] {
            let found = shared_prefix(key.as_bytes(), range_end.as_bytes());
            assert_eq!(found, expected.as_bytes(), "{key:?} {range_end:?}");
        }
    }
}
