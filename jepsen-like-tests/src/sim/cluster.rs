//! [`Cluster`]: starts, crashes, pauses and restarts simulated members.
//!
//! A *life* is one run of a member's process, from its start to its exit or crash.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use kelson_member::testing::{Call, LeaseKeeper, Limits, Router, WatchHub, WatchOptions, calls};
use kelson_raft::config::{BootstrapMember, NodeConfig, RecoveryRevision};
use kelson_raft::environment::Environment;
use kelson_raft::node::Node;
use kelson_raft::offline::{declare_restored, request_raise};
use kelson_raft::runtime::executor::{Executor, Tasks};
use kelson_raft::runtime::sim_process::SimProcess;
use kelson_storage::auth::{Actor, ROOT};
use kelson_storage::command::Command;
use kelson_storage::error::Fault;
use kelson_storage::revision::EARLIEST_MICROSECONDS;
use kelson_storage::store::StoreReader;
use kelson_storage::testing::{FaultyDisk, Random};
use parking_lot::Mutex;
use tokio::sync::{mpsc, watch};
use tokio::time::Instant;

use super::api::Connection;
use super::archive::Archiving;
use super::blocking::{Scheduler, Stalls};
use super::disk::MemberDisk;
use super::invariants::{Invariants, Marks};
use super::network::SimNetwork;
use super::plan::{Plan, chance};
use super::record::Recorder;
use super::space::Spaces;
use super::stream::{MemberTransport, moved_url_of, url_of};
use super::trace::Trace;

/// Id of every simulated cluster.
pub const CLUSTER_ID: u64 = 0xc0ffee;
/// Interval between checks of a member's invariants.
const LOOK_EVERY: Duration = Duration::from_millis(20);
/// Longest pause before a member that died of a planned failure is started again.
const REVIVAL_MILLIS: u64 = 2000;
/// Time between progress replies of quiet watchers. Far less than the daemon's, so that runs see some.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(2);

/// Part of the error with which a member on a wiped or reverted disk must stop.
const REFUSAL: &str = "has already been bootstrapped";

/// Number of members that a run can add to the founding ones.
const JOINERS_MAX: u64 = 40;

/// Where a member id is between its addition and its removal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Tenure {
    /// No process runs under the id: it has not been started yet, or is gone for good.
    Absent,
    Member,
    /// Its removal was requested. It runs, and is restarted, until it learns of it.
    Leaving,
}

/// How a life ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Death {
    /// The process is killed: what it wrote stays.
    Kill,
    /// The machine loses power.
    PowerCut,
}

/// All members and what is around them. Clones are the same cluster.
#[derive(Clone)]
pub struct Cluster {
    pub(super) inner: Arc<Inner>,
}

pub(super) struct Inner {
    pub(super) plan: Plan,
    pub(super) network: SimNetwork,
    pub(super) trace: Trace,
    pub(super) invariants: Invariants,
    pub(super) recorder: Recorder,
    pub(super) tasks: Tasks,
    /// Set before the first start, if the members archive.
    pub(super) archiving: OnceLock<Archiving>,
    /// Set before the first start, if the disks have sizes.
    pub(super) spaces: OnceLock<Spaces>,
    /// The members' `--strict-reconfig-check`.
    pub(super) is_strict: AtomicBool,
    slots: Vec<Mutex<Slot>>,
    random: Mutex<Random>,
    read_delays: Mutex<Random>,
    power_cuts: mpsc::UnboundedSender<u64>,
    deaths: AtomicU64,
    has_replaced_a_disk: AtomicBool,
    healed: watch::Sender<bool>,
}

struct Slot {
    id: u64,
    tenure: Tenure,
    /// Whether it listens at its second URL.
    has_moved: bool,
    /// Whether its next start has `--force-new-cluster`.
    is_forced: bool,
    /// Its `--new-revision`.
    recovery_revision: RecoveryRevision,
    /// The member's disk, which persists across restarts.
    disk: FaultyDisk,
    /// The member's own disk, while `disk` is an empty one or an old copy.
    own_disk: Option<FaultyDisk>,
    /// Whether the member has refused to run on the disk that replaces its own.
    has_refused: bool,
    lives: u64,
    present: Option<Present>,
    slow_until: Arc<Mutex<Option<Instant>>>,
    /// What faults do to its blocking work, in this life and the next.
    stalls: watch::Sender<Stalls>,
}

