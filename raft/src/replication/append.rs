//! Outbound appends: sends the leader's entries to one follower.
//!
//! openraft opens a *stream* of append requests, and reads a stream of responses. The requests are pipelined:
//! each is sent without waiting for the previous response. Responses carry no id, and are matched to requests
//! by their order. The connection outlives a stream, so a new stream must first collect the responses that
//! the previous one left behind.
//!
//! An append without entries only announces a new commit index (a *commit notification*). It is usually sent
//! as *quiet*, which tells the follower not to respond. It may also be delayed briefly, because the next
//! append would carry the same information.
//!
//! An entry goes to all followers at once. Sending it to the third member only after the other two have it
//! raises the latency of a single put by 10%, and delays that member's watchers.
//!
//! A voter that is behind receives the log without a rate limit, because a commit may need its
//! acknowledgement. Where the cluster has no CPU to spare, requests queue until that voter has caught up.

use std::collections::VecDeque;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::future::OptionFuture;
use futures::{Stream, StreamExt};
use kelson_proto::peer;
use kelson_storage::mutant;
use openraft::OptionalSend;
use openraft::base::BoxStream;
use openraft::entry::RaftEntry;
use openraft::raft::{AppendEntriesRequest, AppendError, AppendResult};
use tokio::time::{Instant, Sleep, sleep, timeout, timeout_at};

use super::hint::conflict_hint;
use super::reported_vote::Exchange;
use super::waiting_peers::{COMMIT_NOTIFY_DELAY, WaitingPeer};
use super::{PeerClient, RpcResult, rpc_error};
use crate::codec::{invalid, log_id_message, log_id_of, payload_bytes, vote_message};
use crate::network::frame::Kind;
use crate::network::session::{Response, Session, ended};
use crate::type_config::{LogId, TypeConfig, Vote};
use crate::vote_state::VoteState;

/// Time without a response after which a stream ends. It must end eventually, because openraft does not purge
/// entries that an open stream may need. The connection stays open, and the next stream waits for the same
/// responses.
const STREAM_STALL_MAX: Duration = Duration::from_secs(10);

type Replies<'s> = BoxStream<'s, RpcResult<AppendResult<TypeConfig>>>;

