//! Startup: builds a node from a data directory, with one function per layer.
//!
//! A simulation seed reproduces a run only if tasks are spawned and random numbers are drawn in the same
//! order, so reordering the steps changes what every recorded seed does.

use std::path::Path;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures::future::BoxFuture;
use kelson_storage::error::Fault;
use kelson_storage::revision::LogPosition;
use kelson_storage::snapshot::ImageWriter;
use kelson_storage::store::{Store, StoreReader};
use kelson_storage::wal::{Recovered, Wal};
use openraft::async_runtime::WatchReceiver;
use parking_lot::Mutex;
use tokio::sync::{mpsc, watch};

use super::catch_up::CatchUp;
use super::consistency::ConsistencyCheck;
use super::conversion::Conversion;
use super::core::{raft_config, watch_core};
use super::delivery_probe::DeliveryProbe;
use super::downgrade::LevelWatch;
use super::gossip::Gossip;
use super::purge::{Retention, purge_log};
use super::recovery::{Opened, Replay, parent, recover, unusable};
use super::relay::derive;
use super::roll_call::StandingConnections;
use super::roster::RosterWatch;
use super::session::SessionStart;
use super::space::{SpaceKeeper, SpaceState};
use super::{Inner, Threads};
use crate::amnesia::restore::NO_CANDIDATE;
use crate::amnesia::{AmnesiaGuard, GuardParts};
use crate::config::{NodeConfig, NodeOptions};
use crate::election::campaign::Campaign;
use crate::election::evidence::LeaderEvidence;
use crate::election::leadership::{Leadership, LeadershipHistory, watch_leadership};
use crate::election::vote_lease::VoteLease;
use crate::environment::Environment;
use crate::forward::{Forwarder, ForwarderParts, Watched};
use crate::health::{Admission, Health};
use crate::leader::batcher::Batcher;
use crate::leader::give_way::GiveWay;
use crate::leader::read_index::LeaderReads;
use crate::leader::service::LeaderServiceSlot;
use crate::leader::transfer::Transfer;
use crate::log::{LogStorage, LogThread};
use crate::membership::leader::MemberChanges;
use crate::membership::level::LevelKeeper;
use crate::membership::origin::ChangeOrigin;
use crate::metrics::Metrics;
use crate::network::connection::PeerContext;
use crate::network::directory::Directory;
use crate::network::transport::{Listener, Transport};
use crate::peer_service::PeerService;
use crate::pending::PendingProposals;
use crate::quarantine::Quarantine;
use crate::replication::Network;
use crate::replication::heartbeat::Heartbeats;
use crate::replication::waiting_peers::WaitingPeers;
use crate::runtime::executor::{Blocked, Running, Tasks};
use crate::runtime::fault::FaultSignal;
use crate::runtime::wakeups::batched;
use crate::server_watch::{ServerMetrics, ServerWatch};
use crate::space::holds::Holds;
use crate::state_machine::hashes::StateHashes;
use crate::state_machine::snapshot::SnapshotSource;
use crate::state_machine::storage_thread::StorageThread;
use crate::state_machine::{Feeds, LeaseChange, Raft, StateMachine, StateMachineParts};
use crate::type_config::{MembershipNow, StoredMembership, log_id};
use crate::vote_state::VoteState;

/// Time added to the dial and hello timeouts, beyond their multiple of the election timeout. Source: etcd's
/// peer dial timeout.
const DIAL_EXTRA: Duration = Duration::from_secs(1);

/// What every layer is built from.
struct Base {
    environment: Environment,
    config: NodeConfig,
    options: NodeOptions,
    fault: FaultSignal,
    metrics: Arc<Metrics>,
    tasks: Tasks,
}

/// The running log.
struct LogLayer {
    log: LogStorage,
    thread: LogThread,
    /// Number of this process lifetime, durable in the WAL.
    incarnation: u64,
}

