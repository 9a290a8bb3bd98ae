//! Decides to which revision history is compacted when space runs short. It performs no I/O and reads no
//! clock.

use std::collections::VecDeque;
use std::time::Duration;

use kelson_storage::mutant;
use tokio::time::Instant;

/// Age up to which history is kept, so that watchers and paginated lists that keep up are not
/// affected.
const KEPT_FOR: Duration = Duration::from_secs(10);
/// The same while writes wait for a compaction. A watcher or a list that this cuts off starts again, which
/// does less harm than a stop of the writes.
const KEPT_AT_LEAST: Duration = Duration::from_secs(1);
/// Least time between two samples of the revision. It bounds their number.
const SAMPLE_EVERY: Duration = Duration::from_millis(500);

/// The state of this member's database.
#[derive(Clone, Debug)]
pub(super) struct Database {
    pub revision: u64,
    /// The revision of the last compaction, or 0.
    pub compacted: u64,
    /// Whether that compaction has yet to delete rows. Until it has, the database's size says nothing about
    /// the need for another.
    pub is_deleting: bool,
    /// Whether writes can be waiting for a compaction, in the reserve above the quota.
    pub delays_writes: bool,
}

/// The revisions of the last seconds. Every member samples them, so that a new leader can continue
/// immediately.
#[derive(Debug, Default)]
pub(super) struct Schedule {
    /// Oldest first. Only the first can be older than [`KEPT_FOR`].
    samples: VecDeque<(Instant, u64)>,
}

impl Schedule {
    /// Records that the store is at `revision`.
    pub(super) fn sample(&mut self, revision: u64, now: Instant) {
        if self.samples.back().is_none_or(|(at, _)| now - *at >= SAMPLE_EVERY) {
            self.samples.push_back((now, revision));
        }
        while self.samples.get(1).is_some_and(|(at, _)| now - *at >= KEPT_FOR) {
            self.samples.pop_front();
        }
    }

    /// Returns the revision to compact to, unless it is too early for a compaction.
    ///
    /// Each compaction discards the older half of the revisions. Repeating that reaches a recent burst in a
    /// few steps, and needs no record of each revision's size.
    pub(super) fn due(&self, database: &Database, now: Instant) -> Option<u64> {
        // Mutant: a compaction that waits for a long read is followed by more.
        let must_wait = database.is_deleting && !mutant!("compactions-overlap");
        if must_wait {
            return None;
        }
        if database.delays_writes {
            let &(_, target) = self.samples.iter().rfind(|(at, _)| now - *at >= KEPT_AT_LEAST)?;
            return (target > database.compacted).then_some(target);
        }
        let &(_, old_enough) = self.samples.front().filter(|(at, _)| now - *at >= KEPT_FOR)?;
        let halfway = (database.compacted + database.revision).div_ceil(2);
        // Mutant: the newest history is discarded too.
        let target = if mutant!("compact-recent-history") { halfway } else { halfway.min(old_enough) };
        (target > database.compacted).then_some(target)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn database() -> Database {
        Database { revision: 1000, compacted: 0, is_deleting: false, delays_writes: false }
    }

    /// Returns the target for a database that has not been written for a while.
    fn target(database: &Database) -> Option<u64> {
        let (mut schedule, start) = (Schedule::default(), Instant::now());
        schedule.sample(database.revision, start);
        schedule.due(database, start + KEPT_FOR)
    }

    #[tokio::test(start_paused = true)]
    async fn the_steps_end_at_the_newest_revision_and_each_waits_for_the_last() {
        let mut full = database();
        assert_eq!(target(&Database { is_deleting: true, ..full.clone() }), None);
        let mut steps = Vec::new();
        while let Some(revision) = target(&full) {
            full.compacted = revision;
            steps.push(revision);
        }
        assert_eq!(steps, [500, 750, 875, 938, 969, 985, 993, 997, 999, 1000]);
    }

    #[tokio::test(start_paused = true)]
    async fn while_writes_wait_only_the_last_second_is_kept() {
        let (mut schedule, start) = (Schedule::default(), Instant::now());
        for step in 0..5 {
            schedule.sample(step.into(), start + SAMPLE_EVERY * step);
        }
        let now = start + SAMPLE_EVERY * 4;
        assert_eq!(schedule.due(&database(), now), None);
        assert_eq!(schedule.due(&Database { delays_writes: true, ..database() }, now), Some(2));
    }

    #[tokio::test(start_paused = true)]
    async fn the_last_ten_seconds_are_kept() {
        let (mut schedule, start) = (Schedule::default(), Instant::now());
        let mut full = database();
        // One revision each millisecond, and a look at every hundredth.
        for millis in (0..60_000).step_by(100) {
            let now = start + Duration::from_millis(millis);
            full.revision = 1 + millis;
            schedule.sample(full.revision, now);
            full.compacted = schedule.due(&full, now).unwrap_or(full.compacted);
            assert!(full.compacted <= full.revision.saturating_sub(10_000), "{full:?}");
            assert!(schedule.samples.len() <= 22);
        }
        assert!(full.compacted > 49_000, "{full:?}");
    }
}