impl PeerClient {
    /// Starts a stream with the first request of `input`. Returns the stream of responses, which sends the
    /// remaining requests as it is polled.
    pub(super) async fn open_pipeline<'s, S>(&'s mut self, mut input: S) -> io::Result<Replies<'s>>
    where
        S: Stream<Item = AppendEntriesRequest<TypeConfig>> + OptionalSend + Unpin + 'static,
    {
        let Some(first) = input.next().await else {
            return Ok(Box::pin(futures::stream::empty()));
        };
        self.check_readable(&first)?;
        let session = self.links.append.wait_within(self.connection_wait()).await;
        // Mutant: an unreachable peer counts as having acknowledged, so that a minority commits.
        if mutant!("minority-commits") && session.is_err() {
            return Ok(acknowledge_all(futures::stream::iter([first]).chain(input)));
        }
        let session = session?;
        if let Some(matching) = self.drain_responses(&session, &first).await? {
            let result = Ok(Some(matching));
            return Ok(Box::pin(futures::stream::iter([Ok(result)])));
        }
        let mut message = append_message(&self.network.vote_state, &first);
        // A commit notification refers only to entries that the peer has acknowledged, so its response is
        // known without asking. The stream must continue after it, because openraft would begin each new
        // stream with another notification.
        message.quiet = first.entries.is_empty();
        let known = message.quiet.then_some(Ok(Ok(first.prev_log_id)));
        if message.quiet {
            session.send(Kind::Append, message)?;
        } else {
            self.in_flight.push_back(session.request(Kind::Append, message)?);
        }
        let pipeline = Pipeline {
            waiting_peer: self.network.waiting_peers.follow(self.target, &first),
            client: self,
            session,
            vote: first.vote,
            input: Some(input),
            reply_deadline: Instant::now() + STREAM_STALL_MAX,
            notification: None,
            delay: None,
        };
        let replies = futures::stream::unfold(Some(pipeline), |pipeline| async move {
            let mut pipeline = pipeline?;
            let result = pipeline.next().await.map_err(rpc_error).transpose()?;
            let goes_on = matches!(result, Ok(Ok(_)));
            Some((result, goes_on.then_some(pipeline)))
        });
        Ok(Box::pin(futures::stream::iter(known).chain(replies)))
    }

    /// Waits for the responses that an earlier stream has left, and for capacity in the session's queue.
    /// `first` opens the new stream.
    ///
    /// If those responses cover entries of `first`, it returns early with the newest such entry. On a slow
    /// link the remaining responses can take minutes. The follower would seem to make no progress, and the
    /// leader could purge entries that it still needs.
    async fn drain_responses(
        &mut self,
        session: &Session,
        first: &AppendEntriesRequest<TypeConfig>,
    ) -> io::Result<Option<LogId>> {
        loop {
            let matching = self.network.acknowledged.matching(self.target, &first.vote);
            if let Some(last) = first.entries.last()
                && first.prev_log_id < matching
            {
                // The response must lie within the request, as openraft asserts.
                return Ok(Some(last.log_id()).min(matching));
            }
            // Responses are matched to appends by their order alone. The new stream must begin with none in
            // flight, or it would take an earlier stream's response for that of its own append.
            if self.in_flight.is_empty() {
                break;
            }
            self.check_not_blocking_purge(first.prev_log_id)?;
            match self.response().await {
                // A conflict among these old responses does not prove that the peer lost entries, because a
                // snapshot may have been installed since. So only successes are recorded.
                Ok(reply) => {
                    if let Ok(Some(matching)) = append_result(&reply, Exchange::of(&first.vote, self.target))?
                    {
                        self.network.acknowledged.accepted(self.target, &first.vote, matching);
                    }
                }
                // The append was sent on a connection that has closed, so its response will never come.
                Err(error) if error.kind() == ended().kind() => {}
                Err(error) => return Err(error),
            }
        }
        timeout(STREAM_STALL_MAX, session.wait_for_capacity()).await.map_err(|_| stalled())?;
        Ok(None)
    }

    /// Returns an error if the peer, which has the log up to `position`, is holding back a purge that cannot
    /// wait any longer. The error ends the stream, which lets openraft purge; the peer then gets a snapshot.
    fn check_not_blocking_purge(&self, position: Option<LogId>) -> io::Result<()> {
        if position.map_or(0, |id| id.index()) < self.network.overdue_purge.load(Ordering::Relaxed) {
            return Err(io::Error::other("the peer is too far behind to keep the log for it"));
        }
        Ok(())
    }

    /// Returns an error if the entries that `request` should carry were given up as unreadable. The error
    /// ends the stream, which lets openraft purge them; the peer then gets a snapshot.
    ///
    /// Such a request has no entries, and must not pass for a commit notification: the peer may not have
    /// acknowledged its previous entry.
    fn check_readable(&self, request: &AppendEntriesRequest<TypeConfig>) -> io::Result<()> {
        if self.network.log.has_given_up(request.prev_log_id.map_or(0, |id| id.index() + 1)) {
            return Err(io::Error::other("the peer needs entries of an unreadable WAL file"));
        }
        Ok(())
    }

    /// Returns the response to the oldest append in flight. After a timeout that append stays in flight.
    async fn response(&mut self) -> io::Result<peer::AppendReply> {
        next_response(&mut self.in_flight, Instant::now() + STREAM_STALL_MAX).await
    }

    /// Records the peer's acknowledgement in its `reply` to an append of the leader of `vote`.
    /// Returns an error if the peer has lost acknowledged entries.
    fn record(&self, vote: &Vote, reply: &peer::AppendReply) -> io::Result<AppendResult<TypeConfig>> {
        let result = append_result(reply, Exchange::of(vote, self.target))?;
        let acknowledged = &self.network.acknowledged;
        match &result {
            Ok(Some(matching)) => acknowledged.accepted(self.target, vote, *matching),
            Err(AppendError::Conflict { log_id, .. }) => acknowledged.refused(self.target, vote, log_id)?,
            Ok(None) | Err(AppendError::HigherVote(_)) => {}
        }
        Ok(result)
    }
}

/// Waits until `deadline` for the oldest of `in_flight`, and removes it once it has an outcome. It is cancel
/// safe.
async fn next_response(
    in_flight: &mut VecDeque<Response>,
    deadline: Instant,
) -> io::Result<peer::AppendReply> {
    let oldest = in_flight.front_mut().ok_or_else(ended)?;
    let response = timeout_at(deadline, oldest).await.map_err(|_| stalled())?;
    // An append leaves the queue only after the wait. A timeout or a cancellation would otherwise lose its
    // response.
    in_flight.pop_front();
    response.map_err(|_| ended())?.expect(Kind::AppendReply)
}

fn stalled() -> io::Error {
    io::Error::new(io::ErrorKind::TimedOut, "the peer has acknowledged nothing for a while")
}

/// Returns a successful response to each of `requests`, for mutant `minority-commits`.
fn acknowledge_all<'s>(
    requests: impl Stream<Item = AppendEntriesRequest<TypeConfig>> + OptionalSend + 's,
) -> Replies<'s> {
    Box::pin(requests.map(|request| {
        let newest = request.entries.last().map(RaftEntry::log_id);
        Ok(Ok(newest.or(request.prev_log_id)))
    }))
}

/// Converts an append request to its wire message. It first records the commit index in `vote_state`, because
/// the receiver may expose those entries to its clients.
fn append_message(vote_state: &VoteState, request: &AppendEntriesRequest<TypeConfig>) -> peer::AppendRequest {
    if let Some(committed) = request.leader_commit {
        vote_state.commits(committed);
    }
    if !request.entries.is_empty() {
        kelson_storage::fail_point!("raftBeforeLeaderSend");
    }
    peer::AppendRequest {
        vote: Some(vote_message(&request.vote)),
        previous: request.prev_log_id.as_ref().map(log_id_message),
        entries: request
            .entries
            .iter()
            .map(|entry| peer::Entry {
                id: Some(log_id_message(&entry.log_id())),
                payload: payload_bytes(entry),
            })
            .collect(),
        commit: request.leader_commit.as_ref().map(log_id_message),
        quiet: false,
    }
}

