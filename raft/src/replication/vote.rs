//! Outbound votes, pre-votes and leadership transfers. They share the append connection, and have no
//! deadline: a vote counts however slow the voter's disk or link is.

use std::io;

use kelson_proto::peer;
use openraft::raft::{TransferLeaderRequest, VoteRequest, VoteResponse};
use tokio::time::Instant;

use super::PeerClient;
use super::reported_vote::Exchange;
use crate::codec::{log_id_message, log_id_of, vote_message};
use crate::network::frame::{Frame, Kind};
use crate::network::session::ended;
use crate::type_config::TypeConfig;

impl PeerClient {
    /// Sends a pre-vote request. If this member yields to a rival, a grant counts only if the voter repeats
    /// it after the rival's time.
    pub(super) async fn request_pre_vote(
        &self,
        request: VoteRequest<TypeConfig>,
    ) -> io::Result<VoteResponse<TypeConfig>> {
        let sent_at = Instant::now();
        let response = self.request_vote(Kind::PreVote, request.clone()).await?;
        match self.network.precedence.repeat_at(sent_at) {
            Some(repeat_at) if response.vote_granted => {
                // This pre-vote has crossed that of a member which goes first. Two candidates would split the
                // vote, so let the other member's election proceed before asking again.
                tokio::time::sleep_until(repeat_at).await;
                self.request_vote(Kind::PreVote, request).await
            }
            _ => Ok(response),
        }
    }

    /// Sends a vote or pre-vote request, once this member could lead the voter.
    pub(super) async fn request_vote(
        &self,
        kind: Kind,
        request: VoteRequest<TypeConfig>,
    ) -> io::Result<VoteResponse<TypeConfig>> {
        let message = peer::VoteRequest {
            vote: Some(vote_message(&request.vote)),
            last: request.last_log_id.as_ref().map(log_id_message),
            leadership_transfer: request.leadership_transfer_from.is_some(),
        };
        self.links.heartbeat.wait_within(self.connection_wait()).await?;
        let reply: peer::VoteReply = self.call(kind, message).await?.expect(Kind::VoteReply)?;
        let mut exchange = Exchange::of(&request.vote, self.target);
        if kind == Kind::PreVote {
            // A pre-vote names the next term.
            exchange.term = exchange.term.saturating_sub(1);
        }
        let last = reply.last.as_ref().map(log_id_of);
        Ok(VoteResponse::new(exchange.reported_vote(reply.vote.as_ref())?, last, reply.granted))
    }

    /// Announces a leadership transfer. The election shows its result, so the response is not read.
    pub(super) async fn announce_transfer(
        &self,
        request: TransferLeaderRequest<TypeConfig>,
    ) -> io::Result<()> {
        let message = peer::TransferRequest {
            from: Some(vote_message(request.from_leader())),
            to: *request.to_node_id(),
            last: request.last_log_id().map(log_id_message),
            reason: Some(self.network.context.health.elections.cause() as u32),
        };
        self.call(Kind::Transfer, message).await.map(drop)
    }

    async fn call(&self, kind: Kind, message: impl prost::Message + 'static) -> io::Result<Frame> {
        let session = self.links.append.wait_within(self.connection_wait()).await?;
        session.request(kind, message)?.await.map_err(|_| ended())
    }
}
