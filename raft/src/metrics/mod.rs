//! The node's counters, gauges and histograms, which the server exports to Prometheus. No decision depends on
//! them.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;

mod apply;
mod compaction;

pub use apply::ApplyMetrics;
pub(crate) use apply::Tally;
pub use compaction::CompactionMetrics;

/// A monotonic counter.
#[derive(Debug, Default)]
pub struct Counter(AtomicU64);

impl Counter {
    /// Adds `amount`.
    pub fn add(&self, amount: u64) {
        self.0.fetch_add(amount, Ordering::Relaxed);
    }

    /// Returns the current value.
    pub fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

/// A value that can rise and fall.
#[derive(Debug, Default)]
pub struct Gauge(AtomicI64);

impl Gauge {
    /// Adds `amount` and returns the new value.
    pub fn add(&self, amount: i64) -> i64 {
        self.0.fetch_add(amount, Ordering::Relaxed) + amount
    }

    /// Returns the current value.
    pub fn get(&self) -> i64 {
        self.0.load(Ordering::Relaxed)
    }
}

/// A histogram of durations, with inclusive upper bounds.
#[derive(Debug)]
pub struct Histogram {
    bounds: Vec<Duration>,
    /// One per bound, and one for what is above all.
    counts: Vec<AtomicU64>,
    nanoseconds: AtomicU64,
}

impl Histogram {
    /// Creates `count` buckets whose bounds double from `first`. Source: Prometheus'
    /// `ExponentialBuckets(first, 2, count)`.
    pub fn doubling(first: Duration, count: u32) -> Self {
        Self::with_bounds((0..count).map(|doublings| first * (1 << doublings)).collect())
    }

    /// Creates buckets with these upper bounds, which must ascend.
    pub fn with_bounds(bounds: Vec<Duration>) -> Self {
        Self {
            counts: (0..=bounds.len()).map(|_| AtomicU64::new(0)).collect(),
            bounds,
            nanoseconds: AtomicU64::new(0),
        }
    }

    /// Records one observation of `length`.
    pub fn observe(&self, length: Duration) {
        self.observe_times(length, 1);
    }

    /// Records `times` observations of `length`.
    pub fn observe_times(&self, length: Duration, times: u64) {
        let bucket = self.bounds.partition_point(|bound| *bound < length);
        self.counts[bucket].fetch_add(times, Ordering::Relaxed);
        let nanoseconds = u64::try_from(length.as_nanos()).unwrap_or(u64::MAX);
        let nanoseconds = nanoseconds.saturating_mul(times);
        self.nanoseconds.fetch_add(nanoseconds, Ordering::Relaxed);
    }

    /// Returns each bound with the number of observations up to it, and the total number of observations.
    pub fn cumulative(&self) -> (Vec<(Duration, u64)>, u64) {
        let mut sum = 0;
        let mut upto = |count: &AtomicU64| {
            sum += count.load(Ordering::Relaxed);
            sum
        };
        let buckets = self.bounds.iter().zip(&self.counts);
        let buckets = buckets.map(|(bound, count)| (*bound, upto(count))).collect();
        let all = upto(&self.counts[self.bounds.len()]);
        (buckets, all)
    }

