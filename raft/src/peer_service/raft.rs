//! The receiving end of append, heartbeat, vote and leadership transfer RPCs.

use std::io;

use futures::stream::FuturesOrdered;
use futures::{FutureExt, StreamExt, TryFutureExt};
use kelson_proto::peer;
use kelson_storage::fail_point;
use openraft::entry::RaftEntry;
use openraft::errors::RaftError;
use openraft::raft::{
    AppendEntriesRequest, StreamAppendError, StreamAppendResult, TransferLeaderError, TransferLeaderRequest,
    VoteResponse,
};
use tokio::task::coop::unconstrained;

use super::PeerService;
use super::validate::{Append, append_request, vote_request};
use crate::codec::{invalid, log_id_message, log_id_of, vote_message, vote_of};
use crate::health::ElectionReason;
use crate::network::frame::{Frame, FrameReader, FrameWriter, Kind, Purpose};
use crate::replication::TransferRequest;
use crate::replication::append::APPENDS_IN_FLIGHT_MAX;
use crate::state_machine::Raft;
use crate::type_config::TypeConfig;

/// Maximum number of appends per connection that openraft has not yet responded to. It exceeds what a leader
/// keeps in flight.
const APPEND_QUEUE: usize = 2 * APPENDS_IN_FLIGHT_MAX;

impl PeerService {
    /// Serves an append or heartbeat connection until it ends. Sets `replicates` once an append has arrived.
    ///
    /// Appends go to openraft as they arrive, and are acknowledged in that order once they are durable. None
    /// waits for its predecessors, because appends also carry the commit index, and committed entries can be
    /// applied while this member's disk stalls. openraft's own pipeline holds at most 64, which a busy leader
    /// sends in a few milliseconds. Other requests are served one at a time.
    pub(super) async fn serve_raft(
        &self,
        peer: u64,
        purpose: Purpose,
        mut reader: FrameReader,
        mut writer: FrameWriter,
        replicates: &mut bool,
    ) -> io::Result<()> {
        let mut replies = FuturesOrdered::new();
        loop {
            let has_room = replies.len() < APPEND_QUEUE;
            tokio::select! {
                biased;
                Some(reply) = replies.next() => {
                    // One sync answers many appends: their replies share a write.
                    let mut next = Some(reply);
                    let mut is_refused = false;
                    while let Some(reply) = next {
                        let (result, quiet): (StreamAppendResult<TypeConfig>, bool) = reply?;
                        if !matches!(result, Err(StreamAppendError::HigherVote(_))) {
                            self.evidence.append_received();
                        }
                        // A heartbeat names only an entry that this member has acknowledged to that leader.
                        if purpose == Purpose::Heartbeat && matches!(result, Err(StreamAppendError::Conflict(_))) {
                            self.context.amnesia.stop(peer);
                        }
                        if result.is_err() || !quiet {
                            fail_point!("raftBeforeFollowerSend");
                            writer.put(Kind::AppendReply, &append_reply(&result));
                        }
                        // The appends behind a refused one are refused too. Heartbeats go on until the leader closes
                        // the connection: if its next one met a reset, it might never read this response.
                        is_refused = result.is_err() && purpose != Purpose::Heartbeat;
                        next = if is_refused { None } else { replies.next().now_or_never().flatten() };
                    }
                    writer.flush_within(self.context.reply_timeout).await?;
                    if is_refused {
                        return Ok(());
                    }
                }
                frame = reader.next(), if has_room => {
                    let Some(frame) = frame? else { return Ok(()) };
                    match frame.kind {
                        Kind::Append => {
                            let Append { request, quiet } = append_request(frame, self.context.id)?;
                            let ids = request.entries.iter().map(RaftEntry::log_id);
                            self.check_history(&request.vote, request.prev_log_id.into_iter().chain(ids))?;
                            *replicates = true;
                            self.evidence.leader_committed(request.leader_commit.map_or(0, |id| id.index()));
                            // The response may wait for a slow fsync, which must not look like a silent leader.
                            if self.vote_lease.vote_state.followed(self.context.id) == Some(request.vote) {
                                self.evidence.append_received();
                            }
                            // openraft has it once this has been polled, which must happen in order: a future that gives
                            // way to others would let the next one pass.
                            let appended = append(&self.raft, request).map_ok(move |result| (result, quiet));
                            replies.push_back(unconstrained(appended));
                        }
                        _ => self.answer_vote(frame, &mut writer).await?,
                    }
                }
            }
        }
    }

