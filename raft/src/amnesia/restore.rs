//! The restore of a whole cluster from copies of its data directories.
//!
//! The operator declares such a restore with `--restored`, which deletes `member/incarnations` on every
//! member. The copies can have been taken at different times, so the members that start first may continue
//! from an older log position than that of a member that starts later. Four rules keep the two histories
//! apart:
//!
//! * A restored member moves to a term that no copy has used ([`term_after`]). Equal log positions then still
//!   mean equal logs, and no copy can win an election against an entry that was written after the restore.
//! * It takes no part in Raft until a quorum has admitted it, like a member that starts empty. It does not
//!   campaign while a voter with a newer log is connected.
//! * A member stops if its leader does not have an entry that it has committed (`vote_state.rs`). Its
//!   differing state does not make any other member stop (`node/consistency.rs`).
//! * The leader of the restored cluster sets a new history id (`history.rs`), which separates two restores
//!   from the same copies.

use kelson_storage::revision::LogPosition;

/// The candidate in the vote with which a restored member enters its new term. No member has this id.
pub(crate) const NO_CANDIDATE: u64 = 0;

/// The minimum number of terms that a restore skips. It exceeds the number of elections that can happen
/// between two copies of a cluster, so a jump of this size identifies a restore.
const TERMS_SKIPPED_MIN: u64 = 1 << 20;

/// Returns the term for a member that is restored from a copy of term `term`.
///
/// `random` makes it unlikely that two restores from the same copies use the same terms before they have
/// history ids. It adds less than half of the skip, so the terms of members restored together stay too close
/// for [`is_restored_between`] to mistake their difference for another restore.
pub(crate) fn term_after(term: u64, random: u64) -> u64 {
    term.saturating_add(TERMS_SKIPPED_MIN + random % (TERMS_SKIPPED_MIN / 2))
}

/// Whether a restore lies between the positions `earlier` and `later`.
pub(crate) fn lies_between(earlier: LogPosition, later: LogPosition) -> bool {
    is_restored_between(earlier.term, later.term)
}

/// Whether a cluster was restored between its term `earlier` and its term `later`.
pub fn is_restored_between(earlier: u64, later: u64) -> bool {
    later.saturating_sub(earlier) >= TERMS_SKIPPED_MIN
}
