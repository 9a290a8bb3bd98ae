//! Outbound appends and heartbeats, pipelined over one connection. Responses arrive in request order.

use std::collections::VecDeque;
use std::io;

use futures::{Stream, StreamExt};
use kelson_proto::peer;
use kelson_storage::mutant;
use openraft::OptionalSend;
use openraft::base::BoxStream;
use openraft::entry::RaftEntry;
use openraft::raft::{AppendEntriesRequest, StreamAppendError, StreamAppendResult};
use tokio::time::Instant;

use super::waiting_peers::{COMMIT_NOTIFY_DELAY, WaitingPeer};
use super::{Channel, PeerClient, RpcResult, network_error};
use crate::codec::{invalid, log_id_message, log_id_of, payload_bytes, vote_message, vote_of};
use crate::network::frame::{Kind, Purpose};
use crate::type_config::{TypeConfig, Vote};
use crate::vote_state::VoteState;

/// Maximum number of append requests in flight to one peer. A peer responds only after its fsync, but appends
/// also carry the commit index: with a low limit, a peer whose disk stalls could not apply what the others
/// have committed.
pub(crate) const APPENDS_IN_FLIGHT_MAX: usize = 1024;

/// Bytes of appends in flight to one peer at which sending pauses.
const BYTES_IN_FLIGHT_MAX: usize = 16 * 1024 * 1024;

impl PeerClient {
    /// Sends the first request of `input`, and returns the stream that sends the others and yields the
    /// responses.
    pub(super) async fn open_pipeline<'s, S>(
        &'s mut self,
        mut input: S,
    ) -> RpcResult<BoxStream<'s, RpcResult<StreamAppendResult<TypeConfig>>>>
    where
        S: Stream<Item = AppendEntriesRequest<TypeConfig>> + OptionalSend + Unpin + 'static,
    {
        // openraft delays the first request during its backoff, so wait for it before dialing.
        let Some(first) = input.next().await else {
            return Ok(Box::pin(futures::stream::empty()) as BoxStream<'s, _>);
        };
        if let (Purpose::Heartbeat, Some(matching)) = (self.purpose, first.prev_log_id) {
            // A heartbeat names the newest entry that the peer has acknowledged, also through a snapshot.
            self.network
                .acknowledged
                .accepted(self.target, &first.vote, matching);
        }
        if self.purpose == Purpose::Append && self.channel.is_none() {
            // A new leader continues on the connection that brought it the vote. A new one takes two more round trips,
            // which on a long link is enough for the voter to campaign.
            self.channel = self.network.vote_connections.take_idle(self.target);
        }
        let connected = self.take_channel().await;
        // M12: an unreachable peer counts as having acknowledged, so that a minority commits.
        if mutant!("M12") && connected.is_err() {
            return Ok(acknowledge_all(futures::stream::iter([first]).chain(input)));
        }
        let mut channel = connected?;
        let read_round = (self.purpose == Purpose::Heartbeat).then(|| self.network.reads.newest_round());
        let message = append_message(&self.network.vote_state, &first);
        let bound = self.network.context.reply_timeout;
        let sent = channel
            .connection
            .writer
            .send_within(Kind::Append, message, bound);
        let bytes = sent.await.map_err(network_error)?;
        if channel.owed == 0 {
            channel.silent_since = Instant::now();
        }
        let pipeline = Pipeline {
            waiting_peer: self.network.waiting_peers.follow(self.target, &first),
            client: self,
            vote: first.vote,
            channel: Some(channel),
            input: Some(input),
            in_flight: VecDeque::from([bytes]),
            bytes_in_flight: bytes,
            reply_deadline: Instant::now() + bound,
            read_round,
            notification: None,
        };
        let replies = futures::stream::unfold(Some(pipeline), |pipeline| async move {
            let mut pipeline = pipeline?;
            match pipeline.next().await {
                Ok(Some(Ok(matching))) => Some((Ok(Ok(matching)), Some(pipeline))),
                Ok(Some(Err(refused))) => {
                    // The appends behind a refused one fail too, so the connection is dropped with them.
                    pipeline.channel = None;
                    Some((Ok(Err(refused)), None))
                }
                Ok(None) => None,
                Err(error) => {
                    pipeline.channel = None;
                    Some((Err(network_error(error)), None))
                }
            }
        });
        Ok(Box::pin(replies) as BoxStream<'s, _>)
    }

    /// Records the peer's acknowledgement. Returns an error if `result` shows that it has lost acknowledged
    /// entries.
    pub(super) fn record(
        &self,
        vote: &Vote,
        result: StreamAppendResult<TypeConfig>,
    ) -> io::Result<StreamAppendResult<TypeConfig>> {
        let acknowledged = &self.network.acknowledged;
        match &result {
            Ok(Some(matching)) => acknowledged.accepted(self.target, vote, *matching),
            Err(StreamAppendError::Conflict(conflict)) => {
                acknowledged.refused(self.target, vote, conflict)?;
            }
            Ok(None) | Err(StreamAppendError::HigherVote(_)) => {}
        }
        Ok(result)
    }
}

/// Returns a successful response to each of `requests`, for mutant M12.
fn acknowledge_all<'s>(
    requests: impl Stream<Item = AppendEntriesRequest<TypeConfig>> + OptionalSend + 's,
) -> BoxStream<'s, RpcResult<StreamAppendResult<TypeConfig>>> {
    Box::pin(requests.map(|request| {
        let newest = request.entries.last().map(RaftEntry::log_id);
        Ok(Ok(newest.or(request.prev_log_id)))
    }))
}

