//! Deterministic simulation: whole members (store, log, database, consensus, peer codec, forwarding, read
//! index, watch hub, leases, the router and its handlers) in one thread, on a disk, a network and a clock of
//! ours. One seed is one run, always the same.
//!
//! [`run`] plays a [`Plan`]: clients work, the [`nemesis`] harms, the [`operator`] changes the membership and
//! an administrator changes permissions for a while, under [`invariants`]; then everything heals, the members
//! must agree within [`CONVERGENCE`] and hold the same, and the checkers of [`crate::check`] judge what
//! clients were told.
//!
//! A plan with lasting faults has its own nemesis and probes, and [`crate::check::availability`] checks that
//! a connected quorum was served during those faults.
//!
//! Outside of it: HTTP/2 and TLS, the server's side of joining, corruption of what a disk holds. Other suites
//! have those. A clock of another rate is one of election and heartbeat timers only.
//!
//! A seed also fails if a member reports that an intact peer has lost data. The archive and small disks have
//! simulations of their own, in `archive` and `space`.

// rustdoc does not get the compiler's flags.
#[cfg(not(any(tokio_unstable, doc, doctest)))]
compile_error!(
    "the simulation needs `--cfg tokio_unstable`; add it to RUSTFLAGS, which overrides .cargo/config.toml"
);

mod accusations;
mod api;
pub mod archive;
mod blocking;
mod clients;
mod cluster;
mod disk;
mod elections;
pub mod flood;
mod held_responses;
mod holders;
mod incidents;
mod invariants;
mod judge;
mod lasting;
mod log_bound;
mod lost_disk;
pub mod nemesis;
pub mod network;
pub mod operator;
mod permissions;
pub mod plan;
mod probes;
mod record;
mod repeated;
mod replicas;
pub mod script;
pub mod space;
mod stability;
mod stream;
mod trace;
mod watchers;

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::fmt::Write;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Once;
use std::time::Duration;

use kelson_raft::runtime::executor::Executor;
use tokio::runtime::{Builder, RngSeed, Runtime};
use tokio::time::Instant;

use crate::check::availability::{self, Run};
use crate::check::coverage::Tally;
use crate::history::{Blob, History, Outcome, Phase, Range, Request};
use accusations::Accusations;
use clients::Client;
use cluster::Cluster;
use invariants::Invariants;
use log_bound::LogBound;
use network::SimNetwork;
use operator::{Changes, Operator};
use plan::{FaultKind, Plan, chance};
use record::Recorder;
use trace::Trace;
use watchers::WatchClient;

/// How long after the last fault all members must agree, in virtual time.
pub const CONVERGENCE: Duration = Duration::from_secs(30);
/// How long after the last fault the operator's step in progress must be complete, in virtual time.
const LAST_CHANGE: Duration = Duration::from_secs(90);
/// How long streams are watched after the last change. Source: the checkers' bound on it, and a little.
const LAST_EVENTS: Duration = Duration::from_millis(5_500);
/// Time for which the term must not rise at the end of a run. Runs that are no longer than this skip the
/// check, to stay cheap.
const STABLE_FOR: Duration = Duration::from_secs(15);
/// How often agreement is looked for.
const AGREEMENT_EVERY: Duration = Duration::from_millis(100);
/// The first of the clients that watch.
const FIRST_WATCHER: u32 = 500;
/// The client of the final reads.
const LAST_CLIENT: u32 = 1000;

/// What became of a run.
#[derive(Clone, Debug, Default)]
pub struct Report {
    /// What was wrong; none if nothing was.
    pub violation: Option<String>,
    /// Hash of the trace and the number of its events.
    pub trace: (u64, u64),
    /// Virtual time.
    pub simulated: Duration,
    /// Calls of clients: answered, refused, unknown.
    pub operations: (u64, u64, u64),
    /// Faults by kind.
    pub faults: BTreeMap<FaultKind, u64>,
    /// Terms with a leader.
    pub elections: u64,
    /// Lives that ended.
    pub deaths: u64,
    /// The periods of [`availability::BOUND`] during a lasting fault in which service was required, one for
    /// each second.
    pub checked_periods: u64,
    /// The membership changes.
    pub changes: Changes,
    /// What was tried; nothing if the run ended before the checkers.
    pub coverage: Tally,
    /// What clients did and saw.
    pub history: History,
}

thread_local! {
    /// The first panic on this thread, which is one run's.
    static PANIC: RefCell<Option<String>> = const { RefCell::new(None) };
}

/// Plays `plan` on this thread. `print`: write every event to standard error.
pub fn run(plan: &Plan, print: bool) -> Report {
    let (mut report, panic) = play(plan.seed, simulate(plan.clone(), print));
    report.violation = panic.or(report.violation);
    report
}

/// Runs `simulation` on this thread, and also returns the first panic of any of its tasks.
fn play<T: Default>(seed: u64, simulation: impl Future<Output = T>) -> (T, Option<String>) {
    catch_panics();
    PANIC.set(None);
    let runtime = runtime(seed);
    let result = catch_unwind(AssertUnwindSafe(|| runtime.block_on(simulation))).unwrap_or_default();
    drop(runtime);
    (result, PANIC.take().map(|panic| format!("panic: {panic}")))
}

