//! [`decide`]: whether a leader stays, transfers the leadership or steps down. It performs no I/O, reads no
//! clock and keeps no state.
//!
//! Each member sends the others a health [`Report`] once a second. A *connected quorum* is a quorum of voters
//! whose disks work and that are all connected to each other. A member's *reach* is the number of members of
//! connected quorums that it could serve as the leader. A *witness* is a voter without clients, which only
//! breaks ties.
//!
//! The first of these rules that applies decides:
//!
//! 1. A leader whose messages reach no quorum steps down.
//! 2. A leader that belongs to no connected quorum, because of its disk or its links, transfers the
//!    leadership to a voter that does.
//! 3. Any other leader transfers the leadership to a voter with a greater reach, a much faster disk or a
//!    higher priority, in that order of importance.
//!
//! A *transfer* asks one voter to start an election at once. A *step-down* only makes the leader a follower,
//! and leaves the election to the timers of the others. It is the last resort, for when a transfer cannot
//! work.
//!
//! With the default timers, a leader steps down after about 2 s without a quorum, and after about 7 s if
//! heartbeats pass but entries, snapshots or forwarded writes do not. It transfers the leadership about 3 s
//! after its WAL has stalled, 6 s after its database has, and 5 s after it has lost its links to a connected
//! quorum. It does not step down because entries merely arrive slowly.
//!
//! # Example: member 1 leads three members
//!
//! The election timeout is 1 s.
//!
//! | situation | decision | why |
//! |---|---|---|
//! | Member 3 is down. | stay | Members 1 and 2 are a quorum. |
//! | Members 2 and 3 are both silent. | step down | The leader can commit nothing, and its clients should try elsewhere. |
//! | The leader's WAL has hung for 2 s, and member 2 is caught up. | transfer to 2 | Heartbeats do not touch the disk, so the followers would never start an election. |
//! | The WAL has hung for 2 s, and both followers are far behind. | step down | The leader may be unable to read the entries that a successor needs. |
//! | The WAL has hung for 2 s, and the followers' fsyncs take 0.6 s. | stay | Another leader would not be clearly faster. |
//! | Member 2 has had a higher priority for 5 s. | stay | The advantage must last for 10 s. |
//! | Member 2 has had a higher priority for 10 s. | transfer to 2 | |
//! | A transfer to member 2 began 3 s ago, and no election followed. | step down | openraft accepts no more writes once a transfer has begun. |
//!
//! The test `the_example_of_the_module_documentation` in `tests.rs` runs this table.
//!
//! A transfer for priority waits longer after each recent leader change ([`backoff`]). A transfer because of
//! a link or a disk has no such back-off, because some clients are not served until it happens.

use std::cmp::Reverse;
use std::time::Duration;

use kelson_storage::mutant;

use crate::config::LeaderPriority;
use crate::election::tenure::Contact;
use crate::health::ElectionReason::{self, DiskSlow, DiskStalled, PartialPartition, Priority};
use crate::health::{
    DiskPart, EXCHANGE_EVERY, Report, SLOW_FSYNC, Stall, link_timeout, reported_priority, reported_stall,
};

/// Factor by which a successor's disk must be faster. It keeps the leader in place when all disks are slow.
const FASTER_FACTOR: u32 = 4;
/// Time for which a leader's fsyncs must have been slow before its disk counts as slow.
const SLOW_FOR: Duration = Duration::from_secs(3);
/// If the leader's database has stalled for this long, any successor without a stall will do, even one whose
/// disk is not faster.
const DATABASE_STALL_MAX: Duration = Duration::from_secs(30);
/// The minimum number of consecutive fsyncs in a checkpoint. It is used to estimate a peer's checkpoint time
/// from its WAL's fsyncs, because a member that has not begun a checkpoint reports no database delay.
const CHECKPOINT_FSYNCS: u64 = 3;
/// Time for which a voter with a higher priority must qualify before it gets the leadership. The back-off is
/// added to this.
const PRIORITY_WAIT: Duration = Duration::from_secs(10);
/// The longest back-off of a transfer for priority.
const PRIORITY_BACKOFF_MAX: Duration = Duration::from_secs(290);
/// Time after which a transfer has failed, in election timeouts.
const TRANSFER_TIMEOUTS: f32 = 2.25;

