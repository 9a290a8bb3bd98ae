//! The storage thread: writes the applied state to the database in the background.
//!
//! Rows are written in batches without an fsync. Periodically, or after many bytes, a durable checkpoint
//! makes the state up to one log position survive a crash. The log may be purged only up to such a position.
//!
//! The thread also deletes compacted rows, writes index files, verifies rows and punches holes, in small
//! batches. [`pacing`] spaces that work out to protect request latency, and [`reclaim`] suspends the pacing
//! on request.

mod pacing;
mod reclaim;

use std::sync::Arc;
use std::time::Duration;

use kelson_storage::error::Fault;
use kelson_storage::revision::LogPosition;
use kelson_storage::store::{Checkpointer, IndexFileAge};
use kelson_storage::sys::throttle;
use parking_lot::Mutex;
use tokio::sync::{oneshot, watch};
use tokio::time::Instant;

use self::pacing::{
    BATCH_PAUSE, DURABLE_BYTES_MAX, DURABLE_EVERY, INDEX_FILE_POLL, IndexFiles, Pacer, QUIET_PAUSE_PART,
    SCAN_PAUSE, STEP_PAUSE, THROTTLED_BYTES_MAX, compaction_pause, durable_every, is_quiet, step_pause,
};
use self::reclaim::Progress;
use crate::environment::IndexFilePolicy;
use crate::health::{Activity, DiskMonitor};
use crate::log::LogStorage;
use crate::metrics::Metrics;
use crate::runtime::executor::{Executor, Next, Running, Signal, Worker};
use crate::runtime::fault::FaultSignal;

/// A handle of the storage thread, shared by the node and the state machine.
#[derive(Clone)]
pub(crate) struct StorageThread {
    shared: Arc<Shared>,
    durable: watch::Receiver<Option<LogPosition>>,
    /// Closed when the thread has ended.
    progress: watch::Receiver<Progress>,
}

struct Shared {
    inbox: Mutex<Inbox>,
    ready: Signal,
    /// Locked by the thread for each step, and by [`StorageThread::replace`] while it swaps the database.
    checkpointer: Mutex<Checkpointer>,
    durable: watch::Sender<Option<LogPosition>>,
    disk: Arc<DiskMonitor>,
}

impl Shared {
    fn activity(&self) -> &Activity {
        &self.disk.database
    }
}

#[derive(Default)]
struct Inbox {
    /// Whether apply has advanced since the last step.
    dirty: bool,
    /// The callers that are waiting for an immediate durable checkpoint.
    checkpoints: Vec<oneshot::Sender<Option<LogPosition>>>,
    /// Number of [`StorageThread::reclaim`] calls in progress. While there is one, background work is not paced.
    reclaims: usize,
    stop: bool,
}

impl Inbox {
    /// Whether a caller is waiting for the next step.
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
        metrics: Arc<Metrics>,
        index_files: IndexFilePolicy,
        executor: &Executor,
    ) -> Result<(Self, Running), Fault> {
        if let Some(at) = durable {
            log.watermarks().restored(at.index);
        }
        let (sender, receiver) = watch::channel(durable);
        let shared = Arc::new(Shared {
            inbox: Mutex::new(Inbox::default()),
            ready: executor.signal(),
            checkpointer: Mutex::new(checkpointer),
            durable: sender,
            disk: log.disk().clone(),
        });
        let writer = Writer::new(shared.clone(), fault, log, metrics, index_files);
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

    /// Notifies the thread that apply has advanced.
    pub(crate) fn wake(&self) {
        let mut inbox = self.shared.inbox.lock();
        if !inbox.dirty {
            self.shared.activity().expect();
            inbox.dirty = true;
            self.shared.ready.notify();
        }
    }

    /// Forces a durable checkpoint and returns its position. Returns `None` if the thread has stopped,
    /// nothing has been applied, or a snapshot replaced the state meanwhile.
    pub(crate) async fn checkpoint(&self) -> Option<LogPosition> {
        let (done, wait) = oneshot::channel();
        {
            let mut inbox = self.shared.inbox.lock();
            self.shared.activity().expect();
            inbox.checkpoints.push(done);
        }
        self.shared.ready.notify();
        wait.await.ok().flatten()
    }

    /// Returns a receiver of the newest durable position.
    pub(crate) fn durable(&self) -> watch::Receiver<Option<LogPosition>> {
        self.durable.clone()
    }

    /// Runs `replace` between two steps of the thread, then adopts the checkpointer and the durable position
    /// that it returns. It blocks.
    pub(crate) fn replace<T>(
        &self,
        replace: impl FnOnce() -> Result<(T, Checkpointer, Option<LogPosition>), Fault>,
    ) -> Result<T, Fault> {
        let mut checkpointer = self.shared.checkpointer.lock();
        let (value, new, durable) = self.shared.activity().suspended(replace)?;
        *checkpointer = new;
        self.shared.durable.send_replace(durable);
        Ok(value)
    }

    /// Requests a final durable checkpoint, after which the thread exits.
    pub(crate) fn stop(&self) {
        self.shared.inbox.lock().stop = true;
        self.shared.ready.notify();
    }
}

