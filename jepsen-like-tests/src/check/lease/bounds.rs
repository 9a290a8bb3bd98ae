//! Computes the latest time at which a lease may expire. Each leader change and each fault since the last
//! renewal extends that time.

use super::SECOND;
use crate::check::{Evidence, Limits};
use crate::history::Record;

/// Least time that a checkpoint leaves a lease. Source: `docs/reference/guarantees.md`.
const GRACE: u64 = 5 * SECOND;

/// Changes of leader and faults, by time.
#[derive(Debug)]
pub(super) struct Unrest {
    /// For each term: the last sight of an older one, and the first of this one. The change was in between.
    changes: Vec<(u64, u64)>,
    /// Start and end of each fault that took effect.
    faults: Vec<(u64, u64)>,
    /// The time between two checkpoints of a lease that the leader has not renewed; `None` if none need be
    /// written.
    checkpoint_step: Option<u64>,
}

impl Unrest {
    pub(super) fn find(evidence: &Evidence<'_>, checkpoint_step: Option<u64>) -> Self {
        // (term, first seen, last seen)
        let mut terms: Vec<(u64, u64, u64)> = Vec::new();
        let mut see = |term: u64, at: u64| match terms.iter_mut().find(|(known, ..)| *known == term) {
            Some((_, first, last)) => (*first, *last) = (at.min(*first), at.max(*last)),
            None => terms.push((term, at, at)),
        };
        for operation in &evidence.operations {
            if let Some(response) = operation.response()
                && response.header().raft_term > 0
            {
                see(response.header().raft_term, operation.ret);
            }
        }
        for record in &evidence.history.records {
            if let Record::Leader(leader) = record {
                see(leader.term, leader.at);
            }
        }
        terms.sort_unstable();
        let changes = terms.windows(2).map(|pair| (pair[0].2.min(pair[1].1), pair[1].1)).collect();
        let took_effect = evidence.history.faults().filter(|fault| fault.took_effect);
        Self { changes, checkpoint_step, faults: took_effect.map(|fault| (fault.start, fault.end)).collect() }
    }

    /// The latest moment at which a lease may end that was last renewed at `renewed`, when that is asked for
    /// its state at `at`.
    pub(super) fn latest_end(&self, renewed: u64, at: u64, ttl: u64, limits: &Limits) -> u64 {
        let changes = self.changes.iter().map(|(start, end)| (*start, *end, true));
        let faults = self.faults.iter().map(|(start, end)| (*start, *end, false));
        let mut events: Vec<_> =
            (changes.chain(faults)).filter(|(start, end, _)| *end > renewed && *start < at).collect();
        events.sort_unstable();
        let mut latest = renewed + ttl + limits.lease_late;
        // The leader that has renewed the lease writes no checkpoint, so only the time under its successors
        // is certain to count.
        let (mut left, mut calm_since, mut is_inherited) = (ttl, renewed, false);
        for (start, end, is_change) in events {
            if let Some(step) = self.checkpoint_step
                && is_inherited
            {
                let calm = start.saturating_sub(calm_since);
                let counted = calm.saturating_sub(step + limits.lease_late_after_leader);
                left = left.saturating_sub(counted).max(GRACE.min(ttl));
            }
            calm_since = calm_since.max(end);
            is_inherited |= is_change && start >= renewed;
            latest = latest.max(end.min(at) + left + limits.lease_late_after_leader);
        }
        latest
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn with_checkpoints_only_the_first_new_leader_restarts_the_ttl() {
        let latest_seconds = |checkpoint_step, changes: &[u64]| {
            let unrest = Unrest {
                changes: changes.iter().map(|at| (at * SECOND, at * SECOND)).collect(),
                faults: Vec::new(),
                checkpoint_step,
            };
            unrest.latest_end(0, 1000 * SECOND, 60 * SECOND, &Limits::default()) / SECOND
        };
        assert_eq!(latest_seconds(None, &[30, 60]), 60 + 60 + 4);
        assert_eq!(latest_seconds(Some(5 * SECOND), &[30]), 30 + 60 + 4);
        // Of the 30 s between the changes, a step and the slack of 4 s may be lost.
        assert_eq!(latest_seconds(Some(5 * SECOND), &[30, 60]), 60 + (60 - 21) + 4);
    }
}
