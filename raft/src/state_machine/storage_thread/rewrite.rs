//! Passes the requests for a rewrite of the database to the [`RewriteDriver`], and its result to the callers.

use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use kelson_storage::background::{Progress, RewriteDriver, Thread};
use kelson_storage::error::Fault;
use kelson_storage::store::{StepEvent, StoreReader};
use kelson_storage::sys::throttle;
use tokio::sync::oneshot;

use super::{Shared, StorageThread, now};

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

    /// Measures the [headroom](kelson_storage::tables::Tables::rewrite_headroom) for a rewrite of `store`. It
    /// is 0 if the database cannot be read, which the rewrite then reports.
    pub(crate) async fn rewrite_headroom(&self, store: &StoreReader) -> u64 {
        let tables = store.tables();
        let measured = self.executor.blocking(move || tables.rewrite_headroom());
        measured.await.unwrap_or(0)
    }
}

impl Thread for Shared {
    fn now(&self) -> Instant {
        now()
    }

    fn advanced(&self) {
        self.observe(StepEvent::Advanced);
    }

    fn freeing(&self, work: impl FnOnce() -> bool) -> bool {
        self.activity().suspended(work)
    }
}

/// The driver, and the callers that wait for its rewrite.
#[derive(Default)]
pub(super) struct Rewrites {
    driver: RewriteDriver,
    waiting: Vec<Done>,
}

impl Rewrites {
    /// Whether a requested rewrite can start.
    pub(super) fn can_start(&self, requests: &Requests, progress: &Progress) -> bool {
        !self.driver.is_running()
            && !requests.waiting.is_empty()
            && progress.allows_rewrite(requests.after, now())
    }

    /// Returns the time until [`Rewrites::advance`] has work, or `None` if only a request brings some.
    pub(super) fn pause(&self) -> Option<Duration> {
        self.driver.pause(now())
    }

    /// Starts a requested rewrite, and runs a step if one is due.
    pub(super) fn advance(&mut self, shared: &Shared, progress: &Progress) -> Result<(), Fault> {
        let is_awaited = {
            let mut inbox = shared.inbox.lock();
            if self.can_start(&inbox.rewrites, progress) {
                self.waiting = std::mem::take(&mut inbox.rewrites).waiting;
                self.driver.start(now());
            }
            inbox.reclaims > 0
        };
        if self.pause() != Some(Duration::ZERO) {
            return Ok(());
        }
        if is_awaited {
            throttle::disable();
        }
        let report = self.driver.step(&mut shared.checkpointer.lock(), is_awaited, shared)?;
        shared.is_rewriting.store(report.takes_space, Ordering::Relaxed);
        if let Some(result) = report.result {
            let result = result.map_err(|fault| fault.to_string());
            for done in self.waiting.drain(..) {
                // The caller may have given up.
                let _ = done.send(result.clone());
            }
        }
        Ok(())
    }
}
