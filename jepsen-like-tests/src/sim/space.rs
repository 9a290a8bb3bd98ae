//! The simulation of small disks: a client overwrites a few keys until it has written more than a disk holds,
//! beside frozen lists and a follower whose snapshot crawls.
//!
//! The checker requires that no member stops on a disk of [`SUPPORTED_MIB`] or more. The exception is a disk
//! that is smaller than a quorum's, if no client compacts: the others keep their history. A member on any
//! other disk may stop, but only because that disk is full, and it gets a larger one after the load. Every
//! member must then accept a write, and have every acknowledged one.

use std::collections::BTreeMap;
use std::io;
use std::time::Duration;

use bytes::Bytes;
use kelson_proto::etcdserverpb as pb;
use kelson_shared::rpc::errors::ClientError;
use kelson_storage::auth::ROOT;
use kelson_storage::command::Range;
use kelson_storage::error::Fault;
use kelson_storage::testing::{Random, Volume};
use pb::kv_client::KvClient;
use tokio::time::{Instant, sleep};

use super::api::Connection;
use super::cluster::{Cluster, Death};
use super::invariants::Invariants;
use super::network::SimNetwork;
use super::plan::{Plan, chance};
use super::record::Recorder;
use super::trace::Trace;

/// The smallest disk on which a member must keep running. It stands for 1 GiB, because a WAL segment has a
/// 32nd of its real size.
pub const SUPPORTED_MIB: u64 = 32;

/// A disk that no load fills.
pub const AMPLE_MIB: u64 = 4096;

/// The live data is 3 MiB, so that a list of it is streamed.
const KEYS: u64 = 96;
const VALUE_BYTES: u64 = 32 * 1024;

/// The load writes 24 MiB, or twice that if it must fill a supported disk.
const WRITES: u64 = 8 * KEYS;

/// Bandwidth of the slow follower's links, in bytes per second. Its snapshot takes about a minute.
const SLOW_LINK_BYTES: u64 = 56 * 1024;

/// Time after the load in which every member must have caught up.
const RECOVERY: Duration = Duration::from_secs(150);

/// The id of the replica, if there is one.
const REPLICA: u64 = 4;

/// The conditions of one run.
#[derive(Clone, Debug)]
pub struct Setup {
    /// Decides the timing, and the members that clients use.
    pub seed: u64,
    /// The size of each voter's disk.
    pub disk_mib: [u64; 3],
    /// The members' `--quota-backend-bytes`.
    pub quota_bytes: i64,
    /// The members' `--compact-near-quota`.
    pub compacts_near_quota: bool,
    /// Whether the client compacts after every 16 writes.
    pub client_compacts: bool,
    /// The client's pause between two writes.
    pub write_pause: Duration,
    /// For how long a client of each member leaves a list unread, if there are such clients.
    pub lists_freeze_for: Option<Duration>,
    /// Whether a follower needs a snapshot over a narrow link.
    pub has_slow_follower: bool,
    /// Whether there is a replica with an ample disk, which is then the slow follower if there is one.
    pub has_replica: bool,
    /// See [`Plan::has_page_cache`].
    pub has_page_cache: bool,
}

impl Setup {
    /// Draws the conditions of `seed`.
    pub fn draw(seed: u64) -> Self {
        let (mut random, client_compacts) = (chance(seed, "space"), seed.is_multiple_of(2));
        Self {
            seed,
            disk_mib: [(); 3].map(|()| [13, SUPPORTED_MIB, 40, AMPLE_MIB][random.below(4) as usize]),
            quota_bytes: if random.chance(1, 4) { 12 << 20 } else { 0 },
            compacts_near_quota: !client_compacts || random.chance(1, 2),
            client_compacts,
            write_pause: Duration::from_millis(40 + random.below(100)),
            lists_freeze_for: random.chance(2, 3).then(|| Duration::from_secs(10 + random.below(80))),
            has_slow_follower: random.chance(1, 2),
            has_replica: random.chance(1, 3),
            has_page_cache: random.chance(1, 2),
        }
    }

    /// Returns the size of the disk of `member`, in MiB.
    fn disk_mib_of(&self, member: u64) -> u64 {
        self.disk_mib.get(member as usize - 1).copied().unwrap_or(AMPLE_MIB)
    }

    /// Whether the checker lets `member` stop on a full disk.
    fn may_fill(&self, member: u64) -> bool {
        let own = self.disk_mib_of(member);
        let is_dispensable = self.disk_mib.iter().filter(|other| **other > own).count() == 2;
        own < SUPPORTED_MIB || (is_dispensable && !self.client_compacts)
    }

    /// Returns the number of puts in the load.
    fn writes(&self) -> u64 {
        let must_fill = self.disk_mib.iter().any(|mib| (SUPPORTED_MIB..AMPLE_MIB).contains(mib));
        if must_fill { 2 * WRITES } else { WRITES }
    }
}

