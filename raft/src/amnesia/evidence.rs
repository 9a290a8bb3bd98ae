//! The rules by which a member's incarnations are checked against a peer's sighting of them. No I/O.
//!
//! An *incarnation* is one run of a member's process, and a *sighting* is a peer's record of the newest
//! incarnation that it knows, with the progress that it saw. An intact data directory still lists the sighted
//! incarnation, and its next run started with at least that progress. [The parent module](super) has an
//! example.

use std::collections::BTreeMap;

use kelson_proto::peer;
use kelson_storage::revision::LogPosition;

use super::restore;

/// Number of its own incarnations that a member remembers. An older sighting is checked by its progress
/// alone.
pub(super) const INCARNATIONS_MAX: usize = 64;

/// Number of members of which sightings are kept. It bounds the file and the reports.
pub(super) const SIGHTINGS_MAX: usize = crate::config::MEMBERS_MAX;

/// The progress of a member that has never voted or accepted an entry from a leader.
pub(super) const NO_PROGRESS: LogPosition = LogPosition { term: 0, index: 0 };

/// Decodes a progress field, where absent means [`NO_PROGRESS`].
pub(super) fn progress_of(message: Option<peer::LogId>) -> LogPosition {
    message.map_or(NO_PROGRESS, |id| LogPosition { term: id.term, index: id.index })
}

/// Encodes a progress field.
pub(super) fn progress_message(progress: LogPosition) -> Option<peer::LogId> {
    Some(peer::LogId { term: progress.term, index: progress.index })
}

/// Whether `sighting` proves that the data directory with these `incarnations` (oldest first) has lost state.
pub(super) fn contradicts(incarnations: &[peer::Incarnation], sighting: &peer::Sighting) -> bool {
    let earlier = incarnations.iter().take_while(|own| own.number < sighting.number);
    let from_sighting = &incarnations[earlier.count()..];
    let next = match from_sighting {
        // The peer has seen a later run than any that this directory knows.
        [] => return true,
        [same, later @ ..] if same.number == sighting.number => {
            // Another process has had this number, so the directory is a copy from before that process.
            if same.nonce != sighting.nonce {
                return true;
            }
            later.first()
        }
        // The directory has earlier and later runs, but not the sighted one. An intact directory has such a
        // gap only for a run of release 0.1.0, and peers never record a sighting of those.
        _ if from_sighting.len() < incarnations.len() => return true,
        // The sighting is older than all incarnations that the member remembers.
        [oldest, ..] => Some(oldest),
    };
    // The incarnation after the sighted one must have started with all the progress that the peer has seen.
    next.is_some_and(|next| progress_of(next.start) < progress_of(sighting.progress))
}

/// Whether `sighting` is of the running incarnation, and shows more progress than its current `progress`.
/// Progress never decreases, so the process was reverted together with its memory, as in the snapshot of a
/// virtual machine.
///
/// Only the member itself can check that: a peer may receive its reports out of order.
pub(super) fn shows_revert(
    incarnations: &[peer::Incarnation],
    progress: LogPosition,
    sighting: &peer::Sighting,
) -> bool {
    let is_running = |own: &peer::Incarnation| (own.number, own.nonce) == (sighting.number, sighting.nonce);
    incarnations.last().is_some_and(is_running) && progress < progress_of(sighting.progress)
}

/// Whether `sighting` is obsolete, because the sender of `report` has been restored since, and a quorum has
/// admitted it. The operator chose to lose the state that the sighting shows.
pub(super) fn is_void(sighting: &peer::Sighting, report: &peer::IncarnationReport) -> bool {
    report.admitted && restore::lies_between(progress_of(sighting.progress), progress_of(report.progress))
}

/// Returns the highest log position that the sender of `report` is known to have reached. Progress with index
/// 0 stands for a vote rather than an entry, and is ignored.
pub(super) fn log_of(report: &peer::IncarnationReport) -> LogPosition {
    let starts = report.own.iter().map(|own| own.start);
    let positions = starts.chain([report.progress, report.raised]).map(progress_of);
    positions.filter(|at| at.index > 0).max().unwrap_or(NO_PROGRESS)
}

/// What [`Sightings::merge`] changed.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Merged {
    Nothing,
    Progress,
    Incarnation,
}

/// The newest sighting of each other member.
#[derive(Default)]
pub(super) struct Sightings {
    by_member: BTreeMap<u64, peer::Sighting>,
}

impl Sightings {
    /// Returns the newest sighting of `member`.
    pub(super) fn of(&self, member: u64) -> Option<&peer::Sighting> {
        self.by_member.get(&member)
    }

    /// Returns all sightings, ordered by member id.
    pub(super) fn to_vec(&self) -> Vec<peer::Sighting> {
        self.by_member.values().copied().collect()
    }

