//! Measures one row on a running cluster: preloads its data, runs the workload, and records latency,
//! throughput and resource usage.
//!
//! The p99 during a compaction is that of the median second of the compaction's minute, because the p99 of
//! the whole minute would only show the disk's longest stall. Its baseline is the median second of 15 s
//! before and 15 s after. A probe fsyncs a small file 200 times a second in all three periods, so that slow
//! puts can be compared with slow fsyncs.
//!
//! The shares of the threads come from each thread's CPU time in `/proc`. The consensus thread is the main
//! thread.

use std::time::Duration;

use anyhow::Context;
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::results::Figures;
use super::rows::{Filled, Measured, Row};
use super::{BESIDE_CONNECTIONS, Plan};
use crate::calibration::disk::{DiskTail, disk_tail};
use crate::calibration::host_stalls::{LongestStalls, longest_stalls};
use crate::client::connection::{self, Channel};
use crate::client::rpc;
use crate::cluster::Cluster;
use crate::cluster::usage::{MachineTime, Usage, own_cpu};
use crate::stats::latency::{Summary, median};
use crate::stats::ratio;
use crate::workload::etcd_tool;
use crate::workload::failover;
use crate::workload::kv::{self, Length, Load, Nodes, Work};
use crate::workload::lease_expiry;
use crate::workload::list;
use crate::workload::watch::{self, Fanout, Laggard, Watching};

/// The p99 during a compaction, as a multiple of the baseline, up to which an abridged run skips the control.
/// The control compacts another cluster, to show how much of the rise comes from sharing the machine.
const COMPACTION_OVER_CALM_MAX: f64 = 1.3;
/// The p99 while a watcher catches up, as a multiple of the baseline, up to which an abridged run skips the
/// control.
const LAGGARD_OVER_CALM_MAX: f64 = 1.2;

/// How often a row of lists reads everything.
const LISTS: u32 = 3;
/// No list begins after so long: one of etcd's in pages can take longer than this.
const LISTS_TIME_MAX: Duration = Duration::from_secs(20);
/// After so long a compaction's space should be free again, without a command.
const SPACE_IS_BACK: Duration = Duration::from_secs(60);
const IDLE_SETTLES: Duration = Duration::from_secs(3);
/// How long a row takes to see what latency is before it compacts, and again afterwards.
const CALM: Duration = Duration::from_secs(15);
/// How often each key was written before a compaction.
const HISTORY_WRITES: usize = 3;
/// How often a row has a window with a laggard and one without.
const LAGGARD_TURNS: usize = 5;

/// What a row came to, before what the members used is known.
#[derive(Default)]
struct Outcome {
    rate: f64,
    count: u64,
    quantiles: [Duration; 3],
    slowest: Duration,
    errors: u64,
    /// The p99 of each second, of loads at a rate.
    p99_by_second: Vec<Duration>,
    /// See [`Figures::p99_over_calm`].
    p99_over_calm: Option<f64>,
    /// See [`Figures::p99_over_calm_beside_others`].
    p99_over_calm_beside_others: Option<f64>,
    /// The p99 of the puts, where the other latencies are those of their events.
    put_p99: Duration,
    /// See [`Figures::put_p99_over_calm`].
    put_p99_over_calm: Option<f64>,
    /// See [`Figures::put_p99_over_calm_beside_others`].
    put_p99_over_calm_beside_others: Option<f64>,
    /// See [`Figures::disk_meanwhile`].
    disk_meanwhile: Option<DiskTail>,
    /// See [`Figures::disk_at_rest`].
    disk_at_rest: Option<DiskTail>,
    /// See [`Figures::host_meanwhile`].
    host_meanwhile: Option<LongestStalls>,
    /// See [`Figures::caught_up_rate`].
    caught_up_rate: Option<f64>,
}

impl From<Summary> for Outcome {
    fn from(summary: Summary) -> Self {
        Self {
            rate: summary.rate(),
            count: summary.count(),
            quantiles: [0.5, 0.99, 0.999].map(|share| summary.quantile(share)),
            slowest: summary.quantile(1.0),
            p99_by_second: summary.quantile_by_second(0.99),
            errors: summary.errors,
            ..Self::default()
        }
    }
}

