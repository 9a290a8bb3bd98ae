//! The leader's end of a forwarding connection, over which a follower sends its clients' requests.
//!
//! The follower sends commands, read index requests and calls to the leader's service. In the other
//! direction, the leader sends *vote checks*, which ask the follower for its vote in order to confirm a round
//! of linearizable reads.

use std::io;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use kelson_proto::peer;
use tokio::time::Instant;

use super::PeerService;
use super::validate::proposals;
use crate::codec::{invalid, log_id_message, vote_of};
use crate::leader::service::LeaderServiceSlot;
use crate::network::frame::Kind;
use crate::network::inbound::Inbound;
use crate::type_config::{LogId, voters_of};

/// Stops sending vote checks on a connection from which nothing is received.
///
/// The follower treats every frame from the leader as proof that its own bytes get through. A vote check is
/// the only frame that is not a response. A steady flow of them would keep the follower from replacing a
/// connection that is stalled towards the leader. Heartbeats confirm the read rounds meanwhile.
#[derive(Default)]
struct VoteChecks {
    /// When the oldest check without a response was sent, and how many bytes had arrived by then.
    oldest: Option<(Instant, u64)>,
    /// Whether the newest round got no check.
    has_skipped: bool,
}

impl VoteChecks {
    /// Returns whether to send a vote check for a new round. It returns `false` if `received_bytes` has not
    /// grown for `timeout` since an earlier check.
    fn admit(&mut self, received_bytes: u64, timeout: Duration) -> bool {
        let now = Instant::now();
        self.oldest.take_if(|(_, bytes)| *bytes < received_bytes);
        let (sent_at, _) = *self.oldest.get_or_insert((now, received_bytes));
        self.has_skipped = now >= sent_at + timeout;
        !self.has_skipped
    }
}

impl PeerService {
    /// Serves a forwarding connection from `peer` until it ends.
    ///
    /// Commands get no response, because their origin learns the outcome from its own apply. Read index
    /// requests and calls are answered as they complete, in any order.
    pub(super) async fn serve_forward(&self, peer: u64, mut inbound: Inbound) -> io::Result<()> {
        let mut barriers = FuturesUnordered::new();
        let mut calls = FuturesUnordered::new();
        let mut rounds = self.reads.watch_rounds();
        let mut checks = VoteChecks::default();
        loop {
            tokio::select! {
                biased;
                Ok(()) = rounds.changed() => {
                    let round = *rounds.borrow_and_update();
                    // A learner's response never counts. If the peer is promoted during this round, a
                    // heartbeat confirms the round.
                    let is_voter = voters_of(&self.context.directory.members()).any(|voter| voter == peer);
                    if is_voter && checks.admit(inbound.received_bytes(), self.context.health.election_timeout) {
                        inbound.writer.put(Kind::VoteCheck, &peer::VoteCheck { round });
                        inbound.writer.flush_within(self.context.reply_timeout).await?;
                    }
                }
                Some(reply) = barriers.next() => {
                    inbound.writer.put(Kind::ReadIndexReply, &reply);
                    inbound.writer.flush_within(self.context.reply_timeout).await?;
                }
                Some(reply) = calls.next() => {
                    inbound.writer.put(Kind::LeaderReply, &reply);
                    inbound.writer.flush_within(self.context.reply_timeout).await?;
                }
                frame = inbound.next() => {
                    let Some(frame) = frame? else { return Ok(()) };
                    // The connection works again. Send the check that was skipped, so that its round need not
                    // wait for the next heartbeat.
                    if std::mem::take(&mut checks.has_skipped) {
                        rounds.mark_changed();
                    }
                    match frame.kind {
                        Kind::Forward => self.batcher.push(proposals(frame)?),
                        Kind::ReadIndex => {
                            let message: peer::ReadIndexRequest = frame.message()?;
                            let vote = message.vote.as_ref().map(|vote| vote_of(Some(vote))).transpose()?;
                            // If this follower and the leader are a quorum, the vote in the request confirms
                            // the read at once. Otherwise the other followers must be asked.
                            match vote.and_then(|vote| self.reads.index_by_vote(peer, vote)) {
                                Some(index) => {
                                    inbound.writer.put(Kind::ReadIndexReply, &self.barrier_reply(peer, message.token, Some(Some(index))));
                                    inbound.writer.flush_within(self.context.reply_timeout).await?;
                                }
                                None => {
                                    let confirmed = self.reads.confirm();
                                    barriers.push(async move { self.barrier_reply(peer, message.token, confirmed.await) });
                                }
                            }
                        }
                        Kind::VoteCheckReply => {
                            let message: peer::VoteCheckReply = frame.message()?;
                            if let Some(vote) = &message.vote {
                                self.reads.record_vote(peer, message.round, vote_of(Some(vote))?);
                            }
                        }
                        Kind::LeaderRequest => {
                            let message: peer::LeaderRequest = frame.message()?;
                            calls.push(leader_call_reply(self.raft.is_leader(), self.leader_service.clone(), message));
                        }
                        kind => return Err(invalid(format!("{kind:?} frame on a forwarding connection"))),
                    }
                }
            }
        }
    }

    /// Builds the reply to read round `token` of `peer`. `index` is the read index, or `None` if this
    /// member's leadership was not confirmed. It also notes that `peer` waits for that index, so that the
    /// commit notification is not delayed.
    fn barrier_reply(&self, peer: u64, token: u64, index: Option<Option<LogId>>) -> peer::ReadIndexReply {
        self.waiting_peers.reads_at(peer, index.flatten());
        peer::ReadIndexReply {
            token,
            confirmed: index.is_some(),
            index: index.flatten().as_ref().map(log_id_message),
        }
    }
}

async fn leader_call_reply(
    is_leader: bool,
    service: LeaderServiceSlot,
    message: peer::LeaderRequest,
) -> peer::LeaderReply {
    let token = message.token;
    let service = service.lock().clone();
    let (true, Some(service)) = (is_leader, service) else {
        return peer::LeaderReply { token, not_leader: true, ..peer::LeaderReply::default() };
    };
    match service.answer(message.body).await {
        Ok(body) => peer::LeaderReply { token, body, ..peer::LeaderReply::default() },
        Err(refusal) => peer::LeaderReply { token, refusal, ..peer::LeaderReply::default() },
    }
}
