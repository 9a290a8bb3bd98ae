//! [`LagTracker`]: finds the followers that are too far behind to take the place of a voter whose disk fills.
//!
//! Such a follower acknowledges no new write in time. Its free space also misleads, because the entries that
//! it lacks will need it.

use std::collections::VecDeque;
use std::time::Duration;

use tokio::time::Instant;

/// Time after a commit by which a follower must have the entry. Clients commonly give up on a request after
/// this long.
const LAG_MAX: Duration = Duration::from_secs(5);

/// The state of a member's log at one measurement.
#[derive(Clone, Copy)]
pub(crate) struct LogState {
    pub(crate) term: u64,
    pub(crate) committed: u64,
    pub(crate) purged: u64,
}

/// The measurements of the last [`LAG_MAX`] in the current term. It reads no clock.
#[derive(Default)]
pub(crate) struct LagTracker {
    term: u64,
    recent_commits: VecDeque<(Instant, u64)>,
    /// The commit index of [`LAG_MAX`] ago.
    overdue: u64,
}

impl LagTracker {
    /// Records `log`, and returns the followers that lack a purged or an overdue entry. `matched` has the id
    /// of each follower and the index of its last entry, which is 0 until that follower has accepted
    /// something from this leader.
    pub(crate) fn lagging(
        &mut self,
        log: LogState,
        matched: impl IntoIterator<Item = (u64, u64)>,
        now: Instant,
    ) -> Vec<u64> {
        if self.term != log.term {
            *self = Self { term: log.term, ..Self::default() };
        }
        self.recent_commits.push_back((now, log.committed));
        while let Some(&(at, committed)) = self.recent_commits.front()
            && now - at >= LAG_MAX
        {
            self.overdue = committed;
            self.recent_commits.pop_front();
        }
        let lags = |index| index < self.overdue || (1..log.purged).contains(&index);
        matched.into_iter().filter_map(|(id, index)| lags(index).then_some(id)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_follower_lags_only_while_it_lacks_a_purged_or_an_overdue_entry() {
        let (mut tracker, start) = (LagTracker::default(), Instant::now());
        for (second, term, committed, matched, lags, why) in [
            (0, 1, 100, 0, false, "the leader is new"),
            (1, 1, 200, 9, true, "it needs a snapshot"),
            (4, 1, 900, 10, false, "a burst is recent"),
            (5, 1, 900, 0, true, "it has accepted nothing in this term"),
            (6, 1, 900, 199, true, "it is 5 s behind"),
            (7, 1, 900, 200, false, "it is 3 s behind"),
            (60, 1, 901, 900, false, "the cluster was idle"),
            (61, 2, 902, 0, false, "the leader was elected again"),
        ] {
            let log = LogState { term, committed, purged: 10 };
            let lagging = tracker.lagging(log, [(2, matched)], start + Duration::from_secs(second));
            assert_eq!(lagging == [2], lags, "{why}");
        }
    }
}
