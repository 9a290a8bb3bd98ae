//! Pacing of the storage thread: the pauses between its steps, and when checkpoints and index files are due.
//!
//! Background work competes with requests for the CPU, and with the WAL's fsyncs for the disk. The constants
//! trade its progress against request latency. The pauses apply only while no caller waits for the work. A
//! snapshot, a shutdown, an apply that waits for the database, `compact --physical` and `defrag` each run the
//! work that they need at full speed.

use std::time::{Duration, Instant};

use crate::limits::COMPACTION_ROWS_PER_BATCH;
use crate::store::IndexFileAge;

/// Pause between two steps while there are rows to write. A longer one means larger transactions and more
/// memory in the overlay. Each step has a fixed cost: at 20 ms, steps took 7% of the CPU time of a single
/// client's puts.
pub const STEP_PAUSE: Duration = Duration::from_millis(50);

/// Pause between two steps while their rows are few. At 500 puts of 2 KiB per second, the fixed cost of a
/// step is otherwise most of the thread's work.
///
/// At that load, the thread takes 28 µs per put with this pause, and 54 µs with [`STEP_PAUSE`] alone.
const STEP_PAUSE_MAX: Duration = Duration::from_millis(500);

/// Bytes of rows that a step should write. Its pause lies between [`STEP_PAUSE`] and [`STEP_PAUSE_MAX`].
const STEP_BYTES: u64 = 256 * 1024;

/// Minimum pause between two batches of a compaction under normal write load. A longer one delays space
/// reclamation, and a shorter one leaves less time for other work.
pub const BATCH_PAUSE: Duration = Duration::from_millis(4);

/// Maximum pause between two delete batches of a compaction.
const BATCH_PAUSE_MAX: Duration = Duration::from_millis(20);

/// Total pause time spread over one compaction's delete batches. Each pause is clamped between
/// [`BATCH_PAUSE`], which applies above two million rows, and [`BATCH_PAUSE_MAX`].
///
/// A higher value delays space reclamation, whose target is one minute. A lower one takes CPU from writes: at
/// 80% of peak throughput, puts then queue for about a second.
const COMPACTION_PAUSES: Duration = Duration::from_secs(16);

/// Write rate below which a compaction's pauses are shortened, in bytes of rows per second. It equals about
/// 900 puts of 256 B per second.
const QUIET_BYTES: u64 = 256 * 1024;

/// Divisor of a compaction's pauses below [`QUIET_BYTES`]. At such a load, puts are slowed no more than with
/// the full pauses, and for half as long. Without any pauses their p99 was 14 ms instead of 2 to 4 ms.
pub(super) const QUIET_PAUSE_PART: u32 = 4;

/// Pause after a batch that committed nothing: a compaction's scan, or a part of an index file, of the row
/// check or of hole punching. A longer one delays deletion: a compaction of three million rows scans for 20 s
/// before its first delete. A shorter one leaves less time for other work, and for the WAL's fsyncs, which
/// wait for each punched hole.
pub(super) const SCAN_PAUSE: Duration = Duration::from_millis(2);

/// Interval between durable checkpoints under normal write load. A longer one means less disk work, and more
/// log to replay after a crash.
pub(super) const DURABLE_EVERY: Duration = Duration::from_secs(1);

/// Interval between durable checkpoints under light write load. The WAL's fsyncs wait for each checkpoint,
/// and during a compaction a checkpoint mostly writes pages that the next batches replace.
///
/// During a compaction, the p99 of puts is 1.04 times its baseline with this interval, and 1.26 times
/// with 1 s.
const DURABLE_EVERY_MAX: Duration = Duration::from_secs(4);

/// Bytes of unsynced rows from which [`DURABLE_EVERY`] applies instead of [`DURABLE_EVERY_MAX`]. It equals
/// about 3,500 puts of 256 B.
const DURABLE_BYTES_MIN: u64 = 1024 * 1024;

/// Unsynced bytes of the database file from which [`DURABLE_EVERY`] applies instead of [`DURABLE_EVERY_MAX`].
/// A compaction of scattered rows dirties more than this per second, and a checkpoint of more than twice as
/// much would not pause between its blocks.
const DURABLE_FILE_BYTES_MIN: u64 = 8 * 1024 * 1024;

/// Bytes written since the last durable checkpoint that force the next one. A limit of 12 MiB gains no
/// throughput for 16 KiB puts, and costs 5% more CPU time.
pub(super) const DURABLE_BYTES_MAX: u64 = 64 * 1024 * 1024;