/// A member's present life.
struct Present {
    life: Arc<SimProcess>,
    disk: MemberDisk,
    /// Its services with root's permissions, once it has started.
    root: Option<Call>,
    /// What it serves clients with, once it has started.
    router: Option<Router>,
    /// Whether it may die of a fault: one was planned for its disk.
    excused: bool,
    /// Whether its process is stopped, as by SIGSTOP.
    is_stopped: bool,
    /// Closed with the life.
    _alive: watch::Sender<()>,
    gone: Gone,
}

/// Resolves when a life has ended.
#[derive(Clone)]
pub struct Gone {
    alive: watch::Receiver<()>,
}

impl Gone {
    /// Waits for the end.
    pub async fn wait(mut self) {
        while self.alive.changed().await.is_ok() {}
    }
}

impl Cluster {
    /// Members of `plan`, none of them started.
    pub fn new(
        plan: Plan,
        network: SimNetwork,
        invariants: Invariants,
        recorder: Recorder,
        trace: Trace,
    ) -> Self {
        let (power_cuts, mut cut) = mpsc::unbounded_channel();
        let slots = (1..=plan.members + plan.replicas + JOINERS_MAX).map(|id| {
            Mutex::new(Slot {
                id,
                tenure: if id <= plan.members { Tenure::Member } else { Tenure::Absent },
                has_moved: false,
                is_forced: false,
                recovery_revision: RecoveryRevision::default(),
                disk: FaultyDisk::new(),
                own_disk: None,
                has_refused: false,
                lives: 0,
                present: None,
                slow_until: Arc::default(),
                stalls: watch::Sender::default(),
            })
        });
        let cluster = Self {
            inner: Arc::new(Inner {
                network,
                trace,
                invariants,
                recorder,
                tasks: Executor::default().tasks(),
                archiving: OnceLock::new(),
                spaces: OnceLock::new(),
                is_strict: AtomicBool::new(chance(plan.seed, "strict").chance(1, 3)),
                slots: slots.collect(),
                random: Mutex::new(chance(plan.seed, "cluster")),
                read_delays: Mutex::new(chance(plan.seed, "read delays")),
                plan,
                power_cuts,
                deaths: AtomicU64::new(0),
                has_replaced_a_disk: AtomicBool::new(false),
                healed: watch::Sender::new(false),
            }),
        };
        let this = cluster.clone();
        cluster.inner.tasks.spawn(async move {
            while let Some(member) = cut.recv().await {
                this.end(member, Death::PowerCut);
                this.revive_later(member);
            }
        });
        cluster
    }

    /// Ids of all members, including those that have not learned of their removal yet.
    pub fn members(&self) -> std::vec::IntoIter<u64> {
        let slots = self.inner.slots.iter().map(|slot| slot.lock());
        let present = slots.filter(|slot| slot.tenure != Tenure::Absent);
        present.map(|slot| slot.id).collect::<Vec<_>>().into_iter()
    }

    /// Returns [`Self::members`] without the replicas: the members that vote, or are about to.
    pub(super) fn voters(&self) -> std::vec::IntoIter<u64> {
        let replicas = self.inner.plan.replica_ids();
        let voters = self.members().filter(|member| !replicas.contains(member));
        voters.collect::<Vec<_>>().into_iter()
    }

    /// Returns the ids that new members can take, in order.
    pub(super) fn joiner_ids(&self) -> std::ops::RangeInclusive<u64> {
        self.inner.plan.replica_ids().end() + 1..=self.inner.slots.len() as u64
    }

    /// Returns where `member` is between its addition and its removal.
    pub(super) fn tenure(&self, member: u64) -> Tenure {
        self.slot(member).lock().tenure
    }

    /// Records an addition or a removal. A member that becomes absent is killed.
    pub(super) fn set_tenure(&self, member: u64, tenure: Tenure) {
        self.inner.trace.event("tenure", &[member, tenure as u64]);
        self.slot(member).lock().tenure = tenure;
        if tenure == Tenure::Absent {
            self.end(member, Death::Kill);
        }
    }