/// Returns a runtime with a paused clock, whose scheduling depends only on `seed`.
fn runtime(seed: u64) -> Runtime {
    Builder::new_current_thread()
        .enable_time()
        .start_paused(true)
        .rng_seed(RngSeed::from_bytes(&chance(seed, "runtime").number().to_le_bytes()))
        .build()
        .expect("a runtime without input and output needs nothing")
}

/// Panics inside of tasks end in join handles that nobody reads; a run must not pass with one.
fn catch_panics() {
    static ONCE: Once = Once::new();
    ONCE.call_once(|| {
        let usual = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |info| {
            PANIC.with_borrow_mut(|panic| {
                panic.get_or_insert_with(|| info.to_string());
            });
            usual(info);
        }));
    });
}

fn panicked() -> Option<String> {
    PANIC.with_borrow(Clone::clone)
}

async fn simulate(plan: Plan, print: bool) -> Report {
    let start = Instant::now();
    let trace = Trace::new(print);
    let invariants = Invariants::new(trace.clone());
    let recorder = Recorder::new(trace.clone());
    let network = SimNetwork::new(chance(plan.seed, "network").number(), plan.links, trace.clone());
    let cluster = Cluster::new(plan.clone(), network, invariants.clone(), recorder.clone(), trace.clone());
    let (counts, accusations) = (nemesis::Counts::default(), Accusations::new());
    for member in 1..plan.members {
        cluster.start(member);
    }
    replicas::join(&cluster).await;
    recorder.mark(Phase::Faults);
    let (load, watching) = (Executor::default().tasks(), Executor::default().tasks());
    let (late, delay) = (cluster.clone(), plan.late_start);
    load.spawn(async move {
        tokio::time::sleep(delay).await;
        late.start(late.inner.plan.members);
    });
    for number in 0..plan.clients {
        let client = Client::new(cluster.clone(), &plan, number as u32);
        load.spawn(client.run());
    }
    for number in 0..plan.watchers {
        let client = WatchClient::new(cluster.clone(), &plan, FIRST_WATCHER + number as u32);
        watching.spawn(client.run());
    }
    if plan.has_lasting_faults() {
        load.spawn(lasting::run(cluster.clone(), counts.clone()));
        probes::spawn(&cluster, &load);
    } else {
        load.spawn(nemesis::run(cluster.clone(), plan.clone(), counts.clone()));
    }
    if plan.faults.contains(&FaultKind::PermissionChange) {
        load.spawn(permissions::Administrator::new(cluster.clone()).run(counts.clone()));
    }
    let (report_changes, reported_changes) = tokio::sync::oneshot::channel();
    if plan.changes_members() {
        let operator = Operator::new(cluster.clone());
        // The receiver is gone only if the run has failed.
        watching.spawn(async move { drop(report_changes.send(operator.run().await)) });
    }
    let mut changes = Changes::default();
    let (end, mut log_bound) = (Instant::now() + plan.duration, LogBound::default());
    while Instant::now() < end && invariants.violation().is_none() && panicked().is_none() {
        tokio::time::sleep(Duration::from_millis(200)).await;
        accusations.check(&cluster);
        log_bound.check(&cluster);
        replicas::check(&cluster);
    }
    load.abort_all();
    let run = Run {
        voters: (1..=plan.members as u32).collect(),
        replicas: plan.replica_ids().map(|id| id as u32).collect(),
        round_trip: plan.round_trip().as_nanos() as u64,
        conditions: recorder.conditions(),
        end: recorder.now(),
    };
    let mut violation = invariants.violation();
    if violation.is_none() && panicked().is_none() {
        cluster.heal();
        violation = lost_disk::expect_refusal(&cluster).await.err();
        if plan.changes_members() {
            match tokio::time::timeout(LAST_CHANGE * plan.patience(), reported_changes).await {
                Ok(Ok(done)) => changes = done,
                _ => {
                    violation = Some(format!(
                        "a membership change is not complete {LAST_CHANGE:?} after the last fault"
                    ))
                }
            }
            violation = invariants.violation().or(violation);
        }
        recorder.mark(Phase::Healed);
        if violation.is_none() {
            violation = converge(&cluster).await.err();
        }
        // Streams have as long to show everything.
        tokio::time::sleep(LAST_EVENTS * plan.patience()).await;
        if violation.is_none() && plan.duration > STABLE_FOR {
            violation = stability::check(&cluster, STABLE_FOR).await.err();
        }
        accusations.check(&cluster);
        violation = violation.or_else(|| invariants.violation());
    }
    watching.abort_all();
    let history = recorder.history();
    let (mut coverage, mut checked_periods) = (Tally::default(), 0);
    if violation.is_none() && panicked().is_none() {
        let (verdict, tried) = judge::judge(&history, &plan);
        let (available, checked) = availability::check(&history.operations(), &run);
        violation = verdict.and(judge::accept("availability", &available)).err();
        checked_periods = checked;
        coverage = tried;
        coverage.snapshot_installs = invariants.snapshot_installs();
        if changes.made > 0 {
            coverage.membership_changes = changes.made;
            coverage.faults.insert(FaultKind::MemberChange.to_string(), changes.made);
        }
    }
    let faults = counts.lock().clone();
    Report {
        violation,
        trace: trace.hash(),
        simulated: start.elapsed(),
        operations: count(&history),
        faults,
        elections: invariants.elections(),
        deaths: cluster.deaths(),
        checked_periods,
        changes,
        coverage,
        history,
    }
}

