//! `kelson-bench compare`: runs the same workloads on two servers, A (under test) and B (the baseline).
//!
//! Each server runs as a three-member cluster with identical flags and fresh data directories. The two
//! alternate row by row, so both see the same machine conditions. The result for a row is the median of the
//! A/B ratios of its pairs of runs.
//!
//! [`mod@rows`] defines the workloads, [`mod@measure`] runs one of them, [`results`] holds the measurements,
//! and [`report`] renders them. [`simultaneous`] is a second mode, which loads both clusters at once.

mod measure;
mod report;
mod results;
mod rows;
pub(crate) mod simultaneous;

use std::path::{Path, PathBuf};

use anyhow::Context;
use tokio::time::Instant;

use self::measure::measure;
use self::results::{Report, RowReport};
use self::rows::{Filled, Measured, Row, describe, is_named, rows};
use crate::calibration::Calibration;
use crate::calibration::null_cluster::{BesideRow, ToolRow};
use crate::cluster::Cluster;
use crate::cluster::setup::{Extras, Setup};
use crate::cluster::volume::spec::VolumeSpec;

/// Members of each cluster.
const MEMBERS: usize = 3;
/// Connections of a load that goes on beside the one that is measured.
const BESIDE_CONNECTIONS: usize = 10;

/// Settings of a comparison.
#[derive(Clone, Debug)]
pub struct Plan {
    /// The server that is judged.
    pub a: String,
    /// The one it is held against.
    pub b: String,
    /// Runs of each.
    pub pairs: usize,
    /// Runs of each for the rows that take a minute or more.
    pub heavy_pairs: usize,
    /// Time that each load is measured for.
    pub seconds: u64,
    /// Share of the million keys that rows with many keys take.
    pub scale: f64,
    /// etcd's own `benchmark` tool; none: its rows are left out.
    pub tool: Option<PathBuf>,
    /// Whether to save about 20 minutes. An abridged run leaves out the secondary rows, and server B's run of
    /// the rows that have their own baseline. It runs the controls of those rows only if A's p99 has risen
    /// clearly.
    pub is_abridged: bool,
    /// Whether all clusters use mutual TLS, for clients and peers.
    pub mutual_tls: bool,
    /// The features that only server A runs with. If B is the same binary, the comparison shows their cost.
    pub a_with: Extras,
    /// The emulated volume that each member gets, if any.
    pub volume: Option<VolumeSpec>,
    /// Which of the rows, by name; empty: all.
    pub rows: Vec<String>,
    /// Where clusters keep their data, and the report goes.
    pub directory: PathBuf,
}

impl Plan {
    /// The setup of the clusters that rows share.
    fn setup(&self) -> Setup {
        Setup { mutual_tls: self.mutual_tls, volume: self.volume, ..Setup::of(MEMBERS) }
    }
}

/// Compares and writes `report.md` and `report.json`. Rows that failed are no error before everything else
/// that was asked for has been measured, see [`Report::all_measured`].
pub async fn compare(plan: &Plan) -> anyhow::Result<Report> {
    std::fs::create_dir_all(&plan.directory).with_context(|| plan.directory.display().to_string())?;
    let mut rows = rows(plan);
    rows.retain(|row| plan.rows.is_empty() || plan.rows.iter().any(|wanted| is_named(row.name, wanted)));
    anyhow::ensure!(!rows.is_empty(), "no row is named {}", plan.rows.join(" or "));
    println!("calibration ...");
    let calibration =
        Calibration::measure(&plan.directory, &tool_rows(plan, &rows), &beside_rows(&rows)).await?;
    println!("{calibration}");
    let mut report = Report {
        a: format!("{}{}", name_of(&plan.a)?, plan.a_with),
        b: name_of(&plan.b)?,
        pairs: plan.pairs,
        seconds: plan.seconds,
        volume: plan.volume.map(|volume| volume.to_string()),
        calibration,
        rows: rows.iter().map(|row| RowReport::new(row.name, &describe(row, plan))).collect(),
        growth: Vec::new(),
        failures: Vec::new(),
    };
    println!("A is {}, B is {}", plan.a, plan.b);
    let started = Instant::now();
    for pair in 0..plan.pairs {
        println!("pair {} of {}, after {:.0?}", pair + 1, plan.pairs, started.elapsed());
        measure_pair(plan, &rows, pair, &mut report).await?;
        // What has been measured by now is worth something if the rest never comes.
        report.save(&plan.directory)?;
    }
    println!("\n{report}");
    println!("report.md and report.json are in {}", plan.directory.display());
    Ok(report)
}

