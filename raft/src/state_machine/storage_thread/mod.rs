//! The storage thread: writes the applied state to the database in the background.
//!
//! Rows are written in batches without an fsync. Periodically, or after many bytes, a durable checkpoint
//! makes the state up to one log position survive a crash. The log may be purged only up to such a position.
//!
//! The thread also deletes compacted rows, writes index files, verifies rows and returns free blocks to the
//! file system, all in small batches. [`kelson_storage::background`] decides what each step does and when,
//! and the steps themselves are those of [`Checkpointer`]. This module has the thread and its inbox.
//! [`reclaim`] suspends the pacing on request, and [`rewrite`] takes the requests for a rewrite.

mod reclaim;
mod rewrite;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use kelson_storage::background::{Demand, IndexFilePolicy, Pacer, Plan, Progress, Schedule};
use kelson_storage::error::Fault;
use kelson_storage::revision::LogPosition;
use kelson_storage::store::{CheckpointStep, Checkpointer, StepEvent};
use kelson_storage::sys::throttle;
use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot, watch};

use self::rewrite::Rewrites;
use crate::health::{Activity, DiskMonitor};
use crate::log::LogStorage;
use crate::metrics::Metrics;
use crate::runtime::executor::{Executor, Next, Running, Signal, Worker};
use crate::runtime::fault::FaultSignal;

/// Returns the time of tokio's clock, which a simulation pauses.
fn now() -> Instant {
    tokio::time::Instant::now().into_std()
}

/// A handle of the storage thread, shared by the node and the state machine.
#[derive(Clone)]
pub(crate) struct StorageThread {
    shared: Arc<Shared>,
    durable: watch::Receiver<Option<LogPosition>>,
    /// Closed when the thread has ended.
    progress: watch::Receiver<Progress>,
    executor: Executor,
}

struct Shared {
    inbox: Mutex<Inbox>,
    ready: Signal,
    /// Locked by the thread for each step, and by [`StorageThread::replace`] while it swaps the database.
    checkpointer: Mutex<Checkpointer>,
    durable: watch::Sender<Option<LogPosition>>,
    disk: Arc<DiskMonitor>,
    /// Whether the next commit calls [`Checkpointer::free_pages`].
    frees_pages: AtomicBool,
    /// Whether a rewrite takes disk space beside the database.
    is_rewriting: AtomicBool,
    /// Notified whenever a long step has completed a part of its work.
    advanced: Notify,
}

impl Shared {
    /// Reports a step's progress to the disk monitor, so that a step that waits for apply, or that has much
    /// to write, is not mistaken for a stalled disk.
    fn observe(&self, event: StepEvent) {
        if event == StepEvent::WaitsForApply {
            self.activity().suspend();
        } else {
            self.activity().resume();
            self.advanced.notify_waiters();
        }
    }

    fn activity(&self) -> &Activity {
        &self.disk.database
    }
}

/// The requests that other threads have made since the last step.
#[derive(Default)]
struct Inbox {
    /// Whether apply has advanced since the last step.
    dirty: bool,
    /// Whether a caller waits for the next commit, which need not be durable.
    commit: bool,
    /// The callers that are waiting for an immediate durable checkpoint.
    checkpoints: Vec<oneshot::Sender<Option<LogPosition>>>,
    /// Number of [`StorageThread::reclaim`] calls in progress. While there is one, background work is not
    /// paced.
    reclaims: usize,
    rewrites: rewrite::Requests,
    stop: bool,
}

