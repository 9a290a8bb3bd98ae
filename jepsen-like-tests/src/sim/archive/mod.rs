//! The simulation of the continuous archive: members archive into a faulty bucket while they crash, their
//! clocks step, and a copy of the cluster uses the same bucket.
//!
//! The bucket is copied now and then. Every range that a copy offers must export exactly the state that the
//! cluster had, no cluster may overwrite or delete another's history, and in the end the archive must reach
//! the present.

mod bucket;
mod judge;
mod model;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use kelson_archive::testing;
use kelson_raft::environment::Observer;
use kelson_raft::node::Node;
use kelson_raft::runtime::executor::{Executor, Tasks};
use kelson_storage::error::Fault;
use kelson_storage::store::StoreReader;
use kelson_storage::testing::Random;
use parking_lot::Mutex;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep};

use self::bucket::SimBucket;
use self::model::{Entries, EntryObserver, Model};
use super::clients::Client;
use super::cluster::{Cluster, Tenure};
use super::invariants::Invariants;
use super::nemesis;
use super::network::SimNetwork;
use super::plan::{FaultKind, Plan, chance};
use super::record::Recorder;
use super::trace::Trace;
use crate::history::{Outcome, Request};

/// The length of the archiver's seconds. Pruning begins after 300 of them.
const SECOND: Duration = Duration::from_millis(200);
const RETENTION: Duration = Duration::from_secs(12);
/// Time with faults, and the time after it within which the archive must reach the present.
const DURATION: Duration = Duration::from_secs(100);
const RECOVERY: Duration = Duration::from_secs(150);
/// Time between two copies of the bucket.
const COPY_EVERY: Duration = Duration::from_secs(20);
/// The wall clock at the start, and the most by which the members' clocks differ without steps, in
/// milliseconds.
const EPOCH_MS: u64 = 1_800_000_000_000;
const SKEW_MS: u64 = 40;

/// What else uses the bucket.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Second {
    /// Nothing.
    None,
    /// A cluster on copies of the disks, beside the original.
    Clone,
    /// A cluster on older copies of the disks, in place of the original.
    Rollback,
    /// A cluster with the same ids on empty disks, beside the original.
    Empty,
}

/// What one seed simulates.
#[derive(Clone, Copy, Debug)]
pub struct Scenario {
    /// Everything follows from it.
    pub seed: u64,
    /// Whether the only faults are leader changes and one member at a time that cannot reach the bucket. Then
    /// the archive must stay fresh.
    pub is_mild: bool,
    /// Whether clocks step.
    pub steps_clocks: bool,
    /// What else uses the bucket.
    pub second: Second,
}

impl Scenario {
    /// Returns the scenario of `seed`. Any 8 consecutive seeds have each kind.
    pub fn of(seed: u64) -> Self {
        let is_mild = seed.is_multiple_of(8);
        Self {
            seed,
            is_mild,
            steps_clocks: !is_mild && chance(seed, "clocks").chance(1, 2),
            second: match seed % 8 {
                1 | 5 => Second::Clone,
                3 => Second::Rollback,
                7 => Second::Empty,
                _ => Second::None,
            },
        }
    }

    fn plan(&self, cluster: usize) -> Plan {
        let mut plan = Plan::with_short_faults(self.seed, DURATION);
        let elsewhere = [
            FaultKind::WipeDisk,
            FaultKind::RevertDisk,
            FaultKind::PermissionChange,
            FaultKind::MemberChange,
        ];
        plan.faults.retain(|kind| !elsewhere.contains(kind));
        plan.fault_every = plan.fault_every.max(Duration::from_secs(3));
        (plan.clients, plan.client_pause, plan.late_start) = (2, Duration::from_millis(150), Duration::ZERO);
        // A copy's events are read from its own history.
        plan.compaction &= self.second == Second::None;
        if self.is_mild {
            (plan.members, plan.faults) = (3, BTreeSet::from([FaultKind::Transfer]));
            (plan.links.loss, plan.clock_rates) = (0, vec![100]);
        }
        // Whether members have encryption keys follows from the seed, so a copy keeps that part of it.
        plan.seed += 4_000_000_000 * cluster as u64;
        plan
    }
}