    /// Restarts the member at its second URL.
    pub(super) fn move_member(&self, member: u64) {
        self.end(member, Death::Kill);
        self.slot(member).lock().has_moved = true;
        self.start(member);
    }

    /// Gives the member's next start `--force-new-cluster`.
    pub(super) fn force_next_start(&self, member: u64) {
        self.slot(member).lock().is_forced = true;
    }

    /// Gives a member without a process the disk `copy`, and does what `--restored` with `--new-revision`
    /// does before the node starts.
    pub(super) fn resume_from(&self, member: u64, copy: FaultyDisk, revision: u64) {
        let (disk, data_dir) = (Arc::new(copy.clone()), self.config(member).data_dir);
        request_raise(disk.clone(), &data_dir).expect("the disk has no fault");
        declare_restored(disk, &data_dir).expect("the disk has no fault");
        let mut slot = self.slot(member).lock();
        (slot.disk, slot.recovery_revision) = (copy, RecoveryRevision::Given(revision));
    }

    /// Whether [`Self::heal`] has been called.
    pub(super) fn is_healed(&self) -> bool {
        *self.inner.healed.borrow()
    }

    /// Lives that have ended.
    pub fn deaths(&self) -> u64 {
        self.inner.deaths.load(Ordering::Relaxed)
    }

    fn slot(&self, member: u64) -> &Mutex<Slot> {
        let place = usize::try_from(member - 1).expect("a member's id is small");
        &self.inner.slots[place]
    }

    /// Returns the member's services and a handle to wait for its exit, if it runs.
    pub fn member(&self, member: u64) -> Option<(Call, Gone)> {
        let slot = self.slot(member).lock();
        let present = slot.present.as_ref()?;
        Some((present.root.clone()?, present.gone.clone()))
    }

    /// Returns a connection of `user` to the member and a handle to wait for the member's exit, if it runs.
    pub fn connect(&self, member: u64, user: &'static str) -> Option<(Connection, Gone)> {
        let slot = self.slot(member).lock();
        let present = slot.present.as_ref()?;
        let longest = self.inner.plan.read_delay.as_millis() as u64;
        let connection = Connection {
            router: present.router.clone()?,
            user,
            link: None,
            is_go_client: false,
            read_delay: Duration::from_millis(self.inner.read_delays.lock().below(longest + 1)),
        };
        Some((connection, present.gone.clone()))
    }

    /// The member's node, if it runs.
    pub fn node(&self, member: u64) -> Option<Node> {
        Some(self.member(member)?.0.node.clone())
    }

    /// Polls `future` as a part of the member's present life: not at all while it is stopped.
    pub async fn within<F>(&self, member: u64, future: F) -> F::Output
    where
        F: Future + Send,
        F::Output: Send,
    {
        let life = {
            let slot = self.slot(member).lock();
            slot.present.as_ref().map(|present| present.life.clone())
        };
        match life {
            Some(life) => Executor::simulated(life).within(future).await,
            None => std::future::pending().await,
        }
    }

    /// Whether the member has a life, started up or not.
    pub fn is_alive(&self, member: u64) -> bool {
        self.slot(member).lock().present.is_some()
    }

    /// Starts the member's process, unless it has one or is absent. Startup continues in the background.
    pub fn start(&self, member: u64) {
        let mut slot = self.slot(member).lock();
        if slot.present.is_some() || slot.tenure == Tenure::Absent {
            return;
        }
        slot.lives += 1;
        let inner = &self.inner;
        let life_number = inner.network.power_on(member);
        inner.trace.event("start", &[member, slot.lives]);
        inner.recorder.process(member, true);
        let life = self.life(&slot);
        if inner.plan.has_page_cache {
            slot.disk.simulate_page_cache(inner.plan.seed ^ member);
        }
        let mut disk = MemberDisk::new(slot.disk.clone(), member, inner.trace.clone());
        if inner.plan.changes_encoding() {
            disk = disk.with_encoding(member.wrapping_add(slot.lives));
        }
        let (alive, gone) = watch::channel(());
        let gone = Gone { alive: gone };
        slot.present = Some(Present {
            life: life.clone(),
            disk: disk.clone(),
            root: None,
            router: None,
            excused: false,
            is_stopped: false,
            _alive: alive,
            gone: gone.clone(),
        });
        drop(slot);
        let (mut observer, store) = (inner.invariants.observer(member), Arc::<OnceLock<_>>::default());
        if let Some(archiving) = inner.archiving.get() {
            life.set_wall_clock(archiving.clock(member));
            observer = archiving.observe(observer, store.clone());
        } else {
            // A forced start takes its revision from the clock, and refuses one that is far off.
            life.set_wall_clock(|| EARLIEST_MICROSECONDS);
        }
        let environment = Environment {
            disk: match inner.spaces.get() {
                Some(spaces) => spaces.volume(member).mount(Arc::new(disk)),
                None => Arc::new(disk),
            },
            transport: Arc::new(MemberTransport::new(inner.network.clone(), member, life_number)),
            executor: Executor::simulated(life),
            observer: Some(observer),
            wal_segment_bytes: inner.plan.wal_segment_bytes,
            index_files: inner.plan.index_files,
        };
        let this = self.clone();
        inner.tasks.spawn(async move {
            tokio::select! {
                biased;
                () = gone.wait() => {}
                () = this.live(member, environment, &store) => {}
            }
        });
    }

