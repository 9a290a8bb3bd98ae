//! [`Schedule`]: decides when the storage thread's next step runs and what it does.
//!
//! It does no I/O and reads no clock. The thread asks for a [`Plan`], carries it out, and records the result.

use std::ops::Range;
use std::time::{Duration, Instant};

use super::pacing::{
    BATCH_PAUSE, DURABLE_BYTES_MAX, DURABLE_EVERY, INDEX_FILE_POLL, IndexFilePolicy, IndexFiles,
    QUIET_PAUSE_PART, SCAN_PAUSE, STEP_PAUSE, THROTTLED_BYTES_MAX, compaction_pause, durable_every, is_quiet,
    step_pause,
};
use crate::store::{CheckpointStep, IndexFileAge, KeepTombstones};

/// What other tasks have requested of the storage thread.
#[derive(Clone, Copy, Debug, Default)]
pub struct Demand {
    /// Apply has advanced since the last step.
    pub has_new_rows: bool,
    /// A caller waits for a commit, which need not be durable.
    pub commit: bool,
    /// A caller waits for a durable checkpoint.
    pub checkpoint: bool,
    /// A caller waits for a compaction, or for space to be reclaimed.
    pub reclaim: bool,
    /// The thread must end after the next step.
    pub stop: bool,
}

impl Demand {
    /// Whether a caller waits for the next step, which must then be durable.
    fn is_urgent(self) -> bool {
        self.stop || self.checkpoint
    }
}

/// What one step does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Plan {
    /// Whether the step is a durable checkpoint.
    pub is_durable: bool,
    /// Whether the step starts an index file. Such a step is durable.
    pub starts_index_file: bool,
    /// Whether the thread's CPU throttling stays enabled.
    pub is_throttled: bool,
    /// How much longer new rows may accumulate. Within that time, the step is a batch of background work
    /// without a commit, if there is such a batch. Zero if the step must commit.
    pub commit_delay: Duration,
}

/// The state from which the storage thread's steps are planned.
pub struct Schedule {
    /// The result of the last step that committed.
    last: CheckpointStep,
    /// When the last step that committed began, durable or not.
    last_write: Instant,
    /// When the last durable checkpoint ended.
    last_durable: Instant,
    /// Whether there has been a commit since the last durable checkpoint.
    is_unsynced: bool,
    /// Whether more than [`THROTTLED_BYTES_MAX`] were written between the last two durable checkpoints.
    was_write_heavy: bool,
    /// Whether the write rate between the last two durable checkpoints was low; see [`is_quiet`].
    was_quiet: bool,
    /// Pause before new rows are written, derived from the write rate before the last step.
    step_pause: Duration,
    /// Whether background work remains: rows to delete or verify, an index file to finish, or holes to punch.
    has_background_work: bool,
    /// Pause before the next batch of background work.
    batch_pause: Duration,
    /// Pause between two delete batches under normal write load, if a compaction is in progress.
    compaction_pause: Option<Duration>,
    index_file: IndexFiles,
}

impl Schedule {
    /// Returns the schedule of a thread that starts at `now`.
    pub fn new(policy: IndexFilePolicy, now: Instant) -> Self {
        Self {
            last: CheckpointStep::default(),
            last_write: now,
            last_durable: now,
            is_unsynced: false,
            was_write_heavy: false,
            was_quiet: false,
            step_pause: STEP_PAUSE,
            // The first step finds out what was left unfinished.
            has_background_work: true,
            batch_pause: BATCH_PAUSE,
            compaction_pause: None,
            index_file: IndexFiles {
                policy,
                age: IndexFileAge::default(),
                began: now,
                took: Duration::ZERO,
                in_progress: false,
                is_awaited: false,
                row_bytes: 0,
            },
        }
    }

    /// Returns the pause between the last step and the next one, or `None` to wait until there is work.
    pub fn next_pause(&self, demand: Demand) -> Option<Duration> {
        // A deferred compaction keeps its pauses, because it only polls for the end of a long read, or for
        // disk space.
        let is_reclaiming = self.has_background_work && demand.reclaim && !self.last.compaction_waits;
        let index_file_lags =
            self.index_file.in_progress && self.index_file.lags() && self.compaction_pause.is_none();
        if demand.is_urgent() || demand.commit || is_reclaiming || index_file_lags {
            Some(Duration::ZERO)
        } else if self.has_background_work {
            Some(self.batch_pause)
        } else if demand.has_new_rows {
            // Coalesce the rows that apply adds meanwhile into one transaction.
            Some(self.step_pause)
        } else if self.is_unsynced || self.last.space_pending {
            Some(self.durable_every())
        } else if self.index_file.is_owed() {
            Some(INDEX_FILE_POLL)
        } else {
            None
        }
    }

