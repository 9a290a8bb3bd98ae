//! `kelson-bench k8s`: simulates the requests that kube-apiserver sends for a cluster of a given size.
//!
//! The load consists of node lease renewals, node status updates, pod lifecycles, events attached to leases,
//! reads that bypass the watch cache, a watch on every resource, periodic compaction, and, once, the lists of
//! a restarting apiserver. Requests are sent at the rates that the cluster's size implies, and latency is
//! measured from each request's scheduled time. A run can also begin with bulk data, use the features of a
//! production cluster, include its maintenance, and end with a check of the archive.
//!
//! The client skips members that are down, and repeats only the calls that etcd's Go client repeats. A failed
//! request, a canceled watch or a difference in the archive fails the command. The archive is a directory,
//! unless `KELSON_BENCH_ARCHIVE_URL` names a bucket.
//!
//! # Where the members' time goes
//!
//! With 40,000 nodes, compressible values and mutual TLS, the main threads take 61% of the CPU time,
//! compression 22%, the WAL 9% and the storage thread 8%. The kernel's part of all that is 22%. These are the
//! largest costs:
//!
//! * zstd's search for matches takes 16%. No other function takes more than about 4%.
//! * Copying takes 7%. A value is copied in about a dozen places, and none of them accounts for more than
//!   0.7%.
//! * Decoding takes about 6%. A command is decoded 5.7 times on average: each member applies it, each
//!   follower checks it on arrival, and the leader checks those that followers forward.
//!
//! Under a real kube-apiserver at 150 requests/s, the main threads take 80%, the WAL 15% and the storage
//! thread 5%, and the kernel's part is a third. Responding to the pings with which grpc-go estimates its
//! bandwidth takes 4%. HTTP/2 requires those responses, and without them a client's window might stay small
//! on a long link.

mod api;
mod export;
mod maintenance;
mod plan;
mod preload;
mod record;
mod traffic;
mod watching;

use std::sync::Arc;
use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::Instant;

use self::api::Api;
pub use self::plan::Plan;
use self::record::{Kind, Record};
use self::traffic::Traffic;
use self::watching::Watchers;
use crate::client::balancer::Balancer;
use crate::client::connection;
use crate::cluster::Cluster;

/// Connections of an apiserver: one for each of the larger resources and one for all others, about.
const CONNECTIONS: usize = 12;

/// Runs each server and prints tables.
pub async fn run(plan: &Plan) -> anyhow::Result<()> {
    anyhow::ensure!(!plan.servers.is_empty(), "--server is missing");
    std::fs::create_dir_all(&plan.directory)?;
    println!(
        "{}; compaction every {:?}; {:?} in all, {}, {CONNECTIONS} connections; latencies from when a request was due, of \
         watches from when its write was\n",
        traffic::describe(plan),
        plan.compaction,
        plan.time,
        plan.setup(),
    );
    for binary in &plan.servers {
        let name = binary.rsplit('/').next().unwrap_or(binary);
        live(name, binary, plan).await?;
    }
    Ok(())
}

/// Runs `plan` on `binary`, and returns the cluster while it still runs.
pub(super) async fn live(name: &str, binary: &str, plan: &Plan) -> anyhow::Result<Cluster> {
    let mut cluster = Cluster::start_with(binary, plan.setup(), &plan.directory).await?;
    let balancer = Balancer::connect(&cluster.endpoints(), CONNECTIONS).await?;
    let api = Arc::new(Api::new(balancer, plan));
    let begun = Instant::now();
    if plan.preload_bytes > 0 {
        let channels = connection::connect(&cluster.endpoints(), CONNECTIONS).await?;
        let keys = preload::preload(&channels, plan.preload_bytes, plan.values).await?;
        println!("{name}: preloaded {keys} keys in {:.0?}", begun.elapsed());
    }
    api.fill(plan).await?;
    eprintln!("{name}: {} nodes and {} pods after {:.0?}", plan.nodes, plan.pods, begun.elapsed());
    let watchers = Watchers::open(&api).await?;
    cluster.reset_peak_memory()?;
    let (cpu, disk) = (cluster.usage()?.cpu, cluster.disk_written()?);
    let volumes = cluster.count_volume_io()?;
    let start = api.start();
    let record = Arc::new(Record::new(start));
    let traffic = Arc::new(Traffic::new(api.clone(), record.clone(), start));
    let gauges = cluster.gauges();
    let maintain = async {
        maintenance::run(name, &mut cluster, plan, start).await?;
        traffic.end_at(Instant::now().max(start + plan.time));
        Ok(())
    };
    let work = async {
        tokio::try_join!(
            restart_of_an_apiserver(&api, start + plan.time / 2),
            compact(&api, &traffic, &record, plan, start),
            maintain,
            traffic.run(plan),
        )
    };
    let (lists, (), (), ()) = tokio::select! {
        done = work => done?,
        never = record.print_timeline(name, &gauges, &watchers, plan.time) => match never {},
    };
    let watched = watchers.end().await?;
    let usage = cluster.usage()?;
    let seconds = start.elapsed().as_secs_f64();
    record.print_table(name, &watched, traffic.duration());
    println!(
        "\n{name}: {:.2} cores for all members; the largest had {} MiB resident at most, {} MiB at the end; files of all take {} \
         MiB; {} written; lists of everything at once took {lists:.2?}\n",
        usage.cpu.saturating_sub(cpu).as_secs_f64() / seconds,
        usage.peak_resident_bytes >> 20,
        usage.resident_bytes >> 20,
        cluster.file_bytes()? >> 20,
        match (cluster.disk_written()?, disk) {
            (Some(after), Some(before)) => format!("{} MiB", (after - before) >> 20),
            _ => "nobody knows how much was".to_owned(),
        },
    );
    if let Some(io) = volumes.read()? {
        println!("{name}: the emulated volumes of all members served {io} in {seconds:.0} s\n");
    }
    if plan.extras.archive {
        export::compare(name, &cluster).await?;
    }
    if plan.restart {
        let took = cluster.crash_and_recover(0).await?;
        println!("{name}: served {took:.2?} after kill -9\n");
    }
    let errors = record.errors() + watched.errors;
    anyhow::ensure!(
        !plan.maintenance || errors == 0,
        "{errors} requests or watches failed under maintenance"
    );
    Ok(cluster)
}

/// Reads every resource in pages at the same time, as the caches of an apiserver do that starts.
async fn restart_of_an_apiserver(api: &Arc<Api>, at: Instant) -> anyhow::Result<Duration> {
    tokio::time::sleep_until(at).await;
    let mut lists = JoinSet::new();
    for resource in api::RESOURCES {
        let api = api.clone();
        lists.spawn(async move { api.list(resource).await });
    }
    while let Some(done) = lists.join_next().await {
        done??;
    }
    Ok(at.elapsed())
}

/// Compacts, each time, what was the present the time before.
async fn compact(
    api: &Api,
    traffic: &Traffic,
    record: &Record,
    plan: &Plan,
    start: Instant,
) -> anyhow::Result<()> {
    let mut last = api.probe().await?;
    let mut due = start + plan.compaction;
    while traffic.wait_until(due).await {
        let now = api.probe().await?;
        record.note(Kind::Compaction, due, api.compact(last).await);
        (last, due) = (now, due + plan.compaction);
    }
    Ok(())
}
