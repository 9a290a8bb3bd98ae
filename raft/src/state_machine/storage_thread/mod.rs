//! The thread that writes the applied state to the database behind apply's back.
//!
//! Rows go out every few milliseconds without a sync; once in a while, or after many bytes, a durable checkpoint
//! makes everything up to one log position survive a crash. Only below such a position may the log be purged.

mod reclaim;

use std::sync::Arc;
use std::time::Duration;

use kelson_storage::background;
use kelson_storage::error::Fault;
use kelson_storage::limits::COMPACTION_ROWS_PER_BITE;
use kelson_storage::revision::LogPosition;
use kelson_storage::store::{Checkpointer, IndexFileAge};
use parking_lot::Mutex;
use tokio::sync::{oneshot, watch};
use tokio::time::Instant;

use self::reclaim::Progress;
use crate::environment::IndexFilePolicy;
use crate::log::LogStorage;
use crate::metrics::Meters;
use crate::runtime::executor::{Bell, Executor, Next, Running, Worker};
use crate::runtime::fault::FaultSignal;

/// Pause between two steps while there is something to write. Longer: bigger transactions, more memory in the overlay.
/// A step has its price: at 20 ms it was a fourteenth of the CPU of a lone client's puts.
const STEP_PAUSE: Duration = Duration::from_millis(50);

/// Least pause between two bites of a compaction. Longer: space comes back later. Shorter: less time for the other work.
const BITE_PAUSE: Duration = Duration::from_millis(4);

/// Longest pause between two bites of a compaction that deletes.
const BITE_PAUSE_MAX: Duration = Duration::from_millis(20);

/// The pauses between the bites that delete are so long in all, unless that makes one shorter than [`BITE_PAUSE`], as with more
/// than two million rows, or longer than [`BITE_PAUSE_MAX`]. Longer: space comes back later, and it should within a minute.
/// Shorter: a compaction wants more of the cores at once, and at four fifths of what members can do puts queue up for a second.
const COMPACTION_PAUSES: Duration = Duration::from_secs(16);

/// With fewer bytes of rows a second, as 900 puts of 256 B have, a compaction's pauses are shorter.
const QUIET_BYTES: u64 = 256 * 1024;

/// So many times. Each second of the compaction slows few puts down as much as with longer pauses, and there are half as many.
/// Without any pauses their p99 was 14 instead of 2 to 4 ms.
const QUIET_PAUSE_PART: u32 = 4;

/// Pause after a bite that committed nothing: of a compaction that looks for rows, an index file, a check, or space to give
/// back. Longer: before a compaction of three million rows deletes the first one, it reads for twenty seconds. Shorter: less
/// time for the other work, and for the log's syncs, which wait for each hole that is made.
const LOOK_PAUSE: Duration = Duration::from_millis(2);

/// Time between durable checkpoints while there is much to write. Longer: less disk work, more log to replay after a crash.
const DURABLE_EVERY: Duration = Duration::from_secs(1);

/// The same while there is little to write. The log's syncs wait for each checkpoint, and beside a compaction most of what one
/// writes is pages that the next bites replace.
const DURABLE_EVERY_MAX: Duration = Duration::from_secs(4);

/// What is not little any more: so many bytes of rows, as 3,500 puts of 256 B have.
const DURABLE_BYTES_MIN: u64 = 1024 * 1024;

/// Or so many of the database's file. A compaction of rows that are scattered has more in a second, and a checkpoint of more
/// than twice as much would not rest amid its blocks.
const DURABLE_FILE_BYTES_MIN: u64 = 8 * 1024 * 1024;

/// Bytes written since the last durable checkpoint that force the next one.
const DURABLE_BYTES_MAX: u64 = 64 * 1024 * 1024;

/// With more bytes than this between two durable checkpoints the thread does not rest amid its steps: under puts of 16 KiB that
/// cost a seventh more CPU. 14,000 puts of 256 B a second make as many.
const RESTED_BYTES_MAX: u64 = 4 * 1024 * 1024;

/// What an index file may cost: it is not begun before so many times as long as the last one took have passed.
const INDEX_FILE_SHARE: u32 = 30;

/// A new index file is worth it when so many rows have been written: a part of the rows that a start reads quickly
/// without, and a part of the keys that it holds.
const INDEX_FILE_ROWS_PART: u64 = 20;
const INDEX_FILE_KEYS_PART: u64 = 64;

