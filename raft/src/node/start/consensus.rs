//! Starts openraft, the leader's tasks and elections.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use kelson_storage::error::Fault;
use kelson_storage::snapshot::ImageWriter;
use openraft::async_runtime::WatchReceiver;
use parking_lot::Mutex;
use tokio::sync::watch;

use super::Base;
use super::storage::{LogLayer, StateLayer};
use crate::amnesia::AmnesiaGuard;
use crate::election::campaign::Campaign;
use crate::election::evidence::LeaderEvidence;
use crate::election::leadership::{Leadership, LeadershipHistory, watch_leadership};
use crate::health::{Admission, Health};
use crate::leader::batcher::Batcher;
use crate::leader::read_index::LeaderReads;
use crate::leader::service::LeaderServiceSlot;
use crate::network::connection::PeerContext;
use crate::network::directory::Directory;
use crate::network::sources::Sources;
use crate::node::core::{raft_config, watch_core};
use crate::node::gossip::Gossip;
use crate::node::recovery::unusable;
use crate::node::roll_call::StandingConnections;
use crate::quarantine::Quarantine;
use crate::replication::Network;
use crate::replication::heartbeat::Heartbeats;
use crate::replication::waiting_peers::WaitingPeers;
use crate::server_watch::{ServerMetrics, ServerWatch};
use crate::state_machine::snapshot::SnapshotSource;
use crate::state_machine::{Raft, StateMachine};
use crate::type_config::{MembershipNow, log_id};
use crate::vote_state::VoteState;

/// Time added to the dial and hello timeouts, beyond their multiple of the election timeout. Source: etcd's
/// peer dial timeout.
const DIAL_EXTRA: Duration = Duration::from_secs(1);

/// The running openraft core, and the state that it shares with the layers above it.
pub(super) struct ConsensusLayer {
    pub(super) raft: Raft,
    pub(super) server: ServerWatch,
    pub(super) context: Arc<PeerContext>,
    pub(super) vote_state: Arc<VoteState>,
    pub(super) network: Network,
    pub(super) evidence: Arc<LeaderEvidence>,
    pub(super) waiting_peers: Arc<WaitingPeers>,
    pub(super) leader_reads: Arc<LeaderReads>,
    pub(super) batcher: Arc<Batcher>,
    pub(super) leader_service: LeaderServiceSlot,
}

/// The leader as the election layer reports it.
pub(super) struct ElectionLayer {
    pub(super) leadership: watch::Receiver<Leadership>,
    pub(super) history: Arc<Mutex<LeadershipHistory>>,
}

/// Starts openraft over the log, the state machine and the outbound RPCs, and the task that supervises its
/// core. openraft replays the committed entries first.
pub(super) async fn start_consensus(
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
        Arc::new(move |version| ImageWriter::of_version(&reader.tables(), version)),
    );
    let evidence = Arc::new(LeaderEvidence::default());
    let waiting_peers = Arc::<WaitingPeers>::default();
    let vote_state = log.log.vote_state();
    // The network needs the read rounds, and openraft needs the network before it can report a membership.
    let server_metrics = Arc::<OnceLock<ServerMetrics>>::default();
    let membership = membership_of(server_metrics.clone());
    let directory = Directory::new(config, membership.clone(), state.reader.clone());
    let context = peer_context(base, log, amnesia, quarantine, directory, membership.clone());
    let leader_reads =
        Arc::new(LeaderReads::new(config.id, vote_state.clone(), membership, 2 * config.election_timeout));
    let network = Network {
        context: context.clone(),
        log: log.log.clone(),
        snapshots,
        holds: state.holds.clone(),
        snapshot_receivers: Arc::default(),
        overdue_purge: Arc::default(),
        acknowledged: Arc::default(),
        advanced_snapshots: Arc::default(),
        waiting_peers: waiting_peers.clone(),
        tenure: Arc::default(),
        precedence: Arc::default(),
        vote_state: vote_state.clone(),
        pending: state.pending.clone(),
        reads: leader_reads.clone(),
    };
    let settings = Arc::new(raft_config(config)?);
    let raft = Raft::new(config.id, settings, network.clone(), log.log.clone(), state_machine)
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

/// Starts the tasks that batch commands and confirm reads while this member is the leader.
pub(super) fn start_leader(base: &Base, consensus: &ConsensusLayer) {
    let (raft, batcher) = (consensus.raft.clone(), consensus.batcher.clone());
    base.tasks.spawn(async move { batcher.run(&raft).await });
    let (raft, reads) = (consensus.raft.clone(), consensus.leader_reads.clone());
    base.tasks.spawn(async move { reads.run(&raft).await });
}

/// Starts leader tracking, campaigns, the amnesia checks that admit this member to them, and heartbeats.
pub(super) fn start_election(base: &Base, consensus: &ConsensusLayer) -> ElectionLayer {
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
        adopted: base.config.adopted,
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
        move || Admission { is_admitted: amnesia.is_admitted(), is_in_doubt: quarantine.is_in_doubt() }
    };
    let disk = log.log.disk().clone();
    let mut health = Health::new(config.id, config.election_timeout, disk, membership, admission);
    health.heartbeat_interval = Some(config.heartbeat);
    health.has_replica_flag = base.config.has_replica_flag;
    health.set_priority(base.config.leader_priority);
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
        sources: Sources::default(),
        redial_after: config.election_timeout / 2,
        dial_timeout: 3 * config.election_timeout + DIAL_EXTRA,
        hello_timeout: config.election_timeout + DIAL_EXTRA,
        reply_timeout: 3 * config.election_timeout,
    })
}

/// Returns a function that reads the effective membership, which is empty until `metrics` is set.
fn membership_of(metrics: Arc<OnceLock<ServerMetrics>>) -> MembershipNow {
    Arc::new(move || {
        let metrics = metrics.get();
        metrics.map_or_else(Arc::default, |metrics| metrics.borrow_watched().membership_config.clone())
    })
}
