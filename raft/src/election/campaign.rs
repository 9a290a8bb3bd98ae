//! [`Campaign`]: the task that starts this member's elections.
//!
//! openraft's own election timer is disabled. This task gathers the current [`Situation`], asks the [`Timer`]
//! when to campaign, and tells openraft to do so at that time. It starts only once the member is admitted, so
//! a member that may have lost its disk never campaigns.

use std::sync::Arc;
use std::time::Duration;

use kelson_storage::revision::LogPosition;
use openraft::ServerState;
use openraft::async_runtime::WatchReceiver;
use openraft::metrics::RaftServerMetrics;
use rand::SeedableRng;
use rand::rngs::StdRng;
use tokio::time::Instant;

use super::evidence::LeaderEvidence;
use super::precedence::Turn;
use super::timer::{Situation, Timer};
use super::vote_lease::release_openraft_lease;
use crate::health::ElectionReason;
use crate::network::connection::PeerContext;
use crate::server_watch::ServerWatch;
use crate::state_machine::Raft;
use crate::type_config::{TypeConfig, Vote, position, voters_of};
use crate::vote_state::{VoteSave, VoteState};

/// The task that starts this member's campaigns.
pub(crate) struct Campaign {
    pub(crate) raft: Raft,
    pub(crate) server: ServerWatch,
    pub(crate) context: Arc<PeerContext>,
    pub(crate) evidence: Arc<LeaderEvidence>,
    pub(crate) vote_state: Arc<VoteState>,
    pub(crate) election_timeout: Duration,
    /// The end of etcd's log, if the member has adopted etcd's data.
    pub(crate) adopted: Option<LogPosition>,
    /// Seeds the random delays.
    pub(crate) seed: u64,
}

impl Campaign {
    /// Campaigns whenever the timer is due, from the admission of this member until the node stops.
    pub(crate) async fn run(self) {
        let mut metrics = self.server.clone();
        let mut votes = self.vote_state.watch_vote();
        self.context.amnesia.admitted().await;
        // The members of a new cluster start together, so all but the one with the lowest id wait.
        let lowest = metrics.borrow_and_update().membership_config.voter_ids().min();
        let is_first = votes.borrow().vote.is_none() && lowest == Some(self.context.id);
        let rng = StdRng::seed_from_u64(self.seed);
        let mut timer = Timer::new(self.election_timeout, rng, is_first, Instant::now());
        let mut was_saving = false;
        loop {
            let now = Instant::now();
            // Read the vote from `vote_state`. openraft's metrics show it only after its fsync, which is too
            // late to hold back the next campaign.
            let save = *votes.borrow_and_update();
            if let Some(vote) = &save.vote {
                timer.observe_vote(vote, now);
            }
            if std::mem::replace(&mut was_saving, save.in_progress) {
                timer.vote_saved(now);
            }
            let situation = self.situation(&metrics.borrow_and_update(), &save);
            let due = timer.due(&situation);
            if due.is_some_and(|due| due <= now) {
                timer.campaign_started(now);
                self.stand(&situation).await;
                continue;
            }
            tokio::select! {
                biased;
                changed = metrics.changed() => if changed.is_err() { return },
                _ = votes.changed() => {}
                () = self.evidence.connection_lost.notified() => {}
                () = tokio::time::sleep_until(due.unwrap_or(now)), if due.is_some() => {}
            }
        }
    }

    fn situation(&self, server: &RaftServerMetrics<TypeConfig>, save: &VoteSave) -> Situation {
        let voters = || voters_of(&server.membership_config);
        // A voter whose removal is not committed may have the longest log, so that no other can win. It then
        // leads until the removal is committed (Raft thesis 4.2.2).
        let committed = voters_of(&server.committed_membership_config);
        let is_voter = voters().chain(committed).any(|id| id == server.id);
        let leader = save.vote.filter(Vote::is_committed);
        let leader = leader.map(|vote| vote.leader_id.voted_for);
        let turn_of = |id: u64| Turn::of(id, &self.context.health);
        let own_turn = turn_of(server.id);
        let goes_first = |id: &u64| {
            turn_of(*id) < own_turn && Some(*id) != leader && self.context.links.to(*id).can_lead()
        };
        Situation {
            may_campaign: !save.in_progress && server.state != ServerState::Leader && is_voter,
            alone: voters().eq([server.id]),
            defers: self.context.health.delivery.failed_in.borrow().is_some(),
            is_just_adopted: self.adopted.is_some() && self.last_log() == self.adopted,
            leader,
            heard: self.evidence.heard(),
            rank: voters().filter(goes_first).fold(0, |rank, _| rank + 1),
            round_trip: self.context.health.longest_round_trip(),
        }
    }

    fn last_log(&self) -> Option<LogPosition> {
        self.raft.data_metrics().borrow_watched().last_log.as_ref().map(position)
    }

    /// Starts an election, unless this member was restored and a peer has a newer copy of the data.
    async fn stand(&self, situation: &Situation) {
        let members = self.context.directory.members();
        let last_log = self.last_log();
        if let Some(newer) =
            self.context.amnesia.newer_copy(last_log.unwrap_or_default(), members.voter_ids())
        {
            tracing::info!(
                remote_peer_id = format!("{newer:x}"),
                "the data directory was restored; leaving the election to a peer with a newer log"
            );
            return;
        }
        let mut reason = ElectionReason::LeaderSilent;
        if situation.has_evidence() {
            kelson_storage::cover!("campaign_on_evidence");
            reason = ElectionReason::ConnectionLost;
        } else if !situation.alone {
            kelson_storage::cover!("campaign_on_silence");
        }
        let elections = &self.context.health.elections;
        elections.campaigns(reason, situation.leader.is_some());
        if let Some(followed) = self.vote_state.followed(self.context.id) {
            release_openraft_lease(&self.raft, followed).await;
        }
        // A single voter needs no pre-vote. An error means that the core has stopped, which also ends the
        // loop in `run`.
        drop(self.raft.trigger().elect(!situation.alone).await);
    }
}