/// What a leader knows when it decides.
#[derive(Default)]
pub(super) struct Facts {
    pub(super) own: Report,
    /// All other voters.
    pub(super) voters: Vec<Voter>,
    /// Whether the leader itself is no longer a voter. It then leads only until its removal is committed.
    pub(super) is_removed: bool,
    pub(super) election_timeout: Duration,
    /// The target and the age of the transfer that has begun in this term.
    pub(super) transfer: Option<(u64, Duration)>,
    /// Number of recent leader changes that no operator asked for, and of recent attempts at one.
    pub(super) recent_changes: u32,
    /// Whether an operator has recently chosen this leader.
    pub(super) is_chosen: bool,
}

/// What a leader knows of another voter.
#[derive(Default)]
pub(super) struct Voter {
    pub(super) id: u64,
    pub(super) contact: Contact,
    /// The voter's health report; `None` if it does not respond to the leader's reports.
    pub(super) report: Option<Report>,
    /// Whether it reports that its forwarded writes do not reach the leader in this term.
    pub(super) cannot_forward: bool,
    /// Whether it has nearly all of the leader's log. A transfer to any other voter would only stop writes.
    pub(super) has_caught_up: bool,
    /// Whether it has applied nearly all committed entries.
    pub(super) has_applied: bool,
    /// For how long it has had its current advantage over the leader ([`Facts::advantage_of`]) without
    /// interruption.
    pub(super) better_for: Duration,
}

/// What a leader does. Both changes name a successor. After a step-down, that voter only gets the former
/// leader's vote, and must still win the election.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Decision {
    Stay,
    Transfer(u64, ElectionReason),
    StepDown(u64, Failure),
}

/// Why a leader steps down.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Failure {
    /// No quorum accepts the leader's heartbeats. If it kept sending them, the followers that it still
    /// reaches would refuse to vote for another member (Raft thesis 6.2).
    NoQuorum,
    /// A quorum accepts the leader's heartbeats, but entries or forwarded writes do not get through, as with
    /// a wrong MTU.
    WritesLost,
    /// The leader's WAL has stalled, so it may be unable to read the entries that a successor is missing.
    WalStalled,
    /// No election followed the leader's transfer. openraft never resumes writes after a transfer has begun,
    /// and never lets a leader campaign, so only a step-down ends that state.
    TransferFailed,
}

/// Applies the rules of this module to `facts`.
pub(super) fn decide(facts: &Facts) -> Decision {
    let best_connected = facts.voters.iter().max_by_key(|voter| voter.contact);
    if let Some((successor, failure)) = best_connected.zip(facts.network_failure()) {
        return Decision::StepDown(successor.id, failure);
    }
    match (facts.transfer, facts.best_successor()) {
        (Some((target, age)), _) if age >= facts.election_timeout.mul_f32(TRANSFER_TIMEOUTS) => {
            Decision::StepDown(target, Failure::TransferFailed)
        }
        (None, Some((voter, reason))) if voter.better_for >= facts.wait(voter, reason) => {
            // A voter that is not caught up is a candidate only if the leader's WAL has stalled.
            if voter.has_caught_up {
                Decision::Transfer(voter.id, reason)
            } else {
                Decision::StepDown(voter.id, Failure::WalStalled)
            }
        }
        _ => Decision::Stay,
    }
}

impl Facts {
    fn count(&self, holds: impl Fn(&Voter) -> bool) -> usize {
        self.voters.iter().filter(|voter| holds(voter)).count()
    }

    fn is_quorum(&self, members: usize) -> bool {
        2 * members > self.voters.len() + usize::from(!self.is_removed)
    }

    /// Returns why the network keeps this leader from committing, if it does (rule 1).
    fn network_failure(&self) -> Option<Failure> {
        let leader = usize::from(!self.is_removed);
        let responding = self.count(|voter| voter.contact != Contact::Silent);
        // Mutant: a leader without a quorum keeps sending heartbeats.
        if !self.is_quorum(responding + leader) && !mutant!("no-step-down") {
            return Some(Failure::NoQuorum);
        }
        let can_commit = self.is_quorum(self.count(|voter| voter.contact == Contact::Working) + leader);
        // The leader is blamed only if a quorum of followers cannot forward to it. If fewer have that
        // problem, the fault may be on their side.
        let misses_writes = self.is_quorum(self.count(|voter| voter.cannot_forward));
        // Step down only if the followers can elect a leader without this member. Otherwise writes would
        // still fail, and reads would stop too.
        ((!can_commit || misses_writes) && self.is_quorum(responding)).then_some(Failure::WritesLost)
    }

