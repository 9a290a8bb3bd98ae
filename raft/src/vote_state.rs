//! [`VoteState`]: this member's current vote and commit index, readable without a request to openraft's core.
//!
//! A *vote* is a term and the member voted for in it. openraft calls a vote *committed* once a quorum has
//! granted it, so a committed vote names the leader of its term.
//!
//! openraft's core has the vote and the commit index too. But on a busy member a request to the core waits
//! behind all other work, and a linearizable read would need such requests on two members. Everything that
//! the core sends out passes through this crate, and is recorded here first: a vote before it is saved, a
//! commit before it reaches peers or apply, and a membership before it enters the log.

use std::collections::BTreeSet;

use kelson_storage::mutant;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::type_config::{LogId, StoredMembership, Vote, position};

/// This member's vote, commit index and newest membership index. They are never older than what any peer or
/// client has seen.
pub(crate) struct VoteState {
    known: Mutex<Known>,
    saving: watch::Sender<VoteSave>,
}

/// This member's newest vote and the state of its fsync.
#[derive(Clone, Copy, Debug)]
pub(crate) struct VoteSave {
    pub(crate) vote: Option<Vote>,
    /// Whether the fsync is in progress. openraft's core does nothing else until it completes.
    pub(crate) in_progress: bool,
    /// When the fsync completed; `None` while it is in progress, and for a vote that was recovered at
    /// startup.
    pub(crate) saved_at: Option<Instant>,
}

#[derive(Clone, Copy, Debug)]
struct Known {
    /// The newest vote. It is recorded here before its fsync, and granted only afterwards.
    vote: Option<Vote>,
    /// Whether this process cast the vote. A member that led before a restart must not confirm reads with
    /// that vote: it may have announced commits that it did not save, so its commit index can be too low.
    is_of_this_incarnation: bool,
    committed: Option<LogId>,
    /// The index of the newest membership entry that was appended since startup; `None` if that entry has
    /// been truncated or replaced by a snapshot.
    membership: Option<u64>,
    /// The highest read index that was returned so far.
    read_index: u64,
}

impl VoteState {
    /// Creates the state at startup, with the vote recovered from the WAL.
    pub(crate) fn new(vote: Option<Vote>) -> Self {
        let known =
            Known { vote, is_of_this_incarnation: false, committed: None, membership: None, read_index: 0 };
        Self {
            known: Mutex::new(known),
            saving: watch::Sender::new(VoteSave { vote, in_progress: false, saved_at: None }),
        }
    }

    /// Records `vote` before it is saved.
    ///
    /// # Panics
    /// If it does not advance the vote, on which the confirmation of reads relies.
    pub(crate) fn votes(&self, vote: Vote) {
        let mut known = self.known.lock();
        // After a restart, openraft saves a former leader's vote again as uncommitted, which compares as
        // lower. The term and the candidate stay the same, so that is not a step back.
        let advances =
            |old: Vote| old <= vote || !known.is_of_this_incarnation && old.leader_id == vote.leader_id;
        assert!(known.vote.is_none_or(advances), "the vote went back to {vote}: {known:?}");
        known.vote = Some(vote);
        known.is_of_this_incarnation = true;
        drop(known);
        self.saving.send_replace(VoteSave { vote: Some(vote), in_progress: true, saved_at: None });
    }

    /// Records that the newest vote is durable.
    pub(crate) fn vote_saved(&self) {
        self.saving.send_modify(|save| {
            save.in_progress = false;
            save.saved_at = Some(Instant::now());
        });
    }

    /// Returns a receiver that wakes when the fsync of a vote begins and when it completes.
    pub(crate) fn watch_vote(&self) -> watch::Receiver<VoteSave> {
        self.saving.subscribe()
    }

    /// Returns the newest vote and the state of its fsync.
    pub(crate) fn newest(&self) -> VoteSave {
        *self.saving.borrow()
    }

    /// Checks that this member may follow the leader of `vote`. If its own vote rules that out, it returns
    /// its own vote as the error.
    pub(crate) fn admits(&self, vote: &Vote) -> Result<(), Vote> {
        match self.known.lock().vote {
            Some(own) if !own.le(vote) => Err(own),
            _ => Ok(()),
        }
    }

