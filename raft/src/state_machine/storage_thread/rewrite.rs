//! [`Rewrites`]: runs the rewrites of the database between the storage thread's other steps.

use std::time::Duration;

use kelson_storage::error::Fault;
use kelson_storage::store::RewriteStep;
use kelson_storage::sys::throttle;
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::{Shared, StorageThread};

/// Pause between two steps of a rewrite, each of which takes about as long. It leaves the disk and a core to requests.
const STEP_PAUSE: Duration = Duration::from_millis(10);

/// Interval between two attempts to close a replaced file that a reader still uses.
const CLOSE_EVERY: Duration = Duration::from_millis(200);

/// Receives the result of a rewrite: why it was abandoned, if it was.
pub(super) type Done = oneshot::Sender<Result<(), String>>;

impl StorageThread {
    /// Waits for a rewrite that starts after this call. The error says why it was abandoned, which leaves the database as
    /// it was. Returns `None` if the thread ends first. Cancel safe: a rewrite that has started continues.
    pub(crate) async fn rewrite(&self) -> Option<Result<(), String>> {
        let (done, wait) = oneshot::channel();
        {
            let mut inbox = self.shared.inbox.lock();
            self.shared.activity().expect();
            inbox.rewrites.retain(|done| !done.is_closed());
            inbox.rewrites.push(done);
        }
        self.shared.ready.notify();
        tokio::select! {
            biased;
            result = wait => result.ok(),
            _ = self.wait_until(|_| false) => None,
        }
    }
}

/// The rewrite in progress.
#[derive(Default)]
pub(super) struct Rewrites {
    /// The callers that wait for it; empty if there is none.
    waiting: Vec<Done>,
    /// When the next step is due; `None` without a rewrite or a replaced file.
    due: Option<Instant>,
}

impl Rewrites {
    /// Whether a rewrite is in progress, so that a new request must wait.
    pub(super) fn is_running(&self) -> bool {
        !self.waiting.is_empty()
    }

    /// Returns the time until [`Rewrites::advance`] has work, or `None` if only a request brings some.
    pub(super) fn pause(&self) -> Option<Duration> {
        self.due.map(|due| due.saturating_duration_since(Instant::now()))
    }

    /// Starts a requested rewrite, and runs a step if one is due.
    pub(super) fn advance(&mut self, shared: &Shared) -> Result<(), Fault> {
        let is_awaited = {
            let mut inbox = shared.inbox.lock();
            if !self.is_running() && !inbox.rewrites.is_empty() {
                self.waiting = std::mem::take(&mut inbox.rewrites);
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
        let result = match self
            .is_running()
            .then(|| checkpointer.rewrite_step())
            .transpose()?
        {
            Some(RewriteStep::Continues) => None,
            Some(RewriteStep::Abandoned(fault)) => Some(Err(fault.to_string())),
            _ => Some(Ok(())),
        };
        let has_replaced_files = shared
            .activity()
            .suspended(|| checkpointer.close_replaced_files());
        let pause = match result {
            None if is_awaited => Some(Duration::ZERO),
            None => Some(STEP_PAUSE),
            Some(result) => {
                for done in self.waiting.drain(..) {
                    // The caller may have given up.
                    let _ = done.send(result.clone());
                }
                has_replaced_files.then_some(CLOSE_EVERY)
            }
        };
        self.due = pause.map(|pause| Instant::now() + pause);
        Ok(())
    }
}
