//! Evidence about the leader.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;

use crate::type_config::{LogId, Vote};

/// Time for which a follower refuses to vote after the leader's last message if the leader's connection has broken, in
/// percent of the election timeout. It is short for a fast failover, but longer than a heartbeat interval, which is at
/// most 20%.
const LEASE_PERCENT: u32 = 30;

/// Time for which a follower refuses to vote after the leader's last message while the leader's connection is open, in
/// percent of the election timeout. It must expire before another follower campaigns, which may have missed the last
/// heartbeat.
const CONNECTED_LEASE_PERCENT: u32 = 75;

/// For how long a leader's lease keeps this member from voting for others.
pub(super) fn lease(election_timeout: Duration) -> Duration {
    election_timeout * LEASE_PERCENT / 100
}

/// What this member hears of its leader. Shared by the connections it comes in on.
#[derive(Default)]
pub(crate) struct LeaderEvidence {
    seen: Mutex<Seen>,
    /// When the leader's last append or heartbeat arrived.
    appended: Mutex<Option<Instant>>,
    pub(super) connection_lost: Notify,
    pub(super) in_a_taken_term: Notify,
    pub(super) refused: Notify,
}

#[derive(Clone, Copy, Default)]
pub(super) struct Seen {
    pub(super) heard: Option<Instant>,
    pub(super) lost: Option<Lost>,
}

/// A replication connection that its leader made and that has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Lost {
    pub(super) leader: u64,
    pub(super) at: Instant,
}

impl LeaderEvidence {
    /// A message of the leader was accepted just now. Our own clock, because openraft keeps a leader it cannot hear.
    pub(crate) fn heard_now(&self) {
        let mut seen = self.seen.lock();
        seen.heard = Some(Instant::now());
        seen.lost = None;
    }

    /// Records an append or heartbeat of the current leader, which renews its lease.
    pub(crate) fn append_received(&self) {
        self.heard_now();
        *self.appended.lock() = Some(Instant::now());
    }

    /// Whether `leader` was heard so recently that this member must not vote for another.
    pub(crate) fn lease_holds(&self, leader: u64, election_timeout: Duration) -> bool {
        let is_lost = self.seen().lost.is_some_and(|lost| lost.leader == leader);
        let percent = if is_lost {
            LEASE_PERCENT
        } else {
            CONNECTED_LEASE_PERCENT
        };
        let appended = *self.appended.lock();
        appended.is_some_and(|at| at.elapsed() < election_timeout * percent / 100)
    }

    /// When a leader was last heard.
    pub(crate) fn heard(&self) -> Option<Instant> {
        self.seen.lock().heard
    }

    /// A replication connection from `peer` has ended.
    pub(crate) fn connection_lost(&self, peer: u64) {
        self.seen.lock().lost = Some(Lost {
            leader: peer,
            at: Instant::now(),
        });
        self.connection_lost.notify_one();
    }

    /// Reports that a peer refused this member its vote, so that the timer need not wait for the election's result.
    pub(crate) fn vote_refused(&self, refusal: &Refusal) {
        if refusal.is_of_a_taken_term() {
            self.in_a_taken_term.notify_one();
        } else {
            self.refused.notify_one();
        }
    }

    pub(super) fn seen(&self) -> Seen {
        *self.seen.lock()
    }
}

/// A vote that was asked for and not given.
pub(crate) struct Refusal {
    /// Who asked, and the last entry of its log.
    pub(crate) candidate: (Option<LogId>, u64),
    /// Who refused, and the last entry of its log.
    pub(crate) refuser: (Option<LogId>, u64),
    /// The term that the vote was asked for.
    pub(crate) term: u64,
    /// The vote that the refuser had given already.
    pub(crate) given: Vote,
}

impl Refusal {
    /// Whether the candidate came too late and no more than that, so that it would be elected in the next term.
    ///
    /// openraft refuses candidates that know less and keeps its term: so they all stand in one term, each votes for itself,
    /// and the one that could win asks in vain. Two that know the same and stood at once have both asked in vain; of them
    /// the one with the greater id goes on, and the other waits for it.
    pub(crate) fn is_of_a_taken_term(&self) -> bool {
        let given = &self.given.leader_id;
        let (last, refuser) = &self.refuser;
        let is_tie = *last == self.candidate.0 && given.voted_for == *refuser;
        given.term == self.term && (*last < self.candidate.0 || is_tie && *refuser < self.candidate.1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ELECTION: Duration = Duration::from_secs(1);

    #[tokio::test(start_paused = true)]
    async fn a_broken_connection_of_the_leader_shortens_its_lease() {
        let evidence = LeaderEvidence::default();
        assert!(!evidence.lease_holds(1, ELECTION), "no leader was heard");
        evidence.append_received();
        tokio::time::advance(ELECTION / 2).await;
        evidence.connection_lost(2);
        assert!(evidence.lease_holds(1, ELECTION));
        evidence.connection_lost(1);
        assert!(!evidence.lease_holds(1, ELECTION));
        evidence.append_received();
        evidence.connection_lost(1);
        assert!(evidence.lease_holds(1, ELECTION), "a heartbeat may be in flight");
        evidence.append_received();
        tokio::time::advance(ELECTION * 8 / 10).await;
        assert!(!evidence.lease_holds(1, ELECTION));
    }
}
