//! Pacing of the storage thread.

use std::time::Duration;

use kelson_storage::limits::COMPACTION_ROWS_PER_BITE;
use kelson_storage::store::IndexFileAge;
use tokio::time::Instant;

use crate::environment::IndexFilePolicy;
use crate::runtime::executor::Next;

/// Pause between two steps while there is something to write. Longer: bigger transactions, more memory in the overlay.
/// A step has its price: at 20 ms it was a fourteenth of the CPU of a lone client's puts.
pub(super) const STEP_PAUSE: Duration = Duration::from_millis(50);

/// Least pause between two bites of a compaction. Longer: space comes back later. Shorter: less time for the other work.
pub(super) const BATCH_PAUSE: Duration = Duration::from_millis(4);

/// Longest pause between two bites of a compaction that deletes.
const BATCH_PAUSE_MAX: Duration = Duration::from_millis(20);

/// The pauses between the bites that delete are so long in all, unless that makes one shorter than [`BATCH_PAUSE`], as with more
/// than two million rows, or longer than [`BATCH_PAUSE_MAX`]. Longer: space comes back later, and it should within a minute.
/// Shorter: a compaction wants more of the cores at once, and at four fifths of what members can do puts queue up for a second.
const COMPACTION_PAUSES: Duration = Duration::from_secs(16);

/// With fewer bytes of rows a second, as 900 puts of 256 B have, a compaction's pauses are shorter.
const QUIET_BYTES: u64 = 256 * 1024;

/// So many times. Each second of the compaction slows few puts down as much as with longer pauses, and there are half as many.
/// Without any pauses their p99 was 14 instead of 2 to 4 ms.
pub(super) const QUIET_PAUSE_PART: u32 = 4;

/// Pause after a bite that committed nothing: of a compaction that looks for rows, an index file, a check, or space to give
/// back. Longer: before a compaction of three million rows deletes the first one, it reads for twenty seconds. Shorter: less
/// time for the other work, and for the log's syncs, which wait for each hole that is made.
pub(super) const SCAN_PAUSE: Duration = Duration::from_millis(2);

/// Time between durable checkpoints while there is much to write. Longer: less disk work, more log to replay after a crash.
pub(super) const DURABLE_EVERY: Duration = Duration::from_secs(1);

/// The same while there is little to write. The log's syncs wait for each checkpoint, and beside a compaction most of what one
/// writes is pages that the next bites replace.
const DURABLE_EVERY_MAX: Duration = Duration::from_secs(4);

/// What is not little any more: so many bytes of rows, as 3,500 puts of 256 B have.
const DURABLE_BYTES_MIN: u64 = 1024 * 1024;

/// Or so many of the database's file. A compaction of rows that are scattered has more in a second, and a checkpoint of more
/// than twice as much would not rest amid its blocks.
const DURABLE_FILE_BYTES_MIN: u64 = 8 * 1024 * 1024;

/// Bytes written since the last durable checkpoint that force the next one.
pub(super) const DURABLE_BYTES_MAX: u64 = 64 * 1024 * 1024;

/// With more bytes than this between two durable checkpoints the thread does not rest amid its steps: under puts of 16 KiB that
/// cost a seventh more CPU. 14,000 puts of 256 B a second make as many.
pub(super) const THROTTLED_BYTES_MAX: u64 = 4 * 1024 * 1024;

/// What an index file may cost: it is not begun before so many times as long as the last one took have passed.
const INDEX_FILE_SHARE: u32 = 30;

/// A new index file is worth it when so many rows have been written: a part of the rows that a start reads quickly
/// without, and a part of the keys that it holds.
const INDEX_FILE_ROWS_PART: u64 = 20;

const INDEX_FILE_KEYS_PART: u64 = 64;

/// With so many times the rows that a start reads quickly, index files come so many times as often.
const INDEX_FILE_SPEEDUP_FROM: u64 = 10;

const INDEX_FILE_SPEEDUP: u32 = 6;

/// How often it is looked whether the time for an owed index file has come.
pub(super) const INDEX_FILE_POLL: Duration = Duration::from_secs(1);

/// The pauses between steps. What comes amid one can ask for another one: apply that wakes this thread after a quiet time
/// has only begun. What asks for the same one does not end it: puts ring amid a compaction, too, hundreds of times a second.
#[derive(Default)]
pub(super) struct Pacer {
    /// The length of the pause under way, and when it began.
    pause: Option<(Option<Duration>, Instant)>,
}

impl Pacer {
    /// What is left of a pause of `length`, which begins now unless one of that length is under way; a pause without a length
    /// lasts until there is something to do. None: the step is due.
    pub(super) fn remaining(&mut self, length: Option<Duration>) -> Option<Next> {
        let now = Instant::now();
        let in_progress = self.pause.filter(|(same, _)| *same == length);
        let (_, began) = *self.pause.insert(in_progress.unwrap_or((length, now)));
        let left = length.map(|length| length.saturating_sub(now - began));
        if left == Some(Duration::ZERO) {
            self.pause = None;
            return None;
        }
        Some(Next::Wait(left))
    }

    /// Whether the pause under way is of this length.
    pub(super) fn is_pausing_for(&self, length: Option<Duration>) -> bool {
        self.pause.is_some_and(|(same, _)| same == length)
    }
}

/// When index files are written.
pub(super) struct IndexFiles {
    pub(super) policy: IndexFilePolicy,
    pub(super) age: IndexFileAge,
    pub(super) began: Instant,
    pub(super) took: Duration,
    pub(super) in_progress: bool,
}

