//! The *history id*: a random number in the replicated state that identifies a cluster's lineage.
//!
//! After a restore, the same log position can hold different entries on the restored members and on a member
//! that was left out. Raft cannot detect that. So the leader of a restored cluster sets a new id, and members
//! with different ids exchange no Raft messages. This file decides which id is valid, when a leader sets one,
//! and when two members differ.

use kelson_proto::peer::{self, HistoryReport};
use kelson_storage::command::Command;
use kelson_storage::history_id::HistoryId;

use super::AmnesiaGuard;
use super::restore::is_restored_between;

impl AmnesiaGuard {
    /// Returns the applied history id, or `None` if the cluster was restored from copies after that id was
    /// set. A copy still holds the id of the history that it was taken from, until a leader replaces it.
    fn history_id(&self) -> Option<HistoryId> {
        let term = (self.parts.progress)().term;
        (self.parts.store.history_id()).filter(|id| !is_restored_between(id.term(), term))
    }

    /// Returns the report of this member's history for a peer. The caller fills in `has_quorum` and
    /// `lists_receiver`, which depend on the membership.
    pub(crate) fn history_report(&self) -> HistoryReport {
        let id = self.history_id();
        HistoryReport {
            id: id.map_or(0, HistoryId::id),
            began_empty: !self.parts.is_forced && id.map_or(self.is_bootstrapping, HistoryId::began_empty),
            ..HistoryReport::default()
        }
    }

    /// Whether this member's data was restored or imported from etcd, and its cluster has no history id yet.
    pub(super) fn is_restored(&self) -> bool {
        let term = (self.parts.progress)().term;
        let is_behind_restore =
            || (self.parts.store.applied_term()).is_some_and(|at| is_restored_between(at, term));
        self.history_id().is_none()
            && (self.parts.restored.is_some() || self.is_imported || is_behind_restore())
    }

    /// Returns the command that a leader must propose to set or correct the history id, or `None` if the id
    /// is right. The command needs feature level 4.
    pub(crate) fn wanted_history_id(&self) -> Option<Command> {
        let (report, applied) = (self.history_report(), self.parts.store.history_id());
        let id = match applied {
            // The cluster has no id yet, or has the id of the history that it was restored from.
            _ if report.id == 0 => self.parts.executor.random().max(1),
            // A cluster that was started with `--force-new-cluster` keeps its id, but `began_empty` must be
            // cleared. That flag marks a cluster that was bootstrapped without data, and whose members stop
            // if a peer shows that it has replaced an older cluster by accident (see `verdict.rs`). A forced
            // cluster is deliberate, and must keep running.
            Some(applied) if applied.began_empty() != report.began_empty => report.id,
            _ => return None,
        };
        Some(Command::SetHistoryId {
            id,
            replaces: applied.map_or(0, HistoryId::id),
            began_empty: report.began_empty,
        })
    }

    /// Whether `peer` may have committed different entries than this member at the same log positions.
    /// `theirs` is the peer's history report. `report` has the
    /// peer's incarnations and sightings.
    ///
    /// Different ids do not prove that, because the id can also change while the log stays the same. A
    /// downgrade below feature level 4 clears the id, and the next upgrade sets a new one. The loss of one
    /// member's incarnations file is treated as a restore, and also leads to a new id. A member that was down
    /// during such a change still has the old id.
    ///
    /// So the two members count as having the same history if either has a sighting of the other (see
    /// [`Self::has_met`]). That is not the case after a real restore, because a restored member discards its
    /// earlier incarnations and its sightings.
    pub(super) fn differs_from(
        &self,
        peer: u64,
        theirs: HistoryReport,
        report: Option<&peer::IncarnationReport>,
    ) -> bool {
        let own = self.history_report().id;
        // An id of 0 means that the member has none yet, which proves no difference.
        if own == 0 || theirs.id == 0 || theirs.id == own {
            return false;
        }
        !report.is_some_and(|report| self.has_met(peer, report))
    }

    /// Whether this member and `peer`, the sender of `report`, know each other: one of them has a sighting of
    /// the other, and the sighted incarnation is still in the other's list of its own incarnations.
    fn has_met(&self, peer: u64, report: &peer::IncarnationReport) -> bool {
        let is_among = |seen: &peer::Sighting, incarnations: &[peer::Incarnation]| {
            incarnations.iter().any(|incarnation| incarnation.nonce == seen.nonce)
        };
        let peer_has_seen_this_member = (report.sightings.iter())
            .any(|seen| seen.member == self.parts.id && is_among(seen, &self.incarnations));
        peer_has_seen_this_member
            || (self.records.lock().sightings.of(peer)).is_some_and(|seen| is_among(seen, &report.own))
    }

    /// Whether to believe `peer` when it says that this member was removed.
    ///
    /// The claim is doubtful if the peer may belong to another history, because that history may have removed
    /// a different member with the same id. That is possible if the history ids differ, or if this member was
    /// restored and has no id to compare yet.
    ///
    /// A doubtful claim is believed only if the peer has a quorum, which means that its cluster can serve
    /// clients. If that cluster has removed this member with `--force-new-cluster`, ignoring the claim could
    /// leave both the old and the new cluster serving.
    pub(crate) fn believes_removal(&self, peer: u64, theirs: HistoryReport) -> bool {
        let is_in_doubt = self.is_restored() || self.differs_from(peer, theirs, None);
        !is_in_doubt || theirs.has_quorum
    }
}
