//! [`Record`]: the latencies and errors of a run, by kind of request and over time.

use std::convert::Infallible;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;
use tonic::Status;

use super::watching::Watchers;
use crate::cluster::gauge::{Footprint, Gauge};
use crate::stats::latency::Summary;

/// Rows of the timeline in a run of the planned length.
const TIMELINE_ROWS: u32 = 30;

/// Most errors that are printed one by one.
const ERRORS_SHOWN_MAX: u64 = 20;

/// A kind of request; in the order of [`NAMES`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    Lease,
    Node,
    Pod,
    Event,
    Get,
    Probe,
    Compaction,
}

const NAMES: [&str; 7] = [
    "node lease renewals",
    "node status",
    "pod writes",
    "events",
    "gets",
    "probes of the revision",
    "compactions",
];

/// The results so far.
pub struct Record {
    start: Instant,
    summaries: Mutex<Summaries>,
}

#[derive(Default)]
struct Summaries {
    by_kind: [Summary; NAMES.len()],
    /// All requests, with the time at which each was due.
    all: Summary,
    /// The requests that have ended since the timeline's last row.
    recent: Summary,
}

impl Record {
    /// Returns an empty record of a run that begins at `start`.
    pub fn new(start: Instant) -> Self {
        Self { start, summaries: Mutex::default() }
    }

    /// Returns the number of requests that have failed.
    pub fn errors(&self) -> u64 {
        self.summaries.lock().all.errors
    }

    /// Records the result of a request that was due at `due`, and has just ended.
    pub fn note(&self, kind: Kind, due: Instant, result: Result<(), Status>) {
        let summaries = &mut *self.summaries.lock();
        let of_kind = &mut summaries.by_kind[kind as usize];
        let latency = due.elapsed();
        match result {
            Ok(()) => {
                of_kind.took(latency);
                summaries.recent.took(latency);
                summaries.all.took_from(due - self.start, latency);
            }
            Err(status) => {
                if summaries.all.errors < ERRORS_SHOWN_MAX {
                    let (name, at) = (NAMES[kind as usize], due - self.start);
                    println!("{name}, due at {at:.1?}, failed after {latency:.1?}: {status}");
                }
                for summary in [of_kind, &mut summaries.recent, &mut summaries.all] {
                    summary.errors += 1;
                }
            }
        }
    }

    /// Prints the recent latencies and the largest footprint of a running member at regular intervals.
    pub async fn print_timeline(
        &self,
        name: &str,
        gauges: &[Gauge],
        watchers: &Watchers,
        planned: Duration,
    ) -> Infallible {
        println!(
            "\n| {name} | requests | p99 | longest | errors | watch delay | RSS, MiB | descriptors | files | data, MiB | WAL, MiB |\n{}|",
            "|---".repeat(11)
        );
        let mut due = self.start;
        loop {
            due += (planned / TIMELINE_ROWS).max(Duration::from_secs(1));
            tokio::time::sleep_until(due).await;
            let recent = std::mem::take(&mut self.summaries.lock().recent);
            let mut most = Footprint::default();
            for gauge in gauges {
                // A member that is down or starting is left out.
                if let Ok(Ok(footprint)) =
                    tokio::time::timeout(Duration::from_secs(1), gauge.footprint()).await
                {
                    most = most.max(footprint);
                }
            }
            println!(
                "| {:.0?} | {} | {:.1?} | {:.1?} | {} | {:.1?} | {} | {} | {} | {} | {} |",
                due - self.start,
                recent.count(),
                recent.quantile(0.99),
                recent.quantile(1.0),
                recent.errors,
                watchers.take_delay(),
                most.resident_bytes >> 20,
                most.descriptors,
                most.files,
                most.data_bytes >> 20,
                most.wal_bytes >> 20,
            );
        }
    }

    /// Prints a row for each kind of request, for all writes and for the `watched` events, and then the worst
    /// moments.
    pub fn print_table(&self, name: &str, watched: &Summary, duration: Duration) {
        let summaries = self.summaries.lock();
        let mut writes = Summary::default();
        for summary in &summaries.by_kind[..Kind::Get as usize] {
            writes.add(summary);
        }
        println!(
            "\n| {name} | requests | per s | p50 | p99 | p99.9 | longest | errors |\n{}|",
            "|---".repeat(8)
        );
        let kinds = NAMES.into_iter().zip(&summaries.by_kind);
        for (what, summary) in kinds.chain([("all writes", &writes), ("watch events", watched)]) {
            println!(
                "| {what} | {} | {:.0} | {:.2?} | {:.2?} | {:.2?} | {:.2?} | {} |",
                summary.count(),
                summary.count() as f64 / duration.as_secs_f64(),
                summary.quantile(0.5),
                summary.quantile(0.99),
                summary.quantile(0.999),
                summary.quantile(1.0),
                summary.errors
            );
        }
        let mut slowest = summaries.all.slowest(usize::MAX);
        let mut shown: Vec<Duration> = Vec::new();
        // One stall delays the requests of several seconds.
        slowest.retain(|(due, _)| {
            let is_new = shown.len() < 8 && shown.iter().all(|other| other.abs_diff(*due).as_secs() >= 3);
            shown.extend(is_new.then_some(*due));
            is_new
        });
        let slowest: Vec<_> = slowest.iter().map(|(due, took)| format!("{took:.0?} at {due:.1?}")).collect();
        println!("\n{name}: the longest waits were {}", slowest.join(", "));
    }
}