/// Bytes of rows between two durable checkpoints above which the thread's CPU throttling is disabled. Under
/// puts of 16 KiB, throttling cost 14% more CPU. 14,000 puts of 256 B per second reach this limit.
pub(super) const THROTTLED_BYTES_MAX: u64 = 4 * 1024 * 1024;

/// Minimum interval between two index files, as a multiple of the time that the last one took. It limits them
/// to about 3% of the time.
const INDEX_FILE_SHARE: u32 = 30;

/// Divisor of `IndexFilePolicy::from_rows` in the threshold for a new index file, which is worthwhile after
/// `from_rows / INDEX_FILE_ROWS_PART + keys / INDEX_FILE_KEYS_PART` new rows.
///
/// The threshold counts rows, because one revision can hold many. After transactions have loaded a million
/// keys, a restart takes 0.84 s. It would take 4.5 s if the threshold counted revisions.
const INDEX_FILE_ROWS_PART: u64 = 20;

/// Divisor of the number of keys in the threshold for a new index file; see [`INDEX_FILE_ROWS_PART`].
const INDEX_FILE_KEYS_PART: u64 = 64;

/// Number of rows newer than the index file, as a multiple of `IndexFilePolicy::from_rows`, from which
/// [`INDEX_FILE_SPEEDUP`] applies.
const INDEX_FILE_SPEEDUP_FROM: u64 = 10;

/// Divisor of the interval between index files while many rows are newer than the last one.
const INDEX_FILE_SPEEDUP: u32 = 6;

/// Backlog from which an index file is urgent, as a multiple of `IndexFilePolicy::from_rows`. By default a
/// startup then spends about half a second on rows.
const INDEX_FILE_URGENT_FROM: u64 = 20;

/// Divisor of the number of keys in the threshold for an urgent index file. It bounds the cost per row
/// written.
const INDEX_FILE_URGENT_KEYS_PART: u64 = 16;

/// Bytes of a row that take a startup as long to read as the row's fixed cost.
const ROW_COST_BYTES: u64 = 1024;

/// [`INDEX_FILE_SHARE`] for an urgent index file.
const INDEX_FILE_URGENT_SHARE: u32 = 3;

/// Interval between two checks of whether a needed index file is due.
pub(super) const INDEX_FILE_POLL: Duration = Duration::from_secs(1);

/// Tracks the pause between two steps.
///
/// A wakeup that calls for a different pause starts that one: when apply wakes an idle thread, more writes
/// are about to follow. A wakeup that calls for the same pause does not end it, because puts wake the thread
/// hundreds of times per second during a compaction too.
#[derive(Default)]
pub struct Pacer {
    /// The length of the pause in progress, and when it began.
    pause: Option<(Option<Duration>, Instant)>,
}

impl Pacer {
    /// Returns the remainder at `now` of a pause of `length`, which is zero if the next step is due. The
    /// pause starts now unless one of that length is in progress. `None` stands for a pause that lasts until
    /// there is work.
    pub fn remaining(&mut self, length: Option<Duration>, now: Instant) -> Option<Duration> {
        let in_progress = self.pause.filter(|(same, _)| *same == length);
        let (_, began) = *self.pause.insert(in_progress.unwrap_or((length, now)));
        let left = length.map(|length| length.saturating_sub(now - began));
        if left == Some(Duration::ZERO) {
            self.pause = None;
        }
        left
    }

    /// Whether the pause in progress has this length.
    pub fn is_pausing_for(&self, length: Option<Duration>) -> bool {
        self.pause.is_some_and(|(same, _)| same == length)
    }
}

/// When index files are written. Small values let a simulation write many of them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct IndexFilePolicy {
    /// Number of database rows below which no index file is written. Without one, startup reads every row.
    pub from_rows: u64,
    /// Minimum time from startup, or from the last index file, to the next. Under heavy writes it is divided
    /// by 6. A longer time leaves more rows to read after a crash. A shorter one writes the file, about 40
    /// bytes per key, more often.
    pub every: Duration,
}

impl Default for IndexFilePolicy {
    fn default() -> Self {
        Self { from_rows: 20_000, every: Duration::from_secs(60) }
    }
}

/// The schedule of index files.
pub(super) struct IndexFiles {
    pub(super) policy: IndexFilePolicy,
    pub(super) age: IndexFileAge,
    /// When the last index file was started.
    pub(super) began: Instant,
    /// How long the last complete index file took to write.
    pub(super) took: Duration,
    pub(super) in_progress: bool,
    /// Whether a compaction keeps tombstones until the next index file.
    pub(super) is_awaited: bool,
    /// Mean size of the database's rows.
    pub(super) row_bytes: u64,
}