    /// Drops the sighting of `member`, and returns whether there was one.
    pub(super) fn forget(&mut self, member: u64) -> bool {
        self.by_member.remove(&member).is_some()
    }

    /// Stores `sighting` if it is newer than the known sighting of that member. If the two have equal numbers
    /// and different nonces, the known one stays. A restore can lower the incarnation number, so across a
    /// restore the higher term wins.
    pub(super) fn merge(&mut self, sighting: peer::Sighting) -> Merged {
        let is_restored = |earlier: &peer::Sighting, later: &peer::Sighting| {
            restore::lies_between(progress_of(earlier.progress), progress_of(later.progress))
        };
        let merged = match self.by_member.get(&sighting.member) {
            None if self.by_member.len() >= SIGHTINGS_MAX => return Merged::Nothing,
            None => Merged::Incarnation,
            Some(known) if is_restored(&sighting, known) => return Merged::Nothing,
            Some(known) if known.number < sighting.number || is_restored(known, &sighting) => {
                Merged::Incarnation
            }
            Some(known)
                if (known.number, known.nonce) == (sighting.number, sighting.nonce)
                    && progress_of(known.progress) < progress_of(sighting.progress) =>
            {
                Merged::Progress
            }
            Some(_) => return Merged::Nothing,
        };
        self.by_member.insert(sighting.member, sighting);
        merged
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn progress(index: u64) -> Option<peer::LogId> {
        progress_message(LogPosition { term: 1, index })
    }

    /// Builds incarnations from `(number, nonce, index at startup)`.
    fn incarnations(runs: &[(u64, u64, u64)]) -> Vec<peer::Incarnation> {
        let run = |&(number, nonce, index)| peer::Incarnation { number, nonce, start: progress(index) };
        runs.iter().map(run).collect()
    }

    fn seen(number: u64, nonce: u64, index: u64) -> peer::Sighting {
        peer::Sighting { member: 7, number, nonce, progress: progress(index) }
    }

    #[test]
    fn an_intact_directory_fits_every_sighting_of_it() {
        let own = incarnations(&[(3, 33, 10), (4, 44, 20), (7, 77, 30)]);
        for sighting in [seen(1, 11, 10), seen(3, 33, 20), seen(4, 44, 25), seen(7, 77, 999)] {
            assert!(!contradicts(&own, &sighting), "{sighting:?}");
        }
    }

    #[test]
    fn a_directory_that_lost_state_is_contradicted() {
        let sighting = seen(4, 44, 25);
        for (why, own) in [
            ("wiped", incarnations(&[(1, 91, 0)])),
            ("wiped and restarted often", incarnations(&[(70, 91, 0)])),
            ("copied before run 4", incarnations(&[(3, 33, 10), (4, 94, 25)])),
            ("the same, restarted", incarnations(&[(3, 33, 10), (4, 94, 25), (5, 95, 25)])),
            ("the same, after a rollback", incarnations(&[(3, 33, 10), (5, 95, 25)])),
            ("copied during run 4", incarnations(&[(4, 44, 20), (5, 95, 24)])),
            ("the same, caught up since", incarnations(&[(4, 44, 20), (5, 95, 24), (6, 96, 99)])),
            ("no history", incarnations(&[])),
        ] {
            assert!(contradicts(&own, &sighting), "{why}");
        }
    }

    #[test]
    fn a_sighting_after_a_restore_replaces_one_with_a_higher_number() {
        let restored = peer::Sighting {
            progress: progress_message(LogPosition { term: restore::term_after(1, 0), index: 0 }),
            ..seen(2, 22, 0)
        };
        let mut sightings = Sightings::default();
        for sighting in [seen(9, 99, 25), restored, seen(9, 99, 25)] {
            sightings.merge(sighting);
        }
        assert_eq!(sightings.of(7), Some(&restored));
    }

    #[test]
    fn sightings_only_move_forward_and_are_bounded() {
        let mut sightings = Sightings::default();
        assert_eq!(sightings.merge(seen(4, 44, 25)), Merged::Incarnation);
        assert_eq!(sightings.merge(seen(4, 44, 26)), Merged::Progress);
        for stale in [seen(4, 44, 26), seen(3, 33, 99), seen(4, 94, 99)] {
            assert_eq!(sightings.merge(stale), Merged::Nothing);
        }
        assert_eq!(sightings.of(7), Some(&seen(4, 44, 26)));
        for member in 100..1000 {
            sightings.merge(peer::Sighting { member, ..seen(1, 1, 1) });
        }
        assert_eq!(sightings.to_vec().len(), SIGHTINGS_MAX);
        assert_eq!(sightings.merge(seen(5, 55, 26)), Merged::Incarnation);
    }
}
