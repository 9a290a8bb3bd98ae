//! [`Followers`]: whether a leader's heartbeats and entries reach each follower. It performs no I/O and reads
//! no clock.
//!
//! Heartbeats are small, and can pass a network that loses every entry. So a link is also judged by the
//! result: while entries wait for a follower, that follower must acknowledge more of them, or at least
//! receive their bytes.
//!
//! The evidence lasts for one term. It is counted in heartbeat intervals, called ticks, so that a pause of
//! the leader's own process does not count against its followers.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::election::tenure::Contact;

/// Time without an accepted heartbeat after which a follower is silent, in election timeouts.
const SILENT_TIMEOUTS: u32 = 2;

/// Time without progress after which the entries for a follower count as lost, in election timeouts (of at
/// least one second each). A connection needs up to five of them to show that it is slow and not stuck.
const STUCK_TIMEOUTS: u32 = 7;

/// How far replication to one follower has come, at one tick.
#[derive(Clone, Copy, Default)]
pub(super) struct Progress {
    /// The index up to which the follower has acknowledged the log.
    pub(super) acknowledged: Option<u64>,
    /// Whether the leader has entries after that index, and a working disk to read them from.
    pub(super) has_waiting_entries: bool,
    /// Whether bytes of entries or of a snapshot are reaching the follower.
    pub(super) is_receiving: bool,
    /// Whether the link has so little bandwidth that an append takes seconds.
    pub(super) is_narrow: bool,
}

/// The counters for one follower. They start at zero, as if it had just responded, because the leader has
/// just been elected.
#[derive(Clone, Copy, Default)]
struct Follower {
    acknowledged: Option<u64>,
    /// Ticks since it last accepted a heartbeat.
    unanswered: u64,
    /// Ticks since it last accepted a heartbeat while the leader also had a connection for entries to it.
    disconnected: u64,
    /// Ticks in a row in which it accepted heartbeats, and its entries made no progress.
    stuck: u64,
    is_narrow: bool,
}

/// The evidence about all followers during one term.
pub(super) struct Followers {
    election_ticks: u64,
    silent_ticks: u64,
    stuck_ticks: u64,
    peers: BTreeMap<u64, Follower>,
}

impl Followers {
    /// Begins a term in which a tick takes `interval`.
    pub(super) fn new(interval: Duration, election_timeout: Duration) -> Self {
        let ticks = |time: Duration| time.div_duration_f64(interval).ceil() as u64;
        Self {
            election_ticks: ticks(election_timeout),
            silent_ticks: ticks(SILENT_TIMEOUTS * election_timeout),
            stuck_ticks: ticks(STUCK_TIMEOUTS * election_timeout.max(Duration::from_secs(1))),
            peers: BTreeMap::new(),
        }
    }

    /// Records that `peer` has accepted a heartbeat. `can_lead` says that the leader also has a connection
    /// for entries to it.
    pub(super) fn accepted(&mut self, peer: u64, can_lead: bool) {
        let follower = self.peers.entry(peer).or_default();
        follower.unanswered = 0;
        if can_lead {
            follower.disconnected = 0;
        }
    }

    /// Records one tick, with the progress of each other member.
    pub(super) fn tick(&mut self, peers: impl Iterator<Item = (u64, Progress)>) {
        let count = |(peer, now): (u64, Progress)| {
            let before = self.peers.get(&peer).copied().unwrap_or_default();
            // Count waiting entries only while heartbeats get through. Otherwise the link is simply down, and
            // the wait says nothing about large packets or bandwidth.
            let is_waiting = now.has_waiting_entries
                && now.acknowledged <= before.acknowledged
                && before.unanswered < self.election_ticks;
            let follower = Follower {
                acknowledged: now.acknowledged,
                unanswered: before.unanswered + 1,
                disconnected: before.disconnected + 1,
                stuck: if is_waiting && !now.is_receiving { before.stuck + 1 } else { 0 },
                is_narrow: now.is_narrow || (before.is_narrow && is_waiting),
            };
            (peer, follower)
        };
        self.peers = peers.map(count).collect();
    }

    /// Returns what reaches each follower.
    pub(super) fn contacts(&self) -> BTreeMap<u64, Contact> {
        let contact = |follower: &Follower| {
            if follower.disconnected > self.silent_ticks {
                Contact::Silent
            } else if follower.stuck > self.stuck_ticks {
                Contact::HeartbeatsOnly
            } else {
                Contact::Working
            }
        };
        self.peers.iter().map(|(peer, follower)| (*peer, contact(follower))).collect()
    }

    /// Returns the followers whose links have held back an append for seconds, and have not delivered one
    /// promptly since.
    pub(super) fn narrow_links(&self) -> Vec<u64> {
        let narrow = self.peers.iter().filter(|(_, follower)| follower.is_narrow);
        narrow.map(|(peer, _)| *peer).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the contact after a history with one letter for each second.
    ///
    /// * `.`: nothing waits. `w`: entries wait. `r`: their bytes arrive. `a`: one is acknowledged.
    /// * `x`: entries wait, and heartbeats fail. `c`: heartbeats pass, but there is no connection for
    ///   entries.
    fn after(history: &str) -> Contact {
        let mut followers = Followers::new(Duration::from_millis(100), Duration::from_secs(1));
        let mut index = 0;
        for letter in history.chars().flat_map(|letter| [letter; 10]) {
            if letter != 'x' {
                followers.accepted(2, letter != 'c');
            }
            index += u64::from(letter == 'a');
            let progress = Progress {
                acknowledged: Some(index),
                has_waiting_entries: letter != '.',
                is_receiving: letter == 'r',
                is_narrow: false,
            };
            followers.tick([(2, progress)].into_iter());
        }
        followers.contacts()[&2]
    }

    #[test]
    fn evidence_ends_with_any_success_and_does_not_grow_while_heartbeats_fail() {
        for (history, expected) in [
            ("xx", Contact::Working),
            (".xx", Contact::Silent),
            (".cc", Contact::Silent),
            (".xxxxxxxxxw", Contact::Working),
            (".wwwwwww", Contact::Working),
            (".wwwwwwww", Contact::HeartbeatsOnly),
            (".wwwcwwwc", Contact::HeartbeatsOnly),
            (".wwwwwwwwa", Contact::Working),
            (".wwwwwawwwww", Contact::Working),
            (".wwwwwrwwwww", Contact::Working),
            (".wwwwwxwwwww", Contact::Working),
        ] {
            assert_eq!(after(history), expected, "{history}");
        }
    }
}
