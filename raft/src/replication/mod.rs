//! Outbound Raft RPCs: openraft's network interface.
//!
//! openraft creates a [`PeerClient`] for each peer and purpose. [`append`] pipelines appends and heartbeats,
//! [`vote`] sends the one-shot RPCs, and [`snapshot`] streams snapshots. [`acked`] detects a peer that has
//! lost acknowledged entries, and [`waiting_peers`] tracks which peers need commit notifications without
//! delay. [`receivers`] keeps the log for followers that catch up from a snapshot. [`crate::peer_service`] is
//! the other end.

mod acked;
pub(crate) mod append;
pub(crate) mod receivers;
mod snapshot;
mod vote;
pub(crate) mod waiting_peers;

use std::future::Future;
use std::io;
use std::sync::Arc;

use futures::Stream;
use kelson_proto::peer;
use openraft::OptionalSend;
use openraft::alias::SnapshotOf;
use openraft::base::{BoxFuture, BoxStream};
use openraft::errors::{NetworkError, RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::{Backoff, RPCOption, RaftNetworkFactory, RaftNetworkV2};
use openraft::raft::{
    AppendEntriesRequest, AppendEntriesResponse, SnapshotResponse, StreamAppendError, StreamAppendResult,
    TransferLeaderError, TransferLeaderRequest, TransferLeaderResponse, VoteRequest, VoteResponse,
};
use parking_lot::Mutex;
use tokio::time::Instant;

use self::acked::Acknowledged;
use self::append::{append_message, append_result};
use self::receivers::SnapshotReceivers;
pub(crate) use self::vote::TransferRequest;
use self::vote::VoteConnections;
use self::waiting_peers::WaitingPeers;
use crate::codec::{log_id_message, log_id_of, vote_message, vote_of};
use crate::election::evidence::LeaderEvidence;
use crate::leader::read_index::LeaderReads;
use crate::network::connection::{Connection, PeerContext};
use crate::network::frame::{Kind, Purpose};
use crate::pending::PendingProposals;
use crate::state_machine::snapshot::{SnapshotData, SnapshotSource};
use crate::type_config::{PeerNode, TypeConfig, Vote};
use crate::vote_state::VoteState;

/// The factory of openraft's peer clients, and the state that they share.
#[derive(Clone)]
pub(crate) struct Network {
    pub(crate) context: Arc<PeerContext>,
    pub(crate) snapshots: SnapshotSource,
    pub(crate) snapshot_receivers: Arc<SnapshotReceivers>,
    pub(crate) acknowledged: Arc<Acknowledged>,
    pub(crate) waiting_peers: Arc<WaitingPeers>,
    pub(crate) vote_connections: Arc<VoteConnections>,
    pub(crate) evidence: Arc<LeaderEvidence>,
    pub(crate) vote_state: Arc<VoteState>,
    pub(crate) pending: Arc<Mutex<PendingProposals>>,
    pub(crate) reads: Arc<LeaderReads>,
}

impl RaftNetworkFactory<TypeConfig> for Network {
    type Network = PeerClient;

    async fn new_client(&mut self, target: u64, _: &PeerNode) -> PeerClient {
        self.client(target, Purpose::Append)
    }

    async fn new_heartbeat_client(&mut self, target: u64, _: &PeerNode) -> PeerClient {
        self.client(target, Purpose::Heartbeat)
    }

    async fn new_snapshot_client(&mut self, target: u64, _: &PeerNode) -> PeerClient {
        self.client(target, Purpose::Snapshot)
    }
}

impl Network {
    /// Drops all that is kept for a removed member.
    pub(crate) fn forget(&self, peer: u64) {
        self.acknowledged.forget(peer);
        self.waiting_peers.forget(peer);
        self.vote_connections.forget(peer);
        self.reads.forget(peer);
        self.context.amnesia.forget(peer);
        self.context.directory.disconnected(peer);
        self.context.metrics.forget(peer);
    }

    fn client(&self, target: u64, purpose: Purpose) -> PeerClient {
        PeerClient {
            network: self.clone(),
            target,
            purpose,
            channel: None,
            connecting: Mutex::default(),
            unreachable: false,
            is_one_shot: false,
        }
    }
}

/// An established connection, with the state of the requests that openraft has abandoned on it.
struct Channel {
    connection: Connection,
    /// Number of responses in flight to abandoned requests. They must not be taken for the responses to later ones.
    owed: usize,
    /// When the last response arrived, or the first owed request was sent.
    silent_since: Instant,
}

impl Channel {
    fn new(connection: Connection) -> Self {
        Self {
            connection,
            owed: 0,
            silent_since: Instant::now(),
        }
    }

    /// Whether `result` responds to an abandoned request, and is to be discarded. A higher vote never is: it matters
    /// whichever heartbeat it answers.
    fn is_abandoned(&mut self, result: &StreamAppendResult<TypeConfig>) -> bool {
        let is_owed = self.owed > 0 && !matches!(result, Err(StreamAppendError::HigherVote(_)));
        self.owed -= usize::from(is_owed);
        is_owed
    }
}

type Connecting = BoxFuture<'static, io::Result<Connection>>;

/// The client for one peer and one purpose. It connects on demand, and reconnects after any error.
pub(crate) struct PeerClient {
    network: Network,
    target: u64,
    purpose: Purpose,
    channel: Option<Channel>,
    /// A connection attempt in progress. It takes two round trips more than a heartbeat, and openraft may abandon the
    /// heartbeat first, so the next one continues the attempt. The mutex is never locked; it makes the future `Sync`.
    connecting: Mutex<Option<Connecting>>,
    /// Whether the last attempt to connect failed, which has been logged.
    unreachable: bool,
    /// Whether this client sends a one-shot RPC, and so leaves its connection to the next such client.
    is_one_shot: bool,
}

type RpcResult<T> = Result<T, RPCError<TypeConfig>>;

impl PeerClient {
    async fn take_channel(&mut self) -> RpcResult<Channel> {
        let timeout = self.network.context.silence_timeout;
        let channel = self.channel.take();
        if let Some(channel) =
            channel.filter(|channel| channel.owed == 0 || channel.silent_since.elapsed() < timeout)
        {
            return Ok(channel);
        }
        let connecting = self.connecting.get_mut().get_or_insert_with(|| {
            let (context, target) = (self.network.context.clone(), self.target);
            let purpose = self.purpose;
            Box::pin(async move { Connection::connect(&context, target, purpose).await })
        });
        let connected = connecting.await;
        *self.connecting.get_mut() = None;
        self.log_reachability(connected.as_ref().err());
        connected
            .map(Channel::new)
            .map_err(|error| RPCError::Unreachable(Unreachable::new(&error)))
    }

    /// Logs the first failure to reach the peer, and each established connection.
    fn log_reachability(&mut self, error: Option<&io::Error>) {
        let peer = format!("{:x}", self.target);
        let label = || self.network.context.directory.label(self.target);
        match error {
            Some(error) if !self.unreachable => {
                tracing::warn!(remote_peer_id = peer, remote_peer = label(), purpose = ?self.purpose, %error, "cannot reach remote peer");
            }
            None => tracing::info!(
                remote_peer_id = peer,
                remote_peer = label(),
                purpose = ?self.purpose,
                "established TCP streaming connection with remote peer"
            ),
            Some(_) => {}
        }
        self.unreachable = error.is_some();
    }

    /// Sends one request and returns its response. The connection is kept only if both succeed.
    async fn call<M: prost::Message + Default>(
        &mut self,
        kind: Kind,
        message: &impl prost::Message,
        reply: Kind,
    ) -> RpcResult<M> {
        let mut channel = self.take_channel().await?;
        let timeout = self.network.context.reply_timeout;
        let answer = channel
            .connection
            .call(kind, message, reply, timeout)
            .await
            .map_err(network_error)?;
        self.channel = Some(channel);
        Ok(answer)
    }
}

fn network_error(error: io::Error) -> RPCError<TypeConfig> {
    RPCError::Network(NetworkError::new(&error))
}

impl RaftNetworkV2<TypeConfig> for PeerClient {
    type SnapshotData = SnapshotData;

    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<TypeConfig>,
        _option: RPCOption,
    ) -> RpcResult<AppendEntriesResponse<TypeConfig>> {
        let message = append_message(&self.network.vote_state, &request);
        let reply = self.call(Kind::Append, &message, Kind::AppendReply).await?;
        append_result(reply)
            .and_then(|result| self.record(&request.vote, result))
            .map(AppendEntriesResponse::from)
            .map_err(network_error)
    }

    fn stream_append<'s, S>(
        &'s mut self,
        input: S,
        _option: RPCOption,
    ) -> BoxFuture<'s, RpcResult<BoxStream<'s, RpcResult<StreamAppendResult<TypeConfig>>>>>
    where
        S: Stream<Item = AppendEntriesRequest<TypeConfig>> + OptionalSend + Unpin + 'static,
    {
        Box::pin(self.open_pipeline(input))
    }

    async fn vote(
        &mut self,
        request: VoteRequest<TypeConfig>,
        _option: RPCOption,
    ) -> RpcResult<VoteResponse<TypeConfig>> {
        self.request_vote(Kind::Vote, request).await
    }

    async fn pre_vote(
        &mut self,
        request: VoteRequest<TypeConfig>,
        _option: RPCOption,
    ) -> RpcResult<VoteResponse<TypeConfig>> {
        self.request_vote(Kind::PreVote, request).await
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: SnapshotOf<TypeConfig, SnapshotData>,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        let named = snapshot.meta.last_log_id.map_or(0, |id| id.index());
        tokio::select! {
            biased;
            closed = cancel => Err(StreamingError::Closed(closed)),
            sent = self.send_counted(&vote, named) => {
                let vote = sent.map_err(|error| StreamingError::Network(NetworkError::new(&error)))?;
                Ok(SnapshotResponse::new(vote))
            }
        }
    }

    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<TypeConfig>,
        _option: RPCOption,
    ) -> RpcResult<TransferLeaderResponse<TypeConfig>> {
        let message = TransferRequest {
            from: Some(vote_message(request.from_leader())),
            to: *request.to_node_id(),
            last: request.last_log_id().map(log_id_message),
            reason: Some(self.network.context.health.elections.cause() as u32),
        };
        let reply: peer::TransferReply = self
            .call_once(Kind::Transfer, &message, Kind::TransferReply)
            .await?;
        if reply.accepted {
            return Ok(Ok(()));
        }
        let refusal = match (&reply.expected_vote, &reply.actual_vote) {
            (Some(expected), Some(actual)) => TransferLeaderError::VoteChanged {
                expected: vote_of(Some(expected)).map_err(network_error)?,
                actual: vote_of(Some(actual)).map_err(network_error)?,
            },
            _ => TransferLeaderError::LogNotFlushed {
                expected: reply.expected_last.as_ref().map(log_id_of),
                actual: reply.actual_last.as_ref().map(log_id_of),
            },
        };
        Ok(Err(refusal))
    }

    fn backoff(&self) -> Option<Backoff> {
        None
    }
}

#[cfg(test)]
mod tests {
    use openraft::vote::{RaftLeaderId, RaftVote};

    use super::*;

    /// If the higher term in the response to an abandoned heartbeat were discarded, an idle leader would never learn
    /// that it is deposed.
    #[tokio::test(start_paused = true)]
    async fn a_higher_vote_is_never_discarded() {
        let (here, _there) = tokio::io::duplex(64);
        let (reader, writer) = tokio::io::split(here);
        let mut channel = Channel::new(Connection::bare(Box::new(reader), Box::new(writer)));
        channel.owed = 2;
        assert!(channel.is_abandoned(&Ok(None)));
        let higher = Vote::from_leader_id(openraft::impls::leader_id_std::LeaderId::new(7, 1), true);
        assert!(!channel.is_abandoned(&Err(StreamAppendError::HigherVote(higher))));
        assert!(channel.is_abandoned(&Ok(None)));
        assert!(!channel.is_abandoned(&Ok(None)), "nothing is owed any more");
    }
}