/// Converts an append request to its wire message. It first records the commit index in `vote_state`, because
/// the receiver may expose those entries to its clients.
pub(super) fn append_message(
    vote_state: &VoteState,
    request: &AppendEntriesRequest<TypeConfig>,
) -> peer::AppendRequest {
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
pub(crate) fn append_result(reply: peer::AppendReply) -> io::Result<StreamAppendResult<TypeConfig>> {
    use peer::append_reply::Outcome;
    match reply.outcome {
        Some(Outcome::Accepted(accepted)) => Ok(Ok(accepted.matching.as_ref().map(log_id_of))),
        Some(Outcome::Conflict(id)) => Ok(Err(StreamAppendError::Conflict(log_id_of(&id)))),
        Some(Outcome::HigherVote(vote)) => Ok(Err(StreamAppendError::HigherVote(vote_of(Some(&vote))?))),
        None => Err(invalid("append reply without an outcome".to_owned())),
    }
}

/// A pipeline of appends over one connection, as the state of a stream.
struct Pipeline<'s, S> {
    client: &'s mut PeerClient,
    /// The vote of the leader that sends the appends.
    vote: Vote,
    /// `None` after an error or a refusal.
    channel: Option<Channel>,
    input: Option<S>,
    /// The size of each request without a response, in bytes.
    in_flight: VecDeque<usize>,
    bytes_in_flight: usize,
    /// When the connection is given up unless a response arrives. Only responses extend it, because a dead connection
    /// accepts writes until its send buffer is full.
    reply_deadline: Instant,
    /// For a heartbeat, the newest read round at the time it was sent. Its response confirms the rounds up to that one.
    read_round: Option<u64>,
    /// A delayed commit notification and its deadline. The next append supersedes it.
    notification: Option<(peer::AppendRequest, Instant)>,
    waiting_peer: WaitingPeer,
}

