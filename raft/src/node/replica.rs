//! What the server needs to know about read replicas: whether this member is one, and how far a member is
//! behind.
//!
//! To Raft a replica is an ordinary learner. Only the server treats it differently, by serving all requests
//! on it.

use super::Node;
use crate::type_config::voters_of;

impl Node {
    /// Whether this member runs with `--replica`. It may be a voter, because it was promoted or forced.
    pub fn has_replica_flag(&self) -> bool {
        self.inner.changes.config.has_replica_flag
    }

    /// Whether this member runs with `--replica` and does not vote.
    pub fn is_replica(&self) -> bool {
        let directory = &self.inner.peers.directory;
        self.has_replica_flag() && voters_of(&directory.members()).all(|voter| voter != self.id())
    }

    /// Returns the number of log entries that `member` has yet to apply, as far as this member knows. It is
    /// `None` for a peer that has sent no report since this member started.
    pub fn lag_entries(&self, member: u64) -> Option<u64> {
        let newest = self.inner.peers.directory.statuses.applied_anywhere();
        if member == self.id() {
            let status = self.status();
            return Some(newest.max(status.committed) - status.applied);
        }
        let peer = self.peer_status(member)?;
        // A member that is down falls further behind with each entry.
        Some(match self.is_connected_to(member) {
            true => peer.lag,
            false => newest.saturating_sub(peer.applied),
        })
    }
}
