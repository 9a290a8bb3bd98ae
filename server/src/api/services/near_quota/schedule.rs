//! Decides whether to compact because the database nears its quota, and to which revision. It performs no I/O and reads no clock.

use std::collections::VecDeque;
use std::ops::RangeInclusive;
use std::time::Duration;

use kelson_storage::mutant;
use tokio::time::Instant;

use crate::api::services::quota::ROOM_PERCENT;

/// Share of the quota from which history is discarded, in percent. The rest is room for the writes that arrive meanwhile.
const NEAR_PERCENT: u64 = 80;
/// Share of the quota that history must take for a compaction to be worth it, in percent.
const HISTORY_PERCENT: u64 = 10;
/// Age up to which history is always kept, so that watchers and paginated lists that keep up are not affected.
const KEPT_FOR: Duration = Duration::from_secs(10);
/// Least time between two samples of the revision. It bounds their number.
const SAMPLE_EVERY: Duration = Duration::from_millis(500);

/// The state of this member's database.
#[derive(Clone, Debug)]
pub(super) struct Database {
    pub quota_bytes: u64,
    pub in_use_bytes: u64,
    /// Bounds on the bytes that would be in use without any history.
    pub live_bytes: RangeInclusive<u64>,
    /// Whether a quota, and not an operator, has raised a NOSPACE alarm.
    pub has_quota_alarm: bool,
    pub revision: u64,
    /// The revision of the last compaction, or 0.
    pub compacted: u64,
    /// Whether that compaction has yet to delete rows. Until it has, `in_use_bytes` says nothing about the need for another.
    pub is_deleting: bool,
}

impl Database {
    /// Whether the database is so full that an alarm would not clear. Freeing space then matters more than the latency of writes.
    pub(super) fn lacks_room(&self) -> bool {
        self.reaches(self.in_use_bytes, ROOM_PERCENT)
    }

    fn reaches(&self, bytes: u64, percent: u64) -> bool {
        u128::from(bytes) * 100 >= u128::from(self.quota_bytes) * u128::from(percent)
    }

    fn needs_compaction(&self) -> bool {
        // Before an alarm, only what is certainly history counts, so that a database of live keys keeps its few old revisions.
        // M63: all data counts as history.
        let live_bytes = if mutant!("M63") { 0 } else { *self.live_bytes.end() };
        let history_bytes = self.in_use_bytes.saturating_sub(live_bytes);
        let prevents_alarm =
            self.reaches(self.in_use_bytes, NEAR_PERCENT) && self.reaches(history_bytes, HISTORY_PERCENT);
        // Under an alarm no write succeeds, so any history goes if that may be enough to clear it.
        let may_clear_alarm = self.has_quota_alarm
            && self.lacks_room()
            && !self.reaches(*self.live_bytes.start(), ROOM_PERCENT);
        prevents_alarm || may_clear_alarm
    }
}

/// The revisions of the last seconds. Every member samples them, so that a new leader can continue immediately.
#[derive(Debug, Default)]
pub(super) struct Schedule {
    /// Oldest first. Only the first can be older than [`KEPT_FOR`].
    samples: VecDeque<(Instant, u64)>,
}

impl Schedule {
    /// Records that the store is at `revision`.
    pub(super) fn sample(&mut self, revision: u64, now: Instant) {
        if self
            .samples
            .back()
            .is_none_or(|(at, _)| now - *at >= SAMPLE_EVERY)
        {
            self.samples.push_back((now, revision));
        }
        while self.samples.get(1).is_some_and(|(at, _)| now - *at >= KEPT_FOR) {
            self.samples.pop_front();
        }
    }

    /// Returns the revision to compact to, if a compaction is due.
    ///
    /// Each compaction discards the older half of the revisions. Repeating that reaches a recent burst in a few steps, and needs no
    /// record of each revision's size.
    pub(super) fn due(&self, database: &Database, now: Instant) -> Option<u64> {
        // M64: a compaction that waits for a long read is followed by more.
        let must_wait = database.is_deleting && !mutant!("M64");
        if must_wait || !database.needs_compaction() {
            return None;
        }
        let &(_, old_enough) = self.samples.front().filter(|(at, _)| now - *at >= KEPT_FOR)?;
        let halfway = (database.compacted + database.revision).div_ceil(2);
        // M65: the newest history is discarded too.
        let target = if mutant!("M65") {
            halfway
        } else {
            halfway.min(old_enough)
        };
        (target > database.compacted).then_some(target)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a database with a quota of 100 bytes, at revision 1000.
    fn database(in_use_bytes: u64, live_bytes: u64) -> Database {
        Database {
            quota_bytes: 100,
            in_use_bytes,
            live_bytes: live_bytes..=live_bytes,
            has_quota_alarm: false,
            revision: 1000,
            compacted: 0,
            is_deleting: false,
        }
    }

    /// Returns the target for a database that has not been written for a while.
    fn target(database: &Database) -> Option<u64> {
        let (mut schedule, start) = (Schedule::default(), Instant::now());
        schedule.sample(database.revision, start);
        schedule.due(database, start + KEPT_FOR)
    }

    #[tokio::test(start_paused = true)]
    async fn history_goes_from_80_percent_if_it_takes_a_tenth_of_the_quota() {
        assert_eq!(target(&database(79, 1)), None);
        assert_eq!(target(&database(80, 70)), Some(500));
        assert_eq!(target(&database(80, 71)), None);
        assert_eq!(target(&database(95, 95)), None);
        assert_eq!(
            target(&Database {
                live_bytes: 70..=90,
                ..database(95, 0)
            }),
            None,
            "it may all be live"
        );
    }

    #[tokio::test(start_paused = true)]
    async fn under_an_alarm_any_history_goes_if_that_can_clear_it() {
        let alarmed = |in_use, live| Database {
            has_quota_alarm: true,
            ..database(in_use, live)
        };
        assert_eq!(target(&database(92, 87)), None);
        assert_eq!(target(&alarmed(92, 87)), Some(500));
        assert_eq!(target(&alarmed(89, 87)), None, "the alarm clears already");
        assert_eq!(target(&alarmed(99, 90)), None);
        assert_eq!(
            target(&Database {
                live_bytes: 85..=95,
                ..alarmed(99, 0)
            }),
            Some(500)
        );
    }

    #[tokio::test(start_paused = true)]
    async fn the_steps_end_at_the_newest_revision_and_each_waits_for_the_last() {
        let mut full = database(99, 1);
        assert_eq!(
            target(&Database {
                is_deleting: true,
                ..full.clone()
            }),
            None
        );
        let mut steps = Vec::new();
        while let Some(revision) = target(&full) {
            full.compacted = revision;
            steps.push(revision);
        }
        assert_eq!(steps, [500, 750, 875, 938, 969, 985, 993, 997, 999, 1000]);
    }

    #[tokio::test(start_paused = true)]
    async fn the_last_ten_seconds_are_kept() {
        let (mut schedule, start) = (Schedule::default(), Instant::now());
        let mut full = database(99, 1);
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