    /// Returns the best of the voters that would serve better than the leader, and its advantage.
    pub(super) fn best_successor(&self) -> Option<(&Voter, ElectionReason)> {
        let ranked = self.voters.iter().filter_map(|voter| {
            let (reason, report) = (self.advantage_of(voter)?, voter.report.as_ref()?);
            let priority = match reason {
                Priority => reported_priority(report),
                // Compare with an empty report rather than the leader's. The leader's disk may be the very
                // reason for the transfer, so it is no standard for a successor's.
                _ => priority_if_fit(&Report::default(), report),
            };
            let is_due = voter.better_for >= self.wait(voter, reason);
            let health = (voter.has_caught_up, self.reach(report), reason != Priority);
            Some(((health, priority, is_due, Reverse(report.wal_delay)), (voter, reason)))
        });
        ranked.max_by_key(|(rank, _)| *rank).map(|(_, best)| best)
    }

    /// Returns why `voter` would be a better leader, or `None` if it would not. The reasons are ranked. A
    /// less important one does not count if `voter` is worse in a more important one, so the new leader never
    /// has a reason to transfer the leadership back.
    pub(super) fn advantage_of(&self, voter: &Voter) -> Option<ElectionReason> {
        let (own, peer) = (&self.own, voter.report.as_ref()?);
        let can_lead = voter.contact != Contact::Silent && peer.is_in_quorum && !peer.is_in_doubt;
        if !can_lead || !(voter.has_caught_up || own.wal_stall.is_some()) {
            None
        } else if let Some(stall) = reported_stall(own) {
            // Mutant: a leader whose disk hangs keeps leading.
            (outpaces(peer, stall) && !mutant!("hung-disk-leads")).then_some(DiskStalled)
        } else if self.reach(peer) != self.reach(own) || peer.reach == 0 {
            (self.reach(peer) > self.reach(own)).then_some(PartialPartition)
        } else if self.has_faster_disk(peer) {
            Some(DiskSlow)
        } else {
            // Mutant: a member with a backlog to apply is chosen.
            (self.is_preferred(peer) && (voter.has_applied || mutant!("prefer-backlogged")))
                .then_some(Priority)
        }
    }

    /// Returns the reach by which members are compared. A link to a witness serves no client, so it is
    /// normally left out. It counts if the leader has no connected quorum.
    fn reach(&self, report: &Report) -> u32 {
        if self.own.is_in_quorum { report.client_reach() } else { report.reach }
    }

    /// Whether the leader's disk is slow, and `peer` belongs to a quorum of voters with much faster disks.
    fn has_faster_disk(&self, peer: &Report) -> bool {
        let fsync = Duration::from_micros(self.own.fsync.unwrap_or(0));
        let is_faster = |peer: &Report| peer.is_healthy && is_far_below(peer.wal_delay, fsync);
        // Unless the faster voters form a quorum, commits need a slow disk anyway, and another leader would
        // be no faster.
        let faster = self.count(|voter| voter.report.as_ref().is_some_and(is_faster));
        is_slow(&self.own) && is_faster(peer) && self.is_quorum(faster)
    }

    /// Whether `peer` has a higher priority than the leader, and would not be a worse leader in any other
    /// way.
    fn is_preferred(&self, peer: &Report) -> bool {
        // An election takes several fsyncs in a row. On slower disks it would stop writes for seconds, or
        // time out.
        let fsync = Duration::from_micros(peer.wal_delay.max(peer.fsync.unwrap_or(0)));
        reported_priority(peer) > reported_priority(&self.own)
            // Witnesses count here. A leader without a link to the witness would let the witness fall behind,
            // which prolongs the next failover.
            && peer.reach >= self.own.reach
            && fsync < self.election_timeout / 2
            && !peer.cannot_send_entries
            && has_fit_disk(&self.own, peer)
            && (!is_slow(peer) || is_slow(&self.own))
    }