/// The handles of the state machine, which itself is owned by openraft.
struct StateLayer {
    reader: StoreReader,
    storage: StorageThread,
    space: Arc<SpaceState>,
    holds: Arc<Holds>,
    thread: Running,
    pending: Arc<Mutex<PendingProposals>>,
    applied: watch::Receiver<(Option<LogPosition>, u64)>,
    revisions: watch::Receiver<u64>,
    membership: watch::Receiver<Arc<StoredMembership>>,
    lease_changes: mpsc::UnboundedReceiver<LeaseChange>,
    hashes: Arc<StateHashes>,
}

/// The running openraft core, and the state that it shares with the layers above it.
struct ConsensusLayer {
    raft: Raft,
    server: ServerWatch,
    context: Arc<PeerContext>,
    vote_state: Arc<VoteState>,
    network: Network,
    evidence: Arc<LeaderEvidence>,
    waiting_peers: Arc<WaitingPeers>,
    leader_reads: Arc<LeaderReads>,
    batcher: Arc<Batcher>,
    leader_service: LeaderServiceSlot,
}

/// The leader as the election layer reports it.
struct ElectionLayer {
    leadership: watch::Receiver<Leadership>,
    history: Arc<Mutex<LeadershipHistory>>,
}

/// Runs [`start`] as part of the member. The box makes this crate compile openraft's generic code, instead of each crate
/// that starts a node.
pub(super) fn boxed(
    environment: Environment,
    config: NodeConfig,
    options: NodeOptions,
) -> BoxFuture<'static, Result<Inner, Fault>> {
    let executor = environment.executor.clone();
    Box::pin(async move { executor.within(start(environment, config, options)).await })
}

/// Recovers the data directory and starts every layer of a node.
async fn start(environment: Environment, config: NodeConfig, options: NodeOptions) -> Result<Inner, Fault> {
    // Ports first: a port in use must not leave half a data directory behind.
    let mut listeners = listen(&config, environment.transport.as_ref()).await?;
    let quarantine = open_quarantine(&environment, &config).await?;
    let opened = recover(&environment, &config, &options, &mut listeners).await;
    let opened = opened.map_err(|blocked| fault_of(blocked, &config))?;
    let is_restored = opened
        .vote(&config)?
        .is_some_and(|vote| vote.leader_id.voted_for == NO_CANDIDATE);
    let Opened {
        wal,
        recovered,
        mut store,
        term_before_restore,
        ..
    } = opened;
    if options.archives {
        store.enable_feed();
    }
    let base = Base {
        tasks: environment.executor.tasks(),
        fault: FaultSignal::default(),
        metrics: Arc::default(),
        environment,
        config,
        options,
    };

    // The records of a restored member begin with one more incarnation, for the vote that its copy had.
    let incarnation = recovered.incarnation + 1 + u64::from(term_before_restore.is_some());
    let log = start_log(&base, wal, &recovered, incarnation).await?;
    let restored = is_restored.then(|| recovered.last.unwrap_or_default());
    let amnesia = open_amnesia_guard(&base, &log, store.reader(), restored, term_before_restore).await?;
    let replay = Replay::announce(&recovered, &store);
    let (state, state_machine) = start_state_machine(&base, &log, store)?;
    if let Some(replay) = replay {
        base.tasks.spawn(replay.report(state.applied.clone()));
    }
    let consensus = start_consensus(&base, &log, &state, state_machine, amnesia, quarantine).await?;
    tracing::info!(incarnation = log.incarnation, "serving peer traffic");
    start_leader(&base, &consensus);
    let election = start_election(&base, &consensus);
    let is_ready_to_downgrade = start_maintenance(&base, &log, &state, &consensus);
    let forwarder = start_forwarder(&base, &log, &state, &consensus, &election);
    let changes = start_membership(&base, &state, &consensus, &election, &forwarder);
    start_peer_service(&base, &state, &consensus, &forwarder, &changes, listeners);
    let leader_changes = derive(&base.tasks, election.leadership.clone(), |now| {
        (now.leader, now.term)
    });
    let key = base.environment.disk.encoding().keys.active_id();
    let conversion = Conversion {
        raft: consensus.raft.clone(),
        store: state.reader.clone(),
        storage: state.storage.clone(),
        log: log.log.clone(),
        key,
    };
    base.tasks.spawn(conversion.run());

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
        threads: Mutex::new(Some(Threads {
            log: log.thread,
            storage: state.thread,
        })),
        changes,
        is_ready_to_downgrade,
    })
}

