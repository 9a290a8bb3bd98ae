//! The receiving end of an append connection: appends, votes and leadership transfers.

use std::io;
use std::pin::pin;
use std::sync::atomic::Ordering;

use futures::stream::FuturesOrdered;
use futures::{FutureExt, StreamExt};
use kelson_proto::peer;
use kelson_storage::fail_point;
use kelson_storage::revision::LogPosition;
use openraft::entry::RaftEntry;
use openraft::raft::{
    AppendEntriesRequest, AppendError, AppendResult, TransferLeaderRequest, VoteRequest, VoteResponse,
};
use tokio::sync::Mutex;
use tokio::task::coop::unconstrained;

use super::PeerService;
use super::validate::{Append, append_request, vote_request};
use crate::codec::{invalid, log_id_message, log_id_of, vote_message, vote_of};
use crate::health::ElectionReason;
use crate::metrics::InFlight;
use crate::network::frame::{Frame, FrameWriter, Kind};
use crate::network::inbound::Inbound;
use crate::network::session::FRAMES_QUEUED_MAX;
use crate::replication::follower_log;
use crate::type_config::{TypeConfig, Vote, voters_of};

/// Maximum number of requests per connection without a response. It exceeds what a peer keeps in flight.
const REQUESTS_MAX: usize = 2 * FRAMES_QUEUED_MAX;

/// A request that has passed its checks.
enum Request {
    Append(Append),
    Vote(VoteRequest<TypeConfig>),
    PreVote(VoteRequest<TypeConfig>),
    /// A transfer, which [`PeerService::relay_transfers`] has taken over.
    Transfer,
}

/// The response to a [`Request`].
enum Reply {
    /// The result of an append, and the index of the newest committed entry that precedes its entries.
    Append(AppendResult<TypeConfig>, Option<u64>),
    Vote(VoteResponse<TypeConfig>),
    Transfer,
    /// A quiet append, which gets no response.
    None,
}

impl PeerService {
    /// Serves an append connection until it ends.
    ///
    /// Requests go to openraft as they arrive, and get their responses in that order. Unless the disk is
    /// short of space, a request does not wait for its predecessors to be synced. Appends also carry the
    /// commit index, so this lets the member apply committed entries while its own disk stalls. openraft's
    /// own pipeline is not used because it holds at most 64 requests, which a busy leader sends in a few
    /// milliseconds.
    pub(super) async fn serve_appends(&self, mut inbound: Inbound) -> io::Result<()> {
        let order = Mutex::new(());
        let mut replies = pin!(FuturesOrdered::new().then(|reply| self.paced(reply)));
        loop {
            let has_capacity = replies.get_ref().len() < REQUESTS_MAX;
            tokio::select! {
                biased;
                Some(reply) = replies.next() => {
                    // One fsync completes many appends, so send all replies that are ready in one write.
                    let mut next = Some(reply);
                    while let Some(reply) = next {
                        self.put_reply(&mut inbound.writer, reply?);
                        next = replies.next().now_or_never().flatten();
                    }
                    inbound.writer.flush_within(self.context.reply_timeout).await?;
                }
                frame = inbound.next(), if has_capacity => {
                    let Some(frame) = frame? else { return Ok(()) };
                    // The first poll of this future hands the request to openraft, and that must happen in
                    // the order of arrival. `unconstrained` keeps tokio from making the future yield before
                    // then, which would let the next request overtake it.
                    let responding = unconstrained(self.respond(self.decode_request(frame)?, &order));
                    replies.as_mut().get_pin_mut().push_back(responding);
                }
            }
        }
    }

    /// Holds back a learner's acknowledgement of an append until it has applied the committed entries before
    /// that append.
    ///
    /// The leader keeps a bounded number of bytes in flight. So it sends old entries only as fast as the
    /// learner applies them, and does not promote a learner that has a backlog. A voter's acknowledgement is
    /// never held back like this, because a commit may depend on it.
    async fn paced(&self, reply: io::Result<Reply>) -> io::Result<Reply> {
        if let Ok(Reply::Append(Ok(_), committed)) = reply {
            let applied = &self.changes.local.applied;
            let has_applied = |(at, _): &(Option<LogPosition>, u64)| at.map(|at| at.index) >= committed;
            let is_voter = || voters_of(&self.context.directory.members()).any(|id| id == self.context.id);
            if !has_applied(&applied.borrow()) && !is_voter() {
                let _waiting = InFlight::new(&self.context.health.paced_appends);
                applied.clone().wait_for(has_applied).await.map_err(io::Error::other)?;
            }
        }
        reply
    }

    /// Decodes and validates a frame, before openraft sees it.
    fn decode_request(&self, frame: Frame) -> io::Result<Request> {
        let (id, own_vote) = (self.context.id, || self.vote_lease.vote_state.newest().vote);
        Ok(match frame.kind {
            Kind::Append => {
                let append = append_request(frame, id)?;
                if self.check_leader(&append.request)?.is_ok() {
                    self.evidence.append_received(append.request.vote.leader_id.voted_for);
                }
                Request::Append(append)
            }
            Kind::Vote => Request::Vote(vote_request(frame, id, own_vote())?),
            Kind::PreVote => Request::PreVote(vote_request(frame, id, own_vote())?),
            Kind::Transfer => {
                self.take_transfer(&frame.message()?)?;
                Request::Transfer
            }
            kind => return Err(invalid(format!("{kind:?} frame on a replication connection"))),
        })
    }

