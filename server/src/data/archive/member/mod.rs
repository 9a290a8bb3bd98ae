//! [`Archiver`]: one member's part in the archive. It only reads the store and proposes, so a slow, full or absent archive
//! delays no write, compaction or purge.
//!
//! Every member builds the same segments under the same names. `seal.rs` ends them, and `upload.rs` queues and uploads
//! them. `survey.rs` lists the timeline: it proves that the files there are this history's, asks `base.rs` for a base where
//! one is needed, and prunes. `thread.rs` gives all that a thread of its own.

mod base;
mod metrics;
mod seal;
mod survey;
mod thread;
mod upload;

use std::fmt::Display;
use std::sync::Arc;
use std::time::Duration;

use kelson_raft::node::Node;
use kelson_raft::runtime::executor::Executor;
use kelson_storage::archive::Boundary;
use kelson_storage::error::Fault;
use parking_lot::Mutex;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, timeout};

pub(crate) use self::metrics::ArchiveMetrics;
pub(crate) use self::thread::ArchiveThread;
use self::upload::Queue;
use super::bucket::Bucket;
use crate::base::envelope::Recipients;

/// Bytes of segments that wait for the bucket. At 50 changes of Kubernetes per second that lasts for about 75 minutes.
const QUEUE_BYTES: usize = 48 * 1024 * 1024;

/// Seconds that a shutdown waits for its seal, and then for the uploads.
const LAST_SEAL_SECONDS: u32 = 2;
const LAST_UPLOAD_SECONDS: u32 = 5;

/// Seconds between two log lines about failures.
const WARNING_SECONDS: u32 = 60;

/// The settings of an [`Archiver`].
pub(crate) struct Options {
    pub retention: Duration,
    pub recipients: Recipients,
    /// The length of the seconds in which the archiver's timers are given. A simulation shortens it.
    pub second: Duration,
    pub queue_bytes: usize,
}

impl Options {
    pub(crate) fn new(retention: Duration, recipients: Recipients) -> Self {
        Self {
            retention,
            recipients,
            second: Duration::from_secs(1),
            queue_bytes: QUEUE_BYTES,
        }
    }
}

/// The state that the archiver's loops share.
pub(crate) struct Archiver {
    node: Node,
    /// The source of the wall clock and of timeline ids.
    executor: Executor,
    bucket: Arc<dyn Bucket>,
    options: Options,
    metrics: Arc<ArchiveMetrics>,
    /// Receives the corruption of the member's own database.
    faults: mpsc::UnboundedSender<Fault>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// The timeline whose files are known to be this history's. Nothing else is written to or pruned.
    verified: Option<u64>,
    queue: Queue,
    /// This member's newest consecutive segments of that timeline that are in the archive.
    streak: Option<Streak>,
    is_stopping: bool,
    /// Whether the last upload has failed.
    is_failing: bool,
    warned: Option<Instant>,
}

#[derive(Clone, Copy)]
struct Streak {
    /// The index at which it begins.
    from: u64,
    to: Boundary,
    /// Whether a listing has shown that a base leads up to it.
    is_restorable: bool,
}

impl Archiver {
    pub(crate) fn new(
        node: Node,
        executor: Executor,
        bucket: Arc<dyn Bucket>,
        options: Options,
        metrics: Arc<ArchiveMetrics>,
        faults: mpsc::UnboundedSender<Fault>,
    ) -> Self {
        let state = Mutex::default();
        Self {
            node,
            executor,
            bucket,
            options,
            metrics,
            faults,
            state,
        }
    }

    /// Archives until `stop` resolves, and then uploads the last changes, which takes at most 7 s.
    pub(crate) async fn run(&self, stop: impl Future<Output = ()>) {
        let until_stopped = async {
            tokio::select! {
                biased;
                () = stop => {}
                never = self.seal() => match never {},
                never = self.survey() => match never {},
            }
            self.flush().await;
        };
        tokio::select! {
            biased;
            () = until_stopped => {}
            never = self.collect() => match never {},
            never = self.upload() => match never {},
        }
    }

    /// Seals the open segment, which lets a restart continue without a gap, and waits for the queue.
    async fn flush(&self) {
        self.state.lock().is_stopping = true;
        let _ = timeout(self.seconds(LAST_SEAL_SECONDS), self.propose_seal()).await;
        let uploaded = async {
            // The segment reaches the queue within one tick.
            self.tick().await;
            loop {
                self.tick().await;
                let state = self.state.lock();
                if state.queue.is_idle() || state.is_failing {
                    return;
                }
            }
        };
        let _ = timeout(self.seconds(LAST_UPLOAD_SECONDS), uploaded).await;
        if !self.state.lock().queue.is_idle() {
            tracing::warn!("stopping with changes that are not in the archive; other members may have them");
        }
    }

    fn seconds(&self, seconds: u32) -> Duration {
        self.options.second * seconds
    }

    /// Waits until the loops look at the store again.
    async fn tick(&self) {
        sleep(self.options.second / 10).await;
    }

    fn is_leader(&self) -> bool {
        self.node.status().is_leader()
    }

    /// Counts a failure of the `action`, and logs one each minute.
    fn failed(&self, action: &str, error: &dyn Display) {
        self.metrics.failed(format!("cannot {action}: {error}"));
        let mut state = self.state.lock();
        if state
            .warned
            .is_none_or(|warned| warned.elapsed() >= self.seconds(WARNING_SECONDS))
        {
            state.warned = Some(Instant::now());
            tracing::warn!(action, %error, "cannot use the archive; trying again");
        }
    }
}