/// Reads the verdict of an earlier state comparison, off the runtime.
async fn open_quarantine(environment: &Environment, config: &NodeConfig) -> Result<Quarantine, Fault> {
    let (disk, data_dir) = (environment.disk.clone(), config.data_dir.clone());
    let executor = environment.executor.clone();
    let opening = environment
        .executor
        .blocking(move || Quarantine::open(disk, &data_dir, executor));
    opening.await.map_err(|blocked| fault_of(blocked, config))
}

/// Starts the log thread and makes this incarnation's number durable.
async fn start_log(
    base: &Base,
    wal: Wal,
    recovered: &Recovered,
    incarnation: u64,
) -> Result<LogLayer, Fault> {
    let config = &base.config;
    let (log, thread) = LogStorage::start(
        config.id,
        wal,
        recovered,
        config.cache().log,
        base.fault.clone(),
        base.metrics.clone(),
        &base.environment.executor,
    )?;
    base.tasks.spawn(log.clone().wake_behind_followers());
    if let Err(source) = log.save_incarnation(incarnation).await {
        // The log thread reports the cause, such as a full disk, unless it has panicked.
        let cause = tokio::time::timeout(config.election_timeout, base.fault.wait()).await;
        return Err(cause.unwrap_or_else(|_| Fault::io("write", &config.log_directory(), source)));
    }
    Ok(LogLayer {
        log,
        thread,
        incarnation,
    })
}

/// Reads the incarnation records and adds this incarnation to them.
async fn open_amnesia_guard(
    base: &Base,
    log: &LogLayer,
    reader: StoreReader,
    restored: Option<LogPosition>,
    term_before_restore: Option<u64>,
) -> Result<Arc<AmnesiaGuard>, Fault> {
    let Base {
        environment, config, ..
    } = base;
    let (incarnation, log) = (log.incarnation, log.log.clone());
    let parts = GuardParts {
        id: config.id,
        disk: environment.disk.clone(),
        data_dir: config.data_dir.clone(),
        restored,
        term_before_restore,
        incarnation,
        progress: Box::new(move || log.progress()),
        store: Box::new(reader),
        joined: base.options.joined,
        is_forced: base.options.force_new_cluster,
        executor: environment.executor.clone(),
        fault: base.fault.clone(),
    };
    let opening = environment.executor.blocking(move || AmnesiaGuard::open(parts));
    opening
        .await
        .map(Arc::new)
        .map_err(|blocked| fault_of(blocked, config))
}

/// Starts the storage thread and builds the state machine over `store`.
fn start_state_machine(
    base: &Base,
    log: &LogLayer,
    store: Store,
) -> Result<(StateLayer, StateMachine), Fault> {
    let Base {
        environment, config, ..
    } = base;
    let reader = store.reader();
    let mut checkpointer = store.checkpointer();
    if store.opening().from_index_file {
        checkpointer.check_rows()?;
    }
    let (storage, thread) = StorageThread::start(
        checkpointer,
        store.applied(),
        base.fault.clone(),
        log.log.clone(),
        base.metrics.clone(),
        environment.index_files,
        &environment.executor,
    )?;
    let pending = Arc::new(Mutex::new(PendingProposals::new(config.id, log.incarnation)));
    let (applied_sender, applied) = watch::channel((store.applied(), reader.revision()));
    let (revision_sender, revisions) = watch::channel(reader.revision());
    let (membership_sender, membership) = watch::channel(Arc::default());
    let (lease_sender, lease_changes) = mpsc::unbounded_channel();
    let hashes = Arc::new(StateHashes::default());
    let state_machine = StateMachine::new(StateMachineParts {
        store,
        log: log.log.clone(),
        feeds: Feeds {
            pending: pending.clone(),
            applied: applied_sender,
            revisions: revision_sender,
            membership: membership_sender,
            leases: lease_sender,
            hashes: hashes.clone(),
        },
        storage: storage.clone(),
        environment: environment.clone(),
        database: config.database(),
        cache: config.cache(),
        fault: base.fault.clone(),
        warning_apply_duration: config.warning_apply_duration,
        metrics: base.metrics.clone(),
    })?;
    let layer = StateLayer {
        space: Arc::default(),
        holds: Arc::new(Holds::new(reader.clone())),
        reader,
        storage,
        thread,
        pending,
        applied,
        revisions,
        membership,
        lease_changes,
        hashes,
    };
    Ok((layer, state_machine))
}