impl IndexFiles {
    /// Whether a new index file is needed, and none is in progress.
    pub(super) fn is_owed(&self) -> bool {
        !self.in_progress && self.is_stale()
    }

    /// Whether a new index file would make startup much faster, or let a compaction finish.
    pub(super) fn is_stale(&self) -> bool {
        let from_rows = self.policy.from_rows;
        let enough = from_rows / INDEX_FILE_ROWS_PART + self.age.keys / INDEX_FILE_KEYS_PART;
        self.is_awaited || (self.age.rows >= from_rows && (self.age.void || self.age.behind >= enough.max(1)))
    }

    /// Whether reading `rows` rows would make a startup slow.
    fn is_slow(&self, rows: u64) -> bool {
        let urgent = self.policy.from_rows * INDEX_FILE_URGENT_FROM;
        rows.saturating_mul(1 + self.row_bytes / ROW_COST_BYTES)
            >= urgent.max(self.age.keys / INDEX_FILE_URGENT_KEYS_PART)
    }

    /// Whether rows arrive so fast, as in a bulk load, that an index file must be written without pauses to
    /// keep up.
    pub(super) fn lags(&self) -> bool {
        self.is_slow(self.age.behind)
    }

    /// Whether a new index file is needed and may be started at `now`.
    pub(super) fn is_due(&self, now: Instant) -> bool {
        let since_last = now - self.began;
        // Once a compaction has passed the file's revision, any number of the rows may be newer than the
        // file.
        let is_urgent = self.is_awaited || self.lags() || (self.age.void && self.is_slow(self.age.rows));
        if is_urgent
            && self.is_owed()
            && since_last >= INDEX_FILE_POLL.max(self.took * INDEX_FILE_URGENT_SHARE)
        {
            return true;
        }
        let every = if self.age.behind >= self.policy.from_rows * INDEX_FILE_SPEEDUP_FROM {
            self.policy.every / INDEX_FILE_SPEEDUP
        } else {
            self.policy.every
        };
        self.is_owed() && since_last >= every.max(self.took * INDEX_FILE_SHARE)
    }
}

/// Returns the interval between durable checkpoints, given the unsynced bytes of rows and of the database
/// file.
pub(super) fn durable_every(row_bytes: u64, file_bytes: Option<u64>) -> Duration {
    // An unknown amount may be large.
    let file_bytes = file_bytes.unwrap_or(u64::MAX);
    if row_bytes < DURABLE_BYTES_MIN && file_bytes < DURABLE_FILE_BYTES_MIN {
        DURABLE_EVERY_MAX
    } else {
        DURABLE_EVERY
    }
}

/// Returns the pause before the next step, given that `row_bytes` were written in `time`.
pub(super) fn step_pause(row_bytes: u64, time: Duration) -> Duration {
    let millis = time.as_millis() * u128::from(STEP_BYTES) / u128::from(row_bytes.max(1));
    Duration::from_millis(millis.try_into().unwrap_or(u64::MAX)).clamp(STEP_PAUSE, STEP_PAUSE_MAX)
}

/// Whether `row_bytes` in `time` is a write rate below [`QUIET_BYTES`].
pub(super) fn is_quiet(row_bytes: u64, time: Duration) -> bool {
    u128::from(row_bytes) * 1000 < u128::from(QUIET_BYTES) * time.as_millis()
}

