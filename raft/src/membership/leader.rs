//! [`MemberChanges`]: the leader's side of membership changes, and the promotion of joining voters.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use kelson_storage::revision::LogPosition;
use kelson_storage::store::StoreReader;
use kelson_storage::{cover, mutant};
use openraft::async_runtime::WatchReceiver;
use openraft::raft::Precondition;
use openraft::{ChangeMembers, EntryPayload};
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

use super::rules::{Role, Roster, quorum};
use super::{MemberChange, Request, Response};
use crate::error::ChangeError;
use crate::health::ElectionReason;
use crate::leader::read_index::LeaderReads;
use crate::leader::transfer::Transfer;
use crate::network::connection::PeerContext;
use crate::server_watch::ServerWatch;
use crate::state_machine::Raft;
use crate::type_config::{Membership, StoredMembership};

/// Pause before a change is validated again after openraft has refused its entry, as it does during a
/// leadership transfer.
const REFUSED_PAUSE: Duration = Duration::from_millis(10);

/// The disk and network time of the longest change, in appends. Removing the leader takes a transfer, an
/// election, the new leader's first entry and the change itself.
const APPENDS_PER_CHANGE_MAX: u32 = 6;

/// Most time that a change gets beyond the request timeout. One very long fsync must not keep a request open
/// for minutes.
const EXTRA_TIME_MAX: Duration = Duration::from_secs(60);

/// Returns the time that a change gets beyond the request timeout, if one append takes `append_time`.
fn extra_time(append_time: Duration) -> Duration {
    append_time.saturating_mul(APPENDS_PER_CHANGE_MAX).min(EXTRA_TIME_MAX)
}

/// Makes membership changes while this member leads.
pub(crate) struct MemberChanges {
    pub(crate) context: Arc<PeerContext>,
    pub(crate) raft: Raft,
    pub(crate) store: StoreReader,
    pub(crate) reads: Arc<LeaderReads>,
    pub(crate) transfer: Transfer,
    pub(crate) applied: watch::Receiver<(Option<LogPosition>, u64)>,
    pub(crate) election_timeout: Duration,
    pub(crate) request_timeout: Duration,
    /// Held from the validation of a change until it is applied.
    pub(crate) one_at_a_time: tokio::sync::Mutex<()>,
}

impl MemberChanges {
    /// Returns the time for a change: the request timeout, plus what the disks and links need for the longest
    /// change.
    pub(super) fn time_limit(&self) -> Duration {
        self.request_timeout + extra_time(self.context.health.longest_append_time())
    }

    /// Resolves once [`Self::time_limit`] has passed. The limit is read again then, because a disk may have
    /// become slow.
    pub(super) async fn out_of_time(&self) {
        let began = Instant::now();
        while began.elapsed() < self.time_limit() {
            tokio::time::sleep_until(began + self.time_limit()).await;
        }
    }

    /// Validates and makes a change, within [`Self::time_limit`].
    pub(crate) async fn execute(&self, request: &Request) -> Response {
        let response = tokio::select! {
            biased;
            response = self.change(request) => response,
            () = self.out_of_time() => Err(ChangeError::Timeout),
        };
        if matches!(request.change, MemberChange::Promote { .. }) {
            match &response {
                Ok(index) => self.context.metrics.promotions.add(index.is_some().into()),
                Err(error) => self.context.metrics.promotion_failed(reason(error)),
            }
        }
        response
    }