/// What became of a run.
#[derive(Clone, Debug, Default)]
pub struct Report {
    /// What was wrong.
    pub violation: Option<String>,
    /// Snapshots that were exported and compared.
    pub exports: u64,
    /// Files that were pruned.
    pub pruned: u64,
    /// The most timelines, and the most ranges, that one listing had.
    pub timelines: usize,
    /// See `timelines`.
    pub ranges: usize,
    /// Hash of the first cluster's trace.
    pub trace: u64,
}

/// How one cluster archives.
pub(super) struct Archiving {
    bucket: SimBucket,
    number: usize,
    queue_bytes: usize,
    start: Instant,
    /// What each member's clock is ahead by, in milliseconds.
    offsets: Arc<Mutex<BTreeMap<u64, i64>>>,
    entries: Entries,
    /// What each member's archiver keeps in its data directory.
    files: Mutex<BTreeMap<u64, Arc<Mutex<Vec<u8>>>>>,
}

impl Archiving {
    /// Returns the wall clock of `member`, in microseconds.
    pub(super) fn clock(&self, member: u64) -> impl Fn() -> u64 + Send + Sync + use<> {
        let (start, offsets) = (self.start, self.offsets.clone());
        move || {
            let offset = offsets.lock().get(&member).copied().unwrap_or(0);
            let time_ms = EPOCH_MS + start.elapsed().as_millis() as u64 + member * 17 % SKEW_MS;
            1000 * time_ms.saturating_add_signed(offset)
        }
    }

    /// Wraps the observer of a process. The cell takes its store.
    pub(super) fn observe(
        &self,
        inner: Arc<dyn Observer>,
        store: Arc<OnceLock<StoreReader>>,
    ) -> Arc<dyn Observer> {
        let entries = self.entries.clone();
        Arc::new(EntryObserver { inner, store, entries })
    }

    fn file(&self, member: u64) -> Arc<Mutex<Vec<u8>>> {
        self.files.lock().entry(member).or_default().clone()
    }

    /// Returns the archiver of `node`.
    pub(super) fn run(
        &self,
        node: Node,
        executor: Executor,
        faults: mpsc::UnboundedSender<Fault>,
    ) -> impl Future<Output = ()> + use<> {
        let bucket = Arc::new(self.bucket.of((self.number, node.id())));
        let file = self.file(node.id());
        testing::archive_with_file(
            node,
            executor,
            bucket,
            (RETENTION, SECOND, self.queue_bytes),
            file,
            faults,
        )
    }
}

/// Runs `scenario` on this thread.
pub fn run(scenario: Scenario) -> Report {
    let (mut report, panic) = super::play(scenario.seed, async {
        let mut report = Report::default();
        report.violation = simulate(scenario, &mut report).await.err();
        report
    });
    report.violation = panic.or(report.violation);
    report
}

/// The clusters of a run and what they share.
struct World {
    scenario: Scenario,
    start: Instant,
    bucket: SimBucket,
    clusters: Mutex<Vec<(Cluster, Tasks)>>,
}

impl World {
    /// Creates a cluster whose members have not started.
    fn add_cluster(&self) -> (Cluster, Tasks) {
        let number = self.clusters.lock().len();
        let (plan, trace) = (self.scenario.plan(number), Trace::new(false));
        let network = SimNetwork::new(chance(plan.seed, "network").number(), plan.links, trace.clone());
        let is_short = !self.scenario.is_mild && chance(plan.seed, "queue").chance(1, 2);
        let cluster =
            Cluster::new(plan, network, Invariants::new(trace.clone()), Recorder::new(trace.clone()), trace);
        cluster.inner.archiving.get_or_init(|| Archiving {
            bucket: self.bucket.clone(),
            number,
            queue_bytes: if is_short { 4096 } else { 1 << 24 },
            start: self.start,
            offsets: Arc::default(),
            entries: Entries::default(),
            files: Mutex::default(),
        });
        let added = (cluster, Executor::default().tasks());
        self.clusters.lock().push(added.clone());
        added
    }

    /// Starts the members, the clients and the faults of a cluster.
    fn start(&self, (cluster, load): &(Cluster, Tasks)) {
        let plan = &cluster.inner.plan;
        cluster.members().for_each(|member| cluster.start(member));
        for number in 0..plan.clients {
            load.spawn(Client::new(cluster.clone(), plan, number as u32).run());
        }
        load.spawn(nemesis::run(cluster.clone(), plan.clone(), nemesis::Counts::default()));
        load.spawn(disturb(cluster.clone(), self.scenario));
    }

