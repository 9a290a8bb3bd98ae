//! [`Activity`]: what a member remembers of its clients' requests, for the status page and the log.
//!
//! The router keeps a [`CallTimer`] for each call. A call that ends in time costs one counter increment
//! (`latencies.rs`). Only a slow one is described (`content.rs`), logged and kept. The keys of some
//! reads are sampled (`reads.rs`).

mod content;
mod latencies;
mod reads;
mod timer;

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use kelson_shared::base::clock::wall_time;
use parking_lot::Mutex;

pub(crate) use self::latencies::Distribution;
use self::latencies::Latencies;
use self::reads::Reads;
pub(crate) use self::reads::{KEY_BYTES_MAX, KeySample};
pub(crate) use self::timer::CallTimer;
use crate::rpc::Rpc;

/// Number of slow requests that are kept.
const SLOW_REQUESTS_MAX: usize = 20;

/// The request counters and the recent slow requests of one member.
#[derive(Default)]
pub(crate) struct Activity {
    reads: Latencies,
    writes: Latencies,
    others: AtomicU64,
    failures: AtomicU64,
    read_keys: Reads,
    slow: Mutex<SlowRequests>,
    snapshot: Mutex<Option<SentSnapshot>>,
}

/// The calls that ended between two calls of [`Activity::take_counts`].
pub(crate) struct Counts {
    /// Range, RangeStream and read-only transactions.
    pub reads: Distribution,
    /// Put, DeleteRange and the other transactions.
    pub writes: Distribution,
    /// All other calls. A stream counts once, when it is opened.
    pub others: u64,
    /// Calls of any kind that failed or were cancelled.
    pub failures: u64,
}

/// The slow requests since startup.
#[derive(Clone, Default)]
pub(crate) struct SlowRequests {
    /// How many there were.
    pub total: u64,
    /// The newest ones, in reverse order of time.
    pub recent: VecDeque<SlowRequest>,
}

/// A call that took longer than `--warning-unary-request-duration`. Its texts are escaped and bounded, and it
/// holds no value, password or token.
#[derive(Clone)]
pub(crate) struct SlowRequest {
    /// When it ended, since the Unix epoch.
    pub at: Duration,
    /// Time until its response began.
    pub took: Duration,
    /// Its gRPC path.
    pub rpc: &'static str,
    /// The client's address; `None` on a Unix socket.
    pub remote: Option<SocketAddr>,
    /// The verified user.
    pub user: Option<String>,
    /// The common name of the client's certificate.
    pub common_name: Option<String>,
    /// The keys and ranges that it names, with their options; empty if it names none.
    pub content: String,
    /// Size of the request message; `None` if none was read, or if it may hold a password.
    pub request_bytes: Option<usize>,
    /// Size of the response message; `None` for a stream or a failure.
    pub response_bytes: Option<usize>,
    /// Why it failed.
    pub error: Option<String>,
}

/// A snapshot that was sent completely to a client.
#[derive(Clone, Copy)]
pub(crate) struct SentSnapshot {
    /// When it was complete, since the Unix epoch.
    pub at: Duration,
    /// Its revision.
    pub revision: u64,
    /// Its size in bytes.
    pub bytes: u64,
}

impl Activity {
    /// Returns the counters and resets them, so there can be only one caller.
    pub(crate) fn take_counts(&self) -> Counts {
        Counts {
            reads: self.reads.take(),
            writes: self.writes.take(),
            others: self.others.swap(0, Ordering::Relaxed),
            failures: self.failures.swap(0, Ordering::Relaxed),
        }
    }

    /// Records a successful Range or RangeStream call with the encoded `request`. `bytes` is the size of its
    /// response, or 0 for a stream.
    pub(crate) fn read(&self, request: &Bytes, bytes: usize) {
        self.read_keys.offer(request, 1, bytes as u64);
    }

    /// Records that `bytes` of the stream were sent that the encoded RangeStream `request` has opened.
    pub(crate) fn streamed(&self, request: &Bytes, bytes: usize) {
        self.read_keys.offer(request, 0, bytes as u64);
    }

    /// Returns the sample of the reads and resets it, so there can be only one caller.
    pub(crate) fn take_reads(&self) -> Vec<KeySample> {
        self.read_keys.take()
    }

    /// Returns the slow requests.
    pub(crate) fn slow_requests(&self) -> SlowRequests {
        self.slow.lock().clone()
    }

    /// Records that a client has been sent a whole snapshot.
    pub(crate) fn sent_snapshot(&self, revision: u64, bytes: u64) {
        let at = wall_time();
        *self.snapshot.lock() = Some(SentSnapshot { at, revision, bytes });
    }

    /// Returns the newest snapshot that a client was sent since startup.
    pub(crate) fn last_snapshot(&self) -> Option<SentSnapshot> {
        *self.snapshot.lock()
    }

    fn count(&self, rpc: Rpc, is_read_txn: bool, took: Duration, has_failed: bool) {
        match rpc {
            _ if is_read_txn => self.reads.observe(took),
            Rpc::Put | Rpc::Txn | Rpc::DeleteRange => {
                self.writes.observe(took);
            }
            Rpc::Range | Rpc::RangeStream => self.reads.observe(took),
            _ => {
                self.others.fetch_add(1, Ordering::Relaxed);
            }
        }
        if has_failed {
            self.failures.fetch_add(1, Ordering::Relaxed);
        }
    }

    fn keep(&self, request: SlowRequest) {
        let mut slow = self.slow.lock();
        slow.total += 1;
        slow.recent.truncate(SLOW_REQUESTS_MAX - 1);
        slow.recent.push_front(request);
    }
}