/// Returns what peer connections need, with the timeouts derived from the election timeout.
fn peer_context(
    base: &Base,
    log: &LogLayer,
    amnesia: Arc<AmnesiaGuard>,
    quarantine: Quarantine,
    directory: Directory,
    membership: MembershipNow,
) -> Arc<PeerContext> {
    let config = &base.config;
    let quarantine = Arc::new(quarantine);
    let admission = {
        let (amnesia, quarantine) = (amnesia.clone(), quarantine.clone());
        move || Admission {
            is_admitted: amnesia.is_admitted(),
            is_in_doubt: quarantine.is_in_doubt(),
        }
    };
    let disk = log.log.disk().clone();
    let mut health = Health::new(config.id, config.election_timeout, disk, membership, admission);
    health.heartbeat_interval = Some(config.heartbeat);
    health.has_replica_flag = base.options.has_replica_flag;
    health.set_priority(base.options.leader_priority);
    Arc::new(PeerContext {
        offloads: base.environment.executor.offloads_payloads(),
        cluster_id: config.cluster_id,
        id: config.id,
        transport: base.environment.transport.clone(),
        metrics: base.metrics.clone(),
        amnesia,
        quarantine,
        health: Arc::new(health),
        directory,
        links: Default::default(),
        started: tokio::time::Instant::now(),
        redial_after: config.election_timeout / 2,
        dial_timeout: 3 * config.election_timeout + DIAL_EXTRA,
        hello_timeout: config.election_timeout + DIAL_EXTRA,
        reply_timeout: 3 * config.election_timeout,
    })
}

/// Starts openraft over the log, the state machine and the outbound RPCs, and the task that supervises its core.
/// openraft replays the committed entries first.
async fn start_consensus(
    base: &Base,
    log: &LogLayer,
    state: &StateLayer,
    state_machine: StateMachine,
    amnesia: Arc<AmnesiaGuard>,
    quarantine: Quarantine,
) -> Result<ConsensusLayer, Fault> {
    let config = &base.config;
    let reader = state.reader.clone();
    let snapshots = SnapshotSource::new(
        state.storage.clone(),
        base.environment.executor.clone(),
        Arc::new(move || ImageWriter::new(&reader.tables())),
    );
    let evidence = Arc::new(LeaderEvidence::default());
    let waiting_peers = Arc::<WaitingPeers>::default();
    let vote_state = log.log.vote_state();
    // The network needs the read rounds, and openraft needs the network before it can report a membership.
    let server_metrics = Arc::<OnceLock<ServerMetrics>>::default();
    let membership = membership_of(server_metrics.clone());
    let directory = Directory::new(config.id, &base.options, membership.clone(), state.reader.clone());
    let context = peer_context(base, log, amnesia, quarantine, directory, membership.clone());
    let leader_reads = Arc::new(LeaderReads::new(
        config.id,
        vote_state.clone(),
        membership,
        2 * config.election_timeout,
    ));
    let network = Network {
        context: context.clone(),
        snapshots,
        holds: state.holds.clone(),
        snapshot_receivers: Arc::default(),
        overdue_purge: Arc::default(),
        acknowledged: Arc::default(),
        advanced_snapshots: Arc::default(),
        waiting_peers: waiting_peers.clone(),
        tenure: Arc::default(),
        vote_state: vote_state.clone(),
        pending: state.pending.clone(),
        reads: leader_reads.clone(),
    };
    let settings = Arc::new(raft_config(config)?);
    let raft = Raft::new(
        config.id,
        settings,
        network.clone(),
        log.log.clone(),
        state_machine,
    )
    .await
    .map_err(|error| unusable(&config.data_dir, format!("consensus did not start: {error}")))?;
    server_metrics.get_or_init(|| raft.server_metrics());
    if let Some(applied) = state.applied.borrow().0 {
        vote_state.commits(log_id(applied));
    }
    let (server, relay) = ServerWatch::new(raft.server_metrics(), config.election_timeout / 4);
    let (fault, data_dir) = (base.fault.clone(), config.data_dir.clone());
    base.tasks.spawn(watch_core(raft.clone(), relay, fault, data_dir));
    Ok(ConsensusLayer {
        raft,
        server,
        context,
        batcher: Arc::new(Batcher::new(
            config.id,
            vote_state.clone(),
            state.reader.clone(),
            base.environment.executor.clone(),
        )),
        vote_state,
        network,
        evidence,
        waiting_peers,
        leader_reads,
        leader_service: Arc::default(),
    })
}