/// Measures all rows on a cluster of each server. A machine is another one after a minute: both run all the
/// time, and the second has a row's load seconds after the first.
async fn measure_pair(plan: &Plan, rows: &[Row], pair: usize, report: &mut Report) -> anyhow::Result<()> {
    let mut running: [Option<Running>; 2] = [None, None];
    // Who had the last load begins with the next row: each change of sides takes a rest.
    let mut latest = 1 - pair % 2;
    for (place, row) in rows.iter().enumerate() {
        if row.is_heavy() && pair >= plan.heavy_pairs {
            continue;
        }
        let Some(rate) = rate_of(row, &report.rows) else {
            println!("  {}: left out, the row that it takes its rate from is not measured", row.name);
            continue;
        };
        for side in [latest, 1 - latest] {
            if side == 1 && (row.is_only_for_a() || (row.is_judged_alone() && plan.is_abridged)) {
                continue;
            }
            let (begun, name) = (Instant::now(), ["A", "B"][side]);
            if row.wants_fresh_cluster() {
                running = [None, None];
            }
            if (side != latest || row.own_cluster.is_some())
                && let Some(other) = &running[latest]
            {
                other.cluster.wait_until_idle().await?;
            }
            latest = side;
            let mut own = None;
            let slot = if row.own_cluster.is_some() { &mut own } else { &mut running[side] };
            let here = match slot {
                Some(here) => here,
                none => {
                    let binary = [&plan.a, &plan.b][side];
                    let setup = Setup {
                        extras: [plan.a_with, Extras::default()][side],
                        volume: plan.volume,
                        ..row.own_cluster.unwrap_or(plan.setup())
                    };
                    let cluster = Cluster::start_with(binary, setup, &plan.directory).await?;
                    none.insert(Running { cluster, filled: None })
                }
            };
            match measure(&mut here.cluster, row, rate, plan, here.filled).await {
                Ok(figures) => {
                    here.filled = row.leaves_filled(here.filled);
                    println!("  {}, {name}: {figures}, in {:.0?}", row.name, begun.elapsed());
                    report.rows[place].add(pair, side, figures);
                }
                Err(error) => {
                    let failure = format!("pair {}, {name}, {}: {error:#}", pair + 1, row.name);
                    eprintln!("{failure}");
                    report.failures.push(failure);
                    // Whatever it did to its cluster, the next row shall not meet.
                    running[side] = None;
                }
            }
        }
    }
    Ok(())
}

/// A server under test.
struct Running {
    cluster: Cluster,
    filled: Filled,
}

fn tool_rows<'a>(plan: &'a Plan, rows: &'a [Row]) -> Vec<ToolRow<'a>> {
    let tool_row = |row: &'a Row| match &row.work {
        // The null server has no TLS.
        Measured::Tool { words, clients } if row.own_cluster.is_none() && !plan.mutual_tls => Some(ToolRow {
            name: row.name,
            tool: plan.tool.as_deref()?,
            words,
            clients: *clients,
            connections: row.connections,
        }),
        _ => None,
    };
    rows.iter().filter_map(tool_row).collect()
}

fn beside_rows<'a>(rows: &'a [Row]) -> Vec<BesideRow<'a>> {
    let beside_row = |row: &'a Row| match &row.work {
        Measured::Load { load, beside: Some(beside), .. } if row.own_cluster.is_none() => Some(BesideRow {
            name: row.name,
            load,
            beside,
            connections: row.connections,
            beside_connections: BESIDE_CONNECTIONS,
        }),
        _ => None,
    };
    rows.iter().filter_map(beside_row).collect()
}

/// The binary's name and what it says its version is.
fn name_of(binary: &str) -> anyhow::Result<String> {
    let output = std::process::Command::new(binary)
        .arg("--version")
        .output()
        .with_context(|| format!("{binary} --version"))?;
    let name = Path::new(binary).file_name().unwrap_or_default().display();
    let output = String::from_utf8_lossy(&output.stdout);
    let version: Vec<&str> = output.lines().take(2).collect();
    Ok(format!("{name}, {}", version.join(", ")))
}

/// The rate that the row's load must have, if any; none if that is not known.
fn rate_of(row: &Row, reports: &[RowReport]) -> Option<Option<f64>> {
    let (load, at_half_of) = match &row.work {
        Measured::Load { load, at_half_of, .. } | Measured::Compaction { load, at_half_of } => {
            (load, at_half_of)
        }
        _ => return Some(None),
    };
    let Some(of) = at_half_of else {
        return Some(load.rate);
    };
    debug_assert!(load.rate.is_none(), "a row has one rate");
    let measured = reports.iter().find(|report| report.name == *of)?;
    Some(Some(measured.median(1, |figures| figures.rate)? / 2.0))
}
