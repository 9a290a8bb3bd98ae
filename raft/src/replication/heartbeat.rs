//! [`Heartbeats`]: the task that sends this leader's heartbeats, and ends its term when they or its entries reach no
//! quorum.
//!
//! openraft's heartbeats wait for its core and for the follower's fsync, so a slow disk would look like a dead member.
//! These are built and accepted from memory. They confirm reads, and never count towards a commit.

use std::collections::BTreeMap;
use std::io;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use kelson_proto::peer;
use kelson_storage::revision::LogPosition;
use kelson_storage::{cover, mutant};
use openraft::ServerState;
use openraft::async_runtime::WatchReceiver;
use openraft::raft::{AppendError, VoteRequest};
use tokio::time::{Instant, MissedTickBehavior};

use super::Network;
use super::append::append_result;
use super::delivery::{Delivery, Progress};
use super::reported_vote::Exchange;
use crate::codec::{log_id_message, vote_message};
use crate::election::tenure::StepDown;
use crate::network::frame::{Frame, Kind};
use crate::network::session::Response;
use crate::server_watch::ServerWatch;
use crate::state_machine::Raft;
use crate::type_config::{StoredMembership, Vote, log_id, voters_of};

/// Time without a quorum after which a leader steps down, in election timeouts. It must not keep the followers that it
/// still reaches from voting (Raft thesis 6.2).
const QUORUM_TIMEOUTS: u32 = 2;

/// Time for which entries may reach no quorum, in election timeouts of at least a second. A connection needs up to five to show
/// that it is slow and not stuck.
const DELIVERY_TIMEOUTS: u32 = 7;

/// Sends heartbeats whenever this member leads.
pub(crate) struct Heartbeats {
    pub(crate) raft: Raft,
    pub(crate) server: ServerWatch,
    pub(crate) network: Network,
    pub(crate) interval: Duration,
}

/// A heartbeat in flight.
struct Sent {
    peer: u64,
    at: Instant,
    /// The newest read round at that time. The response confirms the rounds up to it.
    read_round: u64,
}

impl Heartbeats {
    /// Runs until the node stops.
    pub(crate) async fn run(self) {
        let mut metrics = self.server.clone();
        let mut votes = self.network.vote_state.watch_vote();
        let mut step_downs = self.network.tenure.watch();
        loop {
            votes.mark_unchanged();
            let is_leader = metrics.borrow_and_update().state == ServerState::Leader;
            let vote = self.network.vote_state.vote_for(self.network.context.id);
            let (true, Some(vote)) = (is_leader, vote) else {
                if metrics.changed().await.is_err() {
                    return;
                }
                continue;
            };
            let is_of_this_term = |decided: &Option<StepDown>| {
                decided.is_some_and(|decided| decided.term == vote.leader_id.term)
            };
            let decided = tokio::select! {
                biased;
                _ = votes.wait_for(|save| save.vote != Some(vote)) => None,
                decided = step_downs.wait_for(is_of_this_term) => decided.ok().and_then(|decided| *decided),
                () = self.lead(vote) => None,
            };
            if let Some(decided) = decided
                && self.cast(vote, decided.next).await.is_err()
            {
                return;
            }
        }
    }

    /// Makes openraft, which leads with `own`, a follower by a `vote` for another member. The request poses as a transfer, which
    /// passes the leases, and claims a log that passes the check (`handle_vote_req` in openraft's `engine/engine_impl.rs`). The
    /// vote elects nobody by itself: a request of that member still has its log checked. It fails only if the core has stopped.
    async fn cast(&self, own: Vote, vote: Vote) -> io::Result<()> {
        let term = vote.leader_id.term;
        let request = VoteRequest {
            vote,
            last_log_id: Some(log_id(LogPosition { term, index: 0 })),
            leadership_transfer_from: Some(own),
        };
        self.raft.vote(request).await.map(drop).map_err(io::Error::other)
    }