/// Starts accepting peer connections.
fn start_peer_service(
    base: &Base,
    state: &StateLayer,
    consensus: &ConsensusLayer,
    forwarder: &Arc<Forwarder>,
    changes: &Arc<ChangeOrigin>,
    listeners: Vec<Box<dyn Listener>>,
) {
    let Base {
        environment,
        config,
        tasks,
        ..
    } = base;
    let service = Arc::new(PeerService {
        context: consensus.context.clone(),
        raft: consensus.raft.clone(),
        batcher: consensus.batcher.clone(),
        reads: consensus.leader_reads.clone(),
        waiting_peers: consensus.waiting_peers.clone(),
        leader_service: consensus.leader_service.clone(),
        disk: environment.disk.clone(),
        executor: environment.executor.clone(),
        snapshot_directory: parent(&config.database()).to_owned(),
        snapshots_begun: 0.into(),
        intake: state.space.intake.clone(),
        evidence: consensus.evidence.clone(),
        vote_lease: VoteLease {
            id: config.id,
            raft: consensus.raft.clone(),
            evidence: consensus.evidence.clone(),
            vote_state: consensus.vote_state.clone(),
            election_timeout: config.election_timeout,
        },
        hashes: state.hashes.clone(),
        changes: changes.clone(),
        forwarder: forwarder.clone(),
        heartbeat: watch::Sender::default(),
        transfer: watch::Sender::default(),
    });
    let relays = service.clone();
    tasks.spawn(async move {
        tokio::join!(biased; relays.relay_heartbeats(), relays.relay_transfers());
    });
    for listener in listeners {
        tasks.spawn(service.clone().listen(listener, tasks.clone()));
    }
}

/// Starts the tasks that batch commands and confirm reads while this member is the leader.
fn start_leader(base: &Base, consensus: &ConsensusLayer) {
    let (raft, batcher) = (consensus.raft.clone(), consensus.batcher.clone());
    base.tasks.spawn(async move { batcher.run(&raft).await });
    let (raft, reads) = (consensus.raft.clone(), consensus.leader_reads.clone());
    base.tasks.spawn(async move { reads.run(&raft).await });
}

