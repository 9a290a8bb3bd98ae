//! [`History`]: the recent request rates, latencies and written keys. A task samples them whether or not a
//! page is open, so that a page shows what happened before it was opened.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use super::report::{Point, millis};
use super::writes::{self, Write};
use crate::api::activity::Counts;
use crate::api::services::ServiceContext;
use crate::base::clock::wall_time;

/// Time between two samples.
const INTERVAL: Duration = Duration::from_secs(2);
/// Number of points in the charts: 10 minutes. Each adds about 160 bytes to a report.
const POINTS_MAX: usize = 300;
/// Number of intervals whose written keys are kept: 1 minute.
const WRITE_INTERVALS_MAX: usize = 30;

/// The samples of one member, oldest first.
pub(super) struct History {
    /// When the member began to serve clients.
    pub began: Instant,
    points: Mutex<VecDeque<Point>>,
    /// The length of each interval, and its sample.
    writes: Mutex<VecDeque<(Duration, Vec<Write>)>>,
}

impl History {
    /// Creates an empty history that begins now.
    pub(crate) fn new() -> Self {
        Self {
            began: Instant::now(),
            points: Mutex::default(),
            writes: Mutex::default(),
        }
    }

    /// Returns the future that takes samples until it is dropped. Writes count from this call on.
    pub(crate) fn sample(self: Arc<Self>, context: Arc<ServiceContext>) -> impl Future<Output = ()> {
        let (mut since, mut revision) = (Instant::now(), context.reader().revision());
        async move {
            loop {
                tokio::time::sleep(INTERVAL).await;
                let length = std::mem::replace(&mut since, Instant::now()).elapsed();
                let counts = context.shared.activity.take_counts();
                push(&self.points, POINTS_MAX, point(&counts, length));
                let after = std::mem::replace(&mut revision, context.reader().revision());
                let sample = writes::sample(&context.reader().event_ring(), after, revision);
                push(&self.writes, WRITE_INTERVALS_MAX, (length, sample));
            }
        }
    }

    /// Returns the points of the charts.
    pub(crate) fn points(&self) -> Vec<Point> {
        self.points.lock().iter().cloned().collect()
    }

    /// Returns the time that the samples of written keys cover, and those samples.
    pub(crate) fn writes(&self) -> (Duration, Vec<Write>) {
        let intervals = self.writes.lock();
        let samples = intervals.iter().flat_map(|(_, sample)| sample).cloned();
        (
            intervals.iter().map(|(length, _)| *length).sum(),
            samples.collect(),
        )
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