    fn life(&self, slot: &Slot) -> Arc<SimProcess> {
        let seed = chance(self.inner.plan.seed, &format!("life {} of {}", slot.lives, slot.id)).number();
        let random = Mutex::new(Random::new(seed ^ 1));
        let (least, usual) = (self.inner.plan.disk_latency_min, self.inner.plan.disk_latency);
        let slow_until = slot.slow_until.clone();
        let usual_call = self.inner.plan.blocking_latency;
        let scheduler = Scheduler::new(slot.stalls.subscribe(), usual_call, Random::new(seed ^ 2));
        let disk_latency = move || {
            let is_slow = slow_until.lock().is_some_and(|until| until > Instant::now());
            let longest = if is_slow { Duration::from_secs(2) } else { usual };
            least + Duration::from_micros(random.lock().below(longest.as_micros() as u64 + 1))
        };
        SimProcess::with_scheduler(seed, disk_latency, scheduler)
    }

    /// Runs the member until it fails, and reports an unplanned failure as a violation. `store` receives its
    /// store reader.
    async fn live(&self, member: u64, environment: Environment, store: &OnceLock<StoreReader>) {
        let executor = environment.executor.clone();
        let mut config = self.config(member);
        config.advertised_urls = config.listen_peer.clone();
        config.force_new_cluster = std::mem::take(&mut self.slot(member).lock().is_forced);
        config.recovery_revision = self.slot(member).lock().recovery_revision;
        config.joined = member > self.inner.plan.members;
        config.strict_reconfig_check = self.inner.is_strict.load(Ordering::Relaxed);
        config.leader_priority = self.inner.plan.priority_of(member);
        config.has_replica_flag = self.inner.plan.replica_ids().contains(&member);
        config.max_learners += self.inner.plan.replicas;
        config.archives = self.inner.archiving.get().is_some();
        let fault = match Node::start(environment, config).await {
            Ok(node) => {
                store.get_or_init(|| node.reader().clone());
                self.serve(member, node, &executor).await
            }
            Err(fault) => fault,
        };
        let (excused, power_is_off) = {
            let slot = self.slot(member).lock();
            let present = slot.present.as_ref();
            present.map_or((true, true), |present| (present.excused, present.disk.power_is_off()))
        };
        if power_is_off {
            // The task that handles power cuts will end this process and restart the member.
            return std::future::pending().await;
        }
        self.inner.trace.note(|| format!("member {member} died: {fault}"));
        let is_refusal = {
            let mut slot = self.slot(member).lock();
            let is_refusal = slot.own_disk.is_some() && fault.to_string().contains(REFUSAL);
            slot.has_refused |= is_refusal;
            is_refusal
        };
        let excused =
            excused || (self.inner.spaces.get()).is_some_and(|spaces| spaces.excuses(member, &fault));
        let is_removed = matches!(fault, Fault::Removed);
        let has_left = is_removed && self.tenure(member) == Tenure::Leaving;
        if !has_left && (is_removed || !excused && !is_refusal) {
            self.inner
                .invariants
                .violated(format!("member {member} died of a fault that nobody planned: {fault}"));
        }
        // Use a separate task, because ending the process cancels this one.
        let this = self.clone();
        self.inner.tasks.spawn(async move {
            if has_left {
                return this.set_tenure(member, Tenure::Absent);
            }
            this.end(member, Death::Kill);
            this.revive_later(member);
        });
        std::future::pending::<()>().await;
    }

