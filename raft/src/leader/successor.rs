//! Decides whether a leader should give way, and to which voter. It performs no I/O and reads no clock.
//!
//! Every rule moves the leadership to a member that is strictly better, and none undoes another: a stalled leader
//! gives way to any healthy member, a slow one only to a member with as many links, and links outrank speed. So the
//! leadership does not flap while the faults stay the same.

use std::time::Duration;

use kelson_storage::mutant;

use crate::config::LeaderPriority;
use crate::health::{DiskPart, ElectionReason, Report, SLOW_FSYNC};

/// Factor by which a successor's disk must be faster. It keeps the leader in place when all disks are slow.
const FASTER_FACTOR: u32 = 4;

/// Time for which a leader's fsyncs must have been slow.
const SLOW_FOR: Duration = Duration::from_secs(3);

/// Stall of the database after which a successor need not be faster, only not stalled.
const DATABASE_STALL_MAX: Duration = Duration::from_secs(30);

/// Number of fsyncs in a row that a checkpoint takes at least. A member that has not begun one yet reports no delay.
const CHECKPOINT_FSYNCS: u64 = 3;

/// A voter that responds to the leader.
#[derive(Clone)]
pub(super) struct Candidate {
    pub(super) id: u64,
    /// `None` if its release sends none.
    pub(super) report: Option<Report>,
    /// Whether it has nearly all of the leader's log. A transfer to any other would only stop writes.
    pub(super) has_caught_up: bool,
}

/// Why and to whom a leader gives way.
#[derive(Clone, Copy, Debug)]
pub(super) struct Choice {
    pub(super) reason: ElectionReason,
    pub(super) successor: u64,
    /// Whether a transfer is possible. Otherwise the leader steps down, and leaves the choice to an election.
    pub(super) has_caught_up: bool,
}

/// Whether the disk of `peer` is good enough for its priority to count: it is not slow, or not much slower than that of the leader.
///
/// This reads the median, because the other figures of a report forget a slow disk once the member has been idle for a while.
pub(super) fn has_fit_disk(own: &Report, peer: &Report) -> bool {
    let Some(fsync) = peer.fsync else {
        return false;
    };
    // Two equal disks differ by chance, so the comparison allows half as much again.
    let is_like_own = own.fsync.is_some_and(|own| fsync <= own.saturating_add(own / 2));
    // M69: a member with a slow disk gets the leadership back.
    Duration::from_micros(fsync) < SLOW_FSYNC || is_like_own || mutant!("M69")
}

/// Returns the priority by which `peer` ranks as a successor. A slow disk cancels a preference, but not a witness's reluctance.
pub(super) fn priority_if_fit(own: &Report, peer: &Report) -> LeaderPriority {
    if has_fit_disk(own, peer) {
        peer.priority()
    } else {
        peer.priority().min(LeaderPriority::default())
    }
}

/// Returns why the leader with the report `own` should give way, and the best successor. `voters` counts the leader too.
pub(super) fn choose(own: &Report, candidates: &[Candidate], voters: usize) -> Option<Choice> {
    if let Some(stall) = own.stall() {
        // M55: a leader whose disk hangs keeps leading.
        if mutant!("M55") {
            return None;
        }
        let has_working_disk = |peer: &Report| match stall.part {
            DiskPart::Wal => is_far_below(peer.wal_delay, stall.duration),
            DiskPart::Database => {
                let checkpoint = peer
                    .database_delay
                    .max(peer.wal_delay.saturating_mul(CHECKPOINT_FSYNCS));
                is_far_below(checkpoint, stall.duration) || stall.duration >= DATABASE_STALL_MAX
            }
        };
        return best(own, candidates, ElectionReason::DiskStalled, has_working_disk);
    }
    let reaches_more = |peer: &Report| peer.reach > own.reach;
    best(own, candidates, ElectionReason::PartialPartition, reaches_more)
        .or_else(|| choose_faster_disk(own, candidates, voters))
}

/// Returns a successor with a much faster disk, if the leader's disk has been slow for [`SLOW_FOR`].
fn choose_faster_disk(own: &Report, candidates: &[Candidate], voters: usize) -> Option<Choice> {
    if Duration::from_micros(own.slow_for) < SLOW_FOR {
        return None;
    }
    let fsync = Duration::from_micros(own.fsync?);
    let is_faster = |peer: &Report| is_far_below(peer.wal_delay, fsync);
    // Unless the faster voters form a quorum, commits need a slow disk anyway, and another leader would be no faster.
    let reports = candidates.iter().filter_map(|peer| peer.report.as_ref());
    if reports.filter(|peer| is_faster(peer)).count() * 2 <= voters {
        return None;
    }
    // A successor with fewer links would give way again, because links outrank speed.
    best(own, candidates, ElectionReason::DiskSlow, |peer| {
        peer.reach >= own.reach.max(1) && is_faster(peer)
    })
}

/// Returns the best of the `candidates` for which `is_better` holds.
fn best(
    own: &Report,
    candidates: &[Candidate],
    reason: ElectionReason,
    is_better: impl Fn(&Report) -> bool,
) -> Option<Choice> {
    // This stands for a voter whose release sends no report. Such a voter counts as healthy.
    let silent = Report {
        is_in_quorum: true,
        ..Report::default()
    };
    // A leader whose WAL has stalled may be unable to read the entries that the others lack.
    let may_lag = own.wal_stall.is_some();
    let (peer, _) = candidates
        .iter()
        .filter(|peer| peer.has_caught_up || may_lag)
        .map(|peer| (peer, peer.report.as_ref().unwrap_or(&silent)))
        .filter(|(_, report)| report.is_in_quorum && !report.is_in_doubt && is_better(report))
        .max_by_key(|(peer, report)| {
            (
                peer.has_caught_up,
                report.reach,
                // The leader's own disk may be the reason to give way, so it sets no standard here.
                priority_if_fit(&silent, report),
                std::cmp::Reverse(report.wal_delay),
            )
        })?;
    Some(Choice {
        reason,
        successor: peer.id,
        has_caught_up: peer.has_caught_up,
    })
}

