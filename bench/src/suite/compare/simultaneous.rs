//! `kelson-bench compare --simultaneous true`: the CPU time of two clusters that receive the same light load
//! at the same time.
//!
//! A shared machine's speed varies by tens of percent within seconds, so loads that take turns cannot show a
//! gain of 3%. Here the requests of the two clusters alternate, and every change of speed affects both alike.
//! The rates are so low that neither cluster often waits for a core.
//!
//! Each row gets two new clusters, and runs for `--pairs` rounds of `--seconds`. The result is the median of
//! the rounds' ratios, and includes the members' background work, such as heartbeats.
//!
//! # Where a light load's time goes
//!
//! At 500 puts/s, each put is a Raft entry of its own, for which the three members make about 22 context
//! switches, compared with 82 in etcd. Half of them are on the WAL threads, each of which waits for the
//! entry, for its write, and for the disk's flush.
//!
//! Fewer threads or messages would gain little. A C program with the same threads, messages and system calls
//! needs about as many wake-ups, but only a quarter of the CPU time. Most of the rest is Kelson's own code
//! running with cold CPU caches: a single put takes nearly 4 cycles per instruction, compared with 1.4 in a
//! full batch. Counting instructions does not show this cost, and no function takes more than about 1% of the
//! time.

use std::time::Duration;

use anyhow::Context;
use tokio::time::Instant;

use super::rows::is_named;
use super::{Plan, name_of};
use crate::client::connection::{self, Channel};
use crate::client::timer::Timer;
use crate::cluster::Cluster;
use crate::cluster::disk_io::DiskIo;
use crate::cluster::setup::{Extras, Setup};
use crate::cluster::usage::exact_cpu_of;
use crate::stats::ratio::{Ratio, median};
use crate::workload::apiserver::Apiserver;
use crate::workload::kv::{self, Length, Load, Series, Work};

/// How long a workload runs before it is measured. New members allocate their files in that time.
const WARM_UP: Duration = Duration::from_secs(3);

/// One workload.
struct Row {
    name: &'static str,
    /// Requests per second, for each cluster.
    rate: f64,
    requests: Requests,
}

#[derive(Clone, Copy)]
enum Requests {
    /// A load of [`kv`], from `connections` clients that are spread over the members.
    Keys { work: Work, keys: u64, value_bytes: usize, connections: usize },
    /// The load of [`Apiserver`].
    Kubernetes,
}

const ROWS: [Row; 4] = [
    Row {
        name: "S1 linearizable get of 1 KiB",
        rate: 300.0,
        requests: Requests::Keys {
            work: Work::Get { serializable: false },
            keys: 1000,
            value_bytes: 1024,
            connections: 3,
        },
    },
    Row {
        name: "S2 put of 2 KiB",
        rate: 100.0,
        requests: Requests::Keys { work: Work::Put, keys: 1000, value_bytes: 2048, connections: 3 },
    },
    Row { name: "S3 Kubernetes' requests", rate: 100.0, requests: Requests::Kubernetes },
    Row {
        name: "S4 ordinary day",
        rate: 500.0,
        requests: Requests::Keys { work: Work::Put, keys: 20_000, value_bytes: 2048, connections: 12 },
    },
];

/// Measures the selected rows, each on new clusters, and prints a Markdown table. Any failed request is an
/// error.
pub(crate) async fn compare(plan: &Plan) -> anyhow::Result<()> {
    let rows = selected(&plan.rows)?;
    anyhow::ensure!(plan.pairs > 0 && plan.seconds > 0, "--pairs and --seconds must be at least 1");
    std::fs::create_dir_all(&plan.directory).with_context(|| plan.directory.display().to_string())?;
    println!("A is {}{}\nB is {}", name_of(&plan.a)?, plan.a_with, name_of(&plan.b)?);
    println!("{}, {} rounds of {} s\n", plan.setup(), plan.pairs, plan.seconds);
    println!("| workload | requests/s | CPU per request: A, µs | B, µs | A/B |\n|---|--:|--:|--:|---|");
    let mut notes = String::new();
    for row in rows {
        let (rounds, volumes) = measure(plan, row).await.context(row.name)?;
        println!("{}", table_row(row, &rounds));
        if let [Some(a), Some(b)] = volumes {
            notes += &format!("\n* {}: the emulated volumes of A served {a}, and those of B {b}", row.name);
        }
    }
    if !notes.is_empty() {
        println!("{notes}");
    }
    Ok(())
}

/// Returns the rows that `names` select, or all if it is empty.
fn selected(names: &[String]) -> anyhow::Result<Vec<&'static Row>> {
    if let Some(unknown) = names.iter().find(|name| !ROWS.iter().any(|row| is_named(row.name, name))) {
        anyhow::bail!("no row is named {unknown}; with --simultaneous, the rows are S1 to S4");
    }
    let is_wanted = |row: &&Row| names.is_empty() || names.iter().any(|name| is_named(row.name, name));
    Ok(ROWS.iter().filter(is_wanted).collect())
}

