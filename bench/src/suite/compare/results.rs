//! The measurements of a comparison. The field names are the keys of `report.json`.

use serde::Serialize;

use crate::calibration::Calibration;
use crate::calibration::disk::DiskTail;
use crate::calibration::host_stalls::LongestStalls;
use crate::cluster::disk_io::DiskIo;
use crate::cluster::usage::ThreadShares;
use crate::stats::ratio::middle;
use crate::suite::growth::Growth;

/// One run of one load. Times in microseconds.
#[derive(Clone, Debug, Serialize)]
pub struct Figures {
    /// Requests answered per second.
    pub rate: f64,
    /// Latency of half of the requests, at most.
    pub p50_us: u64,
    /// Of 99 in a hundred.
    pub p99_us: u64,
    /// Of 999 in a thousand.
    pub p999_us: u64,
    /// Of all.
    pub slowest_us: u64,
    /// Processor time of all members for each request.
    pub cpu_us: f64,
    /// That of the generator.
    pub generator_cpu_us: f64,
    /// Bytes written to the disk for each request, where there is one.
    pub disk_bytes: Option<f64>,
    /// What the emulated volumes of all members did during the row; not known where a member was killed.
    pub volumes: Option<DiskIo>,
    /// Most memory that any member had resident during the row.
    pub peak_resident_mib: u64,
    /// How much of that came during this row.
    pub grown_mib: u64,
    /// The same in bytes for each request.
    pub grown_bytes_each: f64,
    /// What the files of all members took afterwards; not known where a member was killed.
    pub files_mib: u64,
    /// How many times what it has in use a member's database took of the disk then, at most.
    pub database_over_used: f64,
    /// How many times what it was just before and after, or in turns with this, without what the row adds:
    /// p99; beside a compaction that of the middle second.
    pub p99_over_calm: Option<f64>,
    /// The same where other members have what the row adds, who have only the machine in common with these.
    pub p99_over_calm_beside_others: Option<f64>,
    /// As `p99_over_calm`, of the puts of a row whose latencies are those of events.
    pub put_p99_over_calm: Option<f64>,
    /// As `p99_over_calm_beside_others`, of those puts.
    pub put_p99_over_calm_beside_others: Option<f64>,
    /// What the disk did meanwhile to somebody who only syncs, where the slowest requests count.
    pub disk_meanwhile: Option<DiskTail>,
    /// The same in as long a time afterwards, when the members rested.
    pub disk_at_rest: Option<DiskTail>,
    /// How long the host held up a probe beside the load, in the rows of the ordinary day.
    pub host_meanwhile: Option<LongestStalls>,
    /// Events a second that a watcher was told who caught up meanwhile.
    pub caught_up_rate: Option<f64>,
    /// How the leader's CPU time was divided among its threads, in the rows that set a number of workers.
    pub thread_shares: Option<ThreadShares>,
    /// Requests that failed.
    pub errors: u64,
    /// Of a hundred parts of the machine's processor time, those that its host gave to other machines
    /// meanwhile.
    pub percent_stolen: f64,
}

/// All runs of one load.
#[derive(Clone, Debug, Serialize)]
pub struct RowReport {
    /// Which.
    pub name: &'static str,
    /// With its settings.
    pub load: String,
    /// Of each pair, what A and B did.
    pub pairs: Vec<[Option<Figures>; 2]>,
}

/// The whole comparison.
#[derive(Clone, Debug, Serialize)]
pub struct Report {
    /// The server that is judged: name and version.
    pub a: String,
    /// The one it is held against.
    pub b: String,
    /// Runs of each.
    pub pairs: usize,
    /// Time each load was measured for.
    pub seconds: u64,
    /// The emulated volume of each member, if any.
    pub volume: Option<String>,
    /// What the machine can do.
    pub calibration: Calibration,
    /// Load by load.
    pub rows: Vec<RowReport>,
    /// How the servers changed as they filled up, if that was measured.
    pub growth: Vec<Growth>,
    /// Runs of rows that failed, and why.
    pub failures: Vec<String>,
}

