//! Decides whether a leader should give way, and to which voter. It performs no I/O and reads no clock.
//!
//! Every rule moves the leadership to a member that is strictly better, and none undoes another: a stalled leader
//! gives way to any healthy member, a slow one only to a member with as many links, and links outrank speed. So the
//! leadership does not flap while the faults stay the same.

use std::time::Duration;

use kelson_storage::mutant;

use crate::health::{DiskPart, ElectionReason, Report};

/// Factor by which a successor's disk must be faster. It keeps the leader in place when all disks are slow.
const FASTER_FACTOR: u32 = 4;

/// Time for which a leader's fsyncs must have been slow.
const SLOW_FOR: Duration = Duration::from_secs(3);

/// Stall of the database after which a successor need not be faster, only not stalled.
const DATABASE_STALL_MAX: Duration = Duration::from_secs(30);

/// A voter that responds to the leader and has nearly all of its log.
pub(super) struct Candidate {
    pub(super) id: u64,
    /// `None` if its release sends none.
    pub(super) report: Option<Report>,
}

/// Returns why the leader with the report `own` should give way, and the best successor.
pub(super) fn choose(
    own: &Report,
    candidates: &[Candidate],
    election_timeout: Duration,
) -> Option<(ElectionReason, u64)> {
    let micros = Duration::from_micros;
    let silent = Report {
        is_in_quorum: true,
        ..Report::default()
    };
    // A vote must be durable within the election timeout, or the campaign fails.
    let can_win = |report: &Report| {
        report.is_in_quorum && !report.is_in_doubt && micros(report.wal_delay) < election_timeout
    };
    let best = |reason, is_better: &dyn Fn(&Report) -> bool| {
        let reports = candidates
            .iter()
            .map(|peer| (peer.id, peer.report.as_ref().unwrap_or(&silent)));
        let (id, _) = reports
            .filter(|(_, report)| can_win(report) && is_better(report))
            .max_by_key(|(_, report)| (report.reach, std::cmp::Reverse(report.wal_delay)))?;
        Some((reason, id))
    };
    let is_far_below = |delay: u64, own: Duration| micros(delay).saturating_mul(FASTER_FACTOR) <= own;

    if let Some(stall) = own.stall() {
        // M55: a leader whose disk hangs keeps leading.
        if mutant!("M55") {
            return None;
        }
        return best(ElectionReason::DiskStalled, &|peer| match stall.part {
            DiskPart::Wal => is_far_below(peer.wal_delay, stall.duration),
            DiskPart::Database => {
                is_far_below(peer.database_delay, stall.duration) || stall.duration >= DATABASE_STALL_MAX
            }
        });
    }
    best(ElectionReason::PartialPartition, &|peer| peer.reach > own.reach).or_else(|| {
        let fsync = micros(own.fsync.filter(|_| micros(own.slow_for) >= SLOW_FOR)?);
        best(ElectionReason::DiskSlow, &|peer| {
            peer.reach >= own.reach.max(1) && is_far_below(peer.wal_delay, fsync)
        })
    })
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
        });
        choose(own, &candidates.collect::<Vec<_>>(), Duration::from_secs(1))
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
        assert_eq!(among(&own, [slow(1500)]), None);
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
        assert_eq!(
            among(&stalled(30_000), [busy()]),
            Some((ElectionReason::DiskStalled, 2))
        );
    }

    #[test]
    fn a_slow_leader_gives_way_only_to_a_far_faster_member_with_as_many_links() {
        assert_eq!(
            among(&slow(600), [slow(500), healthy()]),
            Some((ElectionReason::DiskSlow, 3))
        );
        assert_eq!(among(&slow(600), [slow(200), slow(700)]), None);
        assert_eq!(among(&slow(600), [with(|peer| peer.reach = 2)]), None);
        let briefly = Report {
            slow_for: 1000 * MS,
            ..slow(600)
        };
        assert_eq!(among(&briefly, [healthy()]), None);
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
        let old = [Candidate { id: 2, report: None }];
        let choice = |own: Report| choose(&own, &old, Duration::from_secs(1));
        let stalled = with(|own| own.wal_stall = Some(2000 * MS));
        assert_eq!(choice(stalled), Some((ElectionReason::DiskStalled, 2)));
        assert_eq!(choice(slow(600)), None);
        assert_eq!(choice(with(|own| own.reach = 0)), None);
    }
}