    /// Returns for how long `voter` must have the advantage `reason` before it gets the leadership.
    fn wait(&self, voter: &Voter, reason: ElectionReason) -> Duration {
        // When a member starts or stops, its peers report the changed links at different times, up to one
        // exchange of reports apart. Wait until all reports agree.
        let settled = EXCHANGE_EVERY + self.election_timeout.max(EXCHANGE_EVERY);
        match reason {
            // A stall is reported only after it has lasted, so just wait for a fresh report from the
            // successor.
            DiskStalled => self.election_timeout / 2,
            // Mutant: priority undoes an operator's choice immediately.
            Priority if self.is_chosen && !mutant!("priority-undoes-move") => Duration::MAX,
            Priority => PRIORITY_WAIT + backoff(self.recent_changes).min(PRIORITY_BACKOFF_MAX),
            PartialPartition => settled + self.later_notice_of(voter),
            _ => settled,
        }
    }

    /// Returns how much later than the leader `voter` notices that a link is down, if it has longer timeouts.
    /// Until then it still counts a member that is down for everyone, and only appears to have a greater
    /// reach.
    fn later_notice_of(&self, voter: &Voter) -> Duration {
        let reported = voter.report.as_ref().and_then(|report| report.election_timeout);
        let theirs = reported.map_or(self.election_timeout, Duration::from_micros);
        link_timeout(theirs).saturating_sub(link_timeout(self.election_timeout))
    }
}

/// Returns the additional wait before a transfer for priority: 2, 8, 26 or 80 s, and so on, after 1, 2, 3 or
/// 4 recent `changes` of the leader. The leadership thus soon stops returning to a preferred member that
/// crashes whenever it leads, or whose link is flapping.
fn backoff(changes: u32) -> Duration {
    // Mutant: a member that crashes whenever it leads gets the leadership back each time.
    let changes = if mutant!("prefer-crashing") { 0 } else { changes };
    Duration::from_secs(3_u64.saturating_pow(changes) - 1)
}

/// Whether the disk of `peer` would have finished the work on which the leader's disk has stalled.
fn outpaces(peer: &Report, stall: Stall) -> bool {
    let checkpoint = peer.wal_delay.saturating_mul(CHECKPOINT_FSYNCS).max(peer.database_delay);
    match stall.part {
        DiskPart::Wal => is_far_below(peer.wal_delay, stall.duration),
        DiskPart::Database => {
            is_far_below(checkpoint, stall.duration) || stall.duration >= DATABASE_STALL_MAX
        }
    }
}

fn is_slow(report: &Report) -> bool {
    Duration::from_micros(report.slow_for) >= SLOW_FOR
}

/// Whether a peer's delay, in microseconds, is shorter than the leader's by [`FASTER_FACTOR`].
fn is_far_below(delay_micros: u64, own: Duration) -> bool {
    Duration::from_micros(delay_micros).saturating_mul(FASTER_FACTOR) <= own
}

/// Whether the disk of `peer` is good enough for its priority to count: it is not slow, or not much slower
/// than that of the leader.
///
/// This uses the median fsync time. The other figures in a report decay while the member is idle, so they
/// would hide a slow disk.
fn has_fit_disk(own: &Report, peer: &Report) -> bool {
    let Some(fsync) = peer.fsync else {
        return false;
    };
    // Two equal disks differ by chance, so the peer's may be up to 50% slower.
    let is_like_own = own.fsync.is_some_and(|own| fsync <= own.saturating_add(own / 2));
    // Mutant: a member with a slow disk gets the leadership back.
    Duration::from_micros(fsync) < SLOW_FSYNC || is_like_own || mutant!("prefer-slow-disk")
}

/// Returns the priority by which `peer` ranks as a successor. A slow disk lowers a high priority to the
/// default. A priority below the default, such as a witness's, stays as it is.
pub(super) fn priority_if_fit(own: &Report, peer: &Report) -> LeaderPriority {
    if has_fit_disk(own, peer) {
        reported_priority(peer)
    } else {
        reported_priority(peer).min(LeaderPriority::default())
    }
}

#[cfg(test)]
mod tests;
