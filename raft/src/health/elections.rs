//! [`Elections`]: the newest leader changes that this member has seen, and why each happened.
//!
//! Only the winner knows why it campaigned. The others learn the reason from its next report, and also
//! the time, because a member that was down or cut off hears of the leader long after the election.

use std::collections::VecDeque;
use std::fmt;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use super::report::Report;

/// Number of elections that are kept.
const ELECTIONS_MAX: usize = 16;

/// Time for which a change of the leader delays a move for priority.
const RECENT_FOR: Duration = Duration::from_secs(10 * 60);

/// Time for which a leader that an operator has chosen stays, so that maintenance on the preferred member can
/// finish.
const CHOSEN_FOR: Duration = Duration::from_secs(10 * 60);

/// Why a member became the leader. The discriminants are sent to peers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ElectionReason {
    /// The winner has not reported a reason.
    #[default]
    Unknown = 0,
    /// The winner had seen no leader since its startup.
    Startup = 1,
    /// The leader sent nothing for an election timeout.
    LeaderSilent = 2,
    /// The leader's connection closed.
    ConnectionLost = 3,
    /// An operator moved the leadership.
    Requested = 4,
    /// The leader was shut down.
    Shutdown = 5,
    /// The leader was removed from the cluster.
    Removal = 6,
    /// The leader's disk made no progress.
    DiskStalled = 7,
    /// The leader's disk was far slower than the winner's.
    DiskSlow = 8,
    /// The winner had links to more members than the leader.
    PartialPartition = 9,
    /// The winner had a higher priority than the leader.
    Priority = 10,
}

/// Each reason, in the order of the discriminants, with its label and its phrase.
const REASONS: [(ElectionReason, &str, &str); 11] = [
    (ElectionReason::Unknown, "unknown", "unknown"),
    (ElectionReason::Startup, "startup", "there was no leader at startup"),
    (ElectionReason::LeaderSilent, "leader_silent", "the leader was silent"),
    (ElectionReason::ConnectionLost, "connection_lost", "the leader's connection closed"),
    (ElectionReason::Requested, "requested", "a transfer was requested"),
    (ElectionReason::Shutdown, "shutdown", "the leader shut down"),
    (ElectionReason::Removal, "removal", "the leader was removed"),
    (ElectionReason::DiskStalled, "disk_stalled", "the leader's disk stalled"),
    (ElectionReason::DiskSlow, "disk_slow", "the leader's disk was slow"),
    (ElectionReason::PartialPartition, "partial_partition", "the leader lacked a link to a member"),
    (ElectionReason::Priority, "priority", "the winner had a higher priority"),
];

impl ElectionReason {
    /// Returns a stable label in snake case.
    pub fn name(self) -> &'static str {
        REASONS[self as usize].1
    }

    /// Returns the reason with this discriminant. One that only a later release knows is `Unknown`.
    pub(crate) fn of(number: u32) -> Self {
        REASONS.get(number as usize).map_or(Self::Unknown, |known| known.0)
    }
}

impl fmt::Display for ElectionReason {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(REASONS[*self as usize].2)
    }
}

/// One leader change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Election {
    /// When it happened, or until the winner has reported that, when this member learned of it.
    pub at: Instant,
    /// False if `at` is only when this member met its first leader, which may have led for months.
    pub is_dated: bool,
    /// The new leader's term.
    pub term: u64,
    /// The new leader's id.
    pub leader: u64,
    /// The last leader that this member had seen, or 0.
    pub former_leader: u64,
    /// Why the new leader campaigned.
    pub reason: ElectionReason,
}

/// The newest elections.
#[derive(Default)]
pub(crate) struct Elections {
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    seen: VecDeque<Election>,
    /// Why this member campaigns or hands over. It is reset by the next election.
    cause: ElectionReason,
    /// When an operator last chose the current leader.
    chosen_at: Option<Instant>,
    /// The times of the recent transfers to a preferred member that have failed.
    failed_transfers: Vec<Instant>,
}

impl Elections {
    /// Records why this member campaigns, or why the leadership is being transferred.
    pub(crate) fn set_cause(&self, reason: ElectionReason) {
        self.state.lock().cause = reason;
    }

