//! One-shot RPCs.

use std::collections::BTreeMap;

use kelson_proto::peer;
use openraft::raft::{VoteRequest, VoteResponse};
use parking_lot::Mutex;
use tokio::time::Instant;

use super::{Connecting, Line, PeerClient, RpcResult, network_error};
use crate::codec::{log_id_message, log_id_of, vote_message, vote_of};
use crate::election::evidence::Refusal;
use crate::network::frame::Kind;
use crate::type_config::TypeConfig;

/// Connections for single questions (votes, transfers), by member. openraft makes a client for each, and bounds it by less
/// than what dialling, the hello and the question take over a slow link: what one client has begun the next goes on with.
#[derive(Default)]
pub(crate) struct Questions {
    kept: Mutex<BTreeMap<u64, Kept>>,
}

impl Questions {
    /// Takes the connection to `peer` if it is open and owes no response.
    pub(super) fn take_idle(&self, peer: u64) -> Option<Line> {
        let mut kept = self.kept.lock();
        kept.get_mut(&peer)?.line.take_if(|line| line.owed == 0)
    }
}

/// What is left of a client.
#[derive(Default)]
struct Kept {
    line: Option<Line>,
    connecting: Option<Connecting>,
}

impl Drop for PeerClient {
    fn drop(&mut self) {
        if !self.asks_once {
            return;
        }
        let mut left = Kept {
            line: self.line.take(),
            connecting: self.connecting.get_mut().take(),
        };
        if let Some(line) = &mut left.line {
            line.link.count_no_more();
        }
        if left.line.is_some() || left.connecting.is_some() {
            self.network.questions.kept.lock().insert(self.target, left);
        }
    }
}

impl PeerClient {
    pub(super) async fn ask_for_vote(
        &mut self,
        kind: Kind,
        request: VoteRequest<TypeConfig>,
    ) -> RpcResult<VoteResponse<TypeConfig>> {
        let message = peer::VoteRequest {
            vote: Some(vote_message(&request.vote)),
            last: request.last_log_id.as_ref().map(log_id_message),
            leadership_transfer: request.leadership_transfer,
        };
        let reply: peer::VoteReply = self.ask(kind, &message, Kind::VoteReply).await?;
        let vote = vote_of(reply.vote.as_ref()).map_err(network_error)?;
        let last = reply.last.as_ref().map(log_id_of);
        let refusal = Refusal {
            candidate: (request.last_log_id, self.network.identity.id),
            refuser: (last, self.target),
            term: request.vote.leader_id.term,
            given: vote,
        };
        if kind == Kind::Vote && !reply.granted {
            self.network.signs.vote_refused(&refusal);
        }
        Ok(VoteResponse::new(vote, last, reply.granted))
    }

    /// The one question of a client, on the connection of the client before it if there was one.
    pub(super) async fn ask<M: prost::Message + Default>(
        &mut self,
        kind: Kind,
        message: &impl prost::Message,
        reply: Kind,
    ) -> RpcResult<M> {
        self.asks_once = true;
        let kept = self.network.questions.kept.lock().remove(&self.target);
        let was_kept = kept.is_some();
        let Kept { line, connecting } = kept.unwrap_or_default();
        (self.line, *self.connecting.get_mut()) = (line, connecting);
        match self.ask_on_line(kind, message, reply).await {
            // The member has been restarted since, or was out of reach then.
            Err(_) if was_kept => {
                self.line = None;
                self.ask_on_line(kind, message, reply).await
            }
            answer => answer,
        }
    }

    /// As [`Self::call`], but a question that is given up leaves its connection behind, with the answer owed.
    async fn ask_on_line<M: prost::Message + Default>(
        &mut self,
        kind: Kind,
        message: &impl prost::Message,
        reply: Kind,
    ) -> RpcResult<M> {
        let bound = self.network.identity.reply_timeout;
        let mut line = self.take_line().await?;
        line.link.writer.put(kind, message);
        line.link
            .writer
            .flush_within(bound)
            .await
            .map_err(network_error)?;
        if line.owed == 0 {
            line.silent_since = Instant::now();
        }
        line.owed += 1;
        let line = self.line.insert(line);
        let answer = loop {
            let frame = line.link.reader.require_within(bound).await;
            line.owed -= 1;
            line.silent_since = Instant::now();
            // Answers come in order: those before are to questions that were given up.
            if line.owed == 0 || frame.is_err() {
                break frame.and_then(|frame| frame.expect(reply));
            }
        };
        if answer.is_err() {
            self.line = None;
        }
        answer.map_err(network_error)
    }
}
