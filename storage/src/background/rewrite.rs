//! [`Rewrites`]: runs the rewrites of the database between the storage thread's other steps.

use std::sync::atomic::Ordering;
use std::time::Duration;

use kelson_storage::error::Fault;
use kelson_storage::store::{RewriteStep, StepEvent};
use kelson_storage::sys::throttle;
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::{Shared, StorageThread};

/// Pause between two steps of a rewrite, each of which takes about as long. It leaves the disk and a core to
/// requests.
const STEP_PAUSE: Duration = Duration::from_millis(10);

/// Pause between two steps that shrink a replaced file, in which the device can discard the freed blocks.
/// Like [`STEP_PAUSE`], it applies only while no client waits.
const SHRINK_PAUSE: Duration = Duration::from_millis(50);

/// Interval between two attempts to close a replaced file that a reader still uses.
const CLOSE_EVERY: Duration = Duration::from_millis(200);

/// Receives the result of a rewrite: why it was abandoned, if it was.
type Done = oneshot::Sender<Result<(), String>>;

/// The requests for the next rewrite.
#[derive(Default)]
pub(super) struct Requests {
    waiting: Vec<Done>,
    /// The compaction that must finish first.
    after: Option<u64>,
}

impl StorageThread {
    /// Requests a rewrite, which starts once the compaction at revision `after` has deleted its rows or is
    /// held up by a long read. It runs even if the future is dropped. The future's error says why it was
    /// abandoned, which leaves the database as it was. It yields `None` if the thread ends first.
    pub(crate) fn rewrite(&self, after: Option<u64>) -> impl Future<Output = Option<Result<(), String>>> {
        let (done, wait) = oneshot::channel();
        {
            let requests = &mut self.shared.inbox.lock().rewrites;
            self.shared.activity().expect();
            requests.waiting.retain(|done| !done.is_closed());
            requests.waiting.push(done);
            requests.after = requests.after.max(after);
        }
        self.shared.ready.notify();
        async move {
            tokio::select! {
                biased;
                result = wait => result.ok(),
                _ = self.wait_until(|_| false) => None,
            }
        }
    }
}

/// The rewrite in progress.
#[derive(Default)]
pub(super) struct Rewrites {
    /// The callers that wait for it; empty if there is none.
    waiting: Vec<Done>,
    /// Its result, while the replaced file shrinks. The callers count on that space, and so does the next
    /// rewrite.
    result: Option<Result<(), String>>,
    /// When the next step is due; `None` without a rewrite or a replaced file.
    due: Option<Instant>,
}

impl Rewrites {
    fn is_running(&self) -> bool {
        !self.waiting.is_empty()
    }

    /// Whether a requested rewrite can start, given the newest `finished` compaction.
    pub(super) fn can_start(&self, requests: &Requests, finished: Option<u64>) -> bool {
        !self.is_running() && !requests.waiting.is_empty() && finished >= requests.after
    }

    /// Returns the time until [`Rewrites::advance`] has work, or `None` if only a request brings some.
    pub(super) fn pause(&self) -> Option<Duration> {
        self.due.map(|due| due.saturating_duration_since(Instant::now()))
    }

    /// Starts a requested rewrite, and runs a step if one is due.
    pub(super) fn advance(&mut self, shared: &Shared, finished: Option<u64>) -> Result<(), Fault> {
        let is_awaited = {
            let mut inbox = shared.inbox.lock();
            if self.can_start(&inbox.rewrites, finished) {
                self.waiting = std::mem::take(&mut inbox.rewrites).waiting;
                self.due = Some(Instant::now());
            }
            inbox.reclaims > 0
        };
        if self.pause() != Some(Duration::ZERO) {
            return Ok(());
        }
        if is_awaited {
            throttle::disable();
        }
        let mut checkpointer = shared.checkpointer.lock();
        let activity = shared.activity();
        // A copy waits for the space of an earlier file, without which it might be abandoned.
        let mut is_shrinking = activity.suspended(|| checkpointer.shrink_replaced_file());
        if !is_shrinking && self.is_running() && self.result.is_none() {
            let mut step = checkpointer.rewrite_step()?;
            // The number of these steps depends on the size of the last commit, which is bounded.
            while checkpointer.rewrite_lags() {
                shared.observe(StepEvent::Advanced);
                step = checkpointer.rewrite_step()?;
            }
            self.result = match step {
                RewriteStep::Continues => None,
                RewriteStep::Abandoned(fault) => Some(Err(fault.to_string())),
                _ => Some(Ok(())),
            };
            is_shrinking = activity.suspended(|| checkpointer.shrink_replaced_file());
        }
        let has_replaced_files = is_shrinking || activity.suspended(|| checkpointer.close_replaced_files());
        if let Some(result) = self.result.take_if(|_| !is_shrinking) {
            for done in self.waiting.drain(..) {
                // The caller may have given up.
                let _ = done.send(result.clone());
            }
        }
        shared
            .is_rewriting
            .store(checkpointer.has_rewrite_copy() || is_shrinking, Ordering::Relaxed);
        let pause = if is_awaited && self.is_running() {
            Some(Duration::ZERO)
        } else if is_shrinking {
            Some(SHRINK_PAUSE)
        } else if self.is_running() {
            Some(STEP_PAUSE)
        } else {
            has_replaced_files.then_some(CLOSE_EVERY)
        };
        self.due = pause.map(|pause| Instant::now() + pause);
        Ok(())
    }
}