/// Starts leader tracking, campaigns, the amnesia checks that admit this member to them, and heartbeats.
fn start_election(base: &Base, consensus: &ConsensusLayer) -> ElectionLayer {
    let Base { config, tasks, .. } = base;
    let ConsensusLayer { raft, context, .. } = consensus;
    let history = Arc::new(Mutex::new(LeadershipHistory::default()));
    let (leadership_sender, leadership) = watch::channel(Leadership::default());
    tasks.spawn(watch_leadership(
        consensus.server.clone(),
        consensus.evidence.clone(),
        consensus.network.tenure.clone(),
        history.clone(),
        leadership_sender,
        context.clone(),
        config.election_timeout,
    ));
    let campaign = Campaign {
        raft: raft.clone(),
        server: consensus.server.clone(),
        evidence: consensus.evidence.clone(),
        vote_state: consensus.vote_state.clone(),
        context: context.clone(),
        election_timeout: config.election_timeout,
        seed: base.environment.executor.random(),
    };
    let gossip = Gossip {
        context: context.clone(),
        server: consensus.server.clone(),
        tasks: tasks.clone(),
        election_timeout: config.election_timeout,
    };
    let heartbeats = Heartbeats {
        raft: raft.clone(),
        server: consensus.server.clone(),
        network: consensus.network.clone(),
        interval: config.heartbeat,
    };
    let connections = StandingConnections(Arc::downgrade(context));
    context.amnesia.set_roll_call(Box::new(connections));
    tasks.spawn(campaign.run());
    tasks.spawn(context.amnesia.clone().run());
    tasks.spawn(gossip.run());
    tasks.spawn(heartbeats.run());
    ElectionLayer { leadership, history }
}

/// Starts log purging, the consistency check, and the preparation for a downgrade. Returns the flag that the last one
/// sets.
fn start_maintenance(
    base: &Base,
    log: &LogLayer,
    state: &StateLayer,
    consensus: &ConsensusLayer,
) -> Arc<AtomicBool> {
    let Base {
        config, tasks, fault, ..
    } = base;
    let raft = &consensus.raft;
    let retention = Retention {
        snapshot_count: config.snapshot_count,
        catchup_entries: config.snapshot_catchup_entries,
        files_max: config.max_wals,
        segment_bytes: base.environment.wal_segment_bytes,
        segments_max: Retention::affordable_segments(),
    };
    let check = ConsistencyCheck {
        context: consensus.context.clone(),
        hashes: state.hashes.clone(),
        fault: fault.clone(),
        data_dir: config.data_dir.clone(),
    };
    let space = SpaceKeeper {
        raft: raft.clone(),
        environment: base.environment.clone(),
        directories: [parent(&config.database()).to_owned(), config.log_directory()],
        store: state.reader.clone(),
        storage: state.storage.clone(),
        log: log.log.clone(),
        health: consensus.context.health.clone(),
        holds: state.holds.clone(),
        state: state.space.clone(),
    };
    tasks.spawn(space.run());
    tasks.spawn(purge_log(
        raft.clone(),
        log.log.clone(),
        state.reader.clone(),
        state.storage.clone(),
        consensus.network.clone(),
        state.space.clone(),
        retention,
    ));
    tasks.spawn(check.run());
    let is_ready = Arc::<AtomicBool>::default();
    let level = LevelWatch {
        raft: raft.clone(),
        store: state.reader.clone(),
        storage: state.storage.clone(),
        log: log.log.clone(),
        pending: state.pending.clone(),
        is_encrypted: base.environment.disk.encoding().keys.active_id().is_some(),
        is_ready: is_ready.clone(),
    };
    tasks.spawn(level.run());
    is_ready
}