    async fn answer_vote(&self, frame: Frame, writer: &mut FrameWriter) -> io::Result<()> {
        match frame.kind {
            kind @ (Kind::Vote | Kind::PreVote) => {
                let request = vote_request(frame, self.context.id)?;
                let reply = match self.vote_lease.refusal(&request).await {
                    Some(refusal) => refusal,
                    None if kind == Kind::Vote => fatal_only(self.raft.vote(request).await)?,
                    None => fatal_only(self.raft.pre_vote(request).await)?,
                };
                writer.put(Kind::VoteReply, &vote_reply(&reply));
            }
            Kind::Transfer => {
                let message: TransferRequest = frame.message()?;
                if message.to == self.context.id {
                    let reason = message
                        .reason
                        .map_or(ElectionReason::Requested, ElectionReason::of);
                    self.context.health.elections.set_cause(reason);
                }
                let request = TransferLeaderRequest::new(
                    vote_of(message.from.as_ref())?,
                    message.to,
                    message.last.as_ref().map(log_id_of),
                );
                let reply = self.raft.handle_transfer_leader(request).await;
                writer.put(
                    Kind::TransferReply,
                    &transfer_reply(reply.map_err(|f| io::Error::other(f.to_string()))?),
                );
            }
            kind => return Err(invalid(format!("{kind:?} frame on a replication connection"))),
        }
        writer.flush_within(self.context.reply_timeout).await
    }
}

async fn append(
    raft: &Raft,
    request: AppendEntriesRequest<TypeConfig>,
) -> io::Result<StreamAppendResult<TypeConfig>> {
    let previous = request.prev_log_id;
    let last = request.entries.last().map(RaftEntry::log_id).or(previous);
    let reply = fatal_only(raft.append_entries(request).await)?;
    Ok(reply.into_stream_result(previous, last))
}

fn append_reply(result: &StreamAppendResult<TypeConfig>) -> peer::AppendReply {
    use peer::append_reply::Outcome;
    let outcome = match result {
        Ok(matching) => Outcome::Accepted(peer::Accepted {
            matching: matching.as_ref().map(log_id_message),
        }),
        Err(StreamAppendError::Conflict(id)) => Outcome::Conflict(log_id_message(id)),
        Err(StreamAppendError::HigherVote(vote)) => Outcome::HigherVote(vote_message(vote)),
    };
    peer::AppendReply {
        outcome: Some(outcome),
    }
}

fn vote_reply(reply: &VoteResponse<TypeConfig>) -> peer::VoteReply {
    peer::VoteReply {
        vote: Some(vote_message(&reply.vote)),
        last: reply.last_log_id.as_ref().map(log_id_message),
        granted: reply.vote_granted,
    }
}

fn transfer_reply(reply: Result<(), TransferLeaderError<TypeConfig>>) -> peer::TransferReply {
    match reply {
        Ok(()) => peer::TransferReply {
            accepted: true,
            ..peer::TransferReply::default()
        },
        Err(TransferLeaderError::VoteChanged { expected, actual }) => peer::TransferReply {
            expected_vote: Some(vote_message(&expected)),
            actual_vote: Some(vote_message(&actual)),
            ..peer::TransferReply::default()
        },
        Err(TransferLeaderError::LogNotFlushed { expected, actual }) => peer::TransferReply {
            expected_last: expected.as_ref().map(log_id_message),
            actual_last: actual.as_ref().map(log_id_message),
            ..peer::TransferReply::default()
        },
    }
}

fn fatal_only<T>(reply: Result<T, RaftError<TypeConfig>>) -> io::Result<T> {
    reply.map_err(|error| io::Error::other(error.to_string()))
}
