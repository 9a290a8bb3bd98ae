//! `kelson-bench`: a load generator and benchmark suite for any server of the etcd v3 API.
//!
//! `load` runs one workload against existing endpoints. The other measuring subcommands start the servers
//! themselves, to compare two of them or to show how one changes with load, data size and time. Every result
//! is printed with the settings that produced it, and errors are counted and reported, never dropped.
//! `kelson-bench help` lists the subcommands; `docs/benchmarking.md` describes the method.
//!
//! Each module depends only on modules above it in this table:
//!
//! | module | job |
//! |---|---|
//! | [`stats`] | latency histograms, paired ratios, plots |
//! | [`client`] | the HTTP/2 connection, the pacing timer, shared RPCs |
//! | [`null_server`] | a server that does no work, as a reference |
//! | [`cluster`] | server processes, their emulated volumes and their resource usage |
//! | [`workload`] | key-value, watch, lease, list and failover workloads |
//! | [`calibration`] | the limits of the machine itself |
//! | [`suite`] | the subcommands that combine workloads into reports |
//! | [`cli`] | subcommands, flags and defaults |

// It reads `/proc`, paces its loads with a timerfd, and pins threads to cores.
#![cfg(target_os = "linux")]
// A plain `cargo test` is about the product, so it compiles none of this crate's tests.
#![cfg(any(not(test), feature = "slow-tests"))]

mod calibration;
mod cli;
mod client;
mod cluster;
mod null_server;
mod stats;
mod suite;
mod workload;

use std::process::ExitCode;

use cli::Subcommand;
use client::connection;
use cluster::cleanup::StopSignals;
use cluster::volume;
use stats::latency;
use suite::{compare, count, everything, growth, history, kubernetes, large, pgo, soak, sweep, waits};
use workload::kv::{self, Load};

/// Runs the command line.
pub fn main() -> ExitCode {
    let result = cli::parse(std::env::args_os()).and_then(|subcommand| {
        subcommand.volume().map(volume::isolate).transpose()?;
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        runtime.block_on(run_until_stopped(subcommand))
    });
    match result.map_err(anyhow::Error::downcast::<clap::Error>) {
        Ok(()) => ExitCode::SUCCESS,
        // Help or a usage error. `clap::Error::exit` would exit with 2, and every failure here exits with 1.
        Err(Ok(usage)) => match usage.print() {
            Ok(()) if !usage.use_stderr() => ExitCode::SUCCESS,
            _ => ExitCode::FAILURE,
        },
        Err(Err(error)) => {
            eprintln!("kelson-bench: {error:#}");
            ExitCode::FAILURE
        }
    }
}

/// Runs `subcommand`. If it has volumes, a signal kills its members, because a volume lasts as long as its
/// member does. `large` always catches the signals itself.
async fn run_until_stopped(subcommand: Subcommand) -> anyhow::Result<()> {
    if subcommand.volume().is_none() || matches!(subcommand, Subcommand::Large(_)) {
        return run(subcommand).await;
    }
    StopSignals::catch()?.run(run(subcommand)).await
}

async fn run(subcommand: Subcommand) -> anyhow::Result<()> {
    match subcommand {
        Subcommand::Build { directory, falls_back, is_static } => {
            let server = pgo::build(&directory, falls_back, is_static).await?;
            println!("{}", server.display());
            Ok(())
        }
        Subcommand::Everything { plan, time } => {
            if plan.tool.is_none() {
                println!("etcd's `benchmark` is not on PATH: its rows are left out");
            }
            everything::measure(&plan, time).await
        }
        Subcommand::Load { endpoints, connections, load } => run_load(&endpoints, connections, &load).await,
        Subcommand::Compare(plan) => compare::compare(&plan).await?.all_measured(),
        Subcommand::CompareSimultaneously(plan) => compare::simultaneous::compare(&plan).await,
        Subcommand::Growth(plan) => growth::compare(&plan).await.map(drop),
        Subcommand::Sweep { servers, rates, seconds, runs, directory } => {
            sweep::compare(&servers, &rates, seconds, runs, &directory).await
        }
        Subcommand::Kubernetes(plan) => kubernetes::run(&plan).await,
        Subcommand::History(plan) => history::run(&plan).await,
        Subcommand::Soak(plan) => soak::run(&plan).await,
        Subcommand::Count(plan) => count::run(&plan).await,
        Subcommand::Waits(plan) => waits::run(&plan).await,
        Subcommand::Large(plan) => large::run(&plan).await,
        Subcommand::NullServer { port, asked } => null_server::serve(port, asked).await,
        Subcommand::ServeVolume { spec, bytes, mount_point } => volume::serve(spec, bytes, &mount_point),
    }
}

async fn run_load(endpoints: &[String], connections: usize, load: &Load) -> anyhow::Result<()> {
    let channels = connection::connect(endpoints, connections).await?;
    println!("{load}");
    let summary = kv::run(&channels, load).await?;
    println!("{summary}");
    let slowest = summary.slowest(3).into_iter();
    let slowest: Vec<String> = slowest.map(|(due, took)| format!("{took:.0?} after {due:.1?}")).collect();
    println!("the slowest requests took {}", slowest.join(", "));
    if let Some(p99) = latency::median(summary.quantile_by_second(0.99)) {
        println!("the middle second had a p99 of {p99:.3?}");
    }
    Ok(())
}
