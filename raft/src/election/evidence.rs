//! [`LeaderEvidence`]: what the peer connections show about the leader.
//!
//! The connection tasks record messages and the end of the heartbeat connection here. The election timer, the
//! vote lease and the leader tracker read them.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;

/// Time for which a follower refuses to vote after the leader's last message if the leader's heartbeat
/// connection has ended, in percent of the election timeout. It is short for a fast failover, but longer than
/// a heartbeat interval, which is at most 20%.
const LEASE_PERCENT: u32 = 25;

/// Time for which a follower refuses to vote after the leader's last message while the leader's connection is
/// open, in percent of the election timeout. It is below 100% because another follower may have missed the
/// last heartbeat, and so campaigns earlier; the lease must have expired by then.
pub(super) const CONNECTED_LEASE_PERCENT: u32 = 75;

/// The signs that the leader is alive or dead, shared by all peer connections.
#[derive(Default)]
pub(crate) struct LeaderEvidence {
    heard: Mutex<Option<Heard>>,
    /// The highest commit index that a leader has sent.
    leader_commit: AtomicU64,
    pub(super) connection_lost: Notify,
}

/// The last message from a leader.
#[derive(Clone, Copy)]
pub(super) struct Heard {
    pub(super) leader: u64,
    pub(super) at: Instant,
    /// Whether its heartbeat connection has ended since the last heartbeat.
    pub(super) is_lost: bool,
}

impl LeaderEvidence {
    /// Records an accepted heartbeat of `leader`.
    pub(crate) fn heartbeat_received(&self, leader: u64) {
        *self.heard.lock() = Some(Heard { leader, at: Instant::now(), is_lost: false });
    }

    /// Records an append from `leader`. Unlike a heartbeat, it does not clear `is_lost`, because a dead
    /// leader's last append can arrive after its heartbeat connection has closed.
    pub(crate) fn append_received(&self, leader: u64) {
        let mut heard = self.heard.lock();
        *heard = Some(Heard {
            leader,
            at: Instant::now(),
            is_lost: heard.is_some_and(|heard| heard.leader == leader && heard.is_lost),
        });
    }

    /// Records that a connection on which `peer` has sent heartbeats has ended, and wakes the election timer.
    pub(crate) fn connection_lost(&self, peer: u64) {
        if let Some(heard) = self.heard.lock().as_mut().filter(|heard| heard.leader == peer) {
            heard.is_lost = true;
            self.connection_lost.notify_one();
        }
    }

    /// Records the commit index in a leader's append.
    pub(crate) fn leader_committed(&self, index: u64) {
        self.leader_commit.fetch_max(index, Ordering::Relaxed);
    }

    /// Returns the highest commit index that a leader has sent, or 0. It may be far beyond this member's log.
    pub(crate) fn leader_commit(&self) -> u64 {
        self.leader_commit.load(Ordering::Relaxed)
    }

    /// Whether the last message from `leader` is so recent that this member must not vote for another.
    pub(crate) fn lease_holds(&self, leader: u64, election_timeout: Duration) -> bool {
        self.heard().is_some_and(|heard| {
            let percent = if heard.is_lost { LEASE_PERCENT } else { CONNECTED_LEASE_PERCENT };
            heard.leader == leader && heard.at.elapsed() < election_timeout * percent / 100
        })
    }

    /// Returns when the last message from a leader arrived, if that leader is `leader`.
    pub(crate) fn heard_from(&self, leader: u64) -> Option<Instant> {
        let heard = self.heard()?;
        (heard.leader == leader).then_some(heard.at)
    }

    /// Returns the last message from a leader.
    pub(super) fn heard(&self) -> Option<Heard> {
        *self.heard.lock()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ELECTION: Duration = Duration::from_secs(1);

    #[tokio::test(start_paused = true)]
    async fn the_end_of_the_leaders_heartbeat_connection_shortens_its_lease() {
        let evidence = LeaderEvidence::default();
        assert!(!evidence.lease_holds(1, ELECTION), "no leader was heard");
        evidence.heartbeat_received(1);
        tokio::time::advance(ELECTION / 2).await;
        evidence.connection_lost(2);
        assert!(evidence.lease_holds(1, ELECTION));
        evidence.connection_lost(1);
        assert!(!evidence.lease_holds(1, ELECTION));
        evidence.append_received(1);
        assert!(evidence.lease_holds(1, ELECTION), "a heartbeat may be in flight");
        tokio::time::advance(ELECTION / 2).await;
        assert!(!evidence.lease_holds(1, ELECTION), "the append was its last");
        evidence.heartbeat_received(1);
        tokio::time::advance(ELECTION / 2).await;
        assert!(evidence.lease_holds(1, ELECTION));
        tokio::time::advance(ELECTION * 3 / 10).await;
        assert!(!evidence.lease_holds(1, ELECTION));
    }
}