    async fn change(&self, request: &Request) -> Response {
        if !self.raft.is_leader() {
            return Ok(None);
        }
        let change = &request.change;
        if let MemberChange::Promote { id } = *change
            && Role::of(self.effective().membership(), id) == Some(Role::Learner)
            && !self.catches_up(id).await
        {
            return if self.raft.is_leader() { Err(ChangeError::LearnerNotReady) } else { Ok(None) };
        }
        let _turn = self.one_at_a_time.lock().await;
        loop {
            let Some(roster) = self.committed_roster().await else {
                return Ok(None);
            };
            let Some(next) = roster.next(request)? else {
                cover!("member_change_repeated");
                return Ok(Some(index_of(&roster.membership)));
            };
            // The origin has checked too, but another change may have come between.
            if request.strict {
                roster.check_strictly(change, &roster.connected)?;
                if roster.removes_running_voter(change) && !self.quorum_keeps_up(&next).await {
                    return if self.raft.is_leader() { Err(ChangeError::Unhealthy) } else { Ok(None) };
                }
            }
            if next.get_node(&self.context.id).is_none() {
                cover!("removed_leader_handed_over");
                self.transfer.hand_over(ElectionReason::Removal).await;
                return Ok(None);
            }
            if let Some(index) = self.append(&roster.membership, next).await {
                return Ok(Some(index));
            }
            tokio::time::sleep(REFUSED_PAUSE).await;
        }
    }

    /// Returns the roster once the effective membership is committed and applied, or `None` if a quorum does
    /// not confirm this member as the leader. Without that confirmation an entry could wait in the log, and
    /// take effect long after its request had failed.
    async fn committed_roster(&self) -> Option<Roster> {
        loop {
            let committed = self.reads.confirm().await?.map(|id| id.index());
            let mut applied = self.applied.clone();
            let caught_up = applied.wait_for(|(at, _)| at.map(|at| at.index) >= committed);
            caught_up.await.ok()?;
            let membership = self.effective();
            if Some(index_of(&membership)) <= committed {
                let contacts = self.context.directory.contacts();
                let connected = contacts.borrow().keys().copied().chain([self.context.id]).collect();
                return Some(Roster::new(membership, &self.store, connected));
            }
            let is_settled = || {
                let is_applied = Some(index_of(&self.effective())) <= self.store.applied().map(|at| at.index);
                is_applied || !self.raft.is_leader()
            };
            self.transfer.wait_for_followers(is_settled).await;
        }
    }

    /// Appends `next` unless the membership is no longer `current`, and returns its index once it is applied.
    /// `None` means that the entry was refused or its leader deposed; the caller validates again.
    ///
    /// # Panics
    /// If `next` differs by more than one voter. Two quorums would then not have to overlap (Raft thesis
    /// 4.1).
    async fn append(&self, current: &StoredMembership, next: Membership) -> Option<u64> {
        let before: BTreeSet<u64> = current.voter_ids().collect();
        let after: BTreeSet<u64> = next.voter_ids().collect();
        let moved = before.symmetric_difference(&after).count();
        assert!(moved <= 1, "a change moves {moved} voters: {before:x?} to {after:x?}");
        let unchanged = [Precondition::LastMembershipLogId { last_membership_log_id: *current.log_id() }];
        let updated = next.nodes().filter(|(id, node)| current.get_node(id).is_some_and(|old| old != *node));
        let updated: BTreeMap<_, _> = updated.map(|(id, node)| (*id, node.clone())).collect();
        let written = if updated.is_empty() {
            self.raft.append_membership(next, EntryPayload::Blank, unchanged).await
        } else {
            // `append_membership` refuses to change a node. With the same voters, this writes one entry too.
            self.raft.change_membership_if(ChangeMembers::SetNodes(updated), false, unchanged).await
        };
        let written =
            written.inspect_err(|error| tracing::debug!(%error, "membership entry was not committed"));
        written.ok().map(|response| response.log_id.index())
    }

    /// Whether learner `id` acknowledges this leader's present log, and responds to a new request, within an
    /// election timeout more than a commit takes anyway (Raft thesis 4.2.1). Its vote then delays none for
    /// longer than that.
    async fn catches_up(&self, id: u64) -> bool {
        // Mutant: a learner votes as soon as it is added.
        if mutant!("learner-votes-early") {
            return true;
        }
        let has_caught_up = self.probe();
        if has_caught_up(id).is_none() {
            return false;
        }
        self.transfer.tenure.request_heartbeat();
        let limit = self.election_timeout * 6 / 5 + self.context.health.append_time();
        let is_decided = || has_caught_up(id) != Some(false);
        let decided = timeout(limit, self.transfer.wait_for_followers(is_decided)).await;
        decided.is_ok() && has_caught_up(id) == Some(true)
    }

