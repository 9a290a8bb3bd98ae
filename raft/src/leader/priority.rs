//! Decides when a healthy leader hands over to a voter with a higher priority. It performs no I/O and reads no clock.
//!
//! Such a transfer is optional, so it yields to everything else. It happens only if no rule of [`choose`] applies, and only to a
//! member that those rules would leave alone. A member that has failed as the leader waits longer after each failure.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use kelson_storage::mutant;
use tokio::time::Instant;

use super::successor::{Candidate, choose, has_fit_disk};
use crate::config::LeaderPriority;
use crate::health::{Election, ElectionReason, Report};

/// Time for which a voter must qualify without a break, if it has not failed recently.
const WAIT: Duration = Duration::from_secs(10);
/// Factor by which each recent failure lengthens the wait. A member that always fails then leads at most five times in an hour.
const BACKOFF_FACTOR: u32 = 4;
/// Age up to which a failure counts.
const FAILURE_MEMORY: Duration = Duration::from_secs(3600);
/// Number of failed transfers that are remembered. The backoff allows fewer in an hour, even with several preferred voters.
const FAILED_TRANSFERS_MAX: usize = 64;
/// Time for which a leader that an operator has chosen stays, so that maintenance on the preferred member can finish.
const REQUESTED_HOLD: Duration = Duration::from_secs(10 * 60);

/// The leader and the voters that respond to it.
pub(super) struct Voters<'a> {
    pub(super) leader: u64,
    pub(super) own: &'a Report,
    pub(super) candidates: &'a [Candidate],
    /// The number of all voters, the leader included.
    pub(super) count: usize,
    pub(super) election_timeout: Duration,
}

impl Voters<'_> {
    /// Returns the priority of `candidate` if that is higher than the leader's, and the candidate would serve at least as well.
    pub(super) fn preferred(&self, candidate: &Candidate) -> Option<LeaderPriority> {
        let report = candidate.report.as_ref()?;
        let is_preferred = report.priority() > self.own.priority()
            && candidate.has_caught_up
            && report.is_in_quorum
            && !report.is_in_doubt
            && report.reach >= self.own.reach
            && has_fit_disk(self.own, report)
            && self.is_cheap_to_elect(report)
            && !self.would_give_way(candidate.id, report);
        is_preferred.then(|| report.priority())
    }

    /// An election takes several fsyncs in a row. On disks this slow it would stop writes for seconds, or time out.
    fn is_cheap_to_elect(&self, report: &Report) -> bool {
        let fsync = report.wal_delay.max(report.fsync.unwrap_or(0));
        Duration::from_micros(fsync) < self.election_timeout / 2
    }

    /// Whether the voter `id` would have to give way as soon as it leads.
    fn would_give_way(&self, id: u64, report: &Report) -> bool {
        let leader = Candidate {
            id: self.leader,
            report: Some(self.own.clone()),
            has_caught_up: true,
        };
        let others = self.candidates.iter().filter(|other| other.id != id).cloned();
        let followers: Vec<_> = others.chain([leader]).collect();
        choose(report, &followers, self.count).is_some()
    }
}

/// For how long each preferred voter has qualified, and which transfers have failed.
#[derive(Default)]
pub(super) struct Waiting {
    /// Each voter has its own time. With a shared one, two equal voters could keep restarting each other's wait.
    since: BTreeMap<u64, Instant>,
    /// The target and the time of each, oldest first.
    failed_transfers: VecDeque<(u64, Instant)>,
    /// When an operator last chose this member while it was already the leader, in its current term.
    pub(super) confirmed_at: Option<Instant>,
}

impl Waiting {
    /// Records that exactly the voters in `preferred` qualify at `now`, and returns the best one that has waited long enough.
    /// `elections` are those that this leader has seen, oldest first.
    pub(super) fn due(
        &mut self,
        preferred: &[(u64, LeaderPriority)],
        elections: &[Election],
        now: Instant,
    ) -> Option<u64> {
        let since = |id: u64| self.since.get(&id).copied().unwrap_or(now);
        self.since = preferred.iter().map(|(id, _)| (*id, since(*id))).collect();
        let requested = elections
            .last()
            .filter(|own| own.reason == ElectionReason::Requested);
        let chosen_at = requested.map(|own| own.at).max(self.confirmed_at);
        // M73: priority undoes an operator's choice immediately.
        if chosen_at.is_some_and(|at| now - at < REQUESTED_HOLD) && !mutant!("M73") {
            return None;
        }
        let has_waited = |id: u64| now - self.since[&id] >= self.wait_of(id, elections, now);
        let ready = preferred.iter().filter(|(id, _)| has_waited(*id));
        ready.max_by_key(|(_, priority)| *priority).map(|(id, _)| *id)
    }

    /// Starts every wait again, because this member does not lead or has a more urgent reason to give way.
    pub(super) fn restart(&mut self) {
        self.since.clear();
    }

    /// Records that a transfer to `target` has not made it the leader.
    pub(super) fn transfer_failed(&mut self, target: u64, now: Instant) {
        if self.failed_transfers.len() == FAILED_TRANSFERS_MAX {
            self.failed_transfers.pop_front();
        }
        self.failed_transfers.push_back((target, now));
    }

    fn wait_of(&self, id: u64, elections: &[Election], now: Instant) -> Duration {
        let lost = elections
            .iter()
            .filter(|election| election.former_leader == id && election.reason.blames_former_leader());
        let failed = self.failed_transfers.iter().filter(|(target, _)| *target == id);
        let times = lost.map(|election| election.at).chain(failed.map(|(_, at)| *at));
        // M70: a member that crashes whenever it leads gets the leadership back each time.
        let recent = times.filter(|at| now - *at < FAILURE_MEMORY && !mutant!("M70"));
        recent.fold(WAIT, |wait, _| wait.saturating_mul(BACKOFF_FACTOR))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);
    const HIGH: LeaderPriority = LeaderPriority(5);

