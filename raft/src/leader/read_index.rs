//! [`LeaderReads`]: the leader's side of linearizable reads (Raft thesis 6.4).
//!
//! A leader may have been replaced without knowing it, so it must confirm its leadership before it hands out
//! its commit index. [`crate::forward`]'s `reads` module has an example of a whole read.
//!
//! Reads are grouped into numbered rounds. A round is confirmed when a quorum has shown this leader's vote in
//! response to a request that was sent after the round began. Two kinds of request count: a `VoteCheck` on a
//! follower's forwarding connection, which bypasses the follower's disk, and a heartbeat, which covers a
//! follower without that connection. Each request carries the number of the newest round at the time it was
//! sent, so a delayed response confirms only rounds that are older than its own request.
//!
//! openraft's own ReadIndex is not used, because it waits for the Raft core of two members, and so for their
//! disks. Bypassing the core also saves 25% of the CPU time of a single get.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use kelson_storage::cover;
use openraft::async_runtime::WatchReceiver;
use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot, watch};
use tokio::time::Instant;

use crate::state_machine::Raft;
use crate::type_config::{LogId, MembershipNow, Vote};
use crate::vote_state::VoteState;

/// Delay before a member that is not the leader refuses its open rounds. Refused reads are retried
/// immediately, so without a delay they would spin until the new leader is known.
const REFUSED_PAUSE: Duration = Duration::from_millis(5);

/// Receives the index that a round's reads must wait for. Dropping it refuses the round.
type Confirmed = oneshot::Sender<Option<LogId>>;

/// Confirms that this member was the leader when reads arrived.
pub(crate) struct LeaderReads {
    id: u64,
    vote_state: Arc<VoteState>,
    membership: MembershipNow,
    /// Time after which an unconfirmed round is refused.
    round_timeout: Duration,
    rounds: Mutex<Rounds>,
    /// Number of the newest round. Each forwarding connection sends a `VoteCheck` when it changes.
    newest: watch::Sender<u64>,
    /// Wakes [`Self::run`] for a round that it is not yet watching.
    opened: Notify,
}

#[derive(Default)]
struct Rounds {
    open: BTreeMap<u64, Round>,
    /// By peer: the newest round that it has responded to, and the vote that it had then.
    votes: BTreeMap<u64, (u64, Vote)>,
    /// Whether [`LeaderReads::run`] is sleeping until the deadline of an open round. A new round has a later
    /// deadline, so it need not wake the task.
    has_deadline: bool,
}

struct Round {
    deadline: Instant,
    confirmed: Confirmed,
}

impl LeaderReads {
    /// Creates the rounds of member `id`. A round that is not confirmed within `round_timeout` is refused.
    pub(crate) fn new(
        id: u64,
        vote_state: Arc<VoteState>,
        membership: MembershipNow,
        round_timeout: Duration,
    ) -> Self {
        Self {
            id,
            vote_state,
            membership,
            round_timeout,
            rounds: Mutex::default(),
            newest: watch::Sender::new(0),
            opened: Notify::new(),
        }
    }

    /// Opens a round for the reads that have arrived before this call.
    ///
    /// The future resolves with `None` if the leadership was not confirmed. Otherwise it has the read index,
    /// which is the entry that a member must have applied before it serves those reads. The index is optional
    /// like openraft's log ids, but is always present here, because a confirmed leader has committed an
    /// entry.
    pub(crate) fn confirm(&self) -> impl Future<Output = Option<Option<LogId>>> + Send + use<> {
        let (confirmed, wait) = oneshot::channel();
        let mut rounds = self.rounds.lock();
        let number = self.newest_round() + 1;
        let deadline = Instant::now() + self.round_timeout;
        let earlier = rounds.open.insert(number, Round { deadline, confirmed });
        // With a reused number, a response from before this call could confirm the round, and a read could be
        // stale.
        assert!(earlier.is_none(), "read round {number} was opened twice");
        self.newest.send_replace(number);
        // A single voter needs no response.
        self.settle(&mut rounds);
        // `run` needs no wake-up if it already sleeps until an earlier round's deadline. But it must refuse
        // the round, or watch for the first commit, if this member is not an established leader.
        if !rounds.open.is_empty() && (!rounds.has_deadline || self.vote_state.leads(self.id).is_none()) {
            self.opened.notify_one();
        }
        drop(rounds);
        async move { wait.await.ok() }
    }

    /// Returns the number of the newest round. A request that is sent after this call can confirm rounds up
    /// to it.
    pub(crate) fn newest_round(&self) -> u64 {
        *self.newest.borrow()
    }