    /// Copies the first cluster's disks, and later starts the second on them.
    async fn start_second(&self, first: &(Cluster, Tasks)) {
        let (mut random, second) = (chance(self.scenario.seed, "second"), self.scenario.second);
        if second == Second::None {
            return;
        }
        sleep(Duration::from_millis(5000 + random.below(15_000))).await;
        let copy = self.add_cluster();
        if second != Second::Empty {
            for member in first.0.members() {
                copy.0.take_disk(member, &first.0);
                *archiving(&copy.0).file(member).lock() = archiving(&first.0).file(member).lock().clone();
            }
            // Entries that are not committed yet can be shared too.
            let applied = archiving(&first.0).entries.lock().keys().next_back().copied();
            self.bucket.store.lock().shared_index = applied.unwrap_or(0) + 50;
        }
        sleep(Duration::from_millis([0, 300, 15_000][random.place(3)])).await;
        if second == Second::Rollback {
            first.1.abort_all();
            first.0.members().for_each(|member| first.0.set_tenure(member, Tenure::Absent));
        }
        self.start(&copy);
    }

    fn files(&self) -> judge::Files {
        self.bucket.store.lock().files.clone()
    }

    /// Waits until the archive has the newest revision of `cluster`.
    async fn reach_the_present(&self, cluster: &Cluster) -> Result<(), String> {
        let (began, mut state) = (Instant::now(), String::from("no leader"));
        while began.elapsed() < RECOVERY {
            sleep(Duration::from_secs(3)).await;
            let store =
                cluster.leader().and_then(|leader| cluster.node(leader)).map(|node| node.reader().clone());
            let Some((timeline, revision)) =
                store.and_then(|store| Some((store.timeline()?.id, store.revision())))
            else {
                continue;
            };
            let (offers, id) = (judge::list(self.files()).await.offers(), format!("{timeline:016x}"));
            if offers.iter().any(|offer| offer.id == id && offer.revisions.contains(&revision)) {
                return Ok(());
            }
            state = format!("revision {revision} of timeline {id} is not among {offers:?}");
        }
        Err(format!("{RECOVERY:?} after the last fault: {state}"))
    }
}

fn archiving(cluster: &Cluster) -> &Archiving {
    cluster.inner.archiving.get().expect("every cluster of this simulation archives")
}

/// Takes the bucket down and steps the clocks, until it is dropped.
async fn disturb(cluster: Cluster, scenario: Scenario) {
    let (mut random, archiving) = (chance(cluster.inner.plan.seed, "disturb"), archiving(&cluster));
    let pause = |random: &mut Random, most| sleep(Duration::from_millis(random.below(most)));
    loop {
        pause(&mut random, 8000).await;
        if scenario.steps_clocks && random.chance(1, 2) {
            let offset = [0, 0, -2000, 15_000, -15_000, 3_600_000, -3_600_000][random.place(7)];
            let members = if random.chance(1, 2) {
                cluster.members().collect()
            } else {
                cluster.some_members(&mut random)
            };
            archiving.offsets.lock().extend(members.into_iter().map(|member| (member, offset)));
        }
        let member = if scenario.is_mild || random.chance(1, 2) { cluster.leader().unwrap_or(1) } else { 0 };
        // The first base is taken undisturbed, so that a mild run has one.
        if !scenario.is_mild || archiving.start.elapsed() > Duration::from_secs(10) {
            archiving.bucket.store.lock().down.insert((archiving.number, member));
        }
        pause(&mut random, 8000).await;
        archiving.bucket.store.lock().down.remove(&(archiving.number, member));
    }
}