/// Starts the tasks that promote joining voters, keep the feature level, act on applied changes and report a
/// joiner's progress. Returns the entry point of membership changes.
fn start_membership(
    base: &Base,
    state: &StateLayer,
    consensus: &ConsensusLayer,
    election: &ElectionLayer,
    forwarder: &Arc<Forwarder>,
) -> Arc<ChangeOrigin> {
    let Base { config, tasks, .. } = base;
    let ConsensusLayer { raft, context, .. } = consensus;
    let (election_timeout, request_timeout) = (config.election_timeout, config.request_timeout());
    let local = Arc::new(MemberChanges {
        context: context.clone(),
        raft: raft.clone(),
        store: state.reader.clone(),
        reads: consensus.leader_reads.clone(),
        transfer: Transfer {
            id: config.id,
            context: context.clone(),
            raft: raft.clone(),
            batcher: consensus.batcher.clone(),
            tenure: consensus.network.tenure.clone(),
            leadership: election.leadership.clone(),
            election_timeout,
            request_timeout,
            attempt: Arc::default(),
            recent_commit: Arc::default(),
        },
        applied: state.applied.clone(),
        election_timeout,
        request_timeout,
        one_at_a_time: tokio::sync::Mutex::default(),
    });
    let level = LevelKeeper {
        context: context.clone(),
        store: state.reader.clone(),
        forwarder: forwarder.clone(),
        leadership: election.leadership.clone(),
        applied: state.applied.clone(),
        membership: state.membership.clone(),
    };
    let roster = RosterWatch {
        network: consensus.network.clone(),
        forwarder: forwarder.clone(),
        fault: base.fault.clone(),
    };
    let give_way = GiveWay {
        transfer: local.transfer.clone(),
    };
    tasks.spawn(give_way.run());
    tasks.spawn(local.clone().promote_joining_voters(consensus.server.clone()));
    tasks.spawn(level.run());
    tasks.spawn(roster.run(state.membership.clone()));
    if base.options.joined && !context.amnesia.has_run(config.id) {
        let catch_up = CatchUp {
            context: context.clone(),
            store: state.reader.clone(),
            evidence: consensus.evidence.clone(),
        };
        tasks.spawn(catch_up.run());
    }
    Arc::new(ChangeOrigin {
        local,
        options: base.options.clone(),
        leadership: election.leadership.clone(),
        membership: state.membership.clone(),
        one_at_a_time: tokio::sync::Mutex::default(),
    })
}

/// Starts the task that takes the requests of this member's clients to the leader, the one that begins their
/// session, and the one that probes the link to the leader.
fn start_forwarder(
    base: &Base,
    log: &LogLayer,
    state: &StateLayer,
    consensus: &ConsensusLayer,
    election: &ElectionLayer,
) -> Arc<Forwarder> {
    let forwarder = Arc::new(Forwarder::new(ForwarderParts {
        pending: state.pending.clone(),
        vote_state: consensus.vote_state.clone(),
        context: consensus.context.clone(),
        batcher: consensus.batcher.clone(),
        leader_reads: consensus.leader_reads.clone(),
        leader_service: consensus.leader_service.clone(),
        request_timeout: base.config.request_timeout(),
        election_timeout: base.config.election_timeout,
        max_request_bytes: base.config.max_request_bytes,
        store: state.reader.clone(),
        compresses: base.environment.disk.encoding().compresses,
    }));
    let watched = Watched {
        leadership: election.leadership.clone(),
        history: election.history.clone(),
        applied: state.applied.clone(),
        log: log.log.clone(),
        evidence: consensus.evidence.clone(),
        tenure: consensus.network.tenure.clone(),
    };
    let running = forwarder.clone();
    base.tasks
        .spawn(batched(async move { running.run(watched).await }));
    let session = SessionStart {
        id: base.config.id,
        incarnation: log.incarnation,
        log: log.log.clone(),
        store: state.reader.clone(),
        forwarder: forwarder.clone(),
        leadership: election.leadership.clone(),
    };
    base.tasks.spawn(session.run());
    let probe = DeliveryProbe {
        context: consensus.context.clone(),
        leadership: election.leadership.clone(),
        evidence: consensus.evidence.clone(),
        log: log.log.clone(),
    };
    base.tasks.spawn(probe.run());
    forwarder
}

fn fault_of(blocked: Blocked, config: &NodeConfig) -> Fault {
    match blocked {
        Blocked::Fault(fault) => fault,
        Blocked::Interrupted(_) => unusable(&config.data_dir, format!("opening: {blocked}")),
    }
}

/// Returns a function that reads the effective membership, which is empty until `metrics` is set.
fn membership_of(metrics: Arc<OnceLock<ServerMetrics>>) -> MembershipNow {
    Arc::new(move || {
        let metrics = metrics.get();
        metrics.map_or_else(Arc::default, |metrics| {
            metrics.borrow_watched().membership_config.clone()
        })
    })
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
