//! The simulation of an overload: one client floods a cluster with writes while another writes one key at a
//! time.
//!
//! Revisions show the order in which writes were applied, so they count how many of the flood's writes went
//! ahead of each light one. That must not depend on the length of the flood's backlog.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use kelson_member::testing::calls::Link;
use kelson_proto::etcdserverpb as pb;
use kelson_raft::runtime::executor::Executor;
use kelson_shared::rpc::errors::ClientError;
use pb::kv_client::KvClient;
use tokio::time::{Instant, sleep, timeout};

use super::api::Connection;
use super::cluster::Cluster;
use super::invariants::Invariants;
use super::network::SimNetwork;
use super::plan::{Plan, chance};
use super::record::Recorder;
use super::trace::Trace;

/// The size of the flood's values, and the number of its writes at any time: 60 times the smallest window.
const VALUE_BYTES: usize = 32 * 1024;
const FLOOD_WRITES: usize = 2000;

/// The flood's writes that may go ahead of a light one. A simulated disk takes the same time for any size, so
/// the pipeline is the leader's 8 entries of 32 writes. A window of 1.5 times that is 384, and more are
/// admitted while a write is forwarded.
const OVERTAKING_MAX: i64 = 700;

const LIGHT_WRITES: usize = 6;
const DISK_LATENCY: Duration = Duration::from_millis(20);

/// What became of a run.
#[derive(Clone, Debug, Default)]
pub struct Report {
    /// What was wrong.
    pub violation: Option<String>,
    /// The flood's writes that were acknowledged.
    pub flooded: u64,
    /// The most of them that went ahead of one light write.
    pub overtaking: i64,
}

/// Runs `seed` on this thread. It decides the members that the clients use, whether they share an identity,
/// and whether the flood gives up on its writes.
pub fn run(seed: u64) -> Report {
    let (mut report, panic) = super::play(seed, async {
        let mut report = Report::default();
        report.violation = simulate(seed, &mut report).await.err();
        report
    });
    report.violation = panic.or(report.violation);
    report
}

fn plan(seed: u64) -> Plan {
    let mut plan = Plan::with_short_faults(seed, Duration::from_secs(60));
    plan.faults.clear();
    (plan.members, plan.clock_rates, plan.late_start) = (3, vec![100; 3], Duration::ZERO);
    (plan.election_timeout, plan.read_delay) = (Duration::from_secs(2), Duration::ZERO);
    (plan.disk_latency, plan.disk_latency_min) = (Duration::from_millis(1), DISK_LATENCY);
    (plan.links.delay, plan.links.jitter, plan.links.loss) = (Duration::ZERO, Duration::from_millis(1), 0);
    (plan.snapshot_count, plan.catchup_entries, plan.wal_segment_bytes) = (5000, 5000, 8 << 20);
    plan
}

async fn connect(cluster: &Cluster, member: u64, user: &'static str) -> KvClient<Connection> {
    loop {
        if let Some((connection, _)) = cluster.connect(member, user) {
            let link = Some(Link::new(user));
            return KvClient::new(Connection { link, ..connection });
        }
        sleep(Duration::from_millis(100)).await;
    }
}

fn put(key: &'static str, value: Bytes) -> pb::PutRequest {
    pb::PutRequest { key: key.into(), value, ..Default::default() }
}

async fn simulate(seed: u64, report: &mut Report) -> Result<(), String> {
    let (plan, trace, mut random) = (plan(seed), Trace::new(false), chance(seed, "flood"));
    let network = SimNetwork::new(chance(seed, "network").number(), plan.links, trace.clone());
    let (invariants, recorder) = (Invariants::new(trace.clone()), Recorder::new(trace.clone()));
    let cluster = Cluster::new(plan, network, invariants, recorder, trace);
    cluster.members().for_each(|member| cluster.start(member));
    let (flooded_member, light_member) = (1 + random.below(3), 1 + random.below(3));
    let light_user = if seed.is_multiple_of(2) { "greedy" } else { "light" };
    let mut light = connect(&cluster, light_member, light_user).await;
    let began = Instant::now();
    while let Err(status) = light.put(put("light", Bytes::new())).await {
        if began.elapsed() > Duration::from_secs(60) {
            return Err(format!("the cluster does not serve: {status}"));
        }
        sleep(Duration::from_millis(100)).await;
    }

    let (flood, flooded) = (Executor::default().tasks(), Arc::new(AtomicU64::new(0)));
    let mut connections = Vec::new();
    for _ in 0..=random.below(4) {
        connections.push(connect(&cluster, flooded_member, "greedy").await);
    }
    let value: Bytes = (0..VALUE_BYTES / 8).flat_map(|_| random.number().to_le_bytes()).collect();
    for (number, connection) in connections.iter().cycle().take(FLOOD_WRITES).enumerate() {
        let (mut greedy, value, flooded) = (connection.clone(), value.clone(), flooded.clone());
        let is_impatient = seed % 4 >= 2 && number > 0;
        let patience = Duration::from_millis(if is_impatient { 1 + random.below(200) } else { 60_000 });
        flood.spawn(async move {
            loop {
                match timeout(patience, greedy.put(put("flood", value.clone()))).await {
                    Ok(Ok(_)) => drop(flooded.fetch_add(1, Ordering::Relaxed)),
                    Ok(Err(status)) if status.message() == ClientError::TooManyRequests.text() => {
                        sleep(Duration::from_secs(1)).await
                    }
                    Ok(Err(status)) => panic!("a write of the flood failed: {status}"),
                    Err(_) => sleep(patience).await,
                }
            }
        });
    }

    for _ in 0..LIGHT_WRITES {
        sleep(Duration::from_millis(1 + random.below(50))).await;
        let nodes = cluster.members().filter_map(|member| cluster.node(member));
        let before = nodes.map(|node| node.reader().revision()).max().unwrap_or(0).cast_signed();
        let written = light.put(put("light", Bytes::new())).await;
        let written = written.map_err(|status| format!("a light write failed: {status}"))?;
        let overtaking = written.into_inner().header.unwrap_or_default().revision - before - 1;
        report.overtaking = report.overtaking.max(overtaking);
        if overtaking > OVERTAKING_MAX {
            return Err(format!("{overtaking} writes of the flood went ahead of a light one"));
        }
    }
    report.flooded = flooded.load(Ordering::Relaxed);
    Ok(())
}