/// Formats `rounds`, which have the microseconds per request of A and of B.
fn table_row(row: &Row, rounds: &[[f64; 2]]) -> String {
    let [a, b] = [0, 1].map(|side| median(rounds.iter().map(|round| round[side])));
    let ratio = Ratio::of(rounds.iter().map(|[a, b]| a / b));
    format!("| {} | {} | {a:.0} | {b:.0} | {ratio} |", row.name, row.rate)
}

/// Returns the CPU time per request of A and of B in each round, in microseconds, and what their volumes did
/// in all rounds.
async fn measure(plan: &Plan, row: &Row) -> anyhow::Result<(Vec<[f64; 2]>, [Option<DiskIo>; 2])> {
    let mut a = Side::start(plan, &plan.a, plan.a_with, row).await?;
    let mut b = Side::start(plan, &plan.b, Extras::default(), row).await?;
    // One cluster's requests fall between the other's, so that neither is always the second to run.
    let offset = Duration::from_secs_f64(0.5 / row.rate);
    let run = async |a: &mut Side, b: &mut Side, time| {
        let start = Instant::now();
        tokio::try_join!(a.run(start, time), b.run(start + offset, time)).map(<[f64; 2]>::from)
    };
    run(&mut a, &mut b, WARM_UP).await?;
    let (volumes_of_a, volumes_of_b) = (a.cluster.count_volume_io()?, b.cluster.count_volume_io()?);
    let mut rounds = Vec::new();
    for _ in 0..plan.pairs {
        rounds.push(run(&mut a, &mut b, Duration::from_secs(plan.seconds)).await?);
    }
    Ok((rounds, [volumes_of_a.read()?, volumes_of_b.read()?]))
}

/// One cluster and its client.
struct Side {
    cluster: Cluster,
    rate: f64,
    client: Client,
}

enum Client {
    Keys(Vec<Channel>, Load, Series),
    Kubernetes(Apiserver),
}

impl Side {
    async fn start(plan: &Plan, binary: &str, extras: Extras, row: &Row) -> anyhow::Result<Self> {
        let setup = Setup { extras, ..plan.setup() };
        let cluster = Cluster::start_with(binary, setup, &plan.directory).await?;
        let client = match row.requests {
            Requests::Keys { work, keys, value_bytes, connections } => {
                let channels = connection::connect(&cluster.endpoints(), connections).await?;
                if work != Work::Put {
                    kv::fill(&channels, keys, value_bytes).await?;
                }
                let load = Load {
                    work,
                    clients: connections,
                    keys,
                    value_bytes,
                    rate: Some(row.rate),
                    length: Length::Time(WARM_UP),
                };
                Client::Keys(channels, load, Series::default())
            }
            Requests::Kubernetes => {
                Client::Kubernetes(Apiserver::start(&cluster.endpoints(), "/registry/pods/").await?)
            }
        };
        Ok(Self { cluster, rate: row.rate, client })
    }

    /// Runs the load from `start` on, for `time`. Returns the members' CPU time per request, in microseconds.
    async fn run(&mut self, start: Instant, time: Duration) -> anyhow::Result<f64> {
        let before = self.cpu()?;
        Timer::new()?.sleep_until(start).await?;
        let requests = match &mut self.client {
            Client::Keys(channels, load, series) => {
                load.length = Length::Time(time);
                let summary = series.run(channels, load).await?;
                anyhow::ensure!(summary.errors == 0, "requests have failed: {summary}");
                summary.count()
            }
            Client::Kubernetes(apiserver) => apiserver.run(Some(self.rate), time).await?,
        };
        let used = self.cpu()?.saturating_sub(before);
        Ok(used.as_secs_f64() * 1e6 / f64::from(u32::try_from(requests)?))
    }

    fn cpu(&self) -> anyhow::Result<Duration> {
        self.cluster.processes()?.iter().map(exact_cpu_of).sum()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_ratio_is_taken_within_each_round() {
        let rounds = [[100.0, 200.0], [900.0, 1000.0], [180.0, 300.0]];
        assert_eq!(
            table_row(&ROWS[1], &rounds),
            "| S2 put of 2 KiB | 100 | 180 | 300 | 0.60x (0.50 to 0.90) |"
        );
    }

    #[test]
    fn rows_are_selected_by_their_ids_and_an_unknown_one_is_refused() {
        let names = |ids: &[&str]| {
            let ids: Vec<String> = ids.iter().map(ToString::to_string).collect();
            selected(&ids).map(|rows| rows.iter().map(|row| &row.name[..2]).collect::<Vec<_>>())
        };
        assert_eq!(names(&[]).unwrap(), ["S1", "S2", "S3", "S4"]);
        assert_eq!(names(&["S4", "S1"]).unwrap(), ["S1", "S4"]);
        assert!(names(&["S1", "P1"]).unwrap_err().to_string().contains("no row is named P1"));
    }
}
