//! The output of `waits`: a Markdown table that is printed row by row, and a summary.

use std::time::Duration;

use anyhow::ensure;

use super::verdict::{Times, Verdict};
use crate::cluster::disk_io::DiskIo;
use crate::cluster::volume::spec::VolumeSpec;

/// The rows that have been printed so far.
pub(super) struct Report {
    rows: usize,
    /// The rows in which Kelson took no longer than etcd.
    no_slower: usize,
    /// One line for each row that failed or had an error.
    failures: Vec<String>,
}

impl Report {
    /// Prints the head of the table.
    pub(super) fn begin(volume: Option<VolumeSpec>) -> Self {
        let (mut titles, mut alignments) = ("", "");
        if let Some(volume) = volume {
            println!("Each member is on {volume}.\n");
            (titles, alignments) = (" Kelson's volumes | etcd's volumes |", "---|---|");
        }
        println!("| row | Kelson | etcd | ratio | verdict |{titles}\n|---|--:|--:|--:|---|{alignments}");
        Self { rows: 0, no_slower: 0, failures: Vec::new() }
    }

    /// Prints a row that both servers have completed.
    pub(super) fn add(&mut self, label: &str, verdict: Verdict, times: Times, volumes: [Option<DiskIo>; 2]) {
        let (kelson, etcd) = (shown(times.kelson), shown(times.etcd));
        let ratio = times.kelson.div_duration_f64(times.etcd);
        let volumes = volumes.iter().flatten().map(|io| format!(" {io} |"));
        let volumes = Vec::from_iter(volumes).concat();
        println!("| {label} | {kelson} | {etcd} | {ratio:.2}x | {verdict} |{volumes}");
        self.rows += 1;
        self.no_slower += usize::from(times.kelson <= times.etcd);
        if verdict == Verdict::Failed {
            self.failures.push(format!("{label}: {kelson} against {etcd}"));
        }
    }

    /// Prints a row that has no time for at least one server, because of `error`.
    pub(super) fn add_error(&mut self, label: &str, times: [Option<Duration>; 2], error: &str) {
        let [kelson, etcd] = times.map(|time| time.map_or_else(|| "error".to_owned(), shown));
        println!("| {label} | {kelson} | {etcd} | | {} |", Verdict::Failed);
        self.rows += 1;
        self.failures.push(format!("{label}: {error}"));
    }

    /// Prints the summary. Returns an error if a row has failed.
    pub(super) fn finish(self, elapsed: Duration) -> anyhow::Result<()> {
        let (rows, failed) = (self.rows, self.failures.len());
        println!(
            "\n{rows} rows in {} s. Kelson took no longer than etcd in {}, and {failed} failed.",
            elapsed.as_secs(),
            self.no_slower
        );
        for failure in &self.failures {
            println!("* {failure}");
        }
        ensure!(failed == 0, "{failed} of {rows} rows failed");
        Ok(())
    }
}

fn shown(time: Duration) -> String {
    match time.as_secs_f64() * 1000.0 {
        millis @ ..10.0 => format!("{millis:.2} ms"),
        millis @ ..1000.0 => format!("{millis:.0} ms"),
        millis => format!("{:.2} s", millis / 1000.0),
    }
}