/// With so many times the rows that a start reads quickly, index files come so many times as often.
const INDEX_FILE_HURRIES_FROM: u64 = 10;
const INDEX_FILE_HURRY: u32 = 6;

/// How often it is looked whether the time for an owed index file has come.
const INDEX_FILE_POLL: Duration = Duration::from_secs(1);

/// Asks the storage thread for things; shared by the node and the state machine.
#[derive(Clone)]
pub(crate) struct StorageThread {
    shared: Arc<Shared>,
    durable: watch::Receiver<Option<LogPosition>>,
    /// Closed when the thread has ended.
    progress: watch::Receiver<Progress>,
}

struct Shared {
    inbox: Mutex<Inbox>,
    ready: Bell,
    /// Held for each step; who replaces the database holds it meanwhile.
    checkpointer: Mutex<Checkpointer>,
    durable: watch::Sender<Option<LogPosition>>,
}

#[derive(Default)]
struct Inbox {
    /// Apply has moved since the last step.
    dirty: bool,
    /// A durable checkpoint is wanted now, by these.
    checkpoints: Vec<oneshot::Sender<Option<LogPosition>>>,
    /// Number of [`StorageThread::reclaim`] calls in progress. While there is one, background work is not paced.
    reclaims: usize,
    stop: bool,
}

impl Inbox {
    /// Somebody waits for the next step.
    fn is_urgent(&self) -> bool {
        self.stop || !self.checkpoints.is_empty()
    }
}

impl StorageThread {
    /// Starts the thread. `durable` is the position that the database held when it was opened.
    pub(crate) fn start(
        checkpointer: Checkpointer,
        durable: Option<LogPosition>,
        fault: FaultSignal,
        log: LogStorage,
        meters: Arc<Meters>,
        index_files: IndexFilePolicy,
        executor: &Executor,
    ) -> Result<(Self, Running), Fault> {
        let (sender, receiver) = watch::channel(durable);
        let shared = Arc::new(Shared {
            inbox: Mutex::new(Inbox::default()),
            ready: executor.bell(),
            checkpointer: Mutex::new(checkpointer),
            durable: sender,
        });
        let writer = Writer::new(shared.clone(), fault, log, meters, index_files);
        let progress = writer.progress.subscribe();
        let thread = executor.start("kelson-storage", writer)?;
        Ok((
            Self {
                shared,
                durable: receiver,
                progress,
            },
            thread,
        ))
    }

    /// Tells that apply has moved.
    pub(crate) fn wake(&self) {
        let mut inbox = self.shared.inbox.lock();
        if !inbox.dirty {
            inbox.dirty = true;
            self.shared.ready.ring();
        }
    }

    /// Makes the applied state durable now and returns its position. None: the thread has stopped.
    pub(crate) async fn checkpoint(&self) -> Option<LogPosition> {
        let (done, wait) = oneshot::channel();
        {
            let mut inbox = self.shared.inbox.lock();
            inbox.checkpoints.push(done);
        }
        self.shared.ready.ring();
        wait.await.ok().flatten()
    }

    /// The newest durable position, and a way to wait for the next.
    pub(crate) fn durable(&self) -> watch::Receiver<Option<LogPosition>> {
        self.durable.clone()
    }

    /// Runs `replace` while no step is under way, then takes `durable` for the durable position. Blocks.
    pub(crate) fn replace<T>(
        &self,
        replace: impl FnOnce() -> Result<(T, Checkpointer, Option<LogPosition>), Fault>,
    ) -> Result<T, Fault> {
        let mut checkpointer = self.shared.checkpointer.lock();
        let (value, new, durable) = replace()?;
        *checkpointer = new;
        self.shared.durable.send_replace(durable);
        Ok(value)
    }

    /// Asks the thread to make a last durable checkpoint and end.
    pub(crate) fn stop(&self) {
        self.shared.inbox.lock().stop = true;
        self.shared.ready.ring();
    }
}