/// Measures one row on a cluster that is `filled` already.
pub async fn measure(
    cluster: &mut Cluster,
    row: &Row,
    rate: Option<f64>,
    plan: &Plan,
    filled: Filled,
) -> anyhow::Result<Figures> {
    let channels = connection::connect(&row.to.endpoints(cluster).await?, row.connections).await?;
    if let Some((keys, value_bytes)) = row.filled.filter(|_| row.filled != filled) {
        match &row.work {
            // It counts revisions.
            Measured::Fanout { .. } => kv::rewrite(&channels, keys, value_bytes, keys).await?,
            _ => kv::fill(&channels, keys, value_bytes).await?,
        };
    }
    if let Measured::LeaderKilled(times) = &row.work {
        // What members used ends with them.
        let gaps = failover::kill_leaders(cluster, *times).await?;
        return Ok(figures(&gaps.into(), Used::default()));
    }
    if let Measured::Restart = &row.work {
        let took = cluster.crash_and_recover(0).await?;
        let outcome = Outcome { quantiles: [took; 3], ..Outcome::default() };
        return Ok(figures(&outcome, Used::default()));
    }
    let prepared = prepare(row, rate, plan, &channels, filled).await?;
    cluster.reset_peak_memory()?;
    let leader = match row.own_cluster.and_then(|setup| setup.workers) {
        Some(_) => Some(cluster.leader().await?),
        None => None,
    };
    let thread_times = || leader.map(|leader| cluster.thread_times(leader)).transpose();
    let volumes = cluster.count_volume_io()?;
    let (before, threads_before) = (Used::so_far(cluster)?, thread_times()?);
    let mut outcome = perform(cluster, row, rate, plan, &channels, prepared.nodes).await?;
    let (after, threads) = (Used::so_far(cluster)?, thread_times()?);
    let volumes = volumes.read()?;
    let (file_bytes, database_over_used) = (cluster.file_bytes()?, cluster.database_over_used().await?);
    // What the machine alone makes of a p99 takes a minute or two to find out.
    let wants_bound = |over_calm: Option<f64>, most| !plan.is_abridged || over_calm > Some(most);
    if let Measured::Compaction { load, .. } = &row.work {
        let mut calm = prepared.calm_p99s;
        calm.extend(calm_p99s(&channels, load, rate, plan).await?);
        outcome.p99_over_calm = over_calm(std::mem::take(&mut outcome.p99_by_second), calm);
        outcome.disk_at_rest = Some(disk_tail(&plan.directory, SPACE_IS_BACK).await?);
        if wants_bound(outcome.p99_over_calm, COMPACTION_OVER_CALM_MAX) {
            let others = cluster.another(&plan.directory).await?;
            outcome.p99_over_calm_beside_others =
                beside_compaction_of(&others, &channels, load, rate, plan).await?;
        }
    }
    if let Measured::Fanout { fanout, laggard: Some(revisions) } = &row.work
        && (wants_bound(outcome.p99_over_calm, LAGGARD_OVER_CALM_MAX)
            || wants_bound(outcome.put_p99_over_calm, LAGGARD_OVER_CALM_MAX))
    {
        let others = cluster.another(&plan.directory).await?;
        let laggard = Laggard {
            endpoints: others.endpoints(),
            revisions: *revisions,
            rate_max: outcome.caught_up_rate,
        };
        let beside = beside_others_laggard(&channels, fanout, &laggard, row.filled).await?;
        outcome.p99_over_calm_beside_others = beside.p99_over_calm;
        outcome.put_p99_over_calm_beside_others = beside.put_p99_over_calm;
    }
    Ok(Figures {
        volumes,
        files_mib: file_bytes >> 20,
        database_over_used,
        thread_shares: threads.zip(threads_before).map(|(after, before)| after.shares_since(before)),
        ..figures(&outcome, after.since(&before))
    })
}

/// A row's load for so long, and how somebody fared who synced a file of their own meanwhile. The members'
/// syncs wait for those, so that all loads that are held against each other must have them.
async fn run_beside_syncs(
    channels: &[Channel],
    load: &Load,
    rate: Option<f64>,
    time: Duration,
    plan: &Plan,
) -> anyhow::Result<(Summary, DiskTail)> {
    let load = Load { rate, length: Length::Time(time), ..load.clone() };
    let (summary, tail) = tokio::join!(kv::run(channels, &load), disk_tail(&plan.directory, time));
    Ok((summary?, tail?))
}

