//! [`Delivery`]: whether a leader's entries reach a quorum. It performs no I/O and reads no clock.
//!
//! Heartbeats are small, and can pass a network that loses every entry. So a leader is also judged by the result: while entries
//! wait for a peer, that peer must acknowledge more of them, or at least receive their bytes.

use std::collections::BTreeMap;

/// How far replication to one peer has come, at one tick.
#[derive(Clone, Copy, Default)]
pub(super) struct Progress {
    /// The index up to which the peer has acknowledged the log.
    pub(super) acknowledged: Option<u64>,
    /// Whether the leader has entries behind that index.
    pub(super) has_waiting_entries: bool,
    /// Whether bytes of entries are reaching the peer.
    pub(super) is_receiving: bool,
    /// Whether a snapshot is being sent to the peer. The sender cannot tell whether its bytes arrive.
    pub(super) awaits_snapshot: bool,
}

/// The peers' progress during one term. It counts heartbeat intervals instead of time, so that a pause of the leader's own process
/// does not count against its links.
pub(super) struct Delivery {
    /// Number of ticks without progress after which entries do not reach a peer.
    ticks_max: u64,
    /// By peer: its newest state, and the ticks since its last progress.
    peers: BTreeMap<u64, (Progress, u64)>,
}

impl Delivery {
    pub(super) fn new(ticks_max: u64) -> Self {
        Self {
            ticks_max,
            peers: BTreeMap::new(),
        }
    }

    /// Records one tick, with the progress of each other member.
    pub(super) fn tick(&mut self, peers: impl Iterator<Item = (u64, Progress)>) {
        let count = |(peer, now): (u64, Progress)| {
            let (before, ticks) = self.peers.get(&peer).copied().unwrap_or_default();
            // After a snapshot the peer needs time to acknowledge it, or to be sent the next one.
            let has_advanced =
                now.acknowledged > before.acknowledged || (before.awaits_snapshot && !now.awaits_snapshot);
            let is_stuck = now.has_waiting_entries && !now.is_receiving && !has_advanced;
            (peer, (now, if is_stuck { ticks + 1 } else { 0 }))
        };
        self.peers = peers.map(count).collect();
    }

    /// Whether the entries reach a quorum of `voters`, the leader included.
    pub(super) fn reaches_quorum(&self, voters: impl Iterator<Item = u64>) -> bool {
        // A snapshot is taken to arrive as long as any peer shows that this leader's entries do.
        let reaches_any = self.peers.values().any(|(_, ticks)| *ticks <= self.ticks_max);
        let is_reached = |voter: &u64| {
            self.peers.get(voter).is_none_or(|(progress, ticks)| {
                *ticks <= self.ticks_max || (progress.awaits_snapshot && reaches_any)
            })
        };
        let (reached, missed): (Vec<u64>, Vec<u64>) = voters.partition(is_reached);
        reached.len() > missed.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns whether leader 1 still reaches a quorum of three, after 20 ticks in which member 3 is dead.
    fn reaches_quorum(second: impl Fn(u64) -> (u64, bool, bool)) -> bool {
        let mut delivery = Delivery::new(8);
        for tick in 0..20 {
            let [second, dead] =
                [second(tick), (0, true, false)].map(|(index, has_waiting_entries, is_receiving)| Progress {
                    acknowledged: Some(index),
                    has_waiting_entries,
                    is_receiving,
                    awaits_snapshot: false,
                });
            delivery.tick([(2, second), (3, dead)].into_iter());
        }
        delivery.reaches_quorum(1..=3)
    }

    #[test]
    fn waiting_entries_need_acknowledgements_or_bytes_that_arrive() {
        assert!(!reaches_quorum(|_| (7, true, false)));
        assert!(reaches_quorum(|_| (7, false, false)), "nothing waits");
        assert!(reaches_quorum(|tick| (tick / 8, true, false)), "a slow disk");
        assert!(reaches_quorum(|tick| (7, true, tick > 5)), "a slow link");
        assert!(reaches_quorum(|tick| (7, tick >= 12, false)), "not for long");
        assert!(!reaches_quorum(|tick| (7, tick >= 11, false)));
    }

    #[test]
    fn a_snapshot_counts_only_while_another_peer_is_reached() {
        for (is_second_reached, expected) in [(true, true), (false, false)] {
            let mut delivery = Delivery::new(8);
            let progress = |peer| Progress {
                has_waiting_entries: peer != 2 || !is_second_reached,
                awaits_snapshot: peer == 3 || peer == 4,
                ..Progress::default()
            };
            (0..20).for_each(|_| delivery.tick((2..=5).map(|peer| (peer, progress(peer)))));
            assert_eq!(delivery.reaches_quorum(1..=5), expected);
        }
    }

    #[test]
    fn the_end_of_a_long_snapshot_restarts_the_wait() {
        let mut delivery = Delivery::new(8);
        for tick in 0..30 {
            let progress = |peer| Progress {
                has_waiting_entries: peer != 2,
                awaits_snapshot: peer == 3 && tick < 20,
                ..Progress::default()
            };
            delivery.tick((2..=5).map(|peer| (peer, progress(peer))));
            assert_eq!(delivery.reaches_quorum(1..=5), tick <= 28, "{tick}");
        }
    }
}