    /// Returns the newest entry that is known to be committed.
    pub(crate) fn committed(&self) -> Option<LogId> {
        self.known.lock().committed
    }

    /// Returns the vote of the leader that this member (`id`) follows; `None` if it knows no leader or is the
    /// leader itself.
    pub(crate) fn followed(&self, id: u64) -> Option<Vote> {
        let vote = self.known.lock().vote?;
        (vote.committed && vote.leader_id.voted_for != id).then_some(vote)
    }

    /// Records that the entries up to `upto` are committed. Call it before a peer or apply learns that.
    pub(crate) fn commits(&self, upto: LogId) {
        let mut known = self.known.lock();
        known.committed = known.committed.max(Some(upto));
    }

    /// Checks `ids`, which are from the log of the leader of `vote`, against this member's newest committed
    /// entry. Returns that entry if `ids` prove that the leader does not have it. Raft rules that out, unless
    /// the other members were restored from older data.
    pub(crate) fn contradicted_commit(
        &self,
        vote: &Vote,
        ids: impl IntoIterator<Item = LogId>,
    ) -> Option<LogId> {
        let known = *self.known.lock();
        // A leader of an earlier term need not have the entry, and its requests are refused anyway.
        if known.vote.is_some_and(|own| own.leader_id.term > vote.leader_id.term) {
            return None;
        }
        let committed = known.committed?;
        let own = position(&committed);
        // Within one log, terms never decrease as the index grows. Two entries that violate that order cannot
        // be in the same log.
        let contradicts = |id: LogId| {
            let other = position(&id);
            other.index <= own.index && other.term > own.term
                || other.index >= own.index && other.term < own.term
        };
        ids.into_iter().any(contradicts).then_some(committed)
    }

    /// Records a membership before it enters the log at `index`.
    pub(crate) fn has_membership_at(&self, index: u64) {
        self.known.lock().membership = Some(index);
    }

    /// Records that the log keeps only the entries up to index `last`.
    pub(crate) fn truncates_after(&self, last: Option<u64>) {
        if self.forget_membership_if(|index| Some(index) > last) {
            kelson_storage::cover!("membership_truncated");
        }
    }

    /// Records that a snapshot has replaced the log up to index `last`. A membership there is either the
    /// snapshot's or was never committed, and openraft discards it without a truncation.
    pub(crate) fn replaces_up_to(&self, last: u64) {
        self.forget_membership_if(|index| index <= last);
    }

    /// Forgets the newest membership if its index `has_left` the log, and returns whether it did.
    fn forget_membership_if(&self, has_left: impl FnOnce(u64) -> bool) -> bool {
        // Mutant: a membership that has left the log still counts.
        if mutant!("lost-membership-counts") {
            return false;
        }
        self.known.lock().membership.take_if(|index| has_left(*index)).is_some()
    }

    /// Returns this member's vote if it is a committed vote for `leader`.
    pub(crate) fn vote_for(&self, leader: u64) -> Option<Vote> {
        let vote = self.known.lock().vote?;
        (vote.committed && vote.leader_id.voted_for == leader).then_some(vote)
    }

    /// Returns the vote by which this member (`id`) leads, once it has committed an entry of its own term and
    /// so knows every earlier commit. Returns `None` otherwise.
    pub(crate) fn leads(&self, id: u64) -> Option<Vote> {
        let known = *self.known.lock();
        known.leadership(id).map(|(vote, _)| vote)
    }