/// The p99 of each second of a row's load while nothing is compacted.
async fn calm_p99s(
    channels: &[Channel],
    load: &Load,
    rate: Option<f64>,
    plan: &Plan,
) -> anyhow::Result<Vec<Duration>> {
    let (calm, _) = run_beside_syncs(channels, load, rate, CALM, plan).await?;
    Ok(calm.quantile_by_second(0.99))
}

/// How many times the calm p99 that beside a compaction is, of the middle second of each. A disk that stands
/// still for half a second makes the p99 of a whole minute what it likes, with a compaction or without: it
/// was 0.03 and 124 times the calm one.
fn over_calm(beside: Vec<Duration>, calm: Vec<Duration>) -> Option<f64> {
    let p99s = median(beside).zip(median(calm));
    p99s.map(|(beside, calm)| beside.div_duration_f64(calm))
}

/// The same beside a compaction of `others`, who have the same history and nothing in common with the members
/// behind `channels` but the machine.
async fn beside_compaction_of(
    others: &Cluster,
    channels: &[Channel],
    load: &Load,
    rate: Option<f64>,
    plan: &Plan,
) -> anyhow::Result<Option<f64>> {
    let theirs = connection::connect(&others.endpoints(), BESIDE_CONNECTIONS).await?;
    write_history(&theirs, load, HISTORY_WRITES).await?;
    let mut calm = calm_p99s(channels, load, rate, plan).await?;
    let compact = rpc::compact_everything(&theirs[0]);
    let beside = run_beside_syncs(channels, load, rate, SPACE_IS_BACK, plan);
    let (beside, compacted) = tokio::join!(beside, compact);
    let (beside, _) = beside?;
    compacted?;
    calm.extend(calm_p99s(channels, load, rate, plan).await?);
    Ok(over_calm(beside.quantile_by_second(0.99), calm))
}

/// The same beside a `laggard` of other members, who takes no more events than these members' own did: the
/// others have nobody else to tell anything.
async fn beside_others_laggard(
    channels: &[Channel],
    fanout: &Fanout,
    laggard: &Laggard,
    history: Filled,
) -> anyhow::Result<Outcome> {
    let theirs = connection::connect(&laggard.endpoints, BESIDE_CONNECTIONS).await?;
    if let Some((keys, value_bytes)) = history {
        kv::rewrite(&theirs, keys, value_bytes, keys).await?;
        tokio::time::sleep(IDLE_SETTLES).await;
    }
    beside_a_laggard(channels, fanout, laggard).await
}

/// Writes each of a load's keys so many times.
async fn write_history(channels: &[Channel], load: &Load, times: usize) -> anyhow::Result<()> {
    for _ in 0..times {
        kv::fill(channels, load.keys, load.value_bytes).await?;
    }
    // What was filled is still written behind.
    tokio::time::sleep(IDLE_SETTLES).await;
    Ok(())
}

/// What a row found out before it began.
#[derive(Default)]
struct Prepared {
    /// What is known of nodes' leases, if they are the load.
    nodes: Nodes,
    /// The load's p99 in each second before a compaction.
    calm_p99s: Vec<Duration>,
}

/// Warms up, or makes the history that is to be compacted and sees how puts do beside it.
async fn prepare(
    row: &Row,
    rate: Option<f64>,
    plan: &Plan,
    channels: &[Channel],
    filled: Filled,
) -> anyhow::Result<Prepared> {
    match &row.work {
        Measured::Load { load, .. } => {
            let nodes = match load.work {
                Work::NodeLeases => kv::make_nodes(channels, load).await?,
                _ => Nodes::default(),
            };
            let mut warm_up = load.clone();
            warm_up.length = Length::Time(Duration::from_secs(1));
            kv::run_knowing(channels, &warm_up, nodes.clone()).await?;
            return Ok(Prepared { nodes, calm_p99s: Vec::new() });
        }
        Measured::Compaction { load, .. } => {
            let written = usize::from(filled == Some((load.keys, load.value_bytes)));
            write_history(channels, load, HISTORY_WRITES - written).await?;
            return Ok(Prepared {
                nodes: Nodes::default(),
                calm_p99s: calm_p99s(channels, load, rate, plan).await?,
            });
        }
        Measured::Idle(_) => {
            // Fresh members still lay out their files.
            tokio::time::sleep(IDLE_SETTLES).await;
        }
        _ => {}
    }
    Ok(Prepared::default())
}