impl Inbox {
    fn demand(&self) -> Demand {
        Demand {
            has_new_rows: self.dirty,
            commit: self.commit,
            checkpoint: !self.checkpoints.is_empty(),
            reclaim: self.reclaims > 0,
            stop: self.stop,
        }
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
            frees_pages: false.into(),
            is_rewriting: false.into(),
            advanced: Notify::new(),
        });
        let writer = Writer {
            shared: shared.clone(),
            fault,
            log,
            metrics,
            pacer: Pacer::default(),
            rewrites: Rewrites::default(),
            schedule: Schedule::new(index_files, now()),
            progress: watch::Sender::new(Progress::default()),
        };
        let progress = writer.progress.subscribe();
        let thread = executor.start("kelson-storage", writer)?;
        Ok((Self { shared, durable: receiver, progress, executor: executor.clone() }, thread))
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

    /// Makes the thread commit without its usual pause. Callers use it when apply is waiting for the
    /// database, or when the thread must start a new compaction.
    pub(super) fn step_now(&self) {
        {
            let mut inbox = self.shared.inbox.lock();
            self.shared.activity().expect();
            inbox.commit = true;
        }
        self.shared.ready.notify();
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

    /// Makes the next step a durable checkpoint, without waiting for it.
    pub(crate) fn request_checkpoint(&self) {
        let mut inbox = self.shared.inbox.lock();
        if inbox.checkpoints.is_empty() {
            self.shared.activity().expect();
            inbox.checkpoints.push(oneshot::channel().0);
            self.shared.ready.notify();
        }
    }

    /// Makes the next checkpoints free the pages that finished readers have pinned, even if nothing is
    /// written.
    pub(crate) fn free_pages(&self) {
        self.shared.frees_pages.store(true, Ordering::Relaxed);
    }

    /// Whether a rewrite takes disk space beside the database.
    pub(crate) fn is_rewriting(&self) -> bool {
        self.shared.is_rewriting.load(Ordering::Relaxed)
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
        drop(checkpointer);
        // The new database needs an index file, and may have a compaction to finish, even if no write
        // follows.
        self.wake();
        Ok(value)
    }

    /// Runs `work` while neither a step nor a snapshot changes the database. It blocks, and returns `None`
    /// after `wait_max`.
    pub(crate) fn between_steps<T>(&self, wait_max: Duration, work: impl FnOnce() -> T) -> Option<T> {
        let _checkpointer = self.shared.checkpointer.try_lock_for(wait_max)?;
        Some(work())
    }

    /// Returns once the thread has reported no progress within a step for `limit`.
    pub(crate) async fn no_progress_for(&self, limit: Duration) {
        while tokio::time::timeout(limit, self.shared.advanced.notified()).await.is_ok() {}
    }

    /// Requests a final durable checkpoint, after which the thread exits.
    pub(crate) fn stop(&self) {
        self.shared.inbox.lock().stop = true;
        self.shared.ready.notify();
    }
}

/// The thread's worker: does the I/O of the steps that its [`Schedule`] plans.
struct Writer {
    shared: Arc<Shared>,
    fault: FaultSignal,
    log: LogStorage,
    metrics: Arc<Metrics>,
    pacer: Pacer,
    rewrites: Rewrites,
    schedule: Schedule,
    progress: watch::Sender<Progress>,
}

impl Writer {
    /// Runs one step. Returns the position that it made durable, if any.
    fn write(&mut self, demand: Demand) -> Result<Option<LogPosition>, Fault> {
        let began = now();
        let plan = self.schedule.plan(demand, began);
        if !plan.is_throttled {
            throttle::disable();
        }
        let mut checkpointer = self.shared.checkpointer.lock();
        if now() - began < plan.commit_delay && checkpointer.step_without_commit()? {
            self.schedule.record_scan();
            return Ok(None);
        }
        checkpointer.keep_tombstones(self.schedule.kept_tombstones(demand));
        let step = self.commit(&mut checkpointer, plan, began)?;
        self.schedule.record_kept_tombstones(checkpointer.awaits_index_file());
        let row_bytes = checkpointer.mean_row_bytes();
        if demand.stop {
            while checkpointer.advance_index_file() {
                self.shared.observe(StepEvent::Advanced);
            }
            checkpointer.cancel_rewrite();
        }
        if let Some(failure) = checkpointer.take_index_file_failure() {
            tracing::warn!(%failure, "could not write the index file; the next startup may take longer");
        }
        drop(checkpointer);

        self.metrics.backend_commit.observe(now() - began);
        self.schedule.record_commit(plan, &step, row_bytes, began..now());
        // A compaction that is short of space makes checkpoints that were not planned.
        if plan.is_durable || step.durable.is_some() {
            self.metrics.checkpoint.observe(now() - began);
            if let Some(at) = step.durable {
                self.publish_durable(at);
            }
        }
        Ok(step.durable)
    }