/// Whether a peer's delay, in microseconds, is shorter than the leader's by [`FASTER_FACTOR`].
fn is_far_below(delay_micros: u64, own: Duration) -> bool {
    Duration::from_micros(delay_micros).saturating_mul(FASTER_FACTOR) <= own
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: u64 = 1000;

    fn healthy() -> Report {
        Report {
            fsync: Some(MS),
            wal_delay: MS,
            is_healthy: true,
            is_in_quorum: true,
            reach: 3,
            ..Report::default()
        }
    }

    fn with(change: impl FnOnce(&mut Report)) -> Report {
        let mut report = healthy();
        change(&mut report);
        report
    }

    fn slow(millis: u64) -> Report {
        with(|report| {
            (report.fsync, report.wal_delay, report.slow_for) = (Some(millis * MS), millis * MS, 9000 * MS)
        })
    }

    /// Returns the choice among `peers`, whose ids count from 2.
    fn among<const N: usize>(own: &Report, peers: [Report; N]) -> Option<(ElectionReason, u64)> {
        let candidates = (2..).zip(peers).map(|(id, report)| Candidate {
            id,
            report: Some(report),
            has_caught_up: true,
        });
        choose(own, &candidates.collect::<Vec<_>>(), 3).map(|choice| (choice.reason, choice.successor))
    }

    #[test]
    fn a_stalled_leader_gives_way_to_a_member_that_can_win() {
        let own = with(|own| own.wal_stall = Some(2000 * MS));
        assert_eq!(
            among(&own, [slow(400), healthy()]),
            Some((ElectionReason::DiskStalled, 3))
        );
        assert_eq!(among(&own, [with(|peer| peer.is_in_quorum = false)]), None);
        assert_eq!(among(&own, [with(|peer| peer.is_in_doubt = true)]), None);
        assert_eq!(among(&own, [slow(600)]), None, "it may only be slow too");
        let own = with(|own| own.wal_stall = Some(60_000 * MS));
        assert_eq!(
            among(&own, [slow(1500), slow(600)]),
            Some((ElectionReason::DiskStalled, 3))
        );
        assert_eq!(among(&own, [slow(1500)]), Some((ElectionReason::DiskStalled, 2)));
    }

    #[test]
    fn only_a_leader_with_a_stalled_wal_gives_way_to_a_member_that_lags() {
        let lagging = [2, 3].map(|id| Candidate {
            id,
            report: Some(healthy()),
            has_caught_up: false,
        });
        let stalled = with(|own| own.wal_stall = Some(2000 * MS));
        assert!(!choose(&stalled, &lagging, 3).unwrap().has_caught_up);
        assert!(choose(&slow(600), &lagging, 3).is_none());
        assert!(choose(&with(|own| own.reach = 1), &lagging, 3).is_none());
    }

    #[test]
    fn long_checkpoints_on_all_members_move_nothing() {
        let stalled = |millis| with(|own| own.database_stall = Some(millis * MS));
        let busy = || with(|peer| peer.database_delay = 9000 * MS);
        assert_eq!(
            among(&stalled(5000), [healthy()]),
            Some((ElectionReason::DiskStalled, 2))
        );
        assert_eq!(among(&stalled(12_000), [busy()]), None);
        assert_eq!(among(&stalled(6000), [slow(1200)]), None);
        assert_eq!(
            among(&stalled(30_000), [busy()]),
            Some((ElectionReason::DiskStalled, 2))
        );
    }

    #[test]
    fn a_slow_leader_gives_way_only_to_a_far_faster_quorum_with_as_many_links() {
        assert_eq!(among(&slow(600), [slow(500), healthy()]), None);
        assert_eq!(among(&slow(600), [healthy()]), None, "one is down");
        assert_eq!(
            among(&slow(600), [slow(100), healthy()]),
            Some((ElectionReason::DiskSlow, 3))
        );
        assert_eq!(among(&slow(600), [slow(200), slow(700)]), None);
        let cut = || with(|peer| peer.reach = 2);
        assert_eq!(among(&slow(600), [cut(), cut()]), None);
        let briefly = Report {
            slow_for: 1000 * MS,
            ..slow(600)
        };
        assert_eq!(among(&briefly, [healthy(), healthy()]), None);
    }

    #[test]
    fn the_best_linked_member_leads_even_if_it_is_slower() {
        let cut = || with(|report| report.reach = 2);
        assert_eq!(
            among(&cut(), [cut(), slow(300)]),
            Some((ElectionReason::PartialPartition, 3))
        );
        assert_eq!(among(&slow(300), [cut(), cut()]), None);
        assert_eq!(among(&healthy(), [healthy(), healthy()]), None);
    }

    #[test]
    fn a_release_without_reports_succeeds_only_a_stalled_leader() {
        let old = [Candidate {
            id: 2,
            report: None,
            has_caught_up: true,
        }];
        let choice = |own: Report| choose(&own, &old, 3).map(|choice| (choice.reason, choice.successor));
        let stalled = with(|own| own.wal_stall = Some(2000 * MS));
        assert_eq!(choice(stalled), Some((ElectionReason::DiskStalled, 2)));
        assert_eq!(choice(slow(600)), None);
        assert_eq!(choice(with(|own| own.reach = 0)), None);
    }
}