fn count(history: &History) -> (u64, u64, u64) {
    let mut counts = (0, 0, 0);
    for operation in history.operations() {
        match operation.outcome {
            Outcome::Ok(_) => counts.0 += 1,
            Outcome::Failed { .. } => counts.1 += 1,
            Outcome::Unknown { .. } => counts.2 += 1,
        }
    }
    counts
}

/// Waits until every member serves linearizable reads and all have applied the same; then compares all they
/// hold.
async fn converge(cluster: &Cluster) -> Result<(), String> {
    let limit = CONVERGENCE * cluster.inner.plan.patience();
    let deadline = Instant::now() + limit;
    let mut state = String::new();
    while Instant::now() < deadline {
        tokio::time::sleep(AGREEMENT_EVERY).await;
        if let Some(agreed) = agreement(cluster, &mut state) {
            agreed?;
            return last_reads(cluster, deadline).await;
        }
    }
    Err(format!("no agreement {limit:?} after the last fault: {state}"))
}

/// Whether all members stand at the same place, and if so whether they hold the same there.
fn agreement(cluster: &Cluster, state: &mut String) -> Option<Result<(), String>> {
    state.clear();
    let mut seen = Vec::new();
    for member in cluster.members() {
        let Some(node) = cluster.node(member) else {
            let _ = write!(state, "member {member} does not run; ");
            continue;
        };
        let status = node.status();
        let _ = write!(state, "{status:?}; ");
        let reader = node.reader();
        let holds = (
            reader.hash_kv(0).map(|hash| format!("{hash:?}")).map_err(|error| error.to_string()),
            reader.rolling_hash(),
            reader.compacted(),
            reader.leases(),
        );
        seen.push((status, holds, reader.clone()));
    }
    let (first, rest) = seen.split_first()?;
    let complete = seen.len() == cluster.members().len();
    // A store can be ahead of its member's status, so the stores' own indexes must be equal too.
    let stored = first.2.applied().map(|at| at.index);
    let same_place = rest.iter().all(|(status, _, reader)| {
        status.applied == first.0.applied
            && status.leader == first.0.leader
            && reader.applied().map(|at| at.index) == stored
    });
    if !complete || !same_place || first.0.leader == 0 || first.0.applied != first.0.committed {
        return None;
    }
    for (status, holds, reader) in &seen {
        if *holds != first.1 {
            return Some(Err(format!(
                "members {} and {} differ at index {}: {:?} and {holds:?}",
                first.0.id, status.id, status.applied, first.1
            )));
        }
        cluster.inner.recorder.collect(reader, &cluster.inner.invariants);
        // All came back from disk at a place before the end, and their leader has not committed anything yet.
        if reader.revision() != cluster.inner.recorder.collected() {
            let _ = write!(
                state,
                "member {} is at revision {}, the newest event is at {}",
                status.id,
                reader.revision(),
                cluster.inner.recorder.collected()
            );
            return None;
        }
    }
    Some(Ok(()))
}

/// Reads everything through each member, and all history of the last.
async fn last_reads(cluster: &Cluster, deadline: Instant) -> Result<(), String> {
    cluster.inner.recorder.mark(Phase::Final);
    for member in cluster.members() {
        let all = Range { key: Blob::from(vec![0]), range_end: Blob::from(vec![0]), ..Range::default() };
        loop {
            let read = clients::ask(cluster, LAST_CLIENT, member, Request::Range(all.clone()));
            match tokio::time::timeout_at(deadline, read).await {
                Ok(Some(Outcome::Ok(_))) => break,
                // A leader handed over at the last moment, or lost and found; a restart that took its time.
                Ok(_) => tokio::time::sleep(AGREEMENT_EVERY).await,
                Err(_) => return Err(format!("member {member} did not answer the last read")),
            }
        }
    }
    let last = cluster.members().next_back().ok_or("no member is left")?;
    let node = loop {
        match cluster.node(last) {
            Some(node) if node.reader().revision() >= cluster.inner.recorder.collected() => break node,
            _ if Instant::now() > deadline => return Err(format!("member {last} did not come up again")),
            _ => tokio::time::sleep(AGREEMENT_EVERY).await,
        }
    };
    cluster.inner.recorder.final_history(LAST_CLIENT, last, node.reader())
}