    /// Checks an append or heartbeat against this member's history and vote, without openraft. The inner
    /// error is this member's vote, if it is the higher one.
    pub(super) fn check_leader(
        &self,
        request: &AppendEntriesRequest<TypeConfig>,
    ) -> io::Result<Result<(), Vote>> {
        let ids = request.entries.iter().map(RaftEntry::log_id);
        self.check_history(&request.vote, request.prev_log_id.into_iter().chain(ids))?;
        self.evidence.leader_committed(request.leader_commit.map_or(0, |id| id.index()));
        Ok(self.vote_lease.vote_state.admits(&request.vote))
    }

    /// Hands a transfer to [`Self::relay_transfers`] if this member is its target. The other voters need not
    /// do anything: the target's vote request names the transfer, so they grant it although they have just
    /// heard from the leader.
    fn take_transfer(&self, message: &peer::TransferRequest) -> io::Result<()> {
        let from = vote_of(message.from.as_ref())?;
        if message.to == self.context.id {
            let reason = message.reason.map_or(ElectionReason::Requested, ElectionReason::of);
            self.context.health.elections.set_cause(reason);
            let last = message.last.as_ref().map(log_id_of);
            self.transfer.send_replace(Some(TransferLeaderRequest::new(from, message.to, last)));
        }
        Ok(())
    }

    /// Passes the newest transfer to openraft, until the node stops. This is a separate task because
    /// openraft's call waits until the leader's whole log is durable here, or the vote changes. The
    /// connection must keep responding to the appends that deliver that log.
    pub(crate) async fn relay_transfers(&self) {
        let mut transfers = self.transfer.subscribe();
        loop {
            let request = transfers.borrow_and_update().clone();
            let relayed = async {
                if let Some(request) = request {
                    drop(self.raft.handle_transfer_leader(request).await);
                }
                std::future::pending::<()>().await;
            };
            tokio::select! {
                biased;
                _ = transfers.changed() => {}
                () = relayed => {}
            }
        }
    }

    async fn respond(&self, request: Request, order: &Mutex<()>) -> io::Result<Reply> {
        let reply = match request {
            Request::Append(Append { request, quiet }) => {
                let [previous, committed] =
                    [request.prev_log_id, request.leader_commit].map(|id| Some(id?.index()));
                let reply = self.append_within_disk_space(request, order).await;
                reply.map(|reply| match quiet {
                    true => Reply::None,
                    false => Reply::Append(reply, previous.min(committed)),
                })
            }
            Request::Vote(request) => match self.vote_lease.refusal(&request, false).await {
                Some(refusal) => Ok(Reply::Vote(refusal)),
                None => self.raft.vote(request).await.map(Reply::Vote),
            },
            Request::PreVote(request) => self.vote_lease.pre_vote(request).await.map(Reply::Vote),
            Request::Transfer => Ok(Reply::Transfer),
        };
        reply.map_err(io::Error::other)
    }

    fn put_reply(&self, writer: &mut FrameWriter, reply: Reply) {
        match reply {
            Reply::Append(ref result @ Err(AppendError::Conflict { ref hint, .. }), _) => {
                let committed = self.vote_lease.vote_state.committed();
                let log = hint.as_ref().map(|hint| follower_log(hint, committed));
                writer.put(Kind::AppendReply, &peer::AppendReply { log, ..append_reply(result) });
            }
            Reply::Append(result, _) => {
                fail_point!("raftBeforeFollowerSend");
                let has_watchers = self.context.health.has_watchers.load(Ordering::Relaxed);
                writer.put(Kind::AppendReply, &peer::AppendReply { has_watchers, ..append_reply(&result) });
            }
            Reply::Vote(reply) => writer.put(Kind::VoteReply, &vote_reply(&reply)),
            Reply::Transfer => {
                let received = peer::TransferReply { accepted: true, ..peer::TransferReply::default() };
                writer.put(Kind::TransferReply, &received);
            }
            Reply::None => {}
        }
    }
}

/// Converts the result of an append or heartbeat to its wire message.
pub(super) fn append_reply(result: &AppendResult<TypeConfig>) -> peer::AppendReply {
    use peer::append_reply::Outcome;
    let outcome = match result {
        Ok(matching) => Outcome::Accepted(peer::Accepted { matching: matching.as_ref().map(log_id_message) }),
        Err(AppendError::Conflict { log_id, .. }) => Outcome::Conflict(log_id_message(log_id)),
        Err(AppendError::HigherVote(vote)) => Outcome::HigherVote(vote_message(vote)),
    };
    peer::AppendReply { outcome: Some(outcome), ..peer::AppendReply::default() }
}

fn vote_reply(reply: &VoteResponse<TypeConfig>) -> peer::VoteReply {
    peer::VoteReply {
        vote: Some(vote_message(&reply.vote)),
        last: reply.last_log_id.as_ref().map(log_id_message),
        granted: reply.vote_granted,
    }
}
