//! [`History`]: the recent request rates, latencies, and written and read keys. A task samples them whether
//! or not a page is open, so that a page shows what happened before it was opened.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use kelson_shared::base::clock::wall_time;
use kelson_shared::status::report::{Point, millis};
use parking_lot::Mutex;
use tokio::time::Instant;

use super::samples;
use crate::api::activity::{Counts, KeySample};
use crate::api::services::Member;

/// Time between two samples.
const INTERVAL: Duration = Duration::from_secs(2);
/// Number of points in the charts: 10 minutes. Each adds about 160 bytes to a report.
const POINTS_MAX: usize = 300;
/// Number of intervals whose keys are kept: 1 minute.
const KEY_INTERVALS_MAX: usize = 30;

/// The keys that were written and read in a time of `length`.
#[derive(Default)]
pub(super) struct Keys {
    pub length: Duration,
    pub writes: Vec<KeySample>,
    pub reads: Vec<KeySample>,
}

/// The samples of one member, oldest first.
pub(super) struct History {
    /// When the member began to serve clients.
    pub began: Instant,
    points: Mutex<VecDeque<Point>>,
    keys: Mutex<VecDeque<Keys>>,
}

impl History {
    /// Creates an empty history that begins now.
    pub(crate) fn new() -> Self {
        Self { began: Instant::now(), points: Mutex::default(), keys: Mutex::default() }
    }

    /// Returns the future that takes samples until it is dropped. Writes count from this call on.
    pub(crate) fn sample(self: Arc<Self>, member: Arc<Member>) -> impl Future<Output = ()> {
        let (mut since, mut revision) = (Instant::now(), member.reader().revision());
        async move {
            loop {
                tokio::time::sleep(INTERVAL).await;
                let length = std::mem::replace(&mut since, Instant::now()).elapsed();
                let counts = member.activity.take_counts();
                push(&self.points, POINTS_MAX, point(&counts, length));
                let after = std::mem::replace(&mut revision, member.reader().revision());
                let keys = Keys {
                    length,
                    writes: samples::writes(&member.reader().event_ring(), after, revision),
                    reads: member.activity.take_reads(),
                };
                push(&self.keys, KEY_INTERVALS_MAX, keys);
            }
        }
    }

    /// Returns the points of the charts.
    pub(crate) fn points(&self) -> Vec<Point> {
        self.points.lock().iter().cloned().collect()
    }

    /// Returns the keys of all intervals that are kept.
    pub(crate) fn keys(&self) -> Keys {
        let mut all = Keys::default();
        for interval in self.keys.lock().iter() {
            all.length += interval.length;
            all.writes.extend_from_slice(&interval.writes);
            all.reads.extend_from_slice(&interval.reads);
        }
        all
    }
}

fn push<T>(queue: &Mutex<VecDeque<T>>, len_max: usize, item: T) {
    let mut queue = queue.lock();
    if queue.len() == len_max {
        queue.pop_front();
    }
    queue.push_back(item);
}

fn point(counts: &Counts, length: Duration) -> Point {
    let rate = |count: u64| (count as f64 / length.as_secs_f64() * 10.0).round() / 10.0;
    Point {
        time_ms: millis(wall_time()),
        reads: rate(counts.reads.count()),
        writes: rate(counts.writes.count()),
        others: rate(counts.others),
        failures: rate(counts.failures),
        read_p50_us: counts.reads.percentile_micros(50),
        read_p99_us: counts.reads.percentile_micros(99),
        write_p50_us: counts.writes.percentile_micros(50),
        write_p99_us: counts.writes.percentile_micros(99),
    }
}