impl IndexFiles {
    /// Whether a start would be much quicker with a new one.
    pub(super) fn is_owed(&self) -> bool {
        let from_rows = self.policy.from_rows;
        let enough = from_rows / INDEX_FILE_ROWS_PART + self.age.keys / INDEX_FILE_KEYS_PART;
        self.age.rows >= from_rows && !self.in_progress && (self.age.void || self.age.behind >= enough.max(1))
    }

    /// Whether it may be begun now.
    pub(super) fn is_due(&self) -> bool {
        let every = if self.age.behind >= self.policy.from_rows * INDEX_FILE_SPEEDUP_FROM {
            self.policy.every / INDEX_FILE_SPEEDUP
        } else {
            self.policy.every
        };
        self.is_owed() && self.began.elapsed() >= every.max(self.took * INDEX_FILE_SHARE)
    }
}

/// How long after a durable checkpoint the next one is due, with so much to write.
pub(super) fn durable_every(row_bytes: u64, file_bytes: Option<u64>) -> Duration {
    // Where it is not known how much it is, it may be much.
    let file_bytes = file_bytes.unwrap_or(u64::MAX);
    if row_bytes < DURABLE_BYTES_MIN && file_bytes < DURABLE_FILE_BYTES_MIN {
        DURABLE_EVERY_MAX
    } else {
        DURABLE_EVERY
    }
}

/// Whether so many bytes of rows in that time are few.
pub(super) fn is_quiet(row_bytes: u64, time: Duration) -> bool {
    u128::from(row_bytes) * 1000 < u128::from(QUIET_BYTES) * time.as_millis()
}

/// The pause between two bites that delete rows, so that a compaction that has more to do is not over much later.
pub(super) fn compaction_pause(contents: IndexFileAge) -> Duration {
    // Those that stay for a while, because the compaction is not of the present, only make it shorter.
    let dead = contents.rows.saturating_sub(contents.keys);
    let batches = u32::try_from(dead / COMPACTION_ROWS_PER_BITE as u64).unwrap_or(u32::MAX);
    (COMPACTION_PAUSES / batches.max(1)).clamp(BATCH_PAUSE, BATCH_PAUSE_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each ring ended the pause once: beside 500 puts a second a compaction took twice the share of the cores that it was
    /// meant to, and waited half as long for long reads.
    #[tokio::test(start_paused = true)]
    async fn what_rings_amid_a_pause_does_not_end_it() {
        let mut pacer = Pacer::default();
        let wait = |length| Some(Next::Wait(Some(length)));
        assert_eq!(pacer.remaining(Some(BATCH_PAUSE)), wait(BATCH_PAUSE));
        tokio::time::advance(BATCH_PAUSE / 4).await;
        assert_eq!(pacer.remaining(Some(BATCH_PAUSE)), wait(BATCH_PAUSE * 3 / 4));
        tokio::time::advance(BATCH_PAUSE * 3 / 4).await;
        assert_eq!(pacer.remaining(Some(BATCH_PAUSE)), None);
        assert_eq!(
            pacer.remaining(Some(BATCH_PAUSE)),
            wait(BATCH_PAUSE),
            "the next one"
        );
    }

    /// A compaction of 700,000 rows was over in 15 s of each minute, in which members that were asked for four fifths of what
    /// they can do could not do the rest: puts took up to two seconds.
    #[test]
    fn a_compaction_takes_its_time_but_not_more_than_it_has() {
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

    /// A compaction of two million rows took half of a minute beside 500 puts a second, and each took up to twice as long then.
    #[test]
    fn few_puts_are_quiet_however_seldom_checkpoints_come() {
        let second = Duration::from_secs(1);
        assert!(is_quiet(QUIET_BYTES - 1, second));
        assert!(!is_quiet(QUIET_BYTES, second));
        assert!(is_quiet(QUIET_BYTES, second * 4));
        assert!(!is_quiet(0, Duration::ZERO), "nothing is known of no time");
    }

    /// Puts at 500/s beside a compaction had 1.2 to 1.4 times their calm p99 while a checkpoint came each second.
    #[test]
    fn little_waits_longer_for_a_checkpoint() {
        assert_eq!(durable_every(0, Some(0)), DURABLE_EVERY_MAX);
        assert_eq!(durable_every(DURABLE_BYTES_MIN, Some(0)), DURABLE_EVERY);
        assert_eq!(durable_every(0, Some(DURABLE_FILE_BYTES_MIN)), DURABLE_EVERY);
        assert_eq!(
            durable_every(0, None),
            DURABLE_EVERY,
            "the file system does not say"
        );
    }

    #[tokio::test(start_paused = true)]
    async fn another_pause_begins_anew_and_none_is_none() {
        let mut pacer = Pacer::default();
        assert_eq!(pacer.remaining(None), Some(Next::Wait(None)));
        assert_eq!(pacer.remaining(None), Some(Next::Wait(None)), "rung for nothing");
        tokio::time::advance(STEP_PAUSE).await;
        assert_eq!(
            pacer.remaining(Some(STEP_PAUSE)),
            Some(Next::Wait(Some(STEP_PAUSE)))
        );
        assert!(pacer.is_pausing_for(Some(STEP_PAUSE)) && !pacer.is_pausing_for(None));
        assert_eq!(pacer.remaining(Some(Duration::ZERO)), None, "somebody waits");
    }
}