/// What the thread does.
struct Writer {
    shared: Arc<Shared>,
    fault: FaultSignal,
    log: LogStorage,
    meters: Arc<Meters>,
    pacer: Pacer,
    /// When rows were written last, durably or not.
    last_write: Instant,
    last_durable: Instant,
    unsynced_bytes: u64,
    /// See `CheckpointStep`.
    unsynced_file_bytes: Option<u64>,
    unsynced: bool,
    /// There were more than [`RESTED_BYTES_MAX`] to write before the last durable checkpoint.
    has_much: bool,
    /// There were fewer than [`QUIET_BYTES`] a second to write between the last two durable checkpoints.
    is_quiet: bool,
    /// Durable steps will free more of the database's space.
    space_pending: bool,
    /// A compaction has more to delete, an index file more to write, a check more to read, or there is space to give back.
    pending: bool,
    /// The pause before it goes on.
    bite_pause: Duration,
    /// The pause between two bites that delete where there is much else to do, if a compaction is under way.
    compaction_pause: Option<Duration>,
    /// Whether the last step deferred a compaction for a long read.
    compaction_waits: bool,
    progress: watch::Sender<Progress>,
    index_file: IndexFiles,
}

/// The pauses between steps. What comes amid one can ask for another one: apply that wakes this thread after a quiet time
/// has only begun. What asks for the same one does not end it: puts ring amid a compaction, too, hundreds of times a second.
#[derive(Default)]
struct Pacer {
    /// The length of the pause under way, and when it began.
    pause: Option<(Option<Duration>, Instant)>,
}

impl Pacer {
    /// What is left of a pause of `length`, which begins now unless one of that length is under way; a pause without a length
    /// lasts until there is something to do. None: the step is due.
    fn rest(&mut self, length: Option<Duration>) -> Option<Next> {
        let now = Instant::now();
        let under_way = self.pause.filter(|(same, _)| *same == length);
        let (_, began) = *self.pause.insert(under_way.unwrap_or((length, now)));
        let left = length.map(|length| length.saturating_sub(now - began));
        if left == Some(Duration::ZERO) {
            self.pause = None;
            return None;
        }
        Some(Next::Wait(left))
    }

    /// Whether the pause under way is of this length.
    fn rests(&self, length: Option<Duration>) -> bool {
        self.pause.is_some_and(|(same, _)| same == length)
    }
}

/// When index files are written.
struct IndexFiles {
    policy: IndexFilePolicy,
    age: IndexFileAge,
    began: Instant,
    took: Duration,
    under_way: bool,
}

impl IndexFiles {
    /// Whether a start would be much quicker with a new one.
    fn is_owed(&self) -> bool {
        let from_rows = self.policy.from_rows;
        let enough = from_rows / INDEX_FILE_ROWS_PART + self.age.keys / INDEX_FILE_KEYS_PART;
        self.age.rows >= from_rows && !self.under_way && (self.age.void || self.age.behind >= enough.max(1))
    }

    /// Whether it may be begun now.
    fn is_due(&self) -> bool {
        let every = if self.age.behind >= self.policy.from_rows * INDEX_FILE_HURRIES_FROM {
            self.policy.every / INDEX_FILE_HURRY
        } else {
            self.policy.every
        };
        self.is_owed() && self.began.elapsed() >= every.max(self.took * INDEX_FILE_SHARE)
    }
}

impl Writer {
    fn new(
        shared: Arc<Shared>,
        fault: FaultSignal,
        log: LogStorage,
        meters: Arc<Meters>,
        index_files: IndexFilePolicy,
    ) -> Self {
        Self {
            shared,
            fault,
            log,
            meters,
            pacer: Pacer::default(),
            last_write: Instant::now(),
            last_durable: Instant::now(),
            unsynced_bytes: 0,
            unsynced_file_bytes: None,
            unsynced: false,
            has_much: false,
            is_quiet: false,
            space_pending: false,
            pending: true,
            bite_pause: BITE_PAUSE,
            compaction_pause: None,
            compaction_waits: false,
            progress: watch::Sender::new(Progress::default()),
            index_file: IndexFiles {
                policy: index_files,
                age: IndexFileAge::default(),
                began: Instant::now(),
                took: Duration::ZERO,
                under_way: false,
            },
        }
    }

    /// How long after a durable checkpoint the next one is due.
    fn durable_every(&self) -> Duration {
        // What a compaction has deleted takes space until some more have followed.
        let gives_back = self.space_pending && self.compaction_pause.is_none();
        if gives_back {
            DURABLE_EVERY
        } else {
            durable_every(self.unsynced_bytes, self.unsynced_file_bytes)
        }
    }

