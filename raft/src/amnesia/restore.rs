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
//!
//! Before all that, a voter raises its revision (`node/recovery/raise.rs`), which moves its state to a log
//! position of its own ([`raised_position`]).
//!
//! Every kind of recovery also moves to a term above those that clients have seen ([`term_after_recovery`]).
//!
//! A data directory acts on each `--restored` token only once, so a restart with the flag is harmless. If a
//! quorum is running that was not restored with the token, as in a rolling update, the member only records
//! the token. At feature level 1 no term is skipped, because a restore cannot be told from an upgrade.
//!
//! # Example: a forgotten member
//!
//! An operator puts disk snapshots back on members 1 and 2, and starts them with `--restored=today`. Member 3
//! is forgotten, and keeps running on its newer data.
//!
//! 1. The token is new to both directories, so they discard their sightings. The newer copy would otherwise
//!    refuse the older one.
//! 2. Both skip to an unused term. Every entry that they write is now newer than any entry of member 3.
//! 3. The sightings of member 3 contradict them. But member 3 has no quorum, so they close the connection and
//!    keep running.
//! 4. They elect a leader, which sets a new history id. Member 3 now meets a quorum of another history that
//!    lists it, and exits. Its data stays intact.
//! 5. The archive ends at a boundary that the restored members have never passed, so they begin a new
//!    timeline, and leave the old one as it is.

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

/// The number of elections that the surviving data may have missed, not counting other recoveries. It is far
/// below [`TERMS_SKIPPED_MIN`], so it does not look like a restore.
const TERMS_MISSED_MAX: u64 = 1_000;

/// The terms that a recovery allows for each revision. A revision from the clock then gains more terms in a
/// third of a second than a restore skips, and the term of a 14-digit revision is still exact as a double.
const TERMS_PER_REVISION: u64 = 64;

/// The highest term that a recovery takes from its input. It leaves room to count on within an `i64`.
const RECOVERED_TERM_MAX: u64 = 1 << 62;

/// Returns a term above all that clients have seen, for a recovery from data of term `term`.
///
/// Clients such as Patroni take a member for stale if its term is below one that they have seen under the
/// same cluster id. The surviving data knows nothing of the term of an earlier recovery. So the term follows
/// `revision`, the one at which the cluster continues: each recovery has a higher one than the last, and its
/// members agree on it. Their own clocks would set their terms so far apart that it looked like another
/// restore.
pub(crate) fn term_after_recovery(term: u64, revision: Option<u64>) -> u64 {
    let by_revision = revision.unwrap_or(0).saturating_mul(TERMS_PER_REVISION);
    term.saturating_add(TERMS_MISSED_MAX).max(by_revision.min(RECOVERED_TERM_MAX))
}

/// Returns the term at which the log of a restored snapshot starts, given the `term` in that snapshot.
pub fn term_of_snapshot(term: u64) -> u64 {
    term.clamp(1, RECOVERED_TERM_MAX)
}

/// Whether a restore lies between the positions `earlier` and `later`.
pub(crate) fn lies_between(earlier: LogPosition, later: LogPosition) -> bool {
    is_restored_between(earlier.term, later.term)
}

/// Whether a cluster was restored between its term `earlier` and its term `later`.
pub fn is_restored_between(earlier: u64, later: u64) -> bool {
    later.saturating_sub(earlier) >= TERMS_SKIPPED_MIN
}

/// The minimum number of terms between the end of a copy and its raised state; the maximum is twice as many.
/// It exceeds the number of elections between two copies, and stays far below [`TERMS_SKIPPED_MIN`], so that
/// no raised copy wins an election against an entry that was written after a restore.
const TERMS_RAISED_MIN: u64 = 1 << 17;

/// Returns the log position of a copy that ends at `end`, once its revision is raised to `revision`.
///
/// Equal copies that were raised alike get the same position, and have the same state. Copies of different
/// ages keep their order, and the older one needs a snapshot. A copy that was raised to another revision, or
/// not at all, is in another term, so Raft does not take its state for the same.
pub(crate) fn raised_position(end: LogPosition, revision: u64) -> LogPosition {
    // A prime, so that revisions that differ by a round number get different terms.
    const SPREAD: u64 = TERMS_RAISED_MIN - 1;
    LogPosition { term: end.term.saturating_add(TERMS_RAISED_MIN + revision % SPREAD), index: end.index + 1 }
}

/// Whether `position` is a [`raised_position`] of a copy that ends at `end`.
pub(crate) fn is_raised_from(end: LogPosition, position: LogPosition) -> bool {
    let skipped = position.term.saturating_sub(end.term);
    position.index == end.index + 1 && (TERMS_RAISED_MIN..2 * TERMS_RAISED_MIN).contains(&skipped)
}

/// Whether a restore or a raise has parted two states at one log index, which are of the terms `one` and
/// `other`. Their hashes then differ without any fault.
pub(crate) fn are_parted(one: u64, other: u64) -> bool {
    // The copy that was raised can be some elections older than the other state.
    one.abs_diff(other) >= TERMS_RAISED_MIN / 2
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_recovery_has_a_higher_term_than_one_a_second_earlier_whatever_data_survives() {
        let (earlier, later) = (3_200_000_000_000, 3_200_000_100_000);
        let raised = raised_position(LogPosition { term: 7, index: 40 }, earlier);
        let seen = term_after(term_after_recovery(raised.term, Some(earlier)), TERMS_SKIPPED_MIN / 2 - 1);
        assert!(term_after_recovery(1, Some(later)) > seen);
        assert!(term_after_recovery(seen, Some(2)) > seen);
        assert!(!is_restored_between(7, term_after_recovery(7, None)));
        let highest = term_after_recovery(term_of_snapshot(u64::MAX), Some(u64::MAX));
        assert!(i64::try_from(term_after(highest, u64::MAX)).is_ok());
    }

    #[test]
    fn raised_copies_keep_their_order_and_lose_to_every_entry_after_a_restore() {
        let at = |term, index| LogPosition { term, index };
        let copies = [at(3, 40), at(3, 41), at(5, 39)];
        for revision in [2, 131_070, 3_200_000_000_000] {
            let raised = copies.map(|end| raised_position(end, revision));
            assert!(raised.is_sorted_by(|older, newer| older < newer));
            assert!(raised[2].term < term_after(copies[0].term, 0));
            for (end, position) in copies.into_iter().zip(raised) {
                assert!(is_raised_from(end, position) && !is_raised_from(end, end));
                assert!(!is_raised_from(end, at(term_after(end.term, 0), position.index)));
                assert!(are_parted(position.term, copies[2].term));
                assert_ne!(position, raised_position(end, revision + 100_000));
            }
        }
    }
}