async fn perform(
    cluster: &Cluster,
    row: &Row,
    rate: Option<f64>,
    plan: &Plan,
    channels: &[Channel],
    nodes: Nodes,
) -> anyhow::Result<Outcome> {
    Ok(match &row.work {
        Measured::Load { load, beside, .. } => {
            let load = Load { rate, ..load.clone() };
            let beside = async {
                match beside {
                    Some(beside) => {
                        let endpoints = cluster.endpoints();
                        kv::run_beside(&endpoints, BESIDE_CONNECTIONS, beside).await.map(drop)
                    }
                    None => Ok(()),
                }
            };
            let host = async {
                match load.length {
                    Length::Time(time) if row.probes_the_host() => {
                        longest_stalls(&plan.directory, time).await.map(Some)
                    }
                    _ => Ok(None),
                }
            };
            let (summary, beside, host) = tokio::join!(kv::run_knowing(channels, &load, nodes), beside, host);
            beside?;
            Outcome { host_meanwhile: host?, ..summary?.into() }
        }
        Measured::Tool { words, clients } => {
            let tool = plan.tool.as_deref().context("the tool's rows need the tool")?;
            let (endpoints, credentials) = (cluster.endpoints(), cluster.credentials());
            let report =
                etcd_tool::run(tool, &endpoints, credentials, row.connections, *clients, words).await?;
            Outcome {
                rate: report.rate,
                count: report.count,
                quantiles: report.quantiles,
                errors: report.errors,
                ..Outcome::default()
            }
        }
        Measured::Expiry(settings) => {
            let granted = lease_expiry::grant(channels, settings).await?;
            lease_expiry::run(&channels[0], granted).await?.into()
        }
        Measured::IdleWatchers(settings) => {
            let begun = Instant::now();
            let watching = Watching::open(channels, settings).await?;
            let took = begun.elapsed();
            drop(watching);
            Outcome {
                rate: settings.watchers as f64 / took.as_secs_f64(),
                count: settings.watchers,
                quantiles: [Duration::ZERO; 3],
                errors: 0,
                ..Outcome::default()
            }
        }
        Measured::Fanout { fanout, laggard: None } => watch(channels, fanout).await?,
        Measured::Fanout { fanout, laggard: Some(revisions) } => {
            let laggard = Laggard { endpoints: cluster.endpoints(), revisions: *revisions, rate_max: None };
            beside_a_laggard(channels, fanout, &laggard).await?
        }
        Measured::List(mode) => list::list(&channels[0], *mode, LISTS, LISTS_TIME_MAX).await?.into(),
        Measured::Idle(time) => {
            tokio::time::sleep(*time).await;
            Outcome {
                rate: 0.0,
                count: time.as_secs(),
                quantiles: [Duration::ZERO; 3],
                errors: 0,
                ..Outcome::default()
            }
        }
        Measured::Compaction { load, .. } => {
            let compacted_at = Instant::now();
            let compact = rpc::compact_everything(&channels[0]);
            // However long the compaction takes, it is over then.
            let beside = run_beside_syncs(channels, load, rate, SPACE_IS_BACK, plan);
            let (beside, compacted) = tokio::join!(beside, compact);
            let (summary, tail) = beside?;
            compacted?;
            // What the files come to is looked at when they should have become small.
            tokio::time::sleep_until(compacted_at + SPACE_IS_BACK).await;
            Outcome { disk_meanwhile: Some(tail), ..summary.into() }
        }
        Measured::LeaderKilled(_) | Measured::Restart => anyhow::bail!("measured apart"),
    })
}

/// Events of watchers while their keys are put.
async fn watch(channels: &[Channel], fanout: &Fanout) -> anyhow::Result<Outcome> {
    let (puts, events) = Watching::open(channels, fanout).await?.run(channels).await?;
    Ok(Outcome {
        rate: puts.rate(),
        count: puts.count(),
        errors: puts.errors + events.errors,
        put_p99: puts.quantile(0.99),
        ..events.into()
    })
}

