//! [`HeldHistory`]: lets the watchers that this member has sent away resume here, even behind a compaction.
//!
//! A client with one endpoint comes back to the member that has ended its watch stream. If the member recovers in between, it can apply
//! a compaction that its peers have made meanwhile. That would cancel watchers which an open stream would have kept.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};

use kelson_raft::node::Node;
use kelson_storage::store::StoreReader;
use parking_lot::Mutex;
use tokio::time::sleep;

/// The history that this member had when it became unable to serve.
#[derive(Default)]
pub(crate) struct HeldHistory {
    /// Owned by [`HeldHistory::run`], so that no stream can keep a compaction waiting.
    reader: Mutex<Weak<StoreReader>>,
    /// Whether a watch stream was ended since the member last recovered.
    is_needed: AtomicBool,
}

impl HeldHistory {
    /// Records that a watch stream is ended, whose client may come back.
    pub(super) fn expect_return(&self) {
        self.is_needed.store(true, Ordering::Relaxed);
    }

    /// Returns the reader of the held history. It ceases to exist soon after the member has recovered.
    pub(super) fn reader(&self) -> Weak<StoreReader> {
        self.reader.lock().clone()
    }

    /// Holds the history whenever `node` is unable to serve, and for half a request timeout afterwards if a watch stream was ended.
    /// It returns when the node stops.
    pub(crate) async fn run(self: Arc<Self>, node: Node) {
        let mut states = node.inability_changes();
        while states.wait_for(Option::is_some).await.is_ok() {
            let held = Arc::new(node.reader().holding_history());
            *self.reader.lock() = Arc::downgrade(&held);
            loop {
                if states.wait_for(Option::is_none).await.is_err() {
                    return;
                }
                if !self.is_needed.swap(false, Ordering::Relaxed) {
                    break;
                }
                // A physical compaction waits for this, and etcdctl gives it 5 s.
                sleep(node.request_timeout() / 2).await;
            }
        }
    }
}
