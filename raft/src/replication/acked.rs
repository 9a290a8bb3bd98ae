//! [`Acknowledged`]: what each peer has acknowledged to this leader, to detect a peer whose log has
//! regressed.
//!
//! A peer can lose acknowledged entries if its directory is restored from a copy or its disk ignores an
//! fsync. Its acknowledgement may have been part of a quorum, so the entries must not simply be sent again.
//! openraft treats such a conflict as a broken invariant of its own: the leader panics if assertions are
//! enabled, and otherwise waits forever. Here it is an error of that peer alone, logged once, and replication
//! to the peer stalls. The peer stops by itself ([`crate::amnesia`]).

use std::collections::BTreeMap;
use std::io;

use kelson_storage::mutant;
use parking_lot::Mutex;

use crate::error::replacement_steps;
use crate::type_config::{LogId, Vote};

/// The highest log id that each peer has acknowledged to this leader.
#[derive(Default)]
pub(crate) struct Acknowledged {
    peers: Mutex<BTreeMap<u64, Peer>>,
}

struct Peer {
    /// The vote of the leader that received the acknowledgement.
    vote: Vote,
    matching: LogId,
    /// Whether a loss has been logged.
    is_logged: bool,
}

impl Acknowledged {
    /// Records that `peer` has acknowledged the entries up to `matching` to the leader of `vote`.
    pub(crate) fn accepted(&self, peer: u64, vote: &Vote, matching: LogId) {
        let mut peers = self.peers.lock();
        match peers.get_mut(&peer) {
            Some(known) if known.vote == *vote => {
                if known.matching.index < matching.index {
                    known.matching = matching;
                }
            }
            // A response can arrive after its leader's term has ended.
            Some(known) if known.vote > *vote => {}
            _ => {
                let known = Peer { vote: *vote, matching, is_logged: false };
                peers.insert(peer, known);
            }
        }
    }

    /// Returns the newest entry that `peer` has acknowledged to the leader of `vote`.
    pub(crate) fn matching(&self, peer: u64, vote: &Vote) -> Option<LogId> {
        let peers = self.peers.lock();
        peers.get(&peer).filter(|known| known.vote == *vote).map(|known| known.matching)
    }

    /// Forgets a removed member.
    pub(crate) fn forget(&self, peer: u64) {
        self.peers.lock().remove(&peer);
    }

    /// Checks a report that `peer` lacks the entry `conflict`. Returns an error if it had acknowledged that
    /// entry to the same leader.
    pub(crate) fn refused(&self, peer: u64, vote: &Vote, conflict: &LogId) -> io::Result<()> {
        let mut peers = self.peers.lock();
        let Some(known) = peers.get_mut(&peer) else {
            return Ok(());
        };
        // Mutant: the leader does not notice that a peer has lost acknowledged entries.
        if mutant!("lost-entries-unnoticed") {
            return Ok(());
        }
        if known.vote != *vote || known.matching.index < conflict.index {
            return Ok(());
        }
        if !known.is_logged {
            known.is_logged = true;
            kelson_storage::cover!("peer_accused");
            tracing::error!(
                remote_peer_id = format!("{peer:x}"),
                acknowledged_index = known.matching.index,
                missing_index = conflict.index,
                "the log of a remote peer went back: it has lost entries that it had acknowledged; start it on the \
                 data directory that it last ran on, or replace it: {}",
                replacement_steps(peer)
            );
        }
        Err(io::Error::new(io::ErrorKind::InvalidData, "the peer has lost entries that it had acknowledged"))
    }
}

#[cfg(test)]
mod tests {
    use kelson_storage::revision::LogPosition;

    use super::*;
    use crate::type_config::log_id;

    const PEER: u64 = 7;

    fn vote(term: u64) -> Vote {
        Vote::new_committed(term, 1)
    }

    fn at(index: u64) -> LogId {
        log_id(LogPosition { term: 1, index })
    }

    #[test]
    fn a_conflict_above_what_was_acknowledged_is_the_search_for_the_common_log() {
        let peers = Acknowledged::default();
        peers.refused(PEER, &vote(1), &at(5)).unwrap();
        peers.accepted(PEER, &vote(1), at(3));
        peers.refused(PEER, &vote(1), &at(4)).unwrap();
    }

    #[test]
    fn a_conflict_at_what_was_acknowledged_is_a_loss() {
        let peers = Acknowledged::default();
        peers.accepted(PEER, &vote(1), at(9));
        // A snapshot may be older than the entries that were acknowledged.
        peers.accepted(PEER, &vote(1), at(3));
        for index in [3, 9] {
            peers.refused(PEER, &vote(1), &at(index)).unwrap_err();
        }
        peers.refused(PEER + 1, &vote(1), &at(9)).unwrap();
    }

    #[test]
    fn acknowledgements_to_an_earlier_leader_do_not_count() {
        let peers = Acknowledged::default();
        peers.accepted(PEER, &vote(1), at(9));
        peers.refused(PEER, &vote(2), &at(9)).unwrap();
        assert_eq!(peers.matching(PEER, &vote(2)), None);
        peers.accepted(PEER, &vote(2), at(4));
        peers.accepted(PEER, &vote(1), at(10));
        assert_eq!(peers.matching(PEER, &vote(2)), Some(at(4)));
        peers.refused(PEER, &vote(2), &at(9)).unwrap();
        peers.refused(PEER, &vote(2), &at(4)).unwrap_err();
    }
}