    /// Decides what a step that begins at `now` does.
    pub fn plan(&self, demand: Demand, now: Instant) -> Plan {
        // At a stop, a file of the final state replaces one in progress, which may have begun long ago.
        let starts_index_file = self.index_file.is_due(now) || (demand.stop && self.index_file.is_stale());
        let is_durable = demand.is_urgent()
            || starts_index_file
            || self.last.unsynced_bytes >= DURABLE_BYTES_MAX
            || now - self.last_durable >= self.durable_every();
        let is_awaited = demand.is_urgent() || demand.reclaim;
        // Most batches of background work commit nothing, and new rows accumulate meanwhile as usual.
        let commit_delay = if self.has_background_work && !is_durable && !demand.commit {
            STEP_PAUSE.saturating_sub(now - self.last_write)
        } else {
            Duration::ZERO
        };
        Plan {
            is_durable,
            starts_index_file,
            is_throttled: !(is_awaited || self.is_write_heavy() || self.was_write_heavy),
            commit_delay,
        }
    }

    /// Decides how many tombstones a compaction may keep for the index file.
    pub fn kept_tombstones(&self, demand: Demand) -> KeepTombstones {
        // The number of rows is 0 until the first step has reported it.
        if (1..self.index_file.policy.from_rows).contains(&self.index_file.age.rows) {
            KeepTombstones::Never
        } else if demand.reclaim {
            KeepTombstones::Few
        } else {
            KeepTombstones::All
        }
    }

    /// Records whether a compaction keeps tombstones until the next index file.
    pub fn record_kept_tombstones(&mut self, awaits_index_file: bool) {
        self.index_file.is_awaited = awaits_index_file;
    }

    /// Records a batch of background work that committed nothing.
    pub fn record_scan(&mut self) {
        // A compaction has about as many scan batches as delete batches. They get half the pause.
        self.batch_pause = self.delete_pause().map_or(SCAN_PAUSE, |pause| pause / 2);
    }

    /// Records a step that carried out `plan` during `time` and committed, with the result `step`.
    /// `row_bytes` is the mean size of the database's rows after it.
    pub fn record_commit(&mut self, plan: Plan, step: &CheckpointStep, row_bytes: u64, time: Range<Instant>) {
        self.record_background_work(step);
        self.record_index_file(plan, step, row_bytes, &time);
        if plan.is_durable {
            self.was_write_heavy = self.is_write_heavy();
            self.was_quiet = is_quiet(self.last.unsynced_bytes, time.start - self.last_durable);
            self.last_durable = time.end;
        } else {
            let written = step.unsynced_bytes.saturating_sub(self.last.unsynced_bytes);
            self.step_pause = step_pause(written, time.start - self.last_write);
        }
        self.is_unsynced = !plan.is_durable;
        self.last_write = time.start;
        self.last = *step;
    }

    fn record_background_work(&mut self, step: &CheckpointStep) {
        self.has_background_work =
            step.compaction_pending || step.index_file_pending || step.check_pending || step.space_is_free;
        // The pause shrinks if a larger compaction follows immediately, but does not grow as dead rows are
        // deleted.
        self.compaction_pause = step.compaction_pending.then(|| {
            let pause = compaction_pause(step.index_file);
            self.compaction_pause.map_or(pause, |before| before.min(pause))
        });
        self.batch_pause = match self.delete_pause() {
            Some(pause) if !step.compaction_waits => pause,
            _ => BATCH_PAUSE,
        };
    }

    fn record_index_file(
        &mut self,
        plan: Plan,
        step: &CheckpointStep,
        row_bytes: u64,
        time: &Range<Instant>,
    ) {
        let file = &mut self.index_file;
        if plan.starts_index_file {
            file.began = time.start;
        }
        if file.in_progress && !step.index_file_pending {
            file.took = time.end - file.began;
        }
        file.in_progress = step.index_file_pending;
        file.age = step.index_file;
        file.row_bytes = row_bytes;
    }

    /// Whether more than [`THROTTLED_BYTES_MAX`] have been written since the last durable checkpoint.
    fn is_write_heavy(&self) -> bool {
        self.last.unsynced_bytes > THROTTLED_BYTES_MAX
    }

    /// Returns the time from one durable checkpoint to the next.
    fn durable_every(&self) -> Duration {
        // The pages that a finished compaction has deleted become free only after further checkpoints.
        if self.last.space_pending && self.compaction_pause.is_none() {
            DURABLE_EVERY
        } else {
            durable_every(self.last.unsynced_bytes, self.last.unsynced_file_bytes)
        }
    }

    /// Returns the pause between two delete batches at the current load, if a compaction is in progress.
    fn delete_pause(&self) -> Option<Duration> {
        let part = if self.was_quiet { QUIET_PAUSE_PART } else { 1 };
        self.compaction_pause.map(|pause| pause / part)
    }
}

#[cfg(test)]
mod tests;
