//! Starts the paths that requests take: from this member's clients to the leader, and from peers to this
//! member.

use std::sync::Arc;

use tokio::sync::watch;

use super::Base;
use super::consensus::{ConsensusLayer, ElectionLayer};
use super::storage::{LogLayer, StateLayer};
use crate::election::vote_lease::VoteLease;
use crate::forward::{Forwarder, ForwarderParts, Watched};
use crate::leader::give_way::GiveWay;
use crate::leader::transfer::Transfer;
use crate::membership::leader::MemberChanges;
use crate::membership::level::LevelKeeper;
use crate::membership::origin::ChangeOrigin;
use crate::network::transport::Listener;
use crate::node::catch_up::CatchUp;
use crate::node::delivery_probe::DeliveryProbe;
use crate::node::recovery::parent;
use crate::node::roster::RosterWatch;
use crate::node::session::SessionStart;
use crate::peer_service::PeerService;
use crate::removal::RemovalRecord;
use crate::runtime::wakeups::batched;

/// Starts the task that takes the requests of this member's clients to the leader, the one that begins their
/// session, and the one that probes the link to the leader.
pub(super) fn start_forwarder(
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
    base.tasks.spawn(batched(async move { running.run(watched).await }));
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

/// Starts the tasks that promote joining voters, keep the feature level, act on applied changes and report a
/// joiner's progress. Returns the entry point of membership changes.
pub(super) fn start_membership(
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
    };
    let roster = RosterWatch {
        network: consensus.network.clone(),
        forwarder: forwarder.clone(),
        fault: base.fault.clone(),
        record: RemovalRecord::of(base.environment.disk.clone(), &base.config.data_dir),
        executor: base.environment.executor.clone(),
    };
    let give_way = GiveWay { transfer: local.transfer.clone() };
    tasks.spawn(give_way.run());
    tasks.spawn(local.clone().promote_joining_voters(consensus.server.clone()));
    tasks.spawn(level.run());
    tasks.spawn(roster.run(state.membership.clone()));
    if base.config.joined && !context.amnesia.has_run(config.id) {
        let catch_up = CatchUp {
            context: context.clone(),
            store: state.reader.clone(),
            evidence: consensus.evidence.clone(),
        };
        tasks.spawn(catch_up.run());
    }
    Arc::new(ChangeOrigin {
        local,
        config: base.config.clone(),
        leadership: election.leadership.clone(),
        membership: state.membership.clone(),
        one_at_a_time: tokio::sync::Mutex::default(),
    })
}

/// Starts accepting peer connections.
pub(super) fn start_peer_service(
    base: &Base,
    state: &StateLayer,
    consensus: &ConsensusLayer,
    forwarder: &Arc<Forwarder>,
    changes: &Arc<ChangeOrigin>,
    listeners: Vec<Box<dyn Listener>>,
) {
    let Base { environment, config, tasks, .. } = base;
    let service = Arc::new(PeerService {
        context: consensus.context.clone(),
        raft: consensus.raft.clone(),
        batcher: consensus.batcher.clone(),
        reads: consensus.leader_reads.clone(),
        waiting_peers: consensus.waiting_peers.clone(),
        leader_service: consensus.leader_service.clone(),
        store: state.reader.clone(),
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
            precedence: consensus.network.precedence.clone(),
            health: consensus.context.health.clone(),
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