    /// Records a campaign on this member's own timer. `follows` is false while an election is undecided,
    /// which then keeps its first cause.
    pub(crate) fn campaigns(&self, reason: ElectionReason, follows: bool) {
        let mut state = self.state.lock();
        if state.seen.is_empty() {
            state.cause = ElectionReason::Startup;
        } else if follows || state.cause == ElectionReason::Unknown {
            state.cause = reason;
        }
    }

    /// Returns the cause that was recorded last.
    pub(crate) fn cause(&self) -> ElectionReason {
        self.state.lock().cause
    }

    /// Records that `leader` leads in `term`, unless that is known. `is_own` says that it is this member.
    pub(crate) fn elected(&self, leader: u64, term: u64, is_own: bool) {
        let mut state = self.state.lock();
        let former = state.seen.back().copied();
        if former.is_some_and(|former| former.term >= term) {
            return;
        }
        let cause = std::mem::take(&mut state.cause);
        state.chosen_at = (cause == ElectionReason::Requested).then(Instant::now);
        if state.seen.len() == ELECTIONS_MAX {
            state.seen.pop_front();
        }
        state.seen.push_back(Election {
            at: Instant::now(),
            is_dated: is_own || former.is_some(),
            term,
            leader,
            former_leader: former.map_or(0, |former| former.leader),
            reason: if is_own { cause } else { ElectionReason::Unknown },
        });
    }

    /// Records the reason and the time that `leader` has reported for its newest election.
    pub(super) fn explain(&self, leader: u64, report: &Report) {
        let mut state = self.state.lock();
        let mut seen = state.seen.iter_mut().rev();
        if let Some(election) = seen.find(|seen| (seen.leader, seen.term) == (leader, report.elected_in)) {
            election.reason = ElectionReason::of(report.election_reason);
            let age = report.elected_for.map(Duration::from_micros);
            if let Some(at) = age.and_then(|age| Instant::now().checked_sub(age)) {
                election.at = election.at.min(at);
                election.is_dated = true;
            }
        }
    }

    /// Adds the newest election that `member` has won to its `report`.
    pub(super) fn describe(&self, member: u64, report: &mut Report) {
        let state = self.state.lock();
        if let Some(won) = state.seen.iter().rev().find(|seen| seen.leader == member) {
            report.elected_in = won.term;
            report.election_reason = won.reason as u32;
            report.elected_for = u64::try_from(won.at.elapsed().as_micros()).ok();
        }
    }

    /// Records that an operator has asked this leader to keep the leadership.
    pub(crate) fn confirm_leader(&self) {
        self.state.lock().chosen_at = Some(Instant::now());
    }

    /// Whether an operator has recently chosen this member, which leads.
    pub(crate) fn is_chosen(&self) -> bool {
        let chosen_at = self.state.lock().chosen_at;
        chosen_at.is_some_and(|at| at.elapsed() < CHOSEN_FOR)
    }

    /// Records a transfer that has paused the writes in vain. It counts like a change of the leader.
    pub(crate) fn transfer_failed(&self) {
        self.state.lock().failed_transfers.push(Instant::now());
    }

    /// Returns the number of recent changes of the leader, apart from the first election and those that an
    /// operator asked for. Those for a shutdown or a removal do not count either. No blame is assigned,
    /// because a cut link has two ends.
    pub(crate) fn recent_changes(&self) -> u32 {
        use ElectionReason::{Removal, Requested, Shutdown};
        let mut state = self.state.lock();
        state.failed_transfers.retain(|at| at.elapsed() < RECENT_FOR);
        let changes = state.seen.iter().filter(|seen| {
            let is_planned = seen.former_leader == 0 || matches!(seen.reason, Requested | Shutdown | Removal);
            !is_planned && seen.at.elapsed() < RECENT_FOR
        });
        (changes.count() + state.failed_transfers.len()) as u32
    }

    /// Returns the elections, oldest first.
    pub(crate) fn list(&self) -> Vec<Election> {
        self.state.lock().seen.iter().copied().collect()
    }
}
