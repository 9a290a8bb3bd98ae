//! The restore of a whole cluster from copies of its data directories.
//!
//! The operator declares it by deleting `member/incarnations` on every member. The copies can be of different
//! moments, so the members that start first continue the history from an earlier point than a later one has
//! reached. Three rules keep the two histories apart:
//!
//! * A restored member moves to a term that no copy has used ([`term_after`]). Equal log positions then still mean
//!   equal logs, and no copy can win an election against an entry that was written after the restore.
//! * It takes no part in Raft until it is admitted, like an empty member, and it does not campaign while a voter
//!   with a newer log is connected.
//! * A member whose committed entries a leader lacks stops (`vote_state.rs`), and its state is no reason for another
//!   to stop (`node/consistency.rs`).

use kelson_storage::revision::LogPosition;

/// The candidate in the vote with which a restored member enters its new term. No member has this id.
pub(crate) const NO_CANDIDATE: u64 = 0;

/// The least number of terms that a restore skips. It is more than the elections between two copies of a cluster.
const TERMS_SKIPPED_MIN: u64 = 1 << 20;

/// Returns the term for a member that is restored from a copy of term `term`.
///
/// `unix_micros`, the wall clock, makes a second restore from the same copies continue above the terms of the
/// first. A single restore does not depend on it.
pub(crate) fn term_after(term: u64, unix_micros: u64) -> u64 {
    term.saturating_add(TERMS_SKIPPED_MIN).max(unix_micros)
}

/// Whether a restore lies between the positions `earlier` and `later`.
pub(crate) fn lies_between(earlier: LogPosition, later: LogPosition) -> bool {
    is_restored_between(earlier.term, later.term)
}

/// Whether a cluster was restored between its term `earlier` and its term `later`.
pub fn is_restored_between(earlier: u64, later: u64) -> bool {
    later.saturating_sub(earlier) >= TERMS_SKIPPED_MIN
}
