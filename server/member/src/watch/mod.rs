//! Watches: deliver every event in a key range from a given revision on, in order and exactly once. The watch
//! guarantees are in `docs/reference/guarantees.md`.
//!
//! ```text
//! apply ──> event ring ───────────> Hub (synced) ────┐
//!           history ──> readers ──> Hub (unsynced) ──┴─> SendQueue of each stream ──> gRPC
//! ```
//!
//! A client opens a *stream*, and creates any number of *watchers* on it. The *event ring* holds the newest
//! events in memory, and the *history* is all events since the last compaction. One task, the *hub*, matches
//! events to watchers and fills each stream's bounded send queue.
//!
//! As in etcd, a watcher is *synced* when every event that the hub has read from the ring has been queued for
//! it, and *unsynced* otherwise. A watcher becomes unsynced when it starts in the past, when its client reads
//! too slowly, or when the hub misses part of the ring, as after a snapshot is installed. It then reads
//! history until it has caught up. Apply never waits for a watcher.
//!
//! # Example: a watcher falls behind and catches up
//!
//! A synced watcher watches the key `a`. To keep the example short, its stream's queue holds 2 responses
//! instead of 128.
//!
//! 1. Revisions 2 to 5 put `a`, while the client does not read. The hub queues revisions 2 and 3.
//! 2. Revision 4 does not fit. The hub neither drops it nor buffers it: it only notes that the watcher is
//!    unsynced at position 4. Revision 5 is not offered to the watcher at all, so a stalled client costs no
//!    more memory than its queue.
//! 3. The client reads the two responses. Now that the queue has drained, the watcher gets a *turn*: another
//!    thread reads its events from position 4 on, and finds revisions 4 and 5 in the history.
//! 4. Meanwhile revision 6 puts `a` again. Under steady writes, reads of history alone would never catch up.
//! 5. The hub queues the result of the read, adds revision 6 from the ring, and marks the watcher as synced,
//!    all in one step. No event can slip in between, and revision 7 is delivered directly again.
//!
//! If a compaction had passed revision 4 before step 3, the watcher would have been canceled with the compact
//! revision, so that its client knows that it missed events.
//!
//! The test `a_watcher_falls_behind_and_catches_up` in `tests/example.rs` runs this example.
//!
//! # Files
//!
//! | file | role |
//! |---|---|
//! | `hub.rs`, `synced.rs`, `unsynced.rs` | the state machine |
//! | `task.rs`, `source.rs` | the task that drives it, and its view of the store |
//! | `schedule.rs`, `history.rs` | the order in which unsynced watchers read history, and the reads, which run on other threads |
//! | `stream.rs`, `send_queue.rs` | a client's handle, and its queue of responses |
//! | `permissions.rs`, `client.rs` | cancels watchers that lose their permission, in a form that their client understands |
//! | `index.rs`, `encode.rs` | finds the watchers of a key, and encodes an event once for all of them |
//! | `resume.rs` | finds out whether a client could resume its watchers on another member |
//! | `far_ahead.rs` | cancels watchers whose start revision is from before a return to lower revisions |
//! | `slow.rs` | describes unsynced watchers for the status page |

mod client;
mod encode;
mod far_ahead;
mod fragment;
mod history;
mod hub;
mod index;
mod interval_tree;
mod permissions;
mod range;
mod resume;
mod schedule;
mod send_queue;
mod slow;
mod source;
mod stream;
mod synced;
mod task;
#[cfg(any(test, feature = "testing"))]
pub mod testing;
#[cfg(test)]
mod tests;
mod unsynced;
mod watchers;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use futures::FutureExt;
use kelson_raft::metrics::Gauge;
use kelson_raft::node::Node;
use kelson_storage::error::Fault;
use tokio::sync::{mpsc, oneshot, watch};

pub(crate) use self::client::{Client, Library};
use self::hub::Identity;
pub(crate) use self::permissions::{REASON_NEW_PASSWORD, is_denial};
pub(crate) use self::slow::SlowWatcher;
use self::source::{Source, StoreSource};
use self::stream::Message;
pub use self::stream::{WatchRequests, WatchResponses, WatchStream};
use self::task::{CatchUp, Gauges, HubTask};

/// Default interval between progress notifications to an idle watcher that requested them. Each period is up
/// to 10% longer, so that streams are not all notified together. Source: etcd
/// `--watch-progress-notify-interval`.
#[cfg(any(test, feature = "testing"))]
pub const PROGRESS_INTERVAL_DEFAULT: Duration = Duration::from_secs(10 * 60);

