//! Startup: builds a node from a data directory, with one function per layer.
//!
//! | file | starts |
//! |---|---|
//! | `storage.rs` | the log, the state machine, and the records of incarnations and of divergence |
//! | `consensus.rs` | openraft, the leader's tasks and elections |
//! | `maintenance.rs` | the background tasks that look after stored data |
//! | `requests.rs` | the paths of clients' requests, membership changes and peers' RPCs |
//!
//! A simulation seed reproduces a run only if tasks are spawned and random numbers are drawn in the same
//! order, so reordering the steps changes what every recorded seed does.

mod consensus;
mod maintenance;
mod requests;
mod storage;

use std::path::Path;
use std::sync::Arc;

use futures::future::BoxFuture;
use kelson_storage::error::Fault;
use parking_lot::Mutex;

use self::consensus::{start_consensus, start_election, start_leader};
use self::maintenance::start_maintenance;
use self::requests::{start_forwarder, start_membership, start_peer_service};
use self::storage::{open_amnesia_guard, open_quarantine, refuse_removed, start_log, start_state_machine};
use super::conversion::Conversion;
use super::recovery::{Opened, Replay, complete_history_copy, recover, unusable};
use super::relay::derive;
use super::{Inner, Threads, superseded};
use crate::amnesia::restore::NO_CANDIDATE;
use crate::config::NodeConfig;
use crate::environment::Environment;
use crate::metrics::Metrics;
use crate::network::transport::{Listener, Transport};
use crate::runtime::executor::{Blocked, Tasks};
use crate::runtime::fault::FaultSignal;

/// What every layer is built from.
struct Base {
    environment: Environment,
    config: NodeConfig,
    fault: FaultSignal,
    metrics: Arc<Metrics>,
    tasks: Tasks,
}

/// Runs [`start`] as part of the member. The box makes this crate compile openraft's generic code, instead of
/// each crate that starts a node.
pub(super) fn boxed(
    environment: Environment,
    config: NodeConfig,
) -> BoxFuture<'static, Result<Inner, Fault>> {
    let executor = environment.executor.clone();
    Box::pin(async move { executor.within(start(environment, config)).await })
}

/// Recovers the data directory and starts every layer of a node.
async fn start(environment: Environment, config: NodeConfig) -> Result<Inner, Fault> {
    refuse_removed(&environment, &config).await?;
    // Ports first: a port in use must not leave half a data directory behind.
    let mut listeners = listen(&config, environment.transport.as_ref()).await?;
    let quarantine = open_quarantine(&environment, &config).await?;
    let opened = recover(&environment, &config, &mut listeners).await;
    let opened = opened.map_err(|blocked| fault_of(blocked, &config))?;
    let is_restored = opened.vote(&config)?.is_some_and(|vote| vote.leader_id.voted_for == NO_CANDIDATE);
    let Opened { wal, recovered, mut store, term_before_restore, end_before_raise, history_copies, .. } =
        opened;
    if config.archives {
        store.enable_feed();
    }
    let base = Base {
        tasks: environment.executor.tasks(),
        fault: FaultSignal::default(),
        metrics: Arc::default(),
        environment,
        config,
    };

    // The records of a restored member begin with one more incarnation, for the vote that its copy had.
    let incarnation = recovered.incarnation + 1 + u64::from(term_before_restore.is_some());
    let log = start_log(&base, wal, &recovered, incarnation).await?;
    let restored = is_restored.then(|| end_before_raise.or(recovered.last).unwrap_or_default());
    let raised = end_before_raise.and(recovered.last);
    let amnesia =
        open_amnesia_guard(&base, &log, store.reader(), restored, raised, term_before_restore).await?;
    let replay = Replay::announce(&recovered, &store);
    let (state, state_machine) = start_state_machine(&base, &log, store)?;
    if let Some(replay) = replay {
        base.tasks.spawn(replay.report(state.applied.clone()));
    }
    let consensus = start_consensus(&base, &log, &state, state_machine, amnesia, quarantine).await?;
    tracing::info!(incarnation = log.incarnation, "serving peer traffic");
    start_leader(&base, &consensus);
    let election = start_election(&base, &consensus);
    start_maintenance(&base, &log, &state, &consensus);
    let forwarder = start_forwarder(&base, &log, &state, &consensus, &election);
    let changes = start_membership(&base, &state, &consensus, &election, &forwarder);
    start_peer_service(&base, &state, &consensus, &forwarder, &changes, listeners);
    let leader_changes = derive(&base.tasks, election.leadership.clone(), |now| (now.leader, now.term));
    let key = base.environment.disk.encoding().keys.active_id();
    let conversion = Conversion {
        raft: consensus.raft.clone(),
        store: state.reader.clone(),
        storage: state.storage.clone(),
        log: log.log.clone(),
        key,
    };
    base.tasks.spawn(conversion.run());
    let superseded =
        superseded::start(&base.environment, &base.config, &consensus.context, &base.tasks).await;
    let superseded = superseded.map_err(|blocked| fault_of(blocked, &base.config))?;
    for (file, copy) in history_copies {
        let hold = state.holds.register("the copy of the history from before a raise");
        base.tasks.spawn(complete_history_copy(file, copy, hold, base.environment.executor.clone()));
    }

    Ok(Inner {
        key,
        config: base.config,
        raft: consensus.raft,
        log: log.log,
        metrics: base.metrics,
        health: consensus.context.health.clone(),
        reader: state.reader,
        pending: state.pending,
        forwarder,
        leader_reads: consensus.leader_reads,
        leadership: election.leadership,
        history: election.history,
        leader_changes,
        applied: state.applied,
        applied_revisions: state.revisions,
        lease_changes: Mutex::new(Some(state.lease_changes)),
        leader_service: consensus.leader_service,
        fault: base.fault,
        tasks: base.tasks,
        storage: state.storage,
        space: state.space,
        holds: state.holds,
        superseded,
        threads: Mutex::new(Some(Threads { log: log.thread, storage: state.thread })),
        peers: changes.local.context.clone(),
        transfer: changes.local.transfer.clone(),
        changes,
    })
}

fn fault_of(blocked: Blocked, config: &NodeConfig) -> Fault {
    match blocked {
        Blocked::Fault(fault) => fault,
        Blocked::Interrupted(_) => unusable(&config.data_dir, format!("opening: {blocked}")),
    }
}

async fn listen(config: &NodeConfig, transport: &dyn Transport) -> Result<Vec<Box<dyn Listener>>, Fault> {
    let mut listeners = Vec::new();
    for address in &config.listen_peer {
        let listener = transport
            .listen(address)
            .await
            .map_err(|source| Fault::io("listen tcp", Path::new(address), source))?;
        listeners.push(listener);
    }
    Ok(listeners)
}