    /// Commits the new rows and one batch of background work, and reports the compaction's progress.
    fn commit(
        &self,
        checkpointer: &mut Checkpointer,
        plan: Plan,
        began: Instant,
    ) -> Result<CheckpointStep, Fault> {
        // Recovery uses this index to detect lost WAL segments. It must be the log's durable end, because a
        // later index would make an ordinary power loss look like such a loss.
        checkpointer.log_ends(self.log.flushed());
        if self.shared.frees_pages.swap(false, Ordering::Relaxed) {
            checkpointer.free_pages();
        }
        if plan.starts_index_file {
            checkpointer.write_index_file();
        }
        let finished = checkpointer.finished_compaction();
        let step = checkpointer.step_observed(plan.is_durable, &|event| self.shared.observe(event))?;
        let rows = checkpointer.deleted_rows();
        let has_finished = checkpointer.finished_compaction() > finished;
        self.metrics.compaction.record_step(began.into(), rows, has_finished, step.compaction_pending);
        self.progress.send_modify(|progress| progress.record(&step, checkpointer, now()));
        Ok(step)
    }

    /// Announces that the database is durable up to `at`, which allows the log to be purged up to there.
    fn publish_durable(&self, at: LogPosition) {
        self.log.watermarks().checkpointed(at.index);
        // Never lower the position. A snapshot may have replaced the database, and published a higher one,
        // since this step released the checkpointer.
        self.shared.durable.send_modify(|durable| *durable = Some(at).max(*durable));
    }

    /// Runs the next checkpoint step and the next step of a rewrite, as far as they are due, and returns how
    /// long to wait afterwards.
    fn next(&mut self) -> Next {
        let next = self.write_if_due();
        if next == Next::End {
            return next;
        }
        let progress = *self.progress.borrow();
        if let Err(error) = self.rewrites.advance(&self.shared, &progress) {
            self.fault.raise(error);
            return Next::End;
        }
        match (next, self.rewrites.pause()) {
            (_, Some(Duration::ZERO)) => Next::Again,
            (Next::Wait(limit), Some(pause)) => {
                Next::Wait(Some(limit.map_or(pause, |limit| limit.min(pause))))
            }
            (next, _) => next,
        }
    }

    fn write_if_due(&mut self) -> Next {
        let (demand, checkpoints) = {
            let mut inbox = self.shared.inbox.lock();
            let demand = inbox.demand();
            let pause = self.pacer.remaining(self.schedule.next_pause(demand), now());
            if pause != Some(Duration::ZERO) {
                return Next::Wait(pause);
            }
            (inbox.dirty, inbox.commit) = (false, false);
            // The waiting callers are taken before the step captures the state. A caller that arrives later
            // waits for the next step, because this one may lack entries that it needs to be durable.
            (demand, std::mem::take(&mut inbox.checkpoints))
        };
        match self.write(demand) {
            Ok(durable) => {
                for done in checkpoints {
                    // The caller may have given up.
                    let _ = done.send(durable);
                }
                if demand.stop { Next::End } else { Next::Again }
            }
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
        // Check the inbox again before sleeping. Work that arrived since the last step has already sent its
        // notification, so nothing would wake the thread for it.
        let starts_rewrite = self.rewrites.can_start(&inbox.rewrites, &self.progress.borrow());
        if !starts_rewrite && self.pacer.is_pausing_for(self.schedule.next_pause(inbox.demand())) {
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