/// Converts an append response from the wire to openraft's result.
pub(crate) fn append_result(
    reply: &peer::AppendReply,
    exchange: Exchange,
) -> io::Result<AppendResult<TypeConfig>> {
    use peer::append_reply::Outcome;
    match reply.outcome {
        Some(Outcome::Accepted(accepted)) => Ok(Ok(accepted.matching.as_ref().map(log_id_of))),
        Some(Outcome::Conflict(id)) => {
            let hint = reply.log.as_ref().map(conflict_hint);
            if hint.is_some() {
                kelson_storage::cover!("follower_position_hinted");
            }
            let log_id = log_id_of(&id);
            Ok(Err(AppendError::Conflict { log_id, hint }))
        }
        Some(Outcome::HigherVote(vote)) => {
            Ok(Err(AppendError::HigherVote(exchange.reported_vote(Some(&vote))?)))
        }
        None => Err(invalid("append reply without an outcome".to_owned())),
    }
}

/// A pipeline of appends over one connection, as the state of a stream.
struct Pipeline<'s, S> {
    client: &'s mut PeerClient,
    /// The vote of the leader that sends the appends.
    vote: Vote,
    session: Arc<Session>,
    input: Option<S>,
    /// When the stream ends unless a response arrives.
    reply_deadline: Instant,
    /// A commit notification that waits until `delay` ends. The next append supersedes it.
    notification: Option<peer::AppendRequest>,
    /// A timer for the period after the newest append, during which a commit notification may be delayed.
    ///
    /// It starts with the append and not with the notification. Under steady load each timer then replaces an
    /// earlier one, whereas a timer that is earlier than all others costs tokio two system calls.
    delay: Option<Pin<Box<Sleep>>>,
    waiting_peer: WaitingPeer,
}

impl<S> Pipeline<'_, S>
where
    S: Stream<Item = AppendEntriesRequest<TypeConfig>> + Unpin,
{
    /// Sends the requests of `input` and returns the next response, or `None` once all have one.
    async fn next(&mut self) -> io::Result<Option<AppendResult<TypeConfig>>> {
        loop {
            let waiting = !self.client.in_flight.is_empty();
            if !waiting && self.input.is_none() && self.notification.is_none() {
                return Ok(None);
            }
            let may_send = self.session.has_capacity();
            let mut message = tokio::select! {
                biased;
                reply = next_response(&mut self.client.in_flight, self.reply_deadline), if waiting => {
                    self.reply_deadline = Instant::now() + STREAM_STALL_MAX;
                    let reply = reply?;
                    self.waiting_peer.responded(reply.has_watchers);
                    let result = self.client.record(&self.vote, &reply)?;
                    if let Ok(matching) = result {
                        self.client.check_not_blocking_purge(matching)?;
                    }
                    return Ok(Some(result));
                }
                waited = timeout(STREAM_STALL_MAX, self.session.wait_for_capacity()), if !may_send => {
                    waited.map_err(|_| stalled())?;
                    continue;
                }
                request = next_of(&mut self.input), if may_send && self.input.is_some() => {
                    let Some(request) = request else {
                        self.input = None;
                        continue;
                    };
                    self.client.check_readable(&request)?;
                    let message = append_message(&self.client.network.vote_state, &request);
                    self.notification = None;
                    if !request.entries.is_empty() {
                        self.waiting_peer.appends(&request.entries, Instant::now());
                        self.delay = self.waiting_peer.allows_delays().then(|| Box::pin(sleep(COMMIT_NOTIFY_DELAY)));
                    } else if self.delay.is_some() && self.waiting_peer.can_wait() {
                        self.notification = Some(message);
                        continue;
                    }
                    message
                }
                Some(()) = OptionFuture::from(self.delay.as_mut()) => {
                    self.delay = None;
                    let Some(message) = self.notification.take() else { continue };
                    message
                }
                // A linearizable read on the follower is waiting for this commit, so send it now.
                () = self.waiting_peer.read_waits(), if self.notification.is_some() => {
                    let Some(message) = self.notification.take() else { continue };
                    message
                }
            };
            // A commit notification to a peer that has acknowledged all entries needs no response.
            message.quiet = message.entries.is_empty() && !waiting;
            if message.quiet && self.client.network.pending.lock().len() > 0 {
                // This commit completes requests of this member's own clients. Let their responses go out
                // first.
                tokio::task::yield_now().await;
            }
            self.waiting_peer.sends_commit(message.commit.map(|id| id.index));
            if message.quiet {
                self.session.send(Kind::Append, message)?;
                continue;
            }
            if !waiting {
                self.reply_deadline = Instant::now() + STREAM_STALL_MAX;
            }
            self.client.in_flight.push_back(self.session.request(Kind::Append, message)?);
        }
    }
}

async fn next_of<S: Stream + Unpin>(input: &mut Option<S>) -> Option<S::Item> {
    match input {
        Some(stream) => stream.next().await,
        None => None,
    }
}