    /// Returns the sum of all observations.
    pub fn sum(&self) -> Duration {
        Duration::from_nanos(self.nanoseconds.load(Ordering::Relaxed))
    }
}

/// Bounds of durations of disk work. Source: etcd's `0.001 x 2^14` seconds.
fn disk_work() -> Histogram {
    Histogram::doubling(Duration::from_millis(1), 14)
}

/// Bounds of whole snapshot transfers. Source: etcd's `0.1 x 2^10` seconds.
fn transfers() -> Histogram {
    Histogram::doubling(Duration::from_millis(100), 10)
}

/// The metrics of one node.
#[derive(Debug)]
pub struct Metrics {
    /// Latency of WAL writes, without the fsync.
    pub wal_write: Histogram,
    /// Latency of WAL fsyncs, including the write before each.
    pub wal_fsync: Histogram,
    /// Latency of applying commands.
    pub apply: ApplyMetrics,
    /// Time to receive a snapshot, from its first byte until it is durable.
    pub database_save: Histogram,
    /// Time to finish a received snapshot: its remaining writes and the fsync.
    pub database_fsync: Histogram,
    /// Latency of database transactions.
    pub backend_commit: Histogram,
    /// Latency of durable database transactions, including their writes.
    pub checkpoint: Histogram,
    /// Physical compaction.
    pub compaction: CompactionMetrics,
    /// Number of proposals that timed out on this member.
    pub proposals_failed: Counter,
    /// Number of entries whose apply took longer than `warning_apply_duration`.
    pub slow_applies: Counter,
    /// Number of linearizable reads that timed out.
    pub read_indexes_failed: Counter,
    /// Number of read rounds that had no response after 500 ms.
    pub slow_read_indexes: Counter,
    /// Bytes of records written to the WAL.
    pub wal_bytes: Counter,
    /// Number of snapshots that this member is installing.
    pub snapshots_applying: Gauge,
    /// Number of learners and joining voters that this member has promoted as the leader.
    pub promotions: Counter,
    /// By reason, of which there is a fixed set.
    promotion_failures: Mutex<BTreeMap<&'static str, u64>>,
    /// By member id.
    peers: Mutex<BTreeMap<u64, Arc<PeerMetrics>>>,
}

impl Default for Metrics {
    fn default() -> Self {
        Self {
            wal_write: disk_work(),
            wal_fsync: disk_work(),
            apply: ApplyMetrics::default(),
            database_save: transfers(),
            database_fsync: disk_work(),
            backend_commit: disk_work(),
            checkpoint: disk_work(),
            compaction: CompactionMetrics::default(),
            proposals_failed: Counter::default(),
            slow_applies: Counter::default(),
            read_indexes_failed: Counter::default(),
            slow_read_indexes: Counter::default(),
            wal_bytes: Counter::default(),
            snapshots_applying: Gauge::default(),
            promotions: Counter::default(),
            promotion_failures: Mutex::default(),
            peers: Mutex::default(),
        }
    }
}

/// The metrics of the traffic with one peer.
#[derive(Debug)]
pub struct PeerMetrics {
    /// Bytes sent to the peer.
    pub sent_bytes: Counter,
    /// Bytes received from the peer.
    pub received_bytes: Counter,
    /// Number of truncated or corrupt frames from the peer.
    pub receive_failures: Counter,
    /// Number of failed attempts to connect to the peer, or to send it a heartbeat.
    pub send_failures: Counter,
    /// Number of heartbeats that were not sent for lack of a connection. `send_failures` includes them.
    pub heartbeat_failures: Counter,
    /// Round-trip time to the peer, measured by the state hash requests.
    pub round_trip: Histogram,
    /// Number of open outbound connections to the peer.
    pub links: Gauge,
    /// Number of times that the peer became unreachable.
    pub disconnections: Counter,
    /// Duration of the snapshot transfers that the peer completed.
    pub snapshots_sent: Histogram,
    /// Number of failed snapshot transfers to the peer.
    pub snapshot_failures: Counter,
    /// Number of snapshot transfers to the peer in flight.
    pub snapshots_on_the_way: Gauge,
    /// Duration of the completed snapshot transfers from the peer.
    pub snapshots_received: Histogram,
    /// Number of failed snapshot transfers from the peer.
    pub snapshot_receive_failures: Counter,
    /// Number of snapshot transfers from the peer in flight.
    pub snapshots_arriving: Gauge,
}

impl Default for PeerMetrics {
    fn default() -> Self {
        Self {
            sent_bytes: Counter::default(),
            received_bytes: Counter::default(),
            receive_failures: Counter::default(),
            send_failures: Counter::default(),
            heartbeat_failures: Counter::default(),
            // Source: etcd's `0.0001 x 2^16` seconds.
            round_trip: Histogram::doubling(Duration::from_micros(100), 16),
            links: Gauge::default(),
            disconnections: Counter::default(),
            snapshots_sent: transfers(),
            snapshot_failures: Counter::default(),
            snapshots_on_the_way: Gauge::default(),
            snapshots_received: transfers(),
            snapshot_receive_failures: Counter::default(),
            snapshots_arriving: Gauge::default(),
        }
    }
}

impl Metrics {
    /// Returns the metrics of peer `id`, which are created on first use.
    pub fn peer(&self, id: u64) -> Arc<PeerMetrics> {
        self.peers.lock().entry(id).or_default().clone()
    }

    /// Drops the metrics of a removed member.
    pub(crate) fn forget(&self, id: u64) {
        self.peers.lock().remove(&id);
    }

    /// Returns the number of promotions that this member has refused as the leader, by reason.
    pub fn promotion_failures(&self) -> BTreeMap<&'static str, u64> {
        self.promotion_failures.lock().clone()
    }

    /// Counts a refused promotion.
    pub(crate) fn promotion_failed(&self, reason: &'static str) {
        *self.promotion_failures.lock().entry(reason).or_default() += 1;
    }
}

/// Counts a connection in [`PeerMetrics::links`] until it is dropped.
#[derive(Debug)]
pub(crate) struct OpenConnection(Arc<PeerMetrics>);

impl OpenConnection {
    /// Counts a new connection to `peer`.
    pub(crate) fn new(peer: Arc<PeerMetrics>) -> Self {
        peer.links.add(1);
        Self(peer)
    }
}

impl Drop for OpenConnection {
    fn drop(&mut self) {
        self.0.links.add(-1);
    }
}

/// Counts an operation in a gauge until it is dropped.
#[derive(Debug)]
pub(crate) struct InFlight<'a>(&'a Gauge);

impl<'a> InFlight<'a> {
    /// Increments `gauge`.
    pub(crate) fn new(gauge: &'a Gauge) -> Self {
        gauge.add(1);
        Self(gauge)
    }
}

impl Drop for InFlight<'_> {
    fn drop(&mut self) {
        self.0.add(-1);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bound_belongs_to_its_bucket_and_buckets_add_up() {
        let histogram = Histogram::doubling(Duration::from_millis(1), 3);
        for milliseconds in [1, 2, 3, 4, 5] {
            histogram.observe(Duration::from_millis(milliseconds));
        }
        let (buckets, all) = histogram.cumulative();
        let counts: Vec<u64> = buckets.iter().map(|(_, count)| *count).collect();
        assert_eq!((counts, all), (vec![1, 2, 4], 5));
        assert_eq!(histogram.sum(), Duration::from_millis(15));
    }

    #[test]
    fn a_connection_counts_until_it_is_dropped() {
        let peer = Arc::new(PeerMetrics::default());
        let [first, second] = [(); 2].map(|()| OpenConnection::new(peer.clone()));
        drop(first);
        assert_eq!(peer.links.get(), 1);
        drop(second);
        assert_eq!(peer.links.get(), 0);
    }
}
