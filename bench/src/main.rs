//! `kelson-bench`: measures any etcd endpoint, compares two servers, and shows how servers change as they fill up.
//!
//! ```text
//! kelson-bench build                          [--dir PATH]
//! kelson-bench everything                     [--a BINARY] [--b BINARY] [--minutes N] [flags of compare]
//! kelson-bench load    --endpoints H:P[,H:P]  [--work W] [--seconds N] [--rate N] [--clients N] [--connections N] ...
//! kelson-bench compare --a BINARY --b BINARY  [--pairs N] [--seconds N] [--rows P1,P5] [--dir PATH]
//! kelson-bench growth  --server BINARY [--server BINARY]  [--of keys|revisions] [--sizes N,N,N] [--pairs N] [--minutes N]
//! kelson-bench sweep   --server BINARY [--server BINARY]  [--rates N,N,N] [--seconds N]
//! kelson-bench k8s     --server BINARY [--server BINARY]  [--nodes N] [--pods-per-second N] [--minutes N]
//! kelson-bench soak    --server BINARY [--server BINARY]  [--minutes N] [--share 0.8 | --rate N] [--paired-minutes N]
//! ```
//!
//! Every figure is printed with the settings that made it. Errors are counted and shown, never dropped.

mod calibration;
mod cli;
mod client;
mod cluster;
mod null_server;
mod stats;
mod suite;
mod workload;

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use cli::{Arguments, HELP};
use client::connection;
use cluster::binary;
use stats::latency;
use suite::growth::{self, Growing};
use suite::{compare, everything, kubernetes, pgo, soak, sweep};
use tokio::time::Instant;
use workload::kv::{self, Length, Load, Work};

/// The generator shares the cores with the servers that it measures; the C library's allocator takes a fifth of its time.
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

const USAGE: &str = "usage: kelson-bench build [--dir target/profiled]
       kelson-bench everything [--a BINARY, the kelson beside this program] [--b BINARY, the etcd on PATH]
                         [--tool ETCD_BENCHMARK, the one on PATH] [--minutes 50] [flags of compare]
       kelson-bench load --endpoints H:P[,H:P] [--work put|get|get-serializable|txn|stm|keepalive|node-leases|mixed]
                         [--seconds N] [--rate N] [--clients N] [--connections N] [--keys N] [--value-bytes N] [--txn-puts N]
       kelson-bench compare --a BINARY --b BINARY [--pairs N] [--heavy-pairs N] [--seconds N] [--scale 1.0]
                         [--rows P1,P5] [--tool ETCD_BENCHMARK] [--dir PATH]
       kelson-bench growth --server BINARY [--server BINARY] [--of keys|revisions] [--keys N] [--sizes N,N,N]
                         [--value-bytes N] [--pairs 11] [--minutes 60] [--dir PATH]
       kelson-bench sweep --server BINARY [--server BINARY] [--rates N,N,N] [--seconds N] [--dir PATH]
       kelson-bench k8s --server BINARY [--server BINARY] [--nodes 5000] [--pods 150000] [--pods-per-second 100]
                         [--event-ttl SECONDS] [--compaction-seconds 300] [--minutes 10] [--dir PATH]
       kelson-bench soak --server BINARY [--server BINARY] [--minutes 30] [--share 0.8 | --rate N]
                         [--paired-minutes 8] [--dir PATH]";

fn main() -> ExitCode {
    let result = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(anyhow::Error::from)
        .and_then(|runtime| runtime.block_on(run()));
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("kelson-bench: {error:#}");
            ExitCode::FAILURE
        }
    }
}