    /// Returns the read index for reads that arrived at follower `peer` before it reported `vote`, or `None`
    /// if that report alone does not confirm this member's leadership.
    pub(crate) fn index_by_vote(&self, peer: u64, vote: Vote) -> Option<LogId> {
        let index = self.vote_state.confirmed_read_index(self.id, &[peer], vote, &(self.membership)());
        if index.is_some() {
            cover!("read_confirmed_by_word");
        }
        index
    }

    /// Returns a receiver of the newest round's number. A vote check for that round also covers all earlier
    /// ones.
    pub(crate) fn watch_rounds(&self) -> watch::Receiver<u64> {
        let mut newest = self.newest.subscribe();
        // The new connection has not yet sent a vote check for the rounds that are open.
        newest.mark_changed();
        newest
    }

    /// Records that `peer` had `vote` when it handled a request that was sent after round `number` began.
    pub(crate) fn record_vote(&self, peer: u64, number: u64, vote: Vote) {
        let mut rounds = self.rounds.lock();
        // Keep the response with the highest round number. A heartbeat response can arrive after the reply to
        // a later vote check.
        if rounds.votes.get(&peer).is_none_or(|(known, _)| *known <= number) {
            rounds.votes.insert(peer, (number, vote));
            self.settle(&mut rounds);
        }
    }

    /// Forgets the responses of a removed member.
    pub(crate) fn forget(&self, peer: u64) {
        self.rounds.lock().votes.remove(&peer);
    }

    /// Confirms the open rounds that a quorum has responded to, oldest first.
    fn settle(&self, rounds: &mut Rounds) {
        if rounds.open.is_empty() {
            return;
        }
        let Some(vote) = self.vote_state.leads(self.id) else {
            return;
        };
        let membership = (self.membership)();
        while let Some(round) = rounds.open.first_entry() {
            // A response counts only if its request was sent after the round began, and if it shows this
            // leader's vote.
            let votes = rounds.votes.iter();
            let agreeing = votes.filter(|(_, (number, other))| number >= round.key() && *other == vote);
            let peers: Vec<u64> = agreeing.map(|(peer, _)| *peer).collect();
            let Some(index) = self.vote_state.confirmed_read_index(self.id, &peers, vote, &membership) else {
                // Later rounds have no more responses than this one.
                return;
            };
            cover!("read_confirmed_by_votes");
            // The reads may have been cancelled.
            let _ = round.remove().confirmed.send(Some(index));
        }
    }

    /// Handles the rounds that no response settles, until the node stops: it confirms them when a new leader
    /// commits its first entry, and refuses them at their deadline or when this member is no longer the
    /// leader.
    pub(crate) async fn run(&self, raft: &Raft) {
        let mut commits = raft.data_metrics();
        let mut votes = self.vote_state.watch_vote();
        loop {
            drop(commits.borrow_and_update());
            votes.mark_unchanged();
            let deadline = self.expire(Instant::now());
            // Rounds are open, but this member is not the leader, so refuse them.
            if deadline.is_some() && self.vote_state.vote_for(self.id).is_none() {
                cover!("read_round_refused");
                tokio::time::sleep(REFUSED_PAUSE).await;
                self.rounds.lock().open.clear();
                continue;
            }
            // A new leader does not know the commit index until it has committed an entry of its own term.
            let awaits_commit = deadline.is_some() && self.vote_state.leads(self.id).is_none();
            tokio::select! {
                biased;
                () = self.opened.notified() => {}
                _ = votes.changed() => {}
                // An error means that the core has stopped, which raises a fault elsewhere.
                changed = commits.changed(), if awaits_commit => if changed.is_err() { return },
                () = tokio::time::sleep_until(deadline.unwrap_or_else(Instant::now)), if deadline.is_some() => {}
            }
        }
    }

