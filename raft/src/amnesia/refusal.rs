//! Stops this member when its data must not be used, with a message that tells the operator what to do.
//!
//! A *refusal* closes all further peer connections at once. The guard's task then saves the refusal in the
//! data directory, and raises the fault that ends the process. An *informant* is the peer whose records prove
//! the loss.

use kelson_storage::revision::LogPosition;

use super::AmnesiaGuard;
use super::records::Mark;
use crate::error::{lost_state, replacement_steps};

/// The part of the message for a directory that has data, but less than a peer has seen.
const OLD_COPY: &str = "this data directory is older than that run: it is an old copy, or lost writes after an fsync (to \
                        restore all members from copies, see docs/by-hand.md#restore-from-disk-snapshots)";
/// The part of the message for a directory whose cluster was bootstrapped empty, although a peer knows this
/// member from an earlier cluster.
const RECREATED: &str = "this data directory is older than that run, or was recreated: its cluster was bootstrapped empty (to \
    keep it nevertheless, stop that member, and start with --restored=TOKEN)";

impl AmnesiaGuard {
    /// Refuses all further connections and has [`Self::run`] stop this member, because `informant` has shown
    /// that it lost state. Returns the reason.
    pub(crate) fn stop(&self, informant: u64) -> String {
        if self.is_empty() {
            return self.stop_for_loss(informant, "this data directory was empty", Mark::Unusable);
        }
        // With `--self-heal`, startup renames an old copy and joins as a new member. For a restored directory
        // that would undo the restore, so it gets the mark that needs an operator.
        let mark = if self.is_restored() { Mark::Unusable } else { Mark::OldCopy };
        self.stop_for_loss(informant, OLD_COPY, mark)
    }

    /// Stops this member because its cluster was bootstrapped empty in place of an older cluster, to which
    /// `informant` belongs. Returns the reason.
    pub(super) fn stop_as_recreated(&self, informant: u64) -> String {
        self.stop_for_loss(informant, RECREATED, Mark::Unusable)
    }

    fn stop_for_loss(&self, informant: u64, finding: &str, mark: Mark) -> String {
        kelson_storage::cover!("lost_state_detected");
        self.refuse(mark, lost_state(self.parts.id, &format!("member {informant:x}"), finding))
    }

    /// Stops this member because `peer` has a quorum with another history. Returns the reason.
    ///
    /// If this member has a quorum too (`has_quorum`), its directory is not marked, because the operator may
    /// want to keep either of the two clusters.
    pub(super) fn stop_for_quorum(&self, peer: u64, has_quorum: bool) -> String {
        let mark = if has_quorum { Mark::None } else { Mark::Unusable };
        self.refuse(mark, format!(
            "member {peer:x} has another history, and a quorum: the others were restored or have lost writes, or this \
             member was restored while they ran. If this directory is a copy that was restored with theirs, start it \
             with their --restored token. Otherwise keep it if it holds writes that are needed; `kelson snapshot export` \
             reads it. To return to their cluster, {}. To continue from this data instead, stop the \
             others, and start this member {}",
            replacement_steps(self.parts.id),
            if has_quorum { "again" } else { "with --force-new-cluster" }
        ))
    }

    /// Stops this member because it has committed the entry at `committed`, and `peer` does not have that
    /// entry although it leads or has followed a later leader. Returns the reason.
    pub(crate) fn stop_ahead(&self, peer: u64, committed: LogPosition) -> String {
        self.refuse(Mark::Unusable, format!(
            "this member has committed the log up to {committed}, and member {peer:x} has another history: the \
             others were restored from older data, or have lost writes. Keep this data directory if it holds writes \
             that are needed; `kelson snapshot export` reads it. To return to the cluster, {}",
            replacement_steps(self.parts.id)
        ))
    }

    /// Records the refusal unless there is an earlier one, and returns whichever is in effect.
    fn refuse(&self, mark: Mark, refusal: String) -> String {
        let mut records = self.records.lock();
        if records.refusal.is_empty() {
            (records.refusal, records.mark) = (refusal, mark);
            records.version += 1;
            self.refused.notify_one();
        }
        records.refusal.clone()
    }
}