    /// Serves clients until something fails, as the daemon does it below its listeners.
    async fn serve(&self, member: u64, node: Node, executor: &Executor) -> Fault {
        let config = self.config(member);
        let options = WatchOptions::new(PROGRESS_INTERVAL, config.max_request_bytes);
        let (hub, watching) = WatchHub::start(node.clone(), options);
        let checkpoint_interval = self.inner.plan.lease_checkpoint_interval();
        let (leases, expiring) = LeaseKeeper::start(node.clone(), Some(checkpoint_interval));
        let limits = Limits {
            max_request_bytes: config.max_request_bytes,
            max_txn_ops: 128,
            quota_backend_bytes: self.inner.spaces.get().map_or(0, |spaces| spaces.setup.quota_bytes),
            compacts_near_quota: self.inner.spaces.get().map(|spaces| spaces.setup.compacts_near_quota),
            warning_unary_request_duration: config.warning_apply_duration,
        };
        let seed = self.inner.random.lock().number();
        let (services, mut faults) =
            calls::member_with_certificate_auth(node.clone(), hub, leases, limits, seed);
        services.set_response_memory_bytes(self.inner.plan.response_memory_bytes);
        // Owned by this future, so that they end with the life.
        let tasks = executor.tasks();
        let (failed, mut failure) = mpsc::unbounded_channel();
        tasks.spawn(async move {
            if let Err(fault) = watching.await {
                // The receiver is dropped only when the member exits.
                let _ = failed.send(fault);
            }
            std::future::pending().await
        });
        tasks.spawn(expiring);
        if let Some(archiving) = self.inner.archiving.get() {
            tasks.spawn(archiving.run(node.clone(), executor.clone(), services.faults.clone()));
        }
        if self.inner.spaces.get().is_some() {
            tasks.spawn(calls::keep_space(services.clone()));
        }
        // Only membership changes depend on names.
        if self.inner.plan.changes_members() {
            tasks.spawn(publish(node.clone()));
        }
        if let Some(present) = &mut self.slot(member).lock().present {
            present.root = Some(Call::acting_for(services.clone(), Actor::named(ROOT)));
            present.router = Some(Router::new(services));
        }
        self.inner.trace.event("started", &[member]);
        tokio::select! {
            biased;
            fault = node.fault() => fault,
            Some(fault) = faults.recv() => fault,
            Some(fault) = failure.recv() => fault,
            () = self.look(member, node.clone()) => unreachable!("looking never ends"),
        }
    }

    /// Checks the member's invariants and records its history, periodically and at each leader change. Never
    /// returns.
    async fn look(&self, member: u64, node: Node) {
        let mut marks = Marks::default();
        let mut leaders = node.leader_changes();
        loop {
            let (leader, term) = *leaders.borrow_and_update();
            let status = node.status();
            for (leader, term) in [(leader, term), (status.leader, status.term)] {
                if self.inner.invariants.leader(member, term, leader) {
                    self.inner.recorder.leader(leader, term);
                }
            }
            marks.look(&self.inner.invariants, &status, node.reader().revision());
            self.inner.recorder.collect(node.reader(), &self.inner.invariants);
            tokio::select! {
                biased;
                // After the node shuts down, `changed` fails and only the timer fires.
                Ok(()) = leaders.changed() => {}
                () = tokio::time::sleep(LOOK_EVERY) => {}
            }
        }
    }

    /// Ends the member's life.
    pub fn end(&self, member: u64, death: Death) {
        let mut slot = self.slot(member).lock();
        let Some(present) = slot.present.take() else {
            return;
        };
        let inner = &self.inner;
        inner.deaths.fetch_add(1, Ordering::Relaxed);
        inner.trace.event("end", &[member, u64::from(death == Death::PowerCut)]);
        let seed = match death {
            Death::Kill => None,
            Death::PowerCut => Some(inner.random.lock().number()),
        };
        if death == Death::PowerCut {
            inner.network.power_off(member);
        }
        slot.disk = present.disk.leave(seed);
        *slot.slow_until.lock() = None;
        present.life.end();
        inner.recorder.process(member, false);
    }