    /// How long to wait between the last step and the next one; none: until there is something to do.
    fn rest(&self, inbox: &Inbox) -> Option<Duration> {
        if inbox.is_urgent() {
            Some(Duration::ZERO)
        } else if self.pending && inbox.reclaims > 0 && !self.compaction_waits {
            // A deferred compaction keeps its pauses: they add up to the time that a long read is granted.
            Some(Duration::ZERO)
        } else if self.pending {
            Some(self.bite_pause)
        } else if inbox.dirty {
            // Gather what apply does in the next moments into one transaction.
            Some(STEP_PAUSE)
        } else if self.unsynced || self.space_pending {
            Some(self.durable_every())
        } else if self.index_file.is_owed() {
            Some(INDEX_FILE_POLL)
        } else {
            None
        }
    }

    /// The pause between two bites that delete, if a compaction is under way.
    fn pause_of_compaction(&self) -> Option<Duration> {
        let part = if self.is_quiet { QUIET_PAUSE_PART } else { 1 };
        self.compaction_pause.map(|pause| pause / part)
    }

    fn write(
        &mut self,
        checkpoints: Vec<oneshot::Sender<Option<LogPosition>>>,
        stop: bool,
        reclaims: bool,
    ) -> Result<(), Fault> {
        let index_file = self.index_file.is_due() || (stop && self.index_file.is_owed());
        let durable = stop
            || index_file
            || !checkpoints.is_empty()
            || self.unsynced_bytes >= DURABLE_BYTES_MAX
            || self.last_durable.elapsed() >= self.durable_every();
        let has_much = self.unsynced_bytes > RESTED_BYTES_MAX;
        let is_quiet = is_quiet(self.unsynced_bytes, self.last_durable.elapsed());
        if has_much || self.has_much || stop || reclaims || !checkpoints.is_empty() {
            background::hurry();
        }
        let began = Instant::now();
        let step = {
            let mut checkpointer = self.shared.checkpointer.lock();
            // Most bites leave the database as it is: rows gather meanwhile as they do without them.
            let gathers = !durable && self.pending && self.last_write.elapsed() < STEP_PAUSE;
            if gathers && checkpointer.bite_without_commit()? {
                // A compaction looks in about as many bites as it deletes in; they get half of its pause.
                self.bite_pause = self.pause_of_compaction().map_or(LOOK_PAUSE, |pause| pause / 2);
                return Ok(());
            }
            self.last_write = began;
            checkpointer.log_ends(self.log.flushed());
            if index_file {
                checkpointer.write_index_file();
                self.index_file.began = began;
            }
            let step = checkpointer.step(durable)?;
            self.progress.send_replace(Progress::after(&step, &checkpointer));
            if stop {
                checkpointer.finish_index_file();
            }
            if let Some(failure) = checkpointer.take_index_file_failure() {
                tracing::warn!(%failure, "could not write the index file; the next start reads all rows");
            }
            step
        };
        self.meters.backend_commit.observe(began.elapsed());
        self.unsynced_bytes = step.unsynced_bytes;
        self.unsynced_file_bytes = step.unsynced_file_bytes;
        self.unsynced = !durable;
        self.space_pending = step.space_pending;
        self.compaction_waits = step.compaction_waits;
        self.pending =
            step.compaction_pending || step.index_file_pending || step.check_pending || step.space_is_free;
        // It gets shorter when a larger compaction follows at once, and no longer while fewer and fewer rows are left.
        self.compaction_pause = step.compaction_pending.then(|| {
            let pause = compaction_pause(step.index_file);
            self.compaction_pause.map_or(pause, |before| before.min(pause))
        });
        self.bite_pause = match self.pause_of_compaction() {
            Some(pause) if !step.compaction_waits => pause,
            _ => BITE_PAUSE,
        };
        self.index_file.age = step.index_file;
        if self.index_file.under_way && !step.index_file_pending {
            self.index_file.took = self.index_file.began.elapsed();
        }
        self.index_file.under_way = step.index_file_pending;
        if durable {
            self.meters.checkpoint.observe(began.elapsed());
            self.last_durable = Instant::now();
            self.has_much = has_much;
            self.is_quiet = is_quiet;
            if step.durable.is_some() {
                self.shared.durable.send_replace(step.durable);
            }
        }
        for done in checkpoints {
            // The caller may have given up.
            let _ = done.send(step.durable);
        }
        Ok(())
    }
}