/// The same with somebody who catches up, and without, in turns: the machine is not the same from one minute
/// to the next. The outcome is the window whose events were held up by the median factor.
async fn beside_a_laggard(
    channels: &[Channel],
    fanout: &Fanout,
    laggard: &Laggard,
) -> anyhow::Result<Outcome> {
    let (mut windows, mut count, mut errors) = (Vec::new(), 0, 0);
    let mut puts_over_calm = Vec::new();
    for _ in 0..LAGGARD_TURNS {
        let calm = watch(channels, fanout).await?;
        let (end, ended) = oneshot::channel();
        let laggard = laggard.clone();
        let laggard = kv::beside(async move || watch::keep_catching_up(&laggard, ended).await);
        let watched = async {
            let watched = watch(channels, fanout).await;
            drop(end);
            watched
        };
        let (beside, laggard) = tokio::join!(watched, laggard);
        let beside =
            Outcome { caught_up_rate: Some(laggard.context("the watcher that catches up")?), ..beside? };
        let [_, p99, _] = beside.quantiles;
        let [_, calm_p99, _] = calm.quantiles;
        count += calm.count + beside.count;
        errors += calm.errors + beside.errors;
        puts_over_calm.push(beside.put_p99.div_duration_f64(calm.put_p99));
        windows.push((p99.div_duration_f64(calm_p99), beside));
    }
    windows.sort_by(|(a, _), (b, _)| a.total_cmp(b));
    let (over_calm, window) = windows.swap_remove(LAGGARD_TURNS / 2);
    Ok(Outcome {
        count,
        errors,
        p99_over_calm: Some(over_calm),
        put_p99_over_calm: Some(ratio::median(puts_over_calm)),
        ..window
    })
}

/// What a row used.
#[derive(Clone, Copy, Default)]
struct Used {
    members: Usage,
    own_cpu: Duration,
    disk: Option<u64>,
    grown_bytes: u64,
    machine: MachineTime,
    percent_stolen: f64,
}

impl Used {
    fn so_far(cluster: &Cluster) -> anyhow::Result<Self> {
        Ok(Self {
            members: cluster.usage()?,
            own_cpu: own_cpu()?,
            disk: cluster.disk_written()?,
            grown_bytes: 0,
            machine: MachineTime::so_far()?,
            percent_stolen: 0.0,
        })
    }

    fn since(mut self, before: &Self) -> Self {
        self.members.cpu = self.members.cpu.saturating_sub(before.members.cpu);
        self.own_cpu = self.own_cpu.saturating_sub(before.own_cpu);
        self.disk = self.disk.zip(before.disk).map(|(after, before)| after.saturating_sub(before));
        let peak = self.members.peak_resident_bytes;
        self.grown_bytes = peak.saturating_sub(before.members.resident_bytes);
        self.percent_stolen = self.machine.percent_stolen_since(before.machine);
        self
    }
}

fn figures(outcome: &Outcome, used: Used) -> Figures {
    #[expect(clippy::cast_precision_loss, reason = "far fewer than 2^52 of anything")]
    let each = |total: u64| total as f64 / outcome.count.max(1) as f64;
    let micros = |time: Duration| time.as_micros() as u64;
    let [p50_us, p99_us, p999_us] = outcome.quantiles.map(micros);
    Figures {
        rate: outcome.rate,
        p50_us,
        p99_us,
        p999_us,
        slowest_us: micros(outcome.slowest),
        cpu_us: each(micros(used.members.cpu)),
        generator_cpu_us: each(micros(used.own_cpu)),
        disk_bytes: used.disk.map(each),
        volumes: None,
        peak_resident_mib: used.members.peak_resident_bytes >> 20,
        grown_mib: used.grown_bytes >> 20,
        grown_bytes_each: each(used.grown_bytes),
        files_mib: 0,
        database_over_used: 0.0,
        p99_over_calm: outcome.p99_over_calm,
        p99_over_calm_beside_others: outcome.p99_over_calm_beside_others,
        put_p99_over_calm: outcome.put_p99_over_calm,
        put_p99_over_calm_beside_others: outcome.put_p99_over_calm_beside_others,
        disk_meanwhile: outcome.disk_meanwhile,
        disk_at_rest: outcome.disk_at_rest,
        host_meanwhile: outcome.host_meanwhile,
        caught_up_rate: outcome.caught_up_rate,
        thread_shares: None,
        errors: outcome.errors,
        percent_stolen: used.percent_stolen,
    }
}