/// Bytes by which a gRPC message may exceed the request size limit. Source: etcd `grpcOverheadBytes`.
const GRPC_OVERHEAD_BYTES: usize = 512 * 1024;

/// The settings of a watch hub.
#[derive(Clone, Debug)]
pub struct WatchOptions {
    /// Interval between progress notifications; etcd's default is [`PROGRESS_INTERVAL_DEFAULT`].
    pub progress_interval: Duration,
    /// Size in bytes at or above which a response is split, for watchers that requested fragments.
    pub fragment_bytes: usize,
}

impl WatchOptions {
    /// Creates options with the fragment size that etcd derives from `--max-request-bytes`.
    pub fn new(progress_interval: Duration, max_request_bytes: usize) -> Self {
        Self { progress_interval, fragment_bytes: max_request_bytes + GRPC_OVERHEAD_BYTES }
    }
}

/// A handle to the watch hub. Cheap to clone.
#[derive(Clone)]
pub struct WatchHub {
    messages: mpsc::UnboundedSender<Message>,
    next_stream: Arc<AtomicU64>,
    fragment_bytes: usize,
    gauges: Arc<Gauges>,
    pending_events: Arc<Gauge>,
}

/// The watch hub's metrics.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct WatchCounts {
    /// Open streams.
    pub streams: u64,
    /// Watchers, including those that were ended by a compaction and that the client has not cancelled.
    pub watchers: u64,
    /// Unsynced watchers, which are reading history.
    pub slow_watchers: u64,
    /// Events queued since startup. An event that matches two watchers counts twice.
    pub events: u64,
}

impl WatchHub {
    /// Creates a hub over `node`'s store, and returns its handle and the future that runs it.
    ///
    /// The future returns an error if the store cannot be read, and the process must then stop. It returns
    /// `Ok` once the node has stopped, or all handles and streams are dropped. Dropping it ends all streams.
    pub fn start(node: Node, options: WatchOptions) -> (Self, impl Future<Output = Result<(), Fault>>) {
        let identity = Identity { cluster_id: node.cluster_id(), member_id: node.id() };
        let source = Arc::new(StoreSource::new(node.reader().clone()));
        let (applied, has_watchers) = (node.applied_revisions(), node.watchers_flag());
        let catch_up = Box::new(move || catch_up(node.clone()).boxed());
        Self::over(source, identity, applied, catch_up, options, has_watchers)
    }

    /// Creates a hub over any event source, so that tests can supply their own.
    fn over<S: Source>(
        source: Arc<S>,
        identity: Identity,
        applied: watch::Receiver<u64>,
        catch_up: CatchUp,
        options: WatchOptions,
        has_watchers: Arc<AtomicBool>,
    ) -> (Self, impl Future<Output = Result<(), Fault>>) {
        let (messages, inbox) = mpsc::unbounded_channel();
        let gauges = Arc::new(Gauges::with_flag(has_watchers));
        let hub = Self {
            messages,
            next_stream: Arc::new(AtomicU64::new(0)),
            fragment_bytes: options.fragment_bytes,
            gauges: gauges.clone(),
            pending_events: Arc::default(),
        };
        let task =
            HubTask::new(source, identity, applied, catch_up, inbox, options.progress_interval, gauges);
        (hub, task.run())
    }

    /// Returns the hub's metrics as of its last slice of work.
    pub fn counts(&self) -> WatchCounts {
        self.gauges.read()
    }

    /// Returns the number of events that wait in the queues of all streams.
    pub(crate) fn pending_events(&self) -> i64 {
        self.pending_events.get()
    }

    /// Describes the 10 unsynced watchers that are furthest behind; none if the hub has stopped.
    pub(crate) async fn slowest(&self) -> Vec<SlowWatcher> {
        let (reply, slowest) = oneshot::channel();
        // A failed send drops `reply`, which ends the wait.
        let _ = self.messages.send(Message::Slowest(reply));
        slowest.await.unwrap_or_default()
    }

    /// Opens a stream for one client.
    pub fn open_stream(&self) -> WatchStream {
        self.open_stream_from(Client::default())
    }

    /// Opens a stream for `client`.
    pub(crate) fn open_stream_from(&self, client: Client) -> WatchStream {
        let id = self.next_stream.fetch_add(1, Ordering::Relaxed);
        WatchStream::open(id, client, self.messages.clone(), self.fragment_bytes, self.pending_events.clone())
    }
}

/// Waits until `node` has applied everything that was committed at the time of the call, however long it has
/// no leader.
async fn catch_up(node: Node) {
    while node.read_index().await.is_err() {
        // A node that is stopping fails immediately.
        tokio::time::sleep(node.election_timeout()).await;
    }
}