/// What became of a run.
#[derive(Clone, Debug, Default)]
pub struct Report {
    /// What was wrong.
    pub violation: Option<String>,
    /// The writes of the load that were refused with NOSPACE.
    pub refused_writes: u64,
    /// The frozen lists that their member has ended.
    pub failed_lists: usize,
    /// The snapshots for peers that began and failed.
    pub failed_snapshots: u64,
    /// The snapshots that the running members have installed by the end of the run.
    pub installed_snapshots: u64,
    /// Whether any history was discarded during the load.
    pub has_compacted: bool,
    /// The number of times that a member stopped or was killed.
    pub deaths: u64,
}

/// The members' volumes, and their settings about space.
pub(super) struct Spaces {
    pub(super) setup: Setup,
    volumes: [Volume; 4],
}

impl Spaces {
    pub(super) fn volume(&self, member: u64) -> &Volume {
        &self.volumes[member as usize - 1]
    }

    /// Whether `member` may stop with `fault`.
    pub(super) fn excuses(&self, member: u64, fault: &Fault) -> bool {
        let is_full =
            matches!(fault, Fault::Io { source, .. } if source.kind() == io::ErrorKind::StorageFull);
        is_full && self.setup.may_fill(member)
    }
}

/// Runs `setup` on this thread.
pub fn run(setup: &Setup) -> Report {
    let (mut report, panic) = super::play(setup.seed, async {
        let (cluster, mut report) = (start(setup), Report::default());
        let failure = simulate(&cluster, setup, &mut report).await.err();
        report.violation = cluster.inner.invariants.violation().or(failure);
        report.deaths = cluster.deaths();
        report
    });
    report.violation = panic.or(report.violation);
    report
}

fn start(setup: &Setup) -> Cluster {
    let mut plan = Plan::with_short_faults(setup.seed, RECOVERY);
    plan.faults.clear();
    (plan.replicas, plan.has_page_cache) = (setup.has_replica.into(), setup.has_page_cache);
    (plan.members, plan.clock_rates) = (3, vec![100; 3]);
    (plan.election_timeout, plan.read_delay) = (Duration::from_secs(1), Duration::ZERO);
    (plan.disk_latency, plan.disk_latency_min) = (Duration::from_millis(2), Duration::ZERO);
    (plan.links.delay, plan.links.jitter, plan.links.loss) = (Duration::ZERO, Duration::from_millis(1), 0);
    (plan.snapshot_count, plan.catchup_entries) = (10_000, 40);
    (plan.max_wals, plan.wal_segment_bytes, plan.response_memory_bytes) = (5, 2 << 20, 1 << 30);
    let trace = Trace::new(false);
    let network = SimNetwork::new(setup.seed, plan.links, trace.clone());
    let (invariants, recorder) = (Invariants::new(trace.clone()), Recorder::new(trace.clone()));
    let cluster = Cluster::new(plan, network, invariants, recorder, trace);
    cluster.inner.spaces.get_or_init(|| Spaces {
        setup: setup.clone(),
        volumes: [1, 2, 3, REPLICA].map(|member| Volume::new(setup.disk_mib_of(member) << 20)),
    });
    cluster.members().for_each(|member| cluster.start(member));
    cluster
}

async fn simulate(cluster: &Cluster, setup: &Setup, report: &mut Report) -> Result<(), String> {
    let mut random = chance(setup.seed, "values");
    sleep(Duration::from_secs(10)).await;
    super::replicas::join(cluster).await;
    let leader = cluster.leader().ok_or("no leader was elected")?;
    let follower = if setup.has_replica { REPLICA } else { leader % 3 + 1 };
    let slow = setup.has_slow_follower.then_some(follower);
    slow.inspect(|slow| cluster.end(*slow, Death::Kill));
    for key in 0..KEYS {
        put(cluster, leader, key, &mut random).await?;
    }
    // An idle leader purges its log.
    sleep(Duration::from_secs(20)).await;
    let prompt: Vec<u64> = cluster.members().filter(|member| Some(*member) != slow).collect();
    if let Some(slow) = slow {
        for member in &prompt {
            cluster.inner.network.limit_bandwidth(*member, slow, SLOW_LINK_BYTES);
        }
        cluster.start(slow);
    }
    let lists = prompt.iter().filter_map(|member| Some(list(cluster, *member, setup.lists_freeze_for?)));
    let mut acknowledged = BTreeMap::new();
    let load = async {
        for number in 0..setup.writes() {
            sleep(setup.write_pause).await;
            let member = prompt[random.below(prompt.len() as u64) as usize];
            match put(cluster, member, number % KEYS, &mut random).await {
                Ok(revision) => {
                    acknowledged.insert(number % KEYS, revision);
                    if setup.client_compacts && number % 16 == 0 {
                        compact(cluster, member, revision).await;
                    }
                }
                Err(text) if text == ClientError::NoSpace.text() => report.refused_writes += 1,
                Err(_) => {}
            }
        }
    };
    let (lists, ()) = tokio::join!(biased; futures::future::join_all(lists), load);
    // If a response ends within a message, tonic reports that instead of the status in the trailers.
    let was_ended = |text: &String| text.contains("compacted") || text == "Unexpected EOF decoding stream.";
    report.failed_lists = lists.iter().filter(|list| list.as_ref().is_err_and(was_ended)).count();
    for node in cluster.members().filter_map(|member| cluster.node(member)) {
        report.has_compacted |= node.reader().compacted().is_some();
        let peers = node.peer_metrics().into_iter();
        report.failed_snapshots += peers.map(|(_, peer)| peer.snapshot_receive_failures.get()).sum::<u64>();
    }
    recover(cluster, setup, &mut random).await?;
    check_writes(cluster, &acknowledged)?;
    let nodes = cluster.members().filter_map(|member| cluster.node(member));
    let peers = nodes.flat_map(|node| node.peer_metrics());
    report.installed_snapshots = peers.map(|(_, peer)| peer.snapshots_received.cumulative().1).sum();
    Ok(())
}

