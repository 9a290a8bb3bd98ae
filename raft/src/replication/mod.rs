//! Outbound Raft RPCs: openraft's network interface.
//!
//! openraft creates a [`PeerClient`] for each peer and term, and for each vote request. [`append`] pipelines
//! appends, and [`hint`] tells where to begin. [`vote`] sends votes and transfers, and [`snapshot`] streams
//! snapshots. [`heartbeat`] bypasses openraft, and asks [`followers`] whether entries arrive too. [`acked`]
//! detects a peer that has lost acknowledged entries, and [`waiting_peers`] tracks which peers need commit
//! notifications without delay. [`receivers`] keeps the log for followers that catch up from a snapshot.
//! [`reported_vote`] reads the vote in every response. [`crate::peer_service`] is the other end.

mod acked;
pub(crate) mod append;
mod followers;
pub(crate) mod heartbeat;
mod hint;
pub(crate) mod receivers;
pub(crate) mod reported_vote;
mod snapshot;
mod vote;
pub(crate) mod waiting_peers;

use std::collections::{BTreeSet, VecDeque};
use std::future::Future;
use std::io;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use futures::{Stream, TryFutureExt};
use openraft::OptionalSend;
use openraft::alias::SnapshotOf;
use openraft::base::{BoxFuture, BoxStream};
use openraft::errors::{NetworkError, RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::{Backoff, RPCOption, RaftNetworkFactory, RaftNetworkV2};
use openraft::raft::{
    AppendEntriesRequest, AppendResult, SnapshotResponse, TransferLeaderRequest, TransferLeaderResponse,
    VoteRequest, VoteResponse,
};
use parking_lot::Mutex;

use self::acked::Acknowledged;
pub(crate) use self::hint::follower_log;
use self::receivers::SnapshotReceivers;
use self::waiting_peers::WaitingPeers;
use crate::election::precedence::Precedence;
use crate::election::tenure::Tenure;
use crate::leader::read_index::LeaderReads;
use crate::log::LogStorage;
use crate::network::connection::PeerContext;
use crate::network::frame::Kind;
use crate::network::link::PeerLinks;
use crate::network::session::Response;
use crate::pending::PendingProposals;
use crate::space::holds::Holds;
use crate::state_machine::snapshot::{SnapshotData, SnapshotSource};
use crate::type_config::{PeerNode, TypeConfig, Vote};
use crate::vote_state::VoteState;

/// The factory of openraft's peer clients, and the state that they share.
#[derive(Clone)]
pub(crate) struct Network {
    pub(crate) context: Arc<PeerContext>,
    pub(crate) log: LogStorage,
    pub(crate) snapshots: SnapshotSource,
    pub(crate) holds: Arc<Holds>,
    pub(crate) snapshot_receivers: Arc<SnapshotReceivers>,
    /// The index up to which the log must be purged even if a follower still needs it; 0 if there is none.
    pub(crate) overdue_purge: Arc<AtomicU64>,
    pub(crate) acknowledged: Arc<Acknowledged>,
    /// The peers that have reported progress with a snapshot since the last heartbeat.
    pub(crate) advanced_snapshots: Arc<Mutex<BTreeSet<u64>>>,
    pub(crate) waiting_peers: Arc<WaitingPeers>,
    pub(crate) tenure: Arc<Tenure>,
    pub(crate) precedence: Arc<Precedence>,
    pub(crate) vote_state: Arc<VoteState>,
    pub(crate) pending: Arc<Mutex<PendingProposals>>,
    pub(crate) reads: Arc<LeaderReads>,
}

impl RaftNetworkFactory<TypeConfig> for Network {
    type Network = PeerClient;

    async fn new_client(&mut self, target: u64, _: &PeerNode) -> PeerClient {
        PeerClient {
            network: self.clone(),
            target,
            links: self.context.links.to(target),
            in_flight: VecDeque::new(),
            retries: snapshot::Retries::default(),
        }
    }
}

impl Network {
    /// Drops all that is kept for a removed member.
    pub(crate) fn forget(&self, peer: u64) {
        self.acknowledged.forget(peer);
        self.waiting_peers.forget(peer);
        self.reads.forget(peer);
        self.context.amnesia.forget(peer);
        self.context.directory.disconnected(peer);
        self.context.links.forget(peer);
        self.context.metrics.forget(peer);
    }
}

/// The client for one peer. It sends over the standing connections, except for snapshots.
pub(crate) struct PeerClient {
    network: Network,
    target: u64,
    links: Arc<PeerLinks>,
    /// The appends without a response, oldest first. They outlive a stream that has stalled, so that the next
    /// one need not send them again.
    in_flight: VecDeque<Response>,
    retries: snapshot::Retries,
}

type RpcResult<T> = Result<T, RPCError<TypeConfig>>;

impl PeerClient {
    /// Returns how long a request waits for its connection.
    fn connection_wait(&self) -> Duration {
        self.network.context.health.election_timeout
    }
}

/// Converts an error to one after which openraft backs off.
fn rpc_error(error: io::Error) -> RPCError<TypeConfig> {
    RPCError::Unreachable(Unreachable::new(&error))
}

impl RaftNetworkV2<TypeConfig> for PeerClient {
    type SnapshotData = SnapshotData;

    /// openraft calls this only from its own `stream_append`, which is overridden.
    async fn append_entries(
        &mut self,
        _request: AppendEntriesRequest<TypeConfig>,
        _option: RPCOption,
    ) -> RpcResult<AppendResult<TypeConfig>> {
        Err(rpc_error(io::Error::other("appends are sent as streams")))
    }

    fn stream_append<'s, S>(
        &'s mut self,
        input: S,
        _option: RPCOption,
    ) -> BoxFuture<'s, RpcResult<BoxStream<'s, RpcResult<AppendResult<TypeConfig>>>>>
    where
        S: Stream<Item = AppendEntriesRequest<TypeConfig>> + OptionalSend + Unpin + 'static,
    {
        Box::pin(self.open_pipeline(input).map_err(rpc_error))
    }

    async fn vote(
        &mut self,
        request: VoteRequest<TypeConfig>,
        _option: RPCOption,
    ) -> RpcResult<VoteResponse<TypeConfig>> {
        self.request_vote(Kind::Vote, request).await.map_err(rpc_error)
    }

    async fn pre_vote(
        &mut self,
        request: VoteRequest<TypeConfig>,
        _option: RPCOption,
    ) -> RpcResult<VoteResponse<TypeConfig>> {
        self.request_pre_vote(request).await.map_err(rpc_error)
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: SnapshotOf<TypeConfig, SnapshotData>,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        let named = snapshot.meta.last_log_id;
        tokio::select! {
            biased;
            closed = cancel => Err(StreamingError::Closed(closed)),
            sent = self.send_counted(&vote, named.map_or(0, |id| id.index())) => {
                let peers_vote = sent.map_err(|error| StreamingError::Network(NetworkError::new(&error)))?;
                if let Some(named) = named && peers_vote <= vote {
                    self.network.acknowledged.accepted(self.target, &vote, named);
                }
                Ok(SnapshotResponse::new(peers_vote))
            }
        }
    }

    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<TypeConfig>,
        _option: RPCOption,
    ) -> RpcResult<TransferLeaderResponse<TypeConfig>> {
        self.announce_transfer(request).await.map(Ok).map_err(rpc_error)
    }

    fn backoff(&self) -> Option<Backoff> {
        None
    }
}
