//! One-shot RPCs (votes, pre-votes and leadership transfers), and the connections that are kept between them.

use std::collections::BTreeMap;

use futures::FutureExt;
use kelson_proto::peer;
use openraft::raft::{VoteRequest, VoteResponse};
use parking_lot::Mutex;
use tokio::time::Instant;

use super::{Channel, Connecting, PeerClient, RpcResult, network_error};
use crate::codec::{log_id_message, log_id_of, vote_message, vote_of};
use crate::election::evidence::Refusal;
use crate::network::frame::Kind;
use crate::type_config::TypeConfig;

/// The `TransferRequest` of the peer protocol, with a field that release 0.2.0 ignores.
#[derive(prost::Message)]
pub(crate) struct TransferRequest {
    #[prost(message, optional, tag = "1")]
    pub(crate) from: Option<peer::Vote>,
    #[prost(uint64, tag = "2")]
    pub(crate) to: u64,
    #[prost(message, optional, tag = "3")]
    pub(crate) last: Option<peer::LogId>,
    /// The discriminant of the transfer's `ElectionReason`.
    #[prost(uint32, optional, tag = "16")]
    pub(crate) reason: Option<u32>,
}

/// Per-peer connections for one-shot RPCs.
///
/// openraft creates a new client for each RPC, with a timeout that can be shorter than connect, handshake and
/// request on a slow link. Keeping the connection here, even while it is still being established, lets the
/// next attempt reuse it.
#[derive(Default)]
pub(crate) struct VoteConnections {
    kept: Mutex<BTreeMap<u64, Kept>>,
}

impl VoteConnections {
    /// Closes the connection to a removed member.
    pub(super) fn forget(&self, peer: u64) {
        self.kept.lock().remove(&peer);
    }

    /// Takes the connection to `peer` if it is open and owes no response.
    pub(super) fn take_idle(&self, peer: u64) -> Option<Channel> {
        let mut kept = self.kept.lock();
        kept.get_mut(&peer)?.channel.take_if(|channel| channel.owed == 0)
    }
}

/// The connection, or the attempt at one, that a dropped client has left.
#[derive(Default)]
struct Kept {
    channel: Option<Channel>,
    connecting: Option<Connecting>,
}

impl Drop for PeerClient {
    fn drop(&mut self) {
        if !self.is_one_shot {
            return;
        }
        let mut left = Kept {
            channel: self.channel.take(),
            connecting: self.connecting.get_mut().take(),
        };
        if let Some(channel) = &mut left.channel {
            channel.connection.stop_counting();
        }
        if left.channel.is_some() || left.connecting.is_some() {
            self.network
                .vote_connections
                .kept
                .lock()
                .insert(self.target, left);
        }
    }
}

impl PeerClient {
    /// Sends a vote or pre-vote request, and reports a refused vote to the election timer.
    pub(super) async fn request_vote(
        &mut self,
        kind: Kind,
        request: VoteRequest<TypeConfig>,
    ) -> RpcResult<VoteResponse<TypeConfig>> {
        let message = peer::VoteRequest {
            vote: Some(vote_message(&request.vote)),
            last: request.last_log_id.as_ref().map(log_id_message),
            leadership_transfer: request.leadership_transfer,
        };
        let reply: peer::VoteReply = self.call_once(kind, &message, Kind::VoteReply).await?;
        let vote = vote_of(reply.vote.as_ref()).map_err(network_error)?;
        let last = reply.last.as_ref().map(log_id_of);
        let refusal = Refusal {
            candidate: (request.last_log_id, self.network.context.id),
            refuser: (last, self.target),
            term: request.vote.leader_id.term,
            given: vote,
        };
        // A refusal that arrives after this member has voted again must not interrupt that later election.
        if kind == Kind::Vote && !reply.granted && self.network.vote_state.is_current(&request.vote) {
            self.network.evidence.vote_refused(&refusal);
        }
        Ok(VoteResponse::new(vote, last, reply.granted))
    }

    /// Sends a one-shot RPC, on the previous client's connection if one was kept. If that connection fails,
    /// it retries once on a new one.
    pub(super) async fn call_once<M: prost::Message + Default>(
        &mut self,
        kind: Kind,
        message: &impl prost::Message,
        reply: Kind,
    ) -> RpcResult<M> {
        self.is_one_shot = true;
        let kept = self.network.vote_connections.kept.lock().remove(&self.target);
        let was_kept = kept.is_some();
        let Kept { channel, connecting } = kept.unwrap_or_default();
        (self.channel, *self.connecting.get_mut()) = (channel.and_then(skip_arrived_responses), connecting);
        match self.call_on_channel(kind, message, reply).await {
            // The kept connection may be to an earlier process of the peer, or a dial that has failed since.
            Err(_) if was_kept => {
                self.channel = None;
                self.call_on_channel(kind, message, reply).await
            }
            answer => answer,
        }
    }

    /// Like [`Self::call`], but keeps the connection if the request is abandoned, with its response owed.
    async fn call_on_channel<M: prost::Message + Default>(
        &mut self,
        kind: Kind,
        message: &impl prost::Message,
        reply: Kind,
    ) -> RpcResult<M> {
        let bound = self.network.context.reply_timeout;
        let mut channel = self.take_channel().await?;
        channel.connection.writer.put(kind, message);
        channel
            .connection
            .writer
            .flush_within(bound)
            .await
            .map_err(network_error)?;
        if channel.owed == 0 {
            channel.silent_since = Instant::now();
        }
        channel.owed += 1;
        let channel = self.channel.insert(channel);
        let answer = loop {
            let frame = channel.connection.reader.require_within(bound).await;
            channel.owed -= 1;
            channel.silent_since = Instant::now();
            // Responses arrive in order, so the earlier ones belong to abandoned requests.
            if channel.owed == 0 || frame.is_err() {
                break frame.and_then(|frame| frame.expect(reply));
            }
        };
        if answer.is_err() {
            self.channel = None;
        }
        answer.map_err(network_error)
    }
}

/// Discards the responses to abandoned requests that arrived while `channel` was kept and not read, so that
/// this time does not count as silence of the peer. Returns `None` if the connection has failed.
fn skip_arrived_responses(mut channel: Channel) -> Option<Channel> {
    while channel.owed > 0
        && let Some(response) = channel.connection.reader.require().now_or_never()
    {
        response.ok()?;
        channel.owed -= 1;
        channel.silent_since = Instant::now();
    }
    Some(channel)
}
