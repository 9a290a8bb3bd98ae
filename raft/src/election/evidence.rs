//! [`LeaderEvidence`]: what the peer connections show about the leader and about an election in progress.
//!
//! The connection tasks record messages, broken connections and refused votes here. The election timer, the
//! vote lease and the leader tracker read them.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;

use crate::type_config::{LogId, Vote};

/// Time for which a follower refuses to vote after the leader's last message if the leader's connection has
/// broken, in percent of the election timeout. It is short for a fast failover, but longer than a heartbeat
/// interval, which is at most 20%.
const LEASE_PERCENT: u32 = 30;

/// Time for which a follower refuses to vote after the leader's last message while the leader's connection is
/// open, in percent of the election timeout. It must expire before another follower campaigns, which may have
/// missed the last heartbeat.
const CONNECTED_LEASE_PERCENT: u32 = 75;

/// Returns the length of the lease of a leader whose connection has broken.
pub(super) fn lease(election_timeout: Duration) -> Duration {
    election_timeout * LEASE_PERCENT / 100
}

/// The signs that the leader is alive or dead, shared by all peer connections.
#[derive(Default)]
pub(crate) struct LeaderEvidence {
    seen: Mutex<Seen>,
    /// When the leader's last append or heartbeat arrived.
    appended: Mutex<Option<Instant>>,
    /// The highest commit index that a leader has sent.
    leader_commit: AtomicU64,
    pub(super) connection_lost: Notify,
    pub(super) in_a_taken_term: Notify,
    pub(super) refused: Notify,
}

/// The last message from a leader, and the connection that has broken since.
#[derive(Clone, Copy, Default)]
pub(super) struct Seen {
    pub(super) heard: Option<Instant>,
    pub(super) lost: Option<Lost>,
}

/// The end of a replication connection that a leader had opened.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Lost {
    pub(super) leader: u64,
    pub(super) at: Instant,
}

impl LeaderEvidence {
    /// Records that a message from the leader was accepted. The time is tracked here because openraft keeps
    /// reporting a leader that it no longer receives anything from.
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

    /// Records the commit index in a leader's append.
    pub(crate) fn leader_committed(&self, index: u64) {
        self.leader_commit.fetch_max(index, Ordering::Relaxed);
    }

    /// Returns the highest commit index that a leader has sent, or 0. It may be far beyond this member's log.
    pub(crate) fn leader_commit(&self) -> u64 {
        self.leader_commit.load(Ordering::Relaxed)
    }

    /// Whether the last append from `leader` is so recent that this member must not vote for another.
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

    /// Returns the time of the last message from a leader.
    pub(crate) fn heard(&self) -> Option<Instant> {
        self.seen.lock().heard
    }

    /// Records that a replication connection from `peer` has ended, and wakes the election timer.
    pub(crate) fn connection_lost(&self, peer: u64) {
        self.seen.lock().lost = Some(Lost {
            leader: peer,
            at: Instant::now(),
        });
        self.connection_lost.notify_one();
    }

    /// Reports that a peer refused this member its vote, so that the timer need not wait for the election's
    /// result.
    pub(crate) fn vote_refused(&self, refusal: &Refusal) {
        if refusal.is_of_a_taken_term() {
            self.in_a_taken_term.notify_one();
        } else {
            self.refused.notify_one();
        }
    }

    /// Returns a copy of the current evidence.
    pub(super) fn seen(&self) -> Seen {
        *self.seen.lock()
    }
}

/// A vote request that a peer refused.
pub(crate) struct Refusal {
    /// The candidate's last log id and member id.
    pub(crate) candidate: (Option<LogId>, u64),
    /// The refusing member's last log id and member id.
    pub(crate) refuser: (Option<LogId>, u64),
    /// The term of the request.
    pub(crate) term: u64,
    /// The vote that the refusing member had already cast.
    pub(crate) given: Vote,
}

impl Refusal {
    /// Whether the candidate was refused only because the term was taken, so that it would win the next one.
    ///
    /// openraft refuses a candidate with a shorter log without adopting its term. All members can therefore
    /// campaign in one term and vote for themselves, and the one that could win is refused. If two candidates
    /// with equal logs campaign simultaneously, both are refused; the one with the greater id retries, and
    /// the other waits for it.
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
