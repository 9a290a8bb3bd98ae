//! [`Heartbeats`]: the task that sends this leader's heartbeats, publishes which followers they and the
//! entries reach, and carries out a step-down.
//!
//! openraft's heartbeats wait for its core and for the follower's fsync, so a slow disk would look like a
//! dead member. These are built and accepted from memory. They confirm reads, and never count towards a
//! commit.

use std::io;
use std::time::Duration;

use futures::StreamExt;
use futures::future::OptionFuture;
use futures::stream::FuturesUnordered;
use kelson_proto::peer;
use kelson_storage::revision::LogPosition;
use kelson_storage::{cover, mutant};
use openraft::ServerState;
use openraft::async_runtime::WatchReceiver;
use openraft::raft::{AppendError, VoteRequest};
use tokio::time::{Instant, MissedTickBehavior, sleep_until};

use super::Network;
use super::append::append_result;
use super::followers::{Followers, Progress};
use super::reported_vote::Exchange;
use crate::codec::{log_id_message, vote_message};
use crate::election::tenure::{Contacts, StepDown};
use crate::network::frame::{Frame, Kind};
use crate::network::session::Response;
use crate::server_watch::ServerWatch;
use crate::state_machine::Raft;
use crate::type_config::{StoredMembership, Vote, log_id};

/// Shortest time between two heartbeats, which is the resolution of the timer.
const INTERVAL_MIN: Duration = Duration::from_millis(1);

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
            self.network.tenure.contacts.send_replace(None);
            self.network.context.health.delivery.narrow_links.lock().clear();
            if let Some(decided) = decided
                && self.cast(vote, decided.next).await.is_err()
            {
                return;
            }
        }
    }

    /// Makes openraft, which leads with `own`, a follower by a `vote` for another member. The request poses
    /// as a transfer, which passes the leases, and claims a log that passes the check (`handle_vote_req` in
    /// openraft's `engine/engine_impl.rs`). The vote elects nobody by itself: a request of that member still
    /// has its log checked. It fails only if the core has stopped.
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
        let interval = self.interval.max(INTERVAL_MIN);
        let mut ticks = tokio::time::interval(interval);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut followers = Followers::new(interval, context.health.election_timeout);
        let mut in_flight = FuturesUnordered::new();
        // A follower judges the leader's silence by its own timers. If those are shorter, it needs heartbeats
        // between the ticks.
        let (mut shorter_interval, mut sent_at) = (None::<Duration>, Instant::now());
        let metrics = self.raft.server_metrics();
        self.network.tenure.begin();
        context.health.delivery.failed_in.send_replace(None);
        loop {
            let extra_at = shorter_interval.map(|shorter| sent_at + shorter);
            let is_tick = tokio::select! {
                biased;
                Some((sent, response)) = in_flight.next() => {
                    let Sent { peer, .. } = sent;
                    if let Ok(frame) = response
                        && self.is_accepted(&vote, sent, frame)
                    {
                        followers.accepted(peer, context.links.to(peer).can_lead());
                    }
                    continue;
                }
                _ = ticks.tick() => true,
                () = self.network.tenure.heartbeat_requested() => false,
                Some(()) = OptionFuture::from(extra_at.map(sleep_until)) => false,
            };
            let members = {
                let server = metrics.borrow_watched();
                if server.state != ServerState::Leader {
                    return;
                }
                server.membership_config.clone()
            };
            if is_tick {
                followers.tick(self.progress(&vote, &members));
                self.publish(&vote, &followers);
                let shortest = context.health.shortest_peer_heartbeat();
                shorter_interval =
                    shortest.map(|peers| peers.max(INTERVAL_MIN)).filter(|peers| *peers < interval);
            }
            sent_at = Instant::now();
            for (&peer, _) in members.nodes().filter(|(id, _)| **id != context.id) {
                let sent = Sent { peer, at: Instant::now(), read_round: self.network.reads.newest_round() };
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

    /// Passes the state of `followers` to the task that decides on the leadership, and to this member's
    /// health report.
    fn publish(&self, vote: &Vote, followers: &Followers) {
        let Network { context, tenure, .. } = &self.network;
        let contacts = Some(Contacts { term: vote.leader_id.term, followers: followers.contacts() });
        tenure.contacts.send_if_modified(|known| std::mem::replace(known, contacts) != *known);
        *context.health.delivery.narrow_links.lock() = followers.narrow_links();
    }

    /// Returns how far replication to each other member has come.
    fn progress(&self, vote: &Vote, members: &StoredMembership) -> impl Iterator<Item = (u64, Progress)> {
        let context = &self.network.context;
        let last = self.raft.data_metrics().borrow_watched().last_log;
        let peers = members.nodes().map(|(id, _)| *id).filter(|id| *id != context.id);
        let has_stalled = context.health.has_stalled();
        let advanced_snapshots = std::mem::take(&mut *self.network.advanced_snapshots.lock());
        peers.map(move |peer| {
            let acknowledged = self.network.acknowledged.matching(peer, vote);
            let session = context.links.to(peer).append.session();
            let is_slow = (session.as_ref()).is_some_and(|session| session.is_slowly_delivering());
            let is_steady = session.is_some_and(|session| session.has_delivered_steadily());
            let progress = Progress {
                acknowledged: acknowledged.map(|id| id.index()),
                has_waiting_entries: acknowledged < last && !has_stalled,
                is_receiving: is_slow || advanced_snapshots.contains(&peer),
                is_narrow: is_slow && is_steady && context.health.is_fast_and_near(peer),
            };
            (peer, progress)
        })
    }

    fn send(&self, vote: &Vote, peer: u64) -> Option<Response> {
        let session = self.network.context.links.to(peer).heartbeat.session()?;
        // A follower that lacks this entry has lost data and stops, so it must be one that it acknowledged in
        // this term.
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
        let reply = response.expect(Kind::AppendReply);
        match reply.and_then(|reply| append_result(&reply, Exchange::of(vote, sent.peer))) {
            Ok(Ok(_)) => {
                // Mutant: a delayed response is credited to the reads that arrived meanwhile.
                let round =
                    if mutant!("late-response-confirms") { reads.newest_round() } else { sent.read_round };
                reads.record_vote(sent.peer, round, *vote);
                tenure.accepted(sent.peer, sent.at);
                return true;
            }
            Ok(Err(AppendError::HigherVote(higher))) => {
                cover!("heartbeat_met_higher_vote");
                let (term, candidate) = (higher.leader_id.term, higher.leader_id.voted_for);
                let own = vote.leader_id.term;
                let remote_peer_id = format!("{:x}", sent.peer);
                tracing::info!(remote_peer_id, term = own, "stepped down since a peer has a later term");
                tenure.step_down_to(own, Vote::new(term.max(own.saturating_add(1)), candidate));
            }
            Ok(Err(AppendError::Conflict { .. })) => {
                tracing::debug!("a heartbeat was refused with a conflict")
            }
            Err(error) => tracing::debug!(%error, "invalid response to a heartbeat"),
        }
        false
    }
}
