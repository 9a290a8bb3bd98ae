//! Leader stickiness (Raft thesis 4.2.3): a follower that has recently heard its leader votes for no other
//! member.
//!
//! openraft uses one duration for that lease, for the deadline of vote requests, and for the age of a quorum
//! acknowledgement beyond which the leader refuses writes. The last two need the whole election timeout on
//! slow disks and long links, while a fast failover needs a short lease. So openraft gets the whole timeout,
//! and followers enforce the lease here. The lease only prevents needless elections: no read depends on it.

use std::sync::Arc;
use std::time::Duration;

use openraft::async_runtime::WatchReceiver;
use openraft::raft::{TransferLeaderRequest, VoteRequest, VoteResponse};

use super::evidence::LeaderEvidence;
use crate::state_machine::Raft;
use crate::type_config::{TypeConfig, Vote};
use crate::vote_state::VoteState;

/// Screens vote and pre-vote requests before openraft sees them.
pub(crate) struct VoteLease {
    pub(crate) id: u64,
    pub(crate) raft: Raft,
    pub(crate) evidence: Arc<LeaderEvidence>,
    pub(crate) vote_state: Arc<VoteState>,
    pub(crate) election_timeout: Duration,
}

impl VoteLease {
    /// Returns a refusal if the leader's lease holds. Otherwise releases openraft's lease and returns `None`,
    /// so that openraft decides by terms and logs alone.
    pub(crate) async fn refusal(
        &self,
        request: &VoteRequest<TypeConfig>,
    ) -> Option<VoteResponse<TypeConfig>> {
        let followed = self.vote_state.followed(self.id)?;
        let leader = followed.leader_id.voted_for;
        // A leader that transfers its leadership or campaigns again has given up its lease.
        let is_waived = request.leadership_transfer || request.vote.leader_id.voted_for == leader;
        if !is_waived && self.evidence.lease_holds(leader, self.election_timeout) {
            let last = self.raft.data_metrics().borrow_watched().last_log;
            return Some(VoteResponse::new(followed, last, false));
        }
        release_openraft_lease(&self.raft, followed).await;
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