/// Ends the faults, enlarges the disks that may be full, and compacts. Each member must then accept a write,
/// which it has to apply.
async fn recover(cluster: &Cluster, setup: &Setup, random: &mut Random) -> Result<(), String> {
    cluster.heal();
    let spaces = cluster.inner.spaces.get().expect("the start has set them");
    for member in cluster.members().filter(|member| setup.may_fill(*member)) {
        spaces.volume(member).enlarge(AMPLE_MIB << 20);
    }
    let deadline = Instant::now() + RECOVERY;
    for member in cluster.members() {
        while let Err(error) = put(cluster, member, 0, random).await {
            if Instant::now() > deadline {
                return Err(format!("member {member} accepts no write {RECOVERY:?} after the load: {error}"));
            }
            if let Some(leader) = cluster.leader().and_then(|leader| cluster.node(leader)) {
                compact(cluster, leader.id(), leader.reader().revision().cast_signed()).await;
            }
            sleep(Duration::from_secs(1)).await;
        }
    }
    Ok(())
}

/// Checks that each member has each key at the revision of its last `acknowledged` put, or at a later one.
fn check_writes(cluster: &Cluster, acknowledged: &BTreeMap<u64, i64>) -> Result<(), String> {
    for node in cluster.members().filter_map(|member| cluster.node(member)) {
        for (key, revision) in acknowledged {
            let range =
                Range { key: format!("k{key}").into(), min_mod_revision: *revision, ..Range::default() };
            let found = node.reader().view().range(&range).map_err(|error| error.to_string())?;
            if found.kvs.is_empty() {
                return Err(format!("member {} has lost revision {revision} of key {key}", node.id()));
            }
        }
    }
    Ok(())
}

/// Makes one call to `member`, and leaves the response unread for `read_delay`. The error is the text that a
/// client gets.
async fn call<T>(
    cluster: &Cluster,
    member: u64,
    read_delay: Duration,
    request: impl AsyncFnOnce(KvClient<Connection>) -> tonic::Result<tonic::Response<T>>,
) -> Result<T, String> {
    let (connection, gone) = cluster.connect(member, ROOT).ok_or("the member is down")?;
    tokio::select! {
        biased;
        () = gone.wait() => Err("the member has stopped".to_owned()),
        response = request(KvClient::new(Connection { read_delay, ..connection })) => {
            response.map(tonic::Response::into_inner).map_err(|status| status.message().to_owned())
        }
    }
}

/// Puts a value that does not compress, and returns its revision.
async fn put(cluster: &Cluster, member: u64, key: u64, random: &mut Random) -> Result<i64, String> {
    let value: Bytes = (0..VALUE_BYTES / 8).flat_map(|_| random.number().to_le_bytes()).collect();
    let request = pb::PutRequest { key: format!("k{key}").into(), value, ..Default::default() };
    let response = call(cluster, member, Duration::ZERO, async |mut kv| kv.put(request).await).await?;
    Ok(response.header.unwrap_or_default().revision)
}

async fn compact(cluster: &Cluster, member: u64, revision: i64) {
    let request = pb::CompactionRequest { revision, physical: false };
    // A later compaction makes up for one that fails.
    let _ = call(cluster, member, Duration::ZERO, async |mut kv| kv.compact(request).await).await;
}

async fn list(cluster: &Cluster, member: u64, frozen_for: Duration) -> Result<(), String> {
    let request = pb::RangeRequest { key: "k".into(), range_end: "l".into(), ..Default::default() };
    let response = call(cluster, member, frozen_for, async |mut kv| kv.range(request).await).await?;
    assert_eq!(response.kvs.len() as u64, KEYS, "a list that succeeds is complete");
    Ok(())
}