    /// Returns the read index for reads that arrived before `peers` reported `reported_vote`, or `None` if
    /// those reports do not prove that this member (`id`) was the leader at that time.
    ///
    /// Votes only move forward. If `peers` and this member form a quorum and all hold the same vote, no later
    /// leader had been elected when the reads arrived. This member's commit index therefore covers every
    /// write acknowledged before them.
    ///
    /// # Panics
    /// If the index is below one that it has returned, which would let a read go back in time.
    pub(crate) fn confirmed_read_index(
        &self,
        id: u64,
        peers: &[u64],
        reported_vote: Vote,
        membership: &StoredMembership,
    ) -> Option<LogId> {
        let mut known = self.known.lock();
        // Mutant: a read is confirmed whichever leader the peers follow.
        if mutant!("read-without-quorum") {
            return known.committed;
        }
        let (vote, committed) = known.leadership(id)?;
        // The caller's `membership` can lag behind the log. A quorum of an outdated membership proves
        // nothing, because the newer one may already have elected another leader.
        let is_newest = membership.log_id().as_ref().map(|at| at.index) >= known.membership;
        let is_quorum = |voters: &BTreeSet<u64>| {
            // Mutant: the responses of learners count.
            if mutant!("replicas-confirm-reads") {
                return (peers.len() + 1) * 2 > voters.len();
            }
            let agreed = voters.iter().filter(|voter| **voter == id || peers.contains(voter));
            agreed.count() * 2 > voters.len()
        };
        let configs = membership.membership().get_joint_config();
        if reported_vote != vote || !is_newest || !configs.iter().all(is_quorum) {
            return None;
        }
        assert!(committed.index() >= known.read_index, "the read index fell: {known:?}");
        known.read_index = committed.index();
        Some(committed)
    }
}