/// How long after a durable checkpoint the next one is due, with so much to write.
fn durable_every(row_bytes: u64, file_bytes: Option<u64>) -> Duration {
    // Where it is not known how much it is, it may be much.
    let file_bytes = file_bytes.unwrap_or(u64::MAX);
    if row_bytes < DURABLE_BYTES_MIN && file_bytes < DURABLE_FILE_BYTES_MIN {
        DURABLE_EVERY_MAX
    } else {
        DURABLE_EVERY
    }
}

/// Whether so many bytes of rows in that time are few.
fn is_quiet(row_bytes: u64, time: Duration) -> bool {
    u128::from(row_bytes) * 1000 < u128::from(QUIET_BYTES) * time.as_millis()
}

/// The pause between two bites that delete rows, so that a compaction that has more to do is not over much later.
fn compaction_pause(contents: IndexFileAge) -> Duration {
    // Those that stay for a while, because the compaction is not of the present, only make it shorter.
    let dead = contents.rows.saturating_sub(contents.keys);
    let bites = u32::try_from(dead / COMPACTION_ROWS_PER_BITE as u64).unwrap_or(u32::MAX);
    (COMPACTION_PAUSES / bites.max(1)).clamp(BITE_PAUSE, BITE_PAUSE_MAX)
}

impl Worker for Writer {
    fn step(&mut self) -> Next {
        let (checkpoints, stop, reclaims) = {
            let mut inbox = self.shared.inbox.lock();
            let length = self.rest(&inbox);
            if let Some(rest) = self.pacer.rest(length) {
                return rest;
            }
            inbox.dirty = false;
            (
                std::mem::take(&mut inbox.checkpoints),
                inbox.stop,
                inbox.reclaims > 0,
            )
        };
        match self.write(checkpoints, stop, reclaims) {
            Ok(()) if stop => Next::End,
            Ok(()) => Next::Again,
            Err(error) => {
                self.fault.raise(error);
                Next::End
            }
        }
    }

    fn wait(&self, limit: Option<Duration>) {
        let mut inbox = self.shared.inbox.lock();
        // What came since the step that asked for this wait has rung already.
        if self.pacer.rests(self.rest(&inbox)) {
            self.bell().wait(&mut inbox, limit);
        }
    }

    fn bell(&self) -> &Bell {
        &self.shared.ready
    }

    /// It wants a core for a millisecond at a time, hundreds of times a second while a compaction goes on; puts that had to
    /// wait for it made their slowest hundredth a quarter slower.
    fn is_background(&self) -> bool {
        true
    }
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
        assert_eq!(pacer.rest(Some(BITE_PAUSE)), wait(BITE_PAUSE));
        tokio::time::advance(BITE_PAUSE / 4).await;
        assert_eq!(pacer.rest(Some(BITE_PAUSE)), wait(BITE_PAUSE * 3 / 4));
        tokio::time::advance(BITE_PAUSE * 3 / 4).await;
        assert_eq!(pacer.rest(Some(BITE_PAUSE)), None);
        assert_eq!(pacer.rest(Some(BITE_PAUSE)), wait(BITE_PAUSE), "the next one");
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
        assert_eq!(pause(0), BITE_PAUSE_MAX);
        assert_eq!(pause(100_000), BITE_PAUSE_MAX);
        assert_eq!(pause(800_000), COMPACTION_PAUSES / 1600);
        assert_eq!(pause(2_000_000), BITE_PAUSE);
        assert_eq!(pause(20_000_000), BITE_PAUSE);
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
        assert_eq!(pacer.rest(None), Some(Next::Wait(None)));
        assert_eq!(pacer.rest(None), Some(Next::Wait(None)), "rung for nothing");
        tokio::time::advance(STEP_PAUSE).await;
        assert_eq!(pacer.rest(Some(STEP_PAUSE)), Some(Next::Wait(Some(STEP_PAUSE))));
        assert!(pacer.rests(Some(STEP_PAUSE)) && !pacer.rests(None));
        assert_eq!(pacer.rest(Some(Duration::ZERO)), None, "somebody waits");
    }
}