    /// Sends the heartbeats of `vote` for as long as openraft leads.
    async fn lead(&self, vote: Vote) {
        let context = &self.network.context;
        let interval = self.interval.max(Duration::from_millis(1));
        let mut ticks = tokio::time::interval(interval);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let timeout = QUORUM_TIMEOUTS * context.health.election_timeout;
        let mut support = Support::new(timeout.div_duration_f64(interval).ceil() as u64);
        let patience = DELIVERY_TIMEOUTS * context.health.election_timeout.max(Duration::from_secs(1));
        let mut delivery = Delivery::new(patience.div_duration_f64(interval).ceil() as u64);
        let mut in_flight = FuturesUnordered::new();
        let metrics = self.raft.server_metrics();
        self.network.tenure.begin();
        context.health.delivery.forget_failure();
        loop {
            let is_tick = tokio::select! {
                biased;
                Some((sent, response)) = in_flight.next() => {
                    let Sent { peer, .. } = sent;
                    if let Ok(frame) = response
                        && self.is_accepted(&vote, sent, frame)
                        && context.links.to(peer).can_lead()
                    {
                        support.accepted(peer);
                    }
                    continue;
                }
                _ = ticks.tick() => true,
                () = self.network.tenure.heartbeat_requested() => false,
            };
            let members = {
                let server = metrics.borrow_watched();
                if server.state != ServerState::Leader {
                    return;
                }
                server.membership_config.clone()
            };
            if is_tick {
                support.tick();
                delivery.tick(self.progress(&vote, &members));
            }
            // M56: a leader without a quorum keeps sending heartbeats.
            if let Some(successor) = support.successor(context.id, voters_of(&members))
                && !mutant!("M56")
            {
                cover!("leader_lost_quorum");
                let term = vote.leader_id.term;
                tracing::warn!(term, "stepped down since quorum is not active");
                return self.network.tenure.step_down(term, successor);
            }
            // A leader whose own disk has stalled gives way only if another voter's works.
            let loses_entries = !delivery.reaches_quorum(voters_of(&members));
            if (loses_entries || (is_tick && context.health.misses_commands_of_quorum(vote.leader_id.term)))
                && !context.health.has_stalled()
                && let Some(successor) = support.successor_among_others(context.id, voters_of(&members))
            {
                let term = vote.leader_id.term;
                let cause = match loses_entries {
                    true => "its entries reach no quorum, although its heartbeats do",
                    false => "the writes that its followers forward do not reach it",
                };
                tracing::warn!(term, "stepped down since {cause}; check the MTU of the network");
                context.health.delivery.record_failure();
                return self.network.tenure.step_down(term, successor);
            }
            for (&peer, _) in members.nodes().filter(|(id, _)| **id != context.id) {
                let sent = Sent {
                    peer,
                    at: Instant::now(),
                    read_round: self.network.reads.newest_round(),
                };
                match self.send(&vote, peer) {
                    Some(response) => in_flight.push(async move { (sent, response.await) }),
                    None => {
                        let metrics = context.metrics.peer(peer);
                        metrics.heartbeat_failures.add(1);
                        metrics.send_failures.add(1);
                    }
                }
            }
        }
    }

    /// Returns how far replication to each other member has come, and reports the links that hold it back.
    fn progress(&self, vote: &Vote, members: &StoredMembership) -> impl Iterator<Item = (u64, Progress)> {
        let context = &self.network.context;
        let last = self.raft.data_metrics().borrow_watched().last_log;
        let peers = members.nodes().map(|(id, _)| *id).filter(|id| *id != context.id);
        peers.map(move |peer| {
            let acknowledged = self.network.acknowledged.matching(peer, vote);
            let session = context.links.to(peer).append.session();
            let is_slow = (session.as_ref()).is_some_and(|session| session.is_slowly_delivering());
            if is_slow && session.is_some_and(|session| session.has_delivered_steadily()) {
                context.health.appends_are_slow(peer);
            }
            let progress = Progress {
                acknowledged: acknowledged.map(|id| id.index()),
                has_waiting_entries: acknowledged < last,
                is_receiving: is_slow,
                awaits_snapshot: self.network.snapshot_receivers.is_receiving(peer),
            };
            (peer, progress)
        })
    }

    fn send(&self, vote: &Vote, peer: u64) -> Option<Response> {
        let session = self.network.context.links.to(peer).heartbeat.session()?;
        // A follower that lacks this entry has lost data and stops, so it must be one that it acknowledged in this term.
        let previous = self.network.acknowledged.matching(peer, vote);
        let heartbeat = peer::AppendRequest {
            vote: Some(vote_message(vote)),
            previous: previous.as_ref().map(log_id_message),
            commit: self.network.vote_state.committed().as_ref().map(log_id_message),
            ..peer::AppendRequest::default()
        };
        session.request(Kind::Append, heartbeat).ok()
    }