    /// Whether a quorum of the voters of `next` catches up, with two election timeouts to spare. A membership
    /// takes effect when it is appended, so one whose quorum needs a connected but stalled member would stop
    /// all writes, and could not be undone.
    async fn quorum_keeps_up(&self, next: &Membership) -> bool {
        let has_caught_up = self.probe();
        let keeps_up = |id: &u64| *id == self.context.id || has_caught_up(*id) == Some(true);
        let has_quorum = || next.voter_ids().filter(keeps_up).count() >= quorum(next.voter_ids().count());
        self.transfer.tenure.request_heartbeat();
        let limit = 2 * self.election_timeout + self.context.health.append_time();
        let is_decided = || has_quorum() || !self.raft.is_leader();
        let decided = timeout(limit, self.transfer.wait_for_followers(is_decided)).await;
        decided.is_ok() && self.raft.is_leader()
    }

    /// Returns a test of whether a member has acknowledged the log as it is at this call, and a request that
    /// was sent after it. The test returns `None` for a member that has acknowledged nothing to this leader.
    fn probe(&self) -> impl Fn(u64) -> Option<bool> + use<> {
        let data = self.raft.data_metrics();
        let target = data.borrow_watched().last_log;
        let (tenure, began) = (self.transfer.tenure.clone(), Instant::now());
        move |id| {
            let data = data.borrow_watched();
            let matched = (*data.replication.as_ref()?.get(&id)?)?;
            Some(Some(matched) >= target && tenure.has_accepted_since(id, began))
        }
    }

    /// Promotes each joining voter that has caught up while this member leads, until the node stops.
    pub(crate) async fn promote_joining_voters(self: Arc<Self>, mut server: ServerWatch) {
        loop {
            let membership = server.borrow_and_update().membership_config.clone();
            let joining = if self.raft.is_leader() {
                Role::JoiningVoter.members(membership.membership())
            } else {
                BTreeSet::new()
            };
            if joining.is_empty() {
                if server.changed().await.is_err() {
                    return;
                }
                continue;
            }
            for id in joining {
                if self.catches_up(id).await {
                    // A promotion that times out is attempted again, or commits by itself.
                    let _ = timeout(self.request_timeout, self.promote(id)).await;
                }
            }
            // Pause before checking again on a voter that has not caught up, or whose promotion has failed.
            tokio::time::sleep(self.election_timeout / 20).await;
        }
    }

    async fn promote(&self, id: u64) -> Option<()> {
        let _turn = self.one_at_a_time.lock().await;
        let roster = self.committed_roster().await?;
        self.append(&roster.membership, roster.with_vote_of(id)?).await?;
        cover!("joining_voter_promoted");
        self.context.metrics.promotions.add(1);
        Some(())
    }

    fn effective(&self) -> Arc<StoredMembership> {
        self.raft.server_metrics().borrow_watched().membership_config.clone()
    }
}

fn index_of(membership: &StoredMembership) -> u64 {
    membership.log_id().map_or(0, |id| id.index())
}

/// Returns the `Reason` label of a failed promotion. Source: the texts of etcd's internal errors.
fn reason(error: &ChangeError) -> &'static str {
    match error {
        ChangeError::LearnerNotReady => {
            "etcdserver: can only promote a learner member which is in sync with leader"
        }
        ChangeError::NotFound => "membership: ID not found",
        ChangeError::NotLearner => "membership: can only promote a learner member",
        ChangeError::NotEnoughStarted => {
            "etcdserver: re-configuration failed due to not enough started members"
        }
        ChangeError::FeatureLevel(_) => "etcdserver: not capable",
        _ => "etcdserver: request timed out",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_change_gets_more_time_on_slow_disks_up_to_a_limit() {
        assert_eq!(extra_time(Duration::from_secs(3)), Duration::from_secs(18));
        assert_eq!(extra_time(Duration::MAX), EXTRA_TIME_MAX);
    }
}
