//! [`Campaign`]: the task that runs the election timer and makes openraft campaign when it is due.

use std::sync::Arc;
use std::time::Duration;

use openraft::ServerState;
use openraft::async_runtime::WatchReceiver;
use rand::SeedableRng;
use rand::rngs::StdRng;
use tokio::time::Instant;

use super::evidence::LeaderEvidence;
use super::timer::{Situation, Timer};
use super::vote_lease::release_openraft_lease;
use crate::amnesia::AmnesiaGuard;
use crate::health::{ElectionReason, Health};
use crate::state_machine::Raft;
use crate::type_config::Vote;
use crate::vote_state::VoteState;

/// The task that starts this member's campaigns.
pub(crate) struct Campaign {
    pub(crate) raft: Raft,
    pub(crate) evidence: Arc<LeaderEvidence>,
    pub(crate) vote_state: Arc<VoteState>,
    pub(crate) amnesia: Arc<AmnesiaGuard>,
    pub(crate) health: Arc<Health>,
    pub(crate) election_timeout: Duration,
    pub(crate) pre_vote: bool,
    /// Seeds the randomized timeouts.
    pub(crate) seed: u64,
}

impl Campaign {
    /// Campaigns whenever the timer is due, from the admission of this member until the node stops.
    pub(crate) async fn run(self) {
        let Self {
            raft,
            evidence,
            vote_state,
            ..
        } = &self;
        let mut metrics = raft.server_metrics();
        let mut votes = vote_state.watch_vote();
        let mut timer = Timer::new(
            self.election_timeout,
            StdRng::seed_from_u64(self.seed),
            Instant::now(),
        );
        self.amnesia.admitted().await;
        if votes.borrow().vote.is_none() {
            let server = metrics.borrow_watched();
            let is_first = server.membership_config.voter_ids().min() == Some(server.id);
            timer.bootstrap(is_first, Instant::now());
        }
        let mut was_saving = false;
        loop {
            let now = Instant::now();
            // openraft's metrics show a vote only after its fsync, which is too late to hold back the next campaign.
            let save = *votes.borrow_and_update();
            if let Some(vote) = &save.vote {
                timer.observe_vote(vote, now);
            }
            if std::mem::replace(&mut was_saving, save.in_progress) {
                timer.vote_saved(now);
            }
            let (id, situation) = {
                let server = metrics.borrow_and_update();
                let voters = || server.membership_config.voter_ids();
                // A voter whose removal is not committed may have the longest log, so that no other can win. It then
                // leads until the removal is committed (Raft thesis 4.2.2).
                let committed = server.committed_membership_config.voter_ids();
                let is_voter = voters().chain(committed).any(|id| id == server.id);
                let situation = Situation {
                    may_stand: !save.in_progress && server.state != ServerState::Leader && is_voter,
                    alone: voters().eq([server.id]),
                    leader: save
                        .vote
                        .filter(Vote::is_committed)
                        .map(|vote| vote.leader_id.voted_for),
                    seen: evidence.seen(),
                };
                (server.id, situation)
            };
            let due = timer.due(&situation);
            if due.is_some_and(|due| due <= now) {
                let newer = self
                    .amnesia
                    .newer_copy(metrics.borrow_watched().membership_config.voter_ids());
                if let Some(newer) = newer {
                    tracing::info!(
                        remote_peer_id = format!("{newer:x}"),
                        "the data directory was restored; leaving the election to a peer with a newer log"
                    );
                    tokio::time::sleep(self.election_timeout).await;
                    continue;
                }
                let mut reason = ElectionReason::LeaderSilent;
                if timer.has_evidence(&situation) {
                    kelson_storage::cover!("campaign_on_evidence");
                    reason = ElectionReason::ConnectionLost;
                } else if !situation.alone {
                    kelson_storage::cover!("campaign_on_silence");
                }
                self.health
                    .elections
                    .campaigns(reason, situation.leader.is_some());
                timer.stood(&situation, now);
                if let Some(followed) = vote_state.followed(id) {
                    release_openraft_lease(raft, followed).await;
                }
                // A member alone has nobody to ask. An error is the core's end, which others report.
                if raft
                    .trigger()
                    .elect(self.pre_vote && !situation.alone)
                    .await
                    .is_err()
                {
                    return;
                }
                continue;
            }
            tokio::select! {
                biased;
                changed = metrics.changed() => if changed.is_err() { return },
                _ = votes.changed() => {}
                () = evidence.connection_lost.notified() => {}
                () = evidence.in_a_taken_term.notified() => timer.asked_in_a_taken_term(Instant::now()),
                () = evidence.refused.notified() => timer.refused(Instant::now()),
                () = until(due) => {}
            }
        }
    }
}

async fn until(due: Option<Instant>) {
    match due {
        Some(due) => tokio::time::sleep_until(due).await,
        None => std::future::pending().await,
    }
}