async fn simulate(scenario: Scenario, report: &mut Report) -> Result<(), String> {
    let world = World {
        scenario,
        start: Instant::now(),
        bucket: SimBucket::new(chance(scenario.seed, "bucket"), BTreeMap::new()),
        clusters: Mutex::default(),
    };
    let mut random = chance(scenario.seed, "archive");
    world.bucket.store.lock().failure_rate = if scenario.is_mild { 0 } else { [0, 10, 60][random.place(3)] };
    let first = world.add_cluster();
    world.start(&first);
    let mut copies = Vec::new();
    let observe = async {
        for second in 1..=DURATION.as_secs() {
            sleep(Duration::from_secs(1)).await;
            if second % COPY_EVERY.as_secs() == 0 || (scenario.is_mild && second > 10) {
                copies.push((world.start.elapsed(), world.files()));
            }
        }
    };
    tokio::join!(observe, world.start_second(&first));
    let clusters = world.clusters.lock().clone();
    for (cluster, load) in &clusters {
        load.abort_all();
        cluster.heal();
    }
    {
        let store = &mut *world.bucket.store.lock();
        (store.failure_rate, store.down) = (0, BTreeSet::new());
    }
    for (cluster, _) in clusters.iter().filter(|(cluster, _)| cluster.members().len() > 0) {
        world.reach_the_present(cluster).await?;
    }
    copies.push((world.start.elapsed(), world.files()));
    sleep(Duration::from_secs(1)).await;
    report.trace = first.0.inner.trace.hash().0;
    report.pruned = world.bucket.store.lock().deleted;
    let violations = clusters.iter().filter_map(|(cluster, _)| cluster.inner.invariants.violation());
    if let Some(violation) = violations.chain(world.bucket.store.lock().violation.take()).next() {
        return Err(violation);
    }
    let models: Vec<_> = clusters.iter().map(|(cluster, _)| model_of(cluster)).collect();
    for (cluster, _) in &clusters {
        cluster.members().for_each(|member| cluster.set_tenure(member, Tenure::Absent));
    }
    if !scenario.steps_clocks {
        check_times(&first.0, &models[0])?;
    }
    let mut earlier = Vec::new();
    for (at, files) in copies {
        let listed = judge::list(files).await;
        let offers = listed.offers();
        if !scenario.is_mild || at.as_secs() % COPY_EVERY.as_secs() == 0 {
            report.exports += judge::exports(&listed, &models, &mut random).await?;
        }
        if scenario.is_mild && at <= DURATION {
            check_freshness(at, &offers, &models[0])?;
        }
        if !scenario.steps_clocks {
            judge::retention(&earlier, &offers, RETENTION.as_millis() as u64)?;
        }
        let timelines: BTreeSet<_> = offers.iter().filter_map(|offer| offer.id.split('/').next()).collect();
        (report.timelines, report.ranges) =
            (report.timelines.max(timelines.len()), report.ranges.max(offers.len()));
        earlier = offers;
    }
    Ok(())
}

fn model_of(cluster: &Cluster) -> Model {
    Model {
        entries: archiving(cluster).entries.lock().clone().into_iter().collect(),
        events: cluster.inner.recorder.events(),
    }
}

/// Checks that each acknowledged put is dated between its call and its return.
fn check_times(cluster: &Cluster, model: &Model) -> Result<(), String> {
    for operation in cluster.inner.recorder.history().operations() {
        let (Request::Put(_), Outcome::Ok(response)) = (&operation.request, &operation.outcome) else {
            continue;
        };
        let revision = response.header().revision as u64;
        let made = |pair: &&[(u64, model::Entry)]| {
            pair[0].0 + 1 == pair[1].0 && (pair[0].1.revision + 1..=pair[1].1.revision).contains(&revision)
        };
        let (called, returned) =
            (EPOCH_MS + operation.call / 1_000_000, EPOCH_MS + operation.ret / 1_000_000);
        if let Some([_, (index, entry)]) = model.entries.windows(2).find(made)
            && !(called..=returned + SKEW_MS).contains(&entry.time_ms)
        {
            return Err(format!(
                "entry {index} is dated {}, and its put took from {called} to {returned}",
                entry.time_ms
            ));
        }
    }
    Ok(())
}

/// Checks that the one range which is offered `at` this time has every revision that is older than 15 of the
/// archiver's seconds.
fn check_freshness(at: Duration, offers: &[testing::Offer], model: &Model) -> Result<(), String> {
    let limit_ms = EPOCH_MS + at.saturating_sub(15 * SECOND).as_millis() as u64;
    let due = model
        .entries
        .iter()
        .rfind(|(_, entry)| entry.time_ms <= limit_ms)
        .map_or(1, |(_, entry)| entry.revision);
    match offers {
        [offer] if *offer.revisions.end() >= due => Ok(()),
        _ => Err(format!(
            "after {at:?} the archive should have revision {due} in one range, and has {offers:?}"
        )),
    }
}