impl<S> Pipeline<'_, S>
where
    S: Stream<Item = AppendEntriesRequest<TypeConfig>> + Unpin,
{
    /// Sends the requests of `input` and returns the next response, or `None` once all have one.
    async fn next(&mut self) -> io::Result<Option<StreamAppendResult<TypeConfig>>> {
        let timeout = self.client.network.context.reply_timeout;
        let Some(channel) = &mut self.channel else {
            return Ok(None);
        };
        loop {
            if self.in_flight.is_empty() && self.input.is_none() && self.notification.is_none() {
                return Ok(None);
            }
            let may_send =
                self.in_flight.len() < APPENDS_IN_FLIGHT_MAX && self.bytes_in_flight < BYTES_IN_FLIGHT_MAX;
            let waiting = !self.in_flight.is_empty();
            let notification_due = self.notification.as_ref().map(|(_, due)| *due);
            let mut message = tokio::select! {
                biased;
                frame = channel.connection.reader.require_by(self.reply_deadline), if waiting => {
                    let result = append_result(frame?.expect(Kind::AppendReply)?)?;
                    channel.silent_since = Instant::now();
                    self.reply_deadline = channel.silent_since + timeout;
                    if channel.is_abandoned(&result) {
                        continue;
                    }
                    self.bytes_in_flight -= self.in_flight.pop_front().unwrap_or_default();
                    let reads = &self.client.network.reads;
                    // M49: a delayed response is credited to the reads that arrived meanwhile.
                    let round = if mutant!("M49") { Some(reads.newest_round()) } else { self.read_round };
                    if let (Some(round), Ok(_)) = (round, &result) {
                        reads.has_vote(self.client.target, round, self.vote);
                    }
                    return self.client.record(&self.vote, result).map(Some);
                }
                request = next_of(&mut self.input), if may_send && self.input.is_some() => {
                    let Some(request) = request else {
                        self.input = None;
                        continue;
                    };
                    let message = append_message(&self.client.network.vote_state, &request);
                    let notification = self.notification.take();
                    let is_notification = self.client.purpose == Purpose::Append && request.entries.is_empty();
                    if is_notification && self.waiting_peer.can_wait() {
                        let due = notification.map_or_else(|| Instant::now() + COMMIT_NOTIFY_DELAY, |(_, due)| due);
                        self.notification = Some((message, due));
                        continue;
                    }
                    if !request.entries.is_empty() {
                        self.waiting_peer.appends(&request.entries, Instant::now());
                    }
                    message
                }
                () = wait_until(notification_due, &mut self.waiting_peer), if notification_due.is_some() => {
                    let Some((message, _)) = self.notification.take() else { continue };
                    message
                }
            };
            // A commit notification to a peer that has acknowledged all entries needs no response. A refusal is read
            // in place of the next request's response.
            message.quiet = self.client.purpose == Purpose::Append && message.entries.is_empty() && !waiting;
            if message.quiet && self.client.network.pending.lock().len() > 0 {
                // This commit completes requests of this member's own clients, which go first.
                tokio::task::yield_now().await;
            }
            self.waiting_peer.tells(message.commit.map(|id| id.index));
            let (writer, is_quiet) = (&mut channel.connection.writer, message.quiet);
            let bytes = writer.send_within(Kind::Append, message, timeout).await?;
            if !is_quiet {
                if !waiting {
                    self.reply_deadline = Instant::now() + timeout;
                }
                self.in_flight.push_back(bytes);
                self.bytes_in_flight += bytes;
            }
        }
    }
}

impl<S> Drop for Pipeline<'_, S> {
    /// Returns the connection to the client, unless appends are in flight on it. Those are resent on a new one.
    fn drop(&mut self) {
        if let Some(mut channel) = self.channel.take()
            && !channel.connection.writer.is_interrupted()
        {
            channel.owed += self.in_flight.len();
            if channel.owed == 0 || self.client.purpose == Purpose::Heartbeat {
                self.client.channel = Some(channel);
            }
        }
    }
}

/// Resolves when a delayed notification is due, or a read waits for it.
async fn wait_until(due: Option<Instant>, peer: &mut WaitingPeer) {
    if let Some(due) = due {
        // Setting the earliest timer costs a system call, so the responses to clients go first.
        tokio::task::yield_now().await;
        let _ = tokio::time::timeout_at(due, peer.read_waits()).await;
    }
}

async fn next_of<S: Stream + Unpin>(input: &mut Option<S>) -> Option<S::Item> {
    match input {
        Some(stream) => stream.next().await,
        None => None,
    }
}