    fn revive_later(&self, member: u64) {
        let pause = Duration::from_millis(1 + self.inner.random.lock().below(REVIVAL_MILLIS));
        let this = self.clone();
        self.inner.tasks.spawn(async move {
            tokio::time::sleep(pause).await;
            this.start(member);
        });
    }

    /// Plans a power cut in the midst of one of the member's next calls to its disk.
    pub fn cut_power_in_call(&self, member: u64, nth: u64) {
        let slot = self.slot(member).lock();
        let Some(present) = &slot.present else { return };
        let seed = self.inner.random.lock().number();
        let (life, network) = (present.life.clone(), self.inner.network.clone());
        let cuts = self.inner.power_cuts.clone();
        present.disk.cut_power(nth, seed, move || {
            network.power_off(member);
            life.end();
            // The rest is done from outside of the member's own poll.
            let _ = cuts.send(member);
        });
    }

    /// Plans a failure of one of the member's next calls to its disk. It may die of it.
    pub fn fail_disk(&self, member: u64, nth: u64, error: kelson_storage::testing::DiskError) {
        let mut slot = self.slot(member).lock();
        if let Some(present) = &mut slot.present {
            present.excused = true;
            present.disk.faulty().fail_nth(nth, None, error);
        }
    }

    /// Returns a copy of the member's disk as it is now.
    pub(super) fn copy_disk(&self, member: u64) -> FaultyDisk {
        self.slot(member).lock().disk.restart()
    }

    /// Gives a member that has not started a copy of its disk in `original`.
    pub(super) fn take_disk(&self, member: u64, original: &Self) {
        let (disk, mut slot) = (original.copy_disk(member), self.slot(member).lock());
        (slot.disk, slot.lives) = (disk, original.slot(member).lock().lives);
    }

    /// Kills the member and gives it `disk` in place of its own.
    pub(super) fn replace_disk(&self, member: u64, disk: FaultyDisk) {
        self.end(member, Death::Kill);
        self.inner.trace.event("replace disk", &[member]);
        self.inner.has_replaced_a_disk.store(true, Ordering::Relaxed);
        let mut slot = self.slot(member).lock();
        slot.own_disk = Some(std::mem::replace(&mut slot.disk, disk));
        slot.has_refused = false;
    }

    /// Whether [`Self::replace_disk`] has been called.
    pub(super) fn has_replaced_a_disk(&self) -> bool {
        self.inner.has_replaced_a_disk.load(Ordering::Relaxed)
    }

    /// Restarts the member on its own disk, if that was replaced.
    pub(super) fn restore_disk(&self, member: u64) {
        let Some(own) = self.slot(member).lock().own_disk.take() else {
            return;
        };
        self.end(member, Death::Kill);
        self.inner.trace.event("restore disk", &[member]);
        self.slot(member).lock().disk = own;
        self.start(member);
    }

    /// Returns the member whose disk is replaced, and whether it has refused to run on the replacement.
    pub(super) fn replaced_disk(&self) -> Option<(u64, bool)> {
        self.members().find_map(|member| {
            let slot = self.slot(member).lock();
            slot.own_disk.is_some().then_some((member, slot.has_refused))
        })
    }

    /// Returns a member that believes that it is the leader.
    pub(super) fn leader(&self) -> Option<u64> {
        self.members().find(|member| self.node(*member).is_some_and(|node| node.status().is_leader()))
    }

    /// Runs `fault` until it completes or [`Self::heal`] is called, so that a fault of several steps ends
    /// with the others.
    pub(super) async fn until_healed(&self, fault: impl Future<Output = ()>) {
        let mut healed = self.inner.healed.subscribe();
        tokio::select! {
            biased;
            _ = healed.wait_for(|healed| *healed) => {}
            () = fault => {}
        }
    }

    /// Makes the member's disk slow for a while.
    pub fn slow_disk(&self, member: u64, duration: Duration) {
        *self.slot(member).lock().slow_until.lock() = Some(Instant::now() + duration);
    }

