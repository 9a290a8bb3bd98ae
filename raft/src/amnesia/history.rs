//! The *history id*: a random number in the replicated state that identifies a cluster's lineage.
//!
//! After a restore, the same log position can hold different entries on the restored members and on a member
//! that was left out. Raft cannot detect that. So the leader of a restored cluster sets a new id, and members
//! with different ids exchange no Raft messages. This file decides which id is valid, when a leader sets one,
//! and when two members differ.

use kelson_proto::peer;
use kelson_storage::command::Command;
use kelson_storage::history_id::HistoryId;

use super::AmnesiaGuard;
use super::restore::is_restored_between;
use super::verdict::HistoryReport;

impl AmnesiaGuard {
    /// Returns the applied history id, or `None` if the cluster was restored from copies after that id was
    /// set. A copy still holds the id of the history that it was taken from, until a leader replaces it.
    fn history_id(&self) -> Option<HistoryId> {
        let term = (self.parts.progress)().term;
        (self.parts.store.history_id()).filter(|id| !is_restored_between(id.term(), term))
    }

    /// Returns the report of this member's history for a peer. The caller fills in the fields that depend on
    /// the membership.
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
            // A cluster that was started with `--force-new-cluster` keeps its id, but no longer counts as
            // bootstrapped empty.
            Some(applied) if applied.began_empty() != report.began_empty => report.id,
            _ => return None,
        };
        Some(Command::SetHistoryId {
            id,
            replaces: applied.map_or(0, HistoryId::id),
            began_empty: report.began_empty,
        })
    }

    /// Whether the sender of `report` may have committed other entries than this member at the same log
    /// positions. `theirs` is `None` for a release that has no history id.
    ///
    /// Different ids are not enough, because the id also changes in a running cluster: at a downgrade, or
    /// when one member has lost its records. A member that was down at that time has the old id. It is
    /// recognized because one side has a sighting of the other, whereas a restored member starts without any
    /// records.
    pub(super) fn differs_from(
        &self,
        peer: u64,
        theirs: Option<HistoryReport>,
        report: Option<&peer::IncarnationReport>,
    ) -> bool {
        let own = self.history_report().id;
        // An id of 0 means that the member has none yet, which proves no difference.
        if own == 0 || theirs.is_some_and(|theirs| theirs.id == 0 || theirs.id == own) {
            return false;
        }
        !report.is_some_and(|report| self.has_met(peer, report))
    }

    /// Whether this member or `peer`, the sender of `report`, has a sighting of an incarnation that the other
    /// still lists.
    fn has_met(&self, peer: u64, report: &peer::IncarnationReport) -> bool {
        let is_among = |seen: &peer::Sighting, incarnations: &[peer::Incarnation]| {
            incarnations
                .iter()
                .any(|incarnation| incarnation.nonce == seen.nonce)
        };
        let peer_has_seen_this_member = (report.sightings.iter())
            .any(|seen| seen.member == self.parts.id && is_among(seen, &self.incarnations));
        peer_has_seen_this_member
            || (self.records.lock().sightings.of(peer)).is_some_and(|seen| is_among(seen, &report.own))
    }

    /// Whether to believe `peer` when it says that this member was removed. A peer of another history may
    /// have removed the same member id, so it is believed only if it has a quorum. A peer with a quorum must
    /// be believed, because after `--force-new-cluster` both the old and the new cluster would otherwise
    /// serve clients.
    pub(crate) fn believes_removal(&self, peer: u64, theirs: Option<HistoryReport>) -> bool {
        let is_in_doubt = theirs.is_some() && self.is_restored() || self.differs_from(peer, theirs, None);
        !is_in_doubt || theirs.is_some_and(|theirs| theirs.has_quorum)
    }
}