/// What the thread does.
struct Writer {
    shared: Arc<Shared>,
    fault: FaultSignal,
    log: LogStorage,
    metrics: Arc<Metrics>,
    pacer: Pacer,
    /// When rows were written last, durably or not.
    last_write: Instant,
    last_durable: Instant,
    unsynced_bytes: u64,
    /// See `CheckpointStep`.
    unsynced_file_bytes: Option<u64>,
    unsynced: bool,
    /// There were more than [`THROTTLED_BYTES_MAX`] to write before the last durable checkpoint.
    is_write_heavy: bool,
    /// There were fewer than `QUIET_BYTES` a second to write between the last two durable checkpoints.
    is_quiet: bool,
    /// The pause before new rows are written, by the write rate before the last step.
    step_pause: Duration,
    /// Durable steps will free more of the database's space.
    space_pending: bool,
    /// A compaction has more to delete, an index file more to write, a check more to read, or there is space to give back.
    pending: bool,
    /// The pause before it goes on.
    batch_pause: Duration,
    /// Pause between two delete batches under normal write load, if a compaction is in progress.
    compaction_pause: Option<Duration>,
    /// Whether the last step deferred a compaction for a long read.
    compaction_waits: bool,
    progress: watch::Sender<Progress>,
    index_file: IndexFiles,
}

impl Writer {
    fn new(
        shared: Arc<Shared>,
        fault: FaultSignal,
        log: LogStorage,
        metrics: Arc<Metrics>,
        index_files: IndexFilePolicy,
    ) -> Self {
        Self {
            shared,
            fault,
            log,
            metrics,
            pacer: Pacer::default(),
            last_write: Instant::now(),
            last_durable: Instant::now(),
            unsynced_bytes: 0,
            unsynced_file_bytes: None,
            unsynced: false,
            is_write_heavy: false,
            is_quiet: false,
            step_pause: STEP_PAUSE,
            space_pending: false,
            pending: true,
            batch_pause: BATCH_PAUSE,
            compaction_pause: None,
            compaction_waits: false,
            progress: watch::Sender::new(Progress::default()),
            index_file: IndexFiles {
                policy: index_files,
                age: IndexFileAge::default(),
                began: Instant::now(),
                took: Duration::ZERO,
                in_progress: false,
                row_bytes: 0,
            },
        }
    }

    /// How long after a durable checkpoint the next one is due.
    fn durable_every(&self) -> Duration {
        // What a compaction has deleted takes space until some more have followed.
        let reclaims_space = self.space_pending && self.compaction_pause.is_none();
        if reclaims_space {
            DURABLE_EVERY
        } else {
            durable_every(self.unsynced_bytes, self.unsynced_file_bytes)
        }
    }

    /// How long to wait between the last step and the next one; none: until there is something to do.
    fn next_pause(&self, inbox: &Inbox) -> Option<Duration> {
        if inbox.is_urgent() {
            Some(Duration::ZERO)
        } else if self.pending && inbox.reclaims > 0 && !self.compaction_waits {
            // A deferred compaction keeps its pauses: they add up to the time that a long read is granted.
            Some(Duration::ZERO)
        } else if self.index_file.in_progress && self.index_file.lags() && self.compaction_pause.is_none() {
            Some(Duration::ZERO)
        } else if self.pending {
            Some(self.batch_pause)
        } else if inbox.dirty {
            // Gather what apply does in the next moments into one transaction.
            Some(self.step_pause)
        } else if self.unsynced || self.space_pending {
            Some(self.durable_every())
        } else if self.index_file.is_owed() {
            Some(INDEX_FILE_POLL)
        } else {
            None
        }
    }