    /// Sets the delays of the member's blocking work, which outlast a restart.
    pub(super) fn set_stalls(&self, member: u64, stalls: Stalls) {
        let slot = self.slot(member).lock();
        slot.stalls.send_if_modified(|present| std::mem::replace(present, stalls) != stalls);
    }

    /// Returns the delays of the member's blocking work.
    pub(super) fn stalls(&self, member: u64) -> Stalls {
        *self.slot(member).lock().stalls.borrow()
    }

    /// Returns the member's disk.
    pub(super) fn disk(&self, member: u64) -> FaultyDisk {
        self.slot(member).lock().disk.clone()
    }

    /// Stops a member's process.
    pub fn stop(&self, member: u64) {
        if let Some(present) = &mut self.slot(member).lock().present {
            self.inner.trace.event("stop", &[member]);
            present.is_stopped = true;
            present.life.stop();
        }
    }

    /// Whether the member's process is stopped.
    pub(super) fn is_stopped(&self, member: u64) -> bool {
        let slot = self.slot(member).lock();
        slot.present.as_ref().is_some_and(|present| present.is_stopped)
    }

    /// Lets a stopped process go on.
    pub fn go_on(&self, member: u64) {
        let life = self.slot(member).lock().present.as_mut().map(|present| {
            present.is_stopped = false;
            present.life.clone()
        });
        if let Some(life) = life {
            self.inner.trace.event("go on", &[member]);
            life.go_on();
        }
    }

    /// Ends all that is wrong: links, disks, stopped and dead members.
    pub fn heal(&self) {
        self.inner.healed.send_replace(true);
        self.inner.network.mend_all();
        self.inner.recorder.all_faults_end();
        for member in self.members() {
            self.go_on(member);
            self.set_stalls(member, Stalls::default());
            *self.slot(member).lock().slow_until.lock() = None;
            // Cancel a pending power cut. A pending disk error is cleared by restarting the member.
            let pending = {
                let slot = self.slot(member).lock();
                slot.present.as_ref().is_some_and(|present| {
                    present.disk.spare();
                    present.disk.faulty().failure_is_pending()
                })
            };
            if pending {
                self.end(member, Death::Kill);
            }
            self.start(member);
        }
    }

    /// Returns a member chosen uniformly at random.
    pub fn any_member(&self, random: &mut Random) -> u64 {
        let members = self.members();
        members.as_slice()[random.below(members.len() as u64) as usize]
    }

    /// Some members, at least one but not all, unless there is only one.
    pub fn some_members(&self, random: &mut Random) -> BTreeSet<u64> {
        loop {
            let some: BTreeSet<u64> = self.members().filter(|_| random.chance(1, 2)).collect();
            if !some.is_empty() && some.len() < self.members().len() {
                return some;
            }
            if self.members().len() == 1 {
                return self.members().collect();
            }
        }
    }

    fn config(&self, member: u64) -> NodeConfig {
        let plan = &self.inner.plan;
        let has_moved = self.slot(member).lock().has_moved;
        let election_timeout = plan.election_timeout_of(member);
        let bootstrap = (1..=plan.members).map(|id| BootstrapMember { id, peer_urls: vec![url_of(id)] });
        NodeConfig {
            id: member,
            cluster_id: CLUSTER_ID,
            data_dir: PathBuf::from(format!("/member{member}")),
            wal_dir: None,
            bootstrap: bootstrap.collect(),
            listen_peer: vec![if has_moved { moved_url_of(member) } else { url_of(member) }],
            heartbeat: election_timeout / 10,
            election_timeout,
            snapshot_count: plan.snapshot_count,
            snapshot_catchup_entries: plan.catchup_entries,
            max_wals: plan.max_wals,
            warning_apply_duration: Duration::from_secs(3600),
            ..NodeConfig::default()
        }
    }
}

/// Publishes the member's name once it has joined, as the daemon does.
async fn publish(node: Node) {
    node.joined().await;
    loop {
        let (id, client_urls) = (node.id(), Vec::new());
        let name = format!("m{id}");
        let outcome = node.propose(Command::PublishMember { id, name, client_urls }).await;
        if outcome.is_ok_and(|outcome| outcome.result.is_ok()) {
            return;
        }
        tokio::time::sleep(Duration::from_millis(500)).await;
    }
}