    fn election(leader: u64, former_leader: u64, reason: ElectionReason, at: Instant) -> Election {
        Election {
            at,
            term: 0,
            leader,
            former_leader,
            reason,
        }
    }

    /// Returns the seconds after which member 2 is due, if it qualifies from `start` on.
    fn seconds_until_due(waiting: &mut Waiting, elections: &[Election], start: Instant) -> u32 {
        waiting.restart();
        (0..)
            .find(|seconds| {
                waiting
                    .due(&[(2, HIGH)], elections, start + SECOND * *seconds)
                    .is_some()
            })
            .unwrap()
    }

    #[tokio::test(start_paused = true)]
    async fn the_wait_depends_on_why_the_preferred_member_has_lost_the_leadership() {
        let now = Instant::now();
        let after = |reason| seconds_until_due(&mut Waiting::default(), &[election(1, 2, reason, now)], now);
        assert_eq!(after(ElectionReason::Shutdown), 10);
        assert_eq!(after(ElectionReason::ConnectionLost), 40);
        assert_eq!(after(ElectionReason::DiskSlow), 40);
        assert_eq!(after(ElectionReason::PartialPartition), 10);
        assert_eq!(after(ElectionReason::Requested), 600);
        let mut confirmed = Waiting {
            confirmed_at: Some(now),
            ..Waiting::default()
        };
        assert_eq!(seconds_until_due(&mut confirmed, &[], now), 600);
        let of_another = [election(1, 3, ElectionReason::ConnectionLost, now)];
        assert_eq!(seconds_until_due(&mut Waiting::default(), &of_another, now), 10);
    }

    #[tokio::test(start_paused = true)]
    async fn a_member_that_always_fails_is_tried_at_most_five_times_in_any_hour() {
        for is_elected in [true, false] {
            let (mut waiting, mut elections, mut attempts) = (Waiting::default(), Vec::new(), Vec::new());
            let mut now = Instant::now();
            while attempts.len() < 30 {
                now += SECOND * seconds_until_due(&mut waiting, &elections, now);
                attempts.push(now);
                if is_elected {
                    elections.push(election(1, 2, ElectionReason::ConnectionLost, now));
                } else {
                    waiting.transfer_failed(2, now);
                }
            }
            assert!(attempts.windows(6).all(|six| six[5] - six[0] >= FAILURE_MEMORY));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_break_restarts_only_the_wait_of_the_member_that_had_it() {
        let (mut waiting, start) = (Waiting::default(), Instant::now());
        let higher = LeaderPriority(9);
        assert_eq!(waiting.due(&[(2, HIGH), (3, higher)], &[], start), None);
        assert_eq!(waiting.due(&[(2, HIGH)], &[], start + 5 * SECOND), None);
        assert_eq!(
            waiting.due(&[(2, HIGH), (3, higher)], &[], start + 10 * SECOND),
            Some(2)
        );
        assert_eq!(
            waiting.due(&[(2, HIGH), (3, higher)], &[], start + 20 * SECOND),
            Some(3)
        );
    }

    /// Returns reports with every combination of the facts that the rules read.
    fn all_reports(leader_priority: i32) -> Vec<Report> {
        const MS: u64 = 1000;
        // The median, the delay of the next fsync, and for how long the disk has been slow.
        let disks = [
            (1, 1, 0),
            (300, 0, 0),
            (300, 300, 9000),
            (90, 90, 0),
            (700, 700, 9000),
        ];
        let mut reports = Vec::new();
        for (fsync, wal_delay, slow_for) in disks {
            for (reach, is_stalled) in [(3, false), (2, false), (0, true)] {
                reports.push(Report {
                    fsync: Some(fsync * MS),
                    wal_delay: wal_delay * MS,
                    slow_for: slow_for * MS,
                    wal_stall: is_stalled.then_some(2000 * MS),
                    is_healthy: !is_stalled,
                    is_in_quorum: !is_stalled,
                    reach,
                    leader_priority,
                    ..Report::default()
                });
            }
        }
        reports
    }

    #[test]
    fn health_outranks_priority_and_no_transfer_creates_a_reason_to_give_way() {
        let candidate = |id, report: &Report| Candidate {
            id,
            report: Some(report.clone()),
            has_caught_up: true,
        };
        let mut transfers = 0;
        for own in &all_reports(0) {
            for peer in &all_reports(5) {
                for third in &all_reports(-1) {
                    let candidates = [candidate(2, peer), candidate(3, third)];
                    let voters = Voters {
                        leader: 1,
                        own,
                        candidates: &candidates,
                        count: 3,
                        election_timeout: SECOND,
                    };
                    assert_eq!(
                        voters.preferred(&candidates[1]),
                        None,
                        "a witness is never preferred"
                    );
                    if voters.preferred(&candidates[0]).is_none() {
                        continue;
                    }
                    transfers += 1;
                    assert!(peer.stall().is_none() && peer.reach >= own.reach.max(third.reach));
                    assert!(
                        peer.fsync < Some(100_000) || peer.fsync <= own.fsync,
                        "{own:?} {peer:?}"
                    );
                    assert!(choose(peer, &[candidate(1, own), candidate(3, third)], 3).is_none());
                }
            }
        }
        assert!(transfers > 500, "{transfers}");
    }
}