async fn run() -> anyhow::Result<()> {
    let mut arguments = Arguments::of_process()?;
    match arguments.command() {
        "load" => put_load_on(arguments).await,
        "build" => {
            let directory = PathBuf::from(arguments.text("dir", "target/profiled"));
            arguments.finish()?;
            let server = pgo::build(&directory).await?;
            println!("{}", server.display());
            Ok(())
        }
        "everything" => {
            let minutes = arguments.number("minutes", 50)?;
            let [a, b, tool] = ["a", "b", "tool"].map(|name| arguments.all(name).pop());
            let a = a.map_or_else(binary::sibling_server, Ok)?;
            let b = match b {
                Some(b) => b,
                None => binary::on_path("etcd")?.to_string_lossy().into_owned(),
            };
            let tool = tool
                .map(PathBuf::from)
                .or_else(|| binary::on_path("benchmark").ok());
            if tool.is_none() {
                println!("etcd's `benchmark` is not on PATH: its rows are left out");
            }
            let plan = compare::Plan {
                goals_only: true,
                ..plan_of(&mut arguments, a, b, tool)?
            };
            arguments.finish()?;
            everything::measure(&plan, Duration::from_secs(60 * minutes)).await
        }
        "compare" => {
            let (a, b) = (arguments.required("a")?, arguments.required("b")?);
            let tool = arguments.all("tool").pop().map(Into::into);
            let plan = plan_of(&mut arguments, a, b, tool)?;
            arguments.finish()?;
            compare::compare(&plan).await?.all_measured()
        }
        "growth" => {
            let servers = arguments.all("server");
            let sizes = arguments.numbers("sizes", &growth::SIZES)?;
            let value_bytes = arguments.number("value-bytes", growth::VALUE_BYTES)?;
            let keys = arguments.number("keys", growth::HISTORY_KEYS)?;
            let pairs = arguments.number("pairs", growth::PAIRS)?;
            let end = Instant::now() + Duration::from_secs(60 * arguments.number("minutes", 60)?);
            let growing = match arguments.text("of", "keys").as_str() {
                "keys" => Growing::Keys,
                "revisions" => Growing::Revisions { keys },
                other => anyhow::bail!("nothing grows --of {other:?}"),
            };
            let directory = PathBuf::from(arguments.text("dir", "target/bench"));
            arguments.finish()?;
            growth::compare(&growth::Plan {
                servers: &servers,
                growing,
                sizes: &sizes,
                value_bytes,
                pairs,
                others_pairs: pairs,
                others_end: Some(end),
                directory: &directory,
            })
            .await
            .map(drop)
        }
        "sweep" => {
            let servers = arguments.all("server");
            let rates = arguments.numbers("rates", &sweep::RATES)?;
            let seconds = arguments.number("seconds", 10)?;
            let directory = PathBuf::from(arguments.text("dir", "target/bench"));
            arguments.finish()?;
            sweep::compare(&servers, &rates, seconds, &directory).await
        }
        "k8s" => {
            let plan = kubernetes::Plan {
                servers: arguments.all("server"),
                nodes: arguments.number("nodes", 5_000)?,
                pods: arguments.number("pods", 150_000)?,
                pods_per_second: arguments.number("pods-per-second", 100.0)?,
                time: Duration::from_secs(60 * arguments.number("minutes", 10)?),
                event_ttl: Duration::from_secs(arguments.number("event-ttl", 120)?),
                compaction: Duration::from_secs(arguments.number("compaction-seconds", 300)?),
                directory: arguments.text("dir", "target/bench").into(),
            };
            arguments.finish()?;
            anyhow::ensure!(plan.nodes > 0 && plan.pods_per_second > 0.0, "no nodes or pods");
            kubernetes::run(&plan).await
        }
        "soak" => {
            let plan = soak::Plan {
                servers: arguments.all("server"),
                time: Duration::from_secs(60 * arguments.number("minutes", 30)?),
                share: arguments.number("share", 0.8)?,
                rate: Some(arguments.number("rate", 0.0)?).filter(|rate| *rate > 0.0),
                paired_minutes: arguments.number("paired-minutes", 8)?,
                directory: arguments.text("dir", "target/bench").into(),
            };
            arguments.finish()?;
            soak::run(&plan).await
        }
        "help" | "--help" | "-h" => {
            println!("{USAGE}");
            Ok(())
        }
        // For the calibration of a comparison.
        "nothing" => {
            let asked = arguments.number("asked", 0)?;
            null_server::serve(arguments.number("port", 0)?, (asked != 0).then_some(asked)).await
        }
        other => anyhow::bail!("unknown command {other:?}; {HELP}"),
    }
}

/// What is compared, and how; the words that `everything` and `compare` share.
fn plan_of(
    arguments: &mut Arguments,
    a: String,
    b: String,
    tool: Option<PathBuf>,
) -> anyhow::Result<compare::Plan> {
    Ok(compare::Plan {
        a,
        b,
        pairs: arguments.number("pairs", 5)?,
        heavy_pairs: arguments.number("heavy-pairs", 1)?,
        seconds: arguments.number("seconds", 3)?,
        scale: arguments.number("scale", 1.0)?,
        tool,
        goals_only: false,
        rows: arguments.list_or_none("rows"),
        directory: arguments.text("dir", "target/bench").into(),
    })
}

async fn put_load_on(mut arguments: Arguments) -> anyhow::Result<()> {
    let endpoints = arguments.list("endpoints")?;
    let puts = arguments.number("txn-puts", 10)?;
    let work = match arguments.text("work", "put").as_str() {
        "put" => Work::Put,
        "get" => Work::Get { serializable: false },
        "get-serializable" => Work::Get { serializable: true },
        "txn" => Work::Txn { puts },
        "stm" => Work::Stm,
        "keepalive" => Work::KeepAlive,
        "node-leases" => Work::NodeLeases,
        "mixed" => Work::Mixed,
        other => anyhow::bail!("there is no --work {other:?}"),
    };
    let rate: f64 = arguments.number("rate", 0.0)?;
    let load = Load {
        work,
        clients: arguments.number("clients", 64)?,
        keys: arguments.number("keys", 1_000_000)?,
        value_bytes: arguments.number("value-bytes", 256)?,
        rate: (rate > 0.0).then_some(rate),
        length: Length::Time(Duration::from_secs(arguments.number("seconds", 10)?)),
    };
    let connections = arguments.number("connections", endpoints.len())?;
    arguments.finish()?;
    anyhow::ensure!(load.keys > 0, "--keys must be 1 at least");
    let channels = connection::connect(&endpoints, connections).await?;
    println!("{load}");
    let summary = kv::run(&channels, &load).await?;
    println!("{summary}");
    let slowest = summary.slowest(3).into_iter();
    let slowest: Vec<String> = slowest
        .map(|(due, took)| format!("{took:.0?} after {due:.1?}"))
        .collect();
    println!("the slowest requests took {}", slowest.join(", "));
    if let Some(p99) = latency::median(summary.quantile_by_second(0.99)) {
        println!("the middle second had a p99 of {p99:.3?}");
    }
    Ok(())
}