    /// Returns the pause between two delete batches, if a compaction is in progress.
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
        let is_write_heavy = self.unsynced_bytes > THROTTLED_BYTES_MAX;
        let is_quiet = is_quiet(self.unsynced_bytes, self.last_durable.elapsed());
        let since_last_write = self.last_write.elapsed();
        if is_write_heavy || self.is_write_heavy || stop || reclaims || !checkpoints.is_empty() {
            throttle::disable();
        }
        let began = Instant::now();
        let step = {
            let mut checkpointer = self.shared.checkpointer.lock();
            // Most batches commit nothing, and new rows accumulate meanwhile as usual.
            let gathers = !durable && self.pending && self.last_write.elapsed() < STEP_PAUSE;
            if gathers && checkpointer.step_without_commit()? {
                // A compaction has about as many scan batches as delete batches. They get half the pause.
                self.batch_pause = self.pause_of_compaction().map_or(SCAN_PAUSE, |pause| pause / 2);
                return Ok(());
            }
            self.last_write = began;
            checkpointer.log_ends(self.log.flushed());
            if index_file {
                checkpointer.write_index_file();
                self.index_file.began = began;
            }
            let finished = checkpointer.finished_compaction();
            let step = checkpointer.step(durable)?;
            let (rows, has_finished) = (
                checkpointer.deleted_rows(),
                checkpointer.finished_compaction() > finished,
            );
            self.metrics
                .compaction
                .record_step(began, rows, has_finished, step.compaction_pending);
            self.progress.send_replace(Progress::after(&step, &checkpointer));
            self.index_file.row_bytes = checkpointer.mean_row_bytes();
            if stop {
                checkpointer.finish_index_file();
            }
            if let Some(failure) = checkpointer.take_index_file_failure() {
                tracing::warn!(%failure, "could not write the index file; the next startup reads all rows");
            }
            step
        };
        self.metrics.backend_commit.observe(began.elapsed());
        if !durable {
            self.step_pause = step_pause(
                step.unsynced_bytes.saturating_sub(self.unsynced_bytes),
                since_last_write,
            );
        }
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
        self.batch_pause = match self.pause_of_compaction() {
            Some(pause) if !step.compaction_waits => pause,
            _ => BATCH_PAUSE,
        };
        self.index_file.age = step.index_file;
        if self.index_file.in_progress && !step.index_file_pending {
            self.index_file.took = self.index_file.began.elapsed();
        }
        self.index_file.in_progress = step.index_file_pending;
        if durable {
            self.metrics.checkpoint.observe(began.elapsed());
            self.last_durable = Instant::now();
            self.is_write_heavy = is_write_heavy;
            self.is_quiet = is_quiet;
            if let Some(at) = step.durable {
                self.log.watermarks().checkpointed(at.index);
                // A snapshot may have replaced the database since this step released the checkpointer.
                self.shared
                    .durable
                    .send_modify(|durable| *durable = step.durable.max(*durable));
            }
        }
        for done in checkpoints {
            // The caller may have given up.
            let _ = done.send(step.durable);
        }
        Ok(())
    }

    fn next(&mut self) -> Next {
        let (checkpoints, stop, reclaims) = {
            let mut inbox = self.shared.inbox.lock();
            let length = self.next_pause(&inbox);
            if let Some(wait) = self.pacer.remaining(length) {
                return wait;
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
}

impl Worker for Writer {
    fn step(&mut self) -> Next {
        let shared = self.shared.clone();
        shared.activity().step(|| self.next())
    }

    fn wait(&self, limit: Option<Duration>) {
        let mut inbox = self.shared.inbox.lock();
        // Work that arrived since the last step has sent its notification already.
        if self.pacer.is_pausing_for(self.next_pause(&inbox)) {
            self.signal().wait(&mut inbox, limit);
        }
    }

    fn signal(&self) -> &Signal {
        &self.shared.ready
    }

    /// The thread needs a core for about 1 ms at a time, hundreds of times per second during a compaction. If
    /// puts have to wait for it, their p99 rises by 25%.
    fn is_background(&self) -> bool {
        true
    }
}