/// Returns the pause between two delete batches. It shrinks as the number of dead rows grows, so that a
/// larger compaction does not take much longer.
pub(super) fn compaction_pause(contents: IndexFileAge) -> Duration {
    // Rows that survive, because the compaction is below the current revision, only shorten the pause.
    let dead = contents.rows.saturating_sub(contents.keys);
    let batches = u32::try_from(dead / COMPACTION_ROWS_PER_BATCH as u64).unwrap_or(u32::MAX);
    (COMPACTION_PAUSES / batches.max(1)).clamp(BATCH_PAUSE, BATCH_PAUSE_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::background::test_start;

    /// If each wakeup ended the pause, a compaction during 500 puts per second would take twice its share of
    /// the CPU, and wait half as long for long reads.
    #[test]
    fn a_wakeup_during_a_pause_does_not_end_it() {
        let (mut pacer, start) = (Pacer::default(), test_start());
        let mut remaining = |after| pacer.remaining(Some(BATCH_PAUSE), start + after).unwrap();
        assert_eq!(remaining(Duration::ZERO), BATCH_PAUSE);
        assert_eq!(remaining(BATCH_PAUSE / 4), BATCH_PAUSE * 3 / 4);
        assert_eq!(remaining(BATCH_PAUSE), Duration::ZERO);
        assert_eq!(remaining(BATCH_PAUSE), BATCH_PAUSE, "the next one");
    }

    /// If a compaction of 700,000 rows is squeezed into 15 s of each minute, members at 80% of peak
    /// throughput fall behind, and puts take up to 2 s.
    #[test]
    fn the_compaction_pause_shrinks_with_more_dead_rows_within_its_bounds() {
        let pause = |dead: u64| {
            compaction_pause(IndexFileAge {
                keys: 1_000_000,
                rows: 1_000_000 + dead,
                ..IndexFileAge::default()
            })
        };
        assert_eq!(pause(0), BATCH_PAUSE_MAX);
        assert_eq!(pause(100_000), BATCH_PAUSE_MAX);
        assert_eq!(pause(800_000), COMPACTION_PAUSES / 1600);
        assert_eq!(pause(2_000_000), BATCH_PAUSE);
        assert_eq!(pause(20_000_000), BATCH_PAUSE);
    }

    /// With full pauses, a compaction of two million rows takes 30 s at 500 puts per second, and puts take up
    /// to twice as long meanwhile.
    #[test]
    fn quietness_depends_on_the_write_rate_not_the_checkpoint_interval() {
        let second = Duration::from_secs(1);
        assert!(is_quiet(QUIET_BYTES - 1, second));
        assert!(!is_quiet(QUIET_BYTES, second));
        assert!(is_quiet(QUIET_BYTES, second * 4));
        assert!(!is_quiet(0, Duration::ZERO), "an empty interval has no rate");
    }

    /// With a checkpoint every second, 500 puts per second have 1.2 to 1.4 times their baseline p99 during a
    /// compaction.
    #[test]
    fn checkpoints_are_less_frequent_while_little_is_unsynced() {
        assert_eq!(durable_every(0, Some(0)), DURABLE_EVERY_MAX);
        assert_eq!(durable_every(DURABLE_BYTES_MIN, Some(0)), DURABLE_EVERY);
        assert_eq!(durable_every(0, Some(DURABLE_FILE_BYTES_MIN)), DURABLE_EVERY);
        assert_eq!(durable_every(0, None), DURABLE_EVERY, "the amount is unknown");
    }

    #[test]
    fn steps_are_further_apart_while_rows_are_few() {
        let pause = |kib: u64| step_pause(kib * 1024, Duration::from_secs(1)).as_millis();
        assert_eq!([0, 1024, 2048, 100_000].map(pause), [500, 250, 125, 50]);
    }

    #[test]
    fn an_index_file_is_due_early_if_a_startup_would_read_much() {
        let began = test_start();
        let is_due = |behind, void, row_bytes, took| {
            let (keys, rows) = (2_000_000, 3_000_000);
            let files = IndexFiles {
                policy: IndexFilePolicy::default(),
                age: IndexFileAge { behind, void, keys, rows },
                began,
                took: Duration::from_secs(took),
                in_progress: false,
                is_awaited: false,
                row_bytes,
            };
            files.is_due(began + Duration::from_secs(3))
        };
        assert!(!is_due(100_000, false, 300, 1));
        assert!(is_due(400_000, false, 300, 1), "many rows");
        assert!(is_due(100_000, false, 10_000, 1), "large rows");
        assert!(is_due(0, true, 300, 1), "a compaction has passed it");
        assert!(!is_due(400_000, false, 300, 2), "it would take too much of the time");
    }

    #[test]
    fn a_different_pause_restarts_the_wait_and_a_zero_pause_ends_it() {
        let (mut pacer, start) = (Pacer::default(), test_start());
        assert_eq!(pacer.remaining(None, start), None);
        assert_eq!(pacer.remaining(None, start), None, "a spurious wakeup");
        let (later, zero) = (start + STEP_PAUSE, Some(Duration::ZERO));
        assert_eq!(pacer.remaining(Some(STEP_PAUSE), later), Some(STEP_PAUSE));
        assert!(pacer.is_pausing_for(Some(STEP_PAUSE)) && !pacer.is_pausing_for(None));
        assert_eq!(pacer.remaining(zero, later), zero, "a caller waits");
    }
}