impl Report {
    /// An error if rows failed.
    pub fn all_measured(&self) -> anyhow::Result<()> {
        anyhow::ensure!(self.failures.is_empty(), "{} rows failed", self.failures.len());
        Ok(())
    }
}

impl RowReport {
    /// A row without runs.
    pub fn new(name: &'static str, load: &str) -> Self {
        Self { name, load: load.to_owned(), pairs: Vec::new() }
    }

    /// Side 0 is A, 1 is B.
    pub fn add(&mut self, pair: usize, side: usize, figures: Figures) {
        while self.pairs.len() <= pair {
            self.pairs.push([None, None]);
        }
        self.pairs[pair][side] = Some(figures);
    }

    /// The median over one side's runs.
    pub fn median(&self, side: usize, of: impl Fn(&Figures) -> f64) -> Option<f64> {
        let values = self.pairs.iter().filter_map(|pair| pair[side].as_ref()).map(of);
        Spread::of(values.collect()).map(|spread| spread.median)
    }

    /// Returns the median of each count of one side's volumes.
    pub(super) fn volumes(&self, side: usize) -> Option<DiskIo> {
        let runs = || self.pairs.iter().filter_map(|pair| pair[side].as_ref()?.volumes);
        let median =
            |of: fn(DiskIo) -> u64| Some(Spread::of(runs().map(|io| of(io) as f64).collect())?.median as u64);
        Some(DiskIo {
            reads: median(|io| io.reads)?,
            read_bytes: median(|io| io.read_bytes)?,
            writes: median(|io| io.writes)?,
            written_bytes: median(|io| io.written_bytes)?,
        })
    }

    /// A's figure as a share of B's, over the pairs.
    pub(super) fn ratio(&self, of: impl Fn(&Figures) -> f64) -> Option<Spread> {
        let ratios = self.pairs.iter().filter_map(|pair| match pair {
            [Some(a), Some(b)] => Some(of(a) / of(b)).filter(|ratio| ratio.is_finite()),
            _ => None,
        });
        Spread::of(ratios.collect())
    }
}

/// Median, least and most.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct Spread {
    pub(super) median: f64,
    pub(super) least: f64,
    pub(super) most: f64,
}

impl Spread {
    fn of(mut values: Vec<f64>) -> Option<Self> {
        values.sort_by(f64::total_cmp);
        let (least, most) = (*values.first()?, *values.last()?);
        Some(Self { median: middle(&values), least, most })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn figures(rate: f64) -> Figures {
        Figures {
            rate,
            p50_us: 100,
            p99_us: 200,
            p999_us: 300,
            slowest_us: 400,
            cpu_us: 10.0,
            generator_cpu_us: 5.0,
            disk_bytes: None,
            volumes: None,
            peak_resident_mib: 50,
            grown_mib: 5,
            grown_bytes_each: 50.0,
            files_mib: 100,
            database_over_used: 1.0,
            p99_over_calm: None,
            p99_over_calm_beside_others: None,
            put_p99_over_calm: None,
            put_p99_over_calm_beside_others: None,
            disk_meanwhile: None,
            disk_at_rest: None,
            host_meanwhile: None,
            caught_up_rate: None,
            thread_shares: None,
            errors: 0,
            percent_stolen: 0.0,
        }
    }

    /// The median of the ratios, not the ratio of the medians: pairs met the same machine, sides did not.
    #[test]
    fn a_ratio_is_taken_within_each_pair() {
        let mut row = RowReport::new("row", "load");
        for (pair, (a, b)) in [(10.0, 1.0), (100.0, 50.0), (30.0, 10.0)].into_iter().enumerate() {
            row.add(pair, 1, figures(b));
            row.add(pair, 0, figures(a));
        }
        // A run without its partner counts for nothing.
        row.add(3, 0, figures(1e9));
        let spread = row.ratio(|figures| figures.rate).unwrap();
        assert_eq!(spread, Spread { median: 3.0, least: 2.0, most: 10.0 });
        assert_eq!(row.median(1, |figures| figures.rate), Some(10.0));
        assert_eq!(Spread::of(vec![1.0, 2.0]).unwrap().median, 1.5);
        assert_eq!(Spread::of(Vec::new()), None);
    }
}