    /// Confirms the rounds that can be confirmed, refuses those past their deadline, and returns the next
    /// deadline.
    fn expire(&self, now: Instant) -> Option<Instant> {
        let mut rounds = self.rounds.lock();
        self.settle(&mut rounds);
        rounds.open.retain(|_, round| round.deadline > now);
        let next = rounds.open.values().next().map(|round| round.deadline);
        rounds.has_deadline = next.is_some();
        next
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;
    use crate::type_config::{Membership, StoredMembership};

    const VOTE: Vote = Vote {
        leader_id: openraft::impls::leader_id_std::LeaderId { term: 7, voted_for: 1 },
        committed: true,
    };

    const TIMEOUT: Duration = Duration::from_secs(2);

    /// Those of member 1 of `1..=members`, which has committed index 40.
    fn reads(members: u64) -> (LeaderReads, Arc<VoteState>) {
        let vote_state = Arc::new(VoteState::new(None));
        vote_state.votes(VOTE);
        vote_state.commits(LogId::new_term_index(7, 40));
        let ids = (1..=members).collect();
        let membership = Arc::new(StoredMembership::new(None, Membership::new_with_defaults(vec![ids], [])));
        let reads = LeaderReads::new(1, vote_state.clone(), Arc::new(move || membership.clone()), TIMEOUT);
        (reads, vote_state)
    }

    #[tokio::test(start_paused = true)]
    async fn a_vote_speaks_for_the_reads_that_arrived_before_it_was_asked_for() {
        let (reads, vote_state) = reads(3);
        let mut watch_rounds = reads.watch_rounds();
        let mut early = std::pin::pin!(reads.confirm());
        let asked = *watch_rounds.borrow_and_update();
        vote_state.commits(LogId::new_term_index(7, 41));
        let mut late = std::pin::pin!(reads.confirm());
        assert!(watch_rounds.has_changed().unwrap(), "it is asked for again");
        reads.record_vote(2, asked, VOTE);
        let index = LogId::new_term_index(7, 41);
        assert_eq!(early.as_mut().now_or_never(), Some(Some(Some(index))));
        assert_eq!(late.as_mut().now_or_never(), None);
        // One answer is enough for all that it was asked for after.
        reads.record_vote(3, *watch_rounds.borrow_and_update(), VOTE);
        assert_eq!(late.as_mut().now_or_never(), Some(Some(Some(index))));
    }

    #[tokio::test(start_paused = true)]
    async fn a_delayed_response_confirms_no_later_round_and_hides_no_newer_response() {
        let (reads, _) = reads(5);
        let stale = reads.newest_round();
        let mut read = std::pin::pin!(reads.confirm());
        reads.record_vote(2, reads.newest_round(), VOTE);
        for peer in 2..=5 {
            reads.record_vote(peer, stale, VOTE);
        }
        assert_eq!(read.as_mut().now_or_never(), None);
        reads.record_vote(3, reads.newest_round(), VOTE);
        assert!(matches!(read.as_mut().now_or_never(), Some(Some(_))));
    }

    #[tokio::test(start_paused = true)]
    async fn a_single_voter_confirms_by_itself_once_it_has_committed_in_its_term() {
        let (reads, vote_state) = reads(1);
        let index = LogId::new_term_index(7, 40);
        assert_eq!(reads.confirm().now_or_never(), Some(Some(Some(index))));
        vote_state.votes(Vote::new_committed(8, 1));
        let mut read = std::pin::pin!(reads.confirm());
        assert_eq!(read.as_mut().now_or_never(), None);
        let index = LogId::new_term_index(8, 41);
        vote_state.commits(index);
        assert_eq!(reads.expire(Instant::now()), None);
        assert_eq!(read.as_mut().now_or_never(), Some(Some(Some(index))));
    }

    #[tokio::test(start_paused = true)]
    async fn a_round_without_responses_is_refused_at_its_deadline() {
        let (reads, _) = reads(3);
        let mut read = std::pin::pin!(reads.confirm());
        let deadline = Instant::now() + TIMEOUT;
        assert_eq!(reads.expire(deadline - TIMEOUT / 4), Some(deadline));
        assert_eq!(read.as_mut().now_or_never(), None);
        assert_eq!(reads.expire(deadline), None);
        assert_eq!(read.as_mut().now_or_never(), Some(None));
    }

    #[tokio::test(start_paused = true)]
    async fn a_quorum_of_five_is_two_followers_in_the_same_round() {
        let (reads, _) = reads(5);
        let watch_rounds = reads.watch_rounds();
        let mut first = std::pin::pin!(reads.confirm());
        let old = *watch_rounds.borrow();
        let mut second = std::pin::pin!(reads.confirm());
        reads.record_vote(2, old, VOTE);
        assert_eq!(first.as_mut().now_or_never(), None);
        reads.record_vote(3, *watch_rounds.borrow(), VOTE);
        assert!(first.as_mut().now_or_never().is_some());
        assert_eq!(second.as_mut().now_or_never(), None, "2 was not asked again");
        reads.record_vote(4, *watch_rounds.borrow(), VOTE);
        assert!(second.as_mut().now_or_never().is_some());
    }

    #[tokio::test(start_paused = true)]
    async fn a_follower_that_has_voted_for_another_confirms_nothing() {
        let (reads, vote_state) = reads(3);
        let watch_rounds = reads.watch_rounds();
        let mut read = std::pin::pin!(reads.confirm());
        let later = Vote::new_committed(8, 3);
        reads.record_vote(2, *watch_rounds.borrow(), later);
        assert_eq!(read.as_mut().now_or_never(), None);
        // This member has voted for another itself.
        vote_state.votes(later);
        reads.record_vote(3, *watch_rounds.borrow(), VOTE);
        assert_eq!(read.as_mut().now_or_never(), None);
        reads.record_vote(2, *watch_rounds.borrow(), later);
        assert_eq!(read.as_mut().now_or_never(), None);
    }
}