impl Known {
    /// Returns the vote by which member `id` leads and its newest committed entry, if it may confirm reads.
    fn leadership(&self, id: u64) -> Option<(Vote, LogId)> {
        let (vote, committed) = (self.vote?, self.committed?);
        let leads = self.is_of_this_incarnation && vote.committed && vote.leader_id.voted_for == id;
        // Mutant: a new leader serves reads before it has committed an entry of its own term.
        if mutant!("read-before-first-commit") {
            return leads.then_some((vote, committed));
        }
        // A new leader's commit index can be behind that of its predecessor until it has committed an entry
        // of its own term.
        let knows_all = committed.committed_leader_id().term == vote.leader_id.term;
        (leads && knows_all).then_some((vote, committed))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::type_config::Membership;

    const LEADER: u64 = 1;
    const PEER: u64 = 2;

    fn members(configs: &[&[u64]]) -> StoredMembership {
        let configs = configs.iter().map(|ids| ids.iter().copied().collect()).collect();
        StoredMembership::new(Some(LogId::new_term_index(1, 0)), Membership::new_with_defaults(configs, []))
    }

    /// Leads by `vote` and has committed up to index 40 of `term`.
    fn vote_state(vote: Vote, term: u64) -> VoteState {
        let vote_state = VoteState::new(None);
        vote_state.has_membership_at(0);
        vote_state.votes(vote);
        vote_state.commits(LogId::new_term_index(term, 40));
        vote_state
    }

    #[test]
    fn votes_count_only_for_a_leader_that_they_make_a_quorum_with() {
        let vote = Vote::new_committed(7, LEADER);
        let leader = vote_state(vote, 7);
        let three = members(&[&[1, 2, 3]]);
        let index = Some(LogId::new_term_index(7, 40));
        assert_eq!(leader.confirmed_read_index(LEADER, &[PEER], vote, &three), index);
        // The peer is of another mind, or only about to be.
        for other in [
            Vote::new_committed(6, LEADER),
            Vote::new_committed(8, LEADER),
            Vote::new_committed(7, 3),
            Vote::new(7, LEADER),
        ] {
            assert_eq!(leader.confirmed_read_index(LEADER, &[PEER], other, &three), None, "{other}");
        }
        // Who is no voter, or is the leader itself, adds nothing to it.
        for other in [LEADER, 4] {
            assert_eq!(leader.confirmed_read_index(LEADER, &[other], vote, &three), None);
        }
        let five = members(&[&[1, 2, 3, 4, 5]]);
        assert_eq!(leader.confirmed_read_index(LEADER, &[PEER], vote, &five), None);
        assert_eq!(leader.confirmed_read_index(LEADER, &[PEER, 5], vote, &five), index);
        for configs in [members(&[&[1, 2, 3], &[1, 4, 5]]), members(&[&[2, 3, 4]])] {
            assert_eq!(leader.confirmed_read_index(LEADER, &[PEER], vote, &configs), None);
        }
        // The membership that is in effect is newer than the one that is known.
        leader.has_membership_at(41);
        assert_eq!(leader.confirmed_read_index(LEADER, &[PEER], vote, &three), None);
        leader.truncates_after(Some(41));
        assert_eq!(leader.confirmed_read_index(LEADER, &[PEER], vote, &three), None);
        leader.replaces_up_to(40);
        assert_eq!(leader.confirmed_read_index(LEADER, &[PEER], vote, &three), None);
        leader.replaces_up_to(41);
        assert_eq!(leader.confirmed_read_index(LEADER, &[PEER], vote, &three), index);
        leader.has_membership_at(41);
        leader.truncates_after(Some(40));
        assert_eq!(leader.confirmed_read_index(LEADER, &[PEER], vote, &three), index);
    }

    #[test]
    fn only_a_leader_of_this_life_that_knows_all_commits_answers() {
        let vote = Vote::new_committed(7, LEADER);
        let three = members(&[&[1, 2, 3]]);
        let answer = |vote_state: &VoteState| vote_state.confirmed_read_index(LEADER, &[PEER], vote, &three);
        assert!(vote_state(vote, 7).leads(LEADER).is_some());
        for (why, vote_state) in [
            ("a candidate", vote_state(Vote::new(7, LEADER), 7)),
            ("a follower", vote_state(Vote::new_committed(7, 3), 7)),
            ("a new leader that has committed nothing yet", vote_state(vote, 6)),
        ] {
            assert_eq!(answer(&vote_state), None, "{why}");
            assert_eq!(vote_state.leads(LEADER), None, "{why}");
        }
        // It led before it was started again. What it told of commits then is not known any more.
        let again = VoteState::new(Some(vote));
        again.commits(LogId::new_term_index(7, 30));
        assert_eq!(answer(&again), None);
    }

    #[test]
    fn a_leader_that_lacks_a_committed_entry_is_noticed() {
        let follower = vote_state(Vote::new_committed(7, LEADER), 5);
        for (leaders_term, term, index, expected) in [
            (7, 5, 40, false),
            (7, 3, 39, false),
            (7, 5, 41, false),
            (9, 9, 41, false),
            (9, 9, 40, true),
            (9, 9, 12, true),
            (9, 4, 40, true),
            (9, 4, 99, true),
            (6, 6, 12, false),
        ] {
            let (vote, id) = (Vote::new_committed(leaders_term, LEADER), LogId::new_term_index(term, index));
            assert_eq!(follower.contradicted_commit(&vote, [id]).is_some(), expected, "{vote} {id}");
        }
    }

    #[test]
    fn a_follower_has_the_vote_that_it_had_before_it_was_started_again() {
        let vote = Vote::new_committed(7, LEADER);
        let follower = VoteState::new(Some(vote));
        assert_eq!(follower.vote_for(LEADER), Some(vote));
        assert_eq!(follower.vote_for(3), None);
        follower.votes(Vote::new(8, 3));
        assert_eq!(follower.vote_for(LEADER), None);
        assert_eq!(follower.vote_for(3), None, "nobody leads in term 8 yet");
    }

    #[test]
    #[should_panic(expected = "the vote went back")]
    fn a_term_has_one_vote() {
        let state = VoteState::new(Some(Vote::new(8, 3)));
        state.votes(Vote::new(8, 2));
    }

    #[test]
    #[should_panic(expected = "the read index fell")]
    fn a_read_index_does_not_fall() {
        let alone = crate::type_config::Membership::new_with_defaults(vec![[1].into()], []);
        let alone = StoredMembership::new(None, alone);
        let state = VoteState::new(None);
        for (term, index) in [(7, 50), (8, 49)] {
            let vote = Vote::new_committed(term, 1);
            state.votes(vote);
            state.commits(crate::type_config::log_id(kelson_storage::revision::LogPosition { term, index }));
            assert!(state.confirmed_read_index(1, &[], vote, &alone).is_some());
        }
    }
}