    /// Acts on the response to a heartbeat, and returns whether the peer follows this leader.
    fn is_accepted(&self, vote: &Vote, sent: Sent, response: Frame) -> bool {
        let Network { reads, tenure, .. } = &self.network;
        match append_result(response, Exchange::of(vote, sent.peer)) {
            Ok(Ok(_)) => {
                // M49: a delayed response is credited to the reads that arrived meanwhile.
                let round = if mutant!("M49") {
                    reads.newest_round()
                } else {
                    sent.read_round
                };
                reads.record_vote(sent.peer, round, *vote);
                tenure.accepted(sent.peer, sent.at);
                return true;
            }
            Ok(Err(AppendError::HigherVote(higher))) => {
                cover!("heartbeat_met_higher_vote");
                let (term, candidate) = (higher.leader_id.term, higher.leader_id.voted_for);
                let own = vote.leader_id.term;
                let remote_peer_id = format!("{:x}", sent.peer);
                tracing::info!(
                    remote_peer_id,
                    term = own,
                    "stepped down since a peer has a later term"
                );
                tenure.step_down_to(own, Vote::new(term.max(own.saturating_add(1)), candidate));
            }
            // Only a release before 0.4.0 checks its log first. This logs its loss.
            Ok(Err(AppendError::Conflict { log_id, .. })) => {
                drop(self.network.acknowledged.refused(sent.peer, vote, &log_id));
            }
            Err(error) => tracing::debug!(%error, "invalid response to a heartbeat"),
        }
        false
    }
}

/// Which peers have accepted a heartbeat recently. It counts heartbeat intervals instead of time, so that a pause of the
/// leader's own process does not count against its followers.
struct Support {
    /// Number of ticks for which an accepted heartbeat counts.
    ticks_max: u64,
    tick: u64,
    /// By peer: the tick of its newest response. The votes count as responses of all peers at tick 0.
    accepted: BTreeMap<u64, u64>,
}

impl Support {
    fn new(ticks_max: u64) -> Self {
        Self {
            ticks_max,
            tick: 0,
            accepted: BTreeMap::new(),
        }
    }

    fn tick(&mut self) {
        self.tick += 1;
    }

    fn accepted(&mut self, peer: u64) {
        self.accepted.insert(peer, self.tick);
    }

    /// Returns `None` while leader `id` has a quorum of `voters`, and otherwise the other voter that responded last.
    fn successor(&self, id: u64, voters: impl Iterator<Item = u64>) -> Option<u64> {
        let voters: Vec<u64> = voters.collect();
        let supports = |voter: &&u64| **voter == id || self.tick - self.newest(**voter) <= self.ticks_max;
        if voters.iter().filter(supports).count() * 2 > voters.len() {
            return None;
        }
        self.newest_other(id, voters.into_iter())
    }

    /// Returns the other voter that responded last, if the other `voters` could elect a leader without leader `id`. Otherwise a
    /// step-down would only stop the reads too.
    fn successor_among_others(&self, id: u64, voters: impl Iterator<Item = u64>) -> Option<u64> {
        let responds = |voter: &u64| *voter != id && self.tick - self.newest(*voter) <= self.ticks_max;
        let (others, rest): (Vec<u64>, Vec<u64>) = voters.partition(responds);
        let is_quorum = others.len() > rest.len();
        if !is_quorum {
            return None;
        }
        self.newest_other(id, others.into_iter())
    }

    /// Returns the one of `voters` that responded last, other than `id`.
    fn newest_other(&self, id: u64, voters: impl Iterator<Item = u64>) -> Option<u64> {
        voters
            .filter(|voter| *voter != id)
            .max_by_key(|voter| self.newest(*voter))
    }

    fn newest(&self, peer: u64) -> u64 {
        self.accepted.get(&peer).copied().unwrap_or(0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_leader_needs_a_quorum_of_voters_within_the_timeout() {
        let mut support = Support::new(20);
        let mut run = |ticks: u64, responding: &[u64]| {
            for _ in 0..ticks {
                responding.iter().for_each(|peer| support.accepted(*peer));
                support.tick();
            }
            [1, 3, 5].map(|voters| support.successor(1, 1..=voters))
        };
        assert_eq!(run(20, &[]), [None; 3], "it was just elected");
        assert_eq!(run(100, &[2, 4]), [None; 3]);
        assert_eq!(run(19, &[2, 9]), [None; 3]);
        assert_eq!(run(1, &[2, 9]), [None, None, Some(2)], "9 is a learner");
        assert_eq!(run(20, &[4]), [None, Some(2), Some(4)]);
    }
}
