//! Leader stickiness (Raft thesis 4.2.3): a follower that has recently heard from its leader votes for no
//! other member. This keeps a member with a bad link from deposing a working leader. A voter that has just
//! voted refuses pre-votes in the same way, to give its candidate time to win.
//!
//! openraft has such a *lease* too, but it is configured never to expire (`node/core.rs`). This module
//! releases it when the lease here has expired. The lease only prevents needless elections: no read depends
//! on it.

use std::sync::Arc;
use std::time::Duration;

use openraft::async_runtime::WatchReceiver;
use openraft::errors::RaftError;
use openraft::raft::{TransferLeaderRequest, VoteRequest, VoteResponse};

use super::evidence::{CONNECTED_LEASE_PERCENT, LeaderEvidence};
use super::precedence::Precedence;
use crate::health::Health;
use crate::state_machine::Raft;
use crate::type_config::{TypeConfig, Vote};
use crate::vote_state::VoteState;

/// Screens vote and pre-vote requests before openraft sees them.
pub(crate) struct VoteLease {
    pub(crate) id: u64,
    pub(crate) raft: Raft,
    pub(crate) evidence: Arc<LeaderEvidence>,
    pub(crate) vote_state: Arc<VoteState>,
    pub(crate) precedence: Arc<Precedence>,
    pub(crate) health: Arc<Health>,
    pub(crate) election_timeout: Duration,
}

impl VoteLease {
    /// Returns the response to a pre-vote request. It fails only if openraft's core has stopped.
    pub(crate) async fn pre_vote(
        &self,
        request: VoteRequest<TypeConfig>,
    ) -> Result<VoteResponse<TypeConfig>, RaftError<TypeConfig>> {
        if let Some(refusal) = self.refusal(&request, true).await {
            return Ok(refusal);
        }
        let rival = (request.vote.leader_id.voted_for, request.last_log_id);
        let own = (self.id, self.raft.data_metrics().borrow_watched().last_log);
        self.precedence.pre_vote_received(rival, own, &self.health);
        let response = self.raft.pre_vote(request.clone()).await?;
        // Check the lease again. Pre-vote grants that were already queued for openraft may have made this
        // member a candidate meanwhile.
        Ok(self.refusal_by_lease(&request, true).unwrap_or(response))
    }

    /// Returns a refusal if a lease holds. Otherwise releases openraft's lease and returns `None`, so that
    /// openraft decides by terms and logs alone.
    pub(crate) async fn refusal(
        &self,
        request: &VoteRequest<TypeConfig>,
        is_pre_vote: bool,
    ) -> Option<VoteResponse<TypeConfig>> {
        let refusal = self.refusal_by_lease(request, is_pre_vote);
        if refusal.is_none()
            && let Some(followed) = self.vote_state.followed(self.id)
        {
            release_openraft_lease(&self.raft, followed).await;
        }
        refusal
    }

    fn refusal_by_lease(
        &self,
        request: &VoteRequest<TypeConfig>,
        is_pre_vote: bool,
    ) -> Option<VoteResponse<TypeConfig>> {
        let save = self.vote_state.newest();
        let own = save.vote?;
        let holder = own.leader_id.voted_for;
        let holds = if own.is_committed() {
            self.evidence.lease_holds(holder, self.election_timeout)
        } else {
            // An election is in progress. Its winner's first heartbeat arrives one round trip after the last
            // vote is on disk, so the lease counts from this member's fsync.
            let lease = self.election_timeout * CONNECTED_LEASE_PERCENT / 100;
            is_pre_vote && (save.in_progress || save.saved_at.is_some_and(|at| at.elapsed() < lease))
        };
        // The lease does not apply if the leader has asked for this election by a transfer, or if the member
        // that the lease protects is itself the candidate.
        if holds && request.leadership_transfer_from.is_none() && request.vote.leader_id.voted_for != holder {
            let last = self.raft.data_metrics().borrow_watched().last_log;
            return Some(VoteResponse::new(own, last, false));
        }
        None
    }
}

/// Disables the lease that openraft holds for the leader of `followed`, for the rest of that term.
///
/// A leadership transfer that names another member as its target does exactly that and nothing else
/// (`RaftMsg::HandleTransferLeader` in openraft's `core/raft_core.rs`). It has no effect if the vote has
/// changed.
pub(crate) async fn release_openraft_lease(raft: &Raft, followed: Vote) {
    let request = TransferLeaderRequest::new(followed, followed.leader_id.voted_for, None);
    // This fails only if the core has stopped, which the caller's next request reports.
    let _ = raft.handle_transfer_leader(request).await;
}
