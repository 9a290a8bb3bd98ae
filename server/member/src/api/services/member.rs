//! [`Member`]: the state that all handlers share, whoever their caller is.

use std::sync::atomic::AtomicBool;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use kelson_archive::member::ArchiveMetrics;
use kelson_proto::etcdserverpb::ResponseHeader;
use kelson_raft::node::Node;
use kelson_shared::rpc::errors::ClientError;
use kelson_storage::error::Fault;
use kelson_storage::store::{ReadError, StoreReader};
use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use tokio_util::task::TaskTracker;

use super::GRPC_OVERHEAD_BYTES;
use super::failover::Failover;
use super::metrics::RequestMeters;
use super::near_quota::NearQuotaCompactions;
use super::prefix_quota::PrefixQuotas;
use super::quota::KeptTombstones;
use super::reserve::Reserve;
use super::snapshot::SNAPSHOTS_MAX;
use super::write_pace::WritePace;
use crate::api::activity::Activity;
use crate::api::traces::Tracer;
use crate::backup::schedule::BackupMetrics;
use crate::lease::LeaseKeeper;
use crate::rpc::fairness::Fairness;
use crate::rpc::grpc::metrics::GrpcMeters;
use crate::rpc::response_budget::{LONG_READS_MAX, ResponseBudget};
use crate::security::auth::Authenticator;
use crate::watch::WatchHub;

/// Backend quota when the flag is 0, in bytes. Source: etcd `DefaultQuotaBytes`.
const QUOTA_BYTES_DEFAULT: i64 = 2 * 1024 * 1024 * 1024;

/// Number of long lists that may each hold large windows of records in memory, which bounds what slow clients
/// can take. The others read one chunk at a time, at a higher cost.
const WINDOWS_MAX: usize = 3;

/// Number of short reads that may wait for the disk concurrently. It is the queue depth that a solid-state
/// disk needs.
const COLD_READS_MAX: usize = 32;

/// Limits on client requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// Largest encoded command in bytes (`--max-request-bytes`).
    pub max_request_bytes: usize,
    /// Most operations in one list of a transaction (`--max-txn-ops`).
    pub max_txn_ops: usize,
    /// Largest database in bytes (`--quota-backend-bytes`); 0: the default of 2 GiB, negative: no quota.
    pub quota_backend_bytes: i64,
    /// `--compact-near-quota`; `None` if it is not given.
    pub compacts_near_quota: Option<bool>,
    /// Duration above which a unary call is logged (`--warning-unary-request-duration`).
    pub warning_unary_request_duration: Duration,
}

impl Limits {
    /// Returns the quota as Status reports it, which is negative if it is disabled.
    pub(crate) fn quota_flag_or_default(&self) -> i64 {
        match self.quota_backend_bytes {
            0 => QUOTA_BYTES_DEFAULT,
            bytes => bytes,
        }
    }

    /// Returns the quota in bytes, or `None` if it is disabled.
    pub(crate) fn quota_bytes(&self) -> Option<u64> {
        u64::try_from(self.quota_flag_or_default()).ok()
    }
}

/// The state that all handlers share. A [`Call`](super::Call) adds the caller that a handler acts for.
pub struct Member {
    /// The Raft node.
    pub node: Node,
    /// Serves watchers.
    pub watch_hub: WatchHub,
    /// Serves keepalives and time-to-live requests.
    pub leases: LeaseKeeper,
    /// Limits on client requests.
    pub limits: Limits,
    /// Counts calls.
    pub(crate) grpc: Arc<GrpcMeters>,
    /// Times requests.
    pub(crate) requests: Arc<RequestMeters>,
    /// Tasks that outlive their call, such as deleting the key of a disconnected lock waiter. The server
    /// closes it and waits for it at shutdown.
    pub tasks: TaskTracker,
    /// Receives the faults of reads that found corrupt data. The process must then stop.
    pub faults: mpsc::UnboundedSender<Fault>,
    /// Bounds the memory of responses.
    pub(crate) budget: ResponseBudget,
    /// Identifies clients.
    pub(crate) authenticator: Authenticator,
    /// Counts requests for the status page, and keeps the slow ones.
    pub(crate) activity: Arc<Activity>,
    /// The state of scheduled backups, for the status page and the metrics.
    pub(crate) backups: Arc<BackupMetrics>,
    /// The state of the archive, for the same readers.
    pub(crate) archive: Arc<ArchiveMetrics>,
    /// Shares writes and long reads among clients.
    pub(crate) fairness: Arc<Fairness>,
    /// Sends clients elsewhere while this member is unable to serve.
    pub(crate) failover: Arc<Failover>,
    /// Set at startup if tracing is enabled.
    pub(crate) tracer: OnceLock<Tracer>,
    /// Set at startup if `--quota-prefix-bytes` has a rule.
    pub(crate) prefix_quotas: OnceLock<Arc<PrefixQuotas>>,
    /// Contains a runaway Kubernetes controller at the quota.
    pub(crate) reserve: Arc<Reserve>,
    /// The compactions of `--compact-near-quota`.
    pub(crate) near_quota: Arc<NearQuotaCompactions>,
    /// Whether this member's quota has refused a request since its NOSPACE alarm was last cleared.
    pub(super) quota_used_up: AtomicBool,
    /// Whether a client has asked this member for a write that needs space, even if that was refused.
    pub(super) is_asked_for_space: AtomicBool,
    /// Slows writes while the disks are nearly full.
    pub(super) write_pace: WritePace,
    /// The tombstones that the quota does not count.
    pub(super) kept_tombstones: Mutex<Option<KeptTombstones>>,
    /// Bounds the number of concurrent snapshots.
    pub(super) snapshots: Arc<Semaphore>,
    ids: Mutex<StdRng>,
    windows: Arc<Semaphore>,
    /// Bounds the number of short reads that wait for the disk.
    pub(super) cold_reads: Arc<Semaphore>,
}

impl Member {
    /// Creates a member that draws lease and member ids from `seed`. Also returns the receiver of its faults.
    pub(crate) fn new(
        node: Node,
        watch_hub: WatchHub,
        leases: LeaseKeeper,
        limits: Limits,
        seed: u64,
        authenticator: Authenticator,
    ) -> (Arc<Self>, mpsc::UnboundedReceiver<Fault>) {
        let (faults, reported) = mpsc::unbounded_channel();
        let reserve_above = limits.quota_bytes().filter(|_| limits.compacts_near_quota != Some(false));
        let member = Self {
            reserve: Arc::new(Reserve::new(node.reader().clone(), reserve_above)),
            node,
            watch_hub,
            leases,
            limits,
            grpc: Arc::default(),
            budget: ResponseBudget::default(),
            requests: Arc::default(),
            tasks: TaskTracker::new(),
            faults,
            authenticator,
            activity: Arc::default(),
            backups: Arc::default(),
            archive: Arc::default(),
            failover: Arc::default(),
            tracer: OnceLock::new(),
            prefix_quotas: OnceLock::new(),
            near_quota: Arc::default(),
            quota_used_up: AtomicBool::new(false),
            is_asked_for_space: AtomicBool::new(false),
            write_pace: WritePace::default(),
            kept_tombstones: Mutex::default(),
            snapshots: Arc::new(Semaphore::new(SNAPSHOTS_MAX)),
            ids: Mutex::new(StdRng::seed_from_u64(seed)),
            fairness: Arc::new(Fairness::new(LONG_READS_MAX)),
            windows: Arc::new(Semaphore::new(WINDOWS_MAX)),
            cold_reads: Arc::new(Semaphore::new(COLD_READS_MAX)),
        };
        (Arc::new(member), reported)
    }

    /// Sets the memory budget for responses, in bytes. Call it before the first request.
    pub fn set_response_memory_bytes(&self, bytes: u64) {
        self.budget.set_limit(bytes);
    }

    /// Returns the store's reader.
    pub fn reader(&self) -> &StoreReader {
        self.node.reader()
    }

    /// Returns the header of a response that was read at `revision`.
    pub fn header_at(&self, revision: u64) -> ResponseHeader {
        let term = self.reader().applied().map_or(0, |position| position.term);
        self.header(revision, term)
    }

    /// Returns a response header with the current revision.
    pub fn header_now(&self) -> ResponseHeader {
        self.header_at(self.reader().revision())
    }

    /// Returns a response header without a revision, as etcd's cluster service sends it.
    pub fn header_without_revision(&self) -> ResponseHeader {
        self.header_at(0)
    }

    pub(super) fn header(&self, revision: u64, term: u64) -> ResponseHeader {
        ResponseHeader {
            cluster_id: self.node.cluster_id(),
            member_id: self.node.id(),
            revision: revision.cast_signed(),
            raft_term: term,
        }
    }

    /// Returns the size of the largest gRPC message that a client may send, in bytes.
    pub fn receive_limit_bytes(&self) -> usize {
        self.limits.max_request_bytes + GRPC_OVERHEAD_BYTES
    }

    /// Converts a read's error for the client. A fault also stops the member.
    pub fn read_failed(&self, error: ReadError) -> ClientError {
        match error {
            ReadError::Rejected(rejected) => rejected.into(),
            ReadError::Fault(fault) => {
                tracing::error!(error = %fault, "read failed, stopping");
                // The receiver is gone only when the member is stopping already.
                let _ = self.faults.send(fault);
                ClientError::Stopped
            }
        }
    }

    /// Returns a permit to hold the windows of a long list in memory, or `None` if [`WINDOWS_MAX`] are taken.
    pub(super) fn window(&self) -> Option<OwnedSemaphorePermit> {
        self.windows.clone().try_acquire_owned().ok()
    }

    /// Returns a random id for a new member.
    pub(super) fn new_member_id(&self) -> u64 {
        self.ids.lock().random_range(1..=u64::MAX)
    }

    /// Returns a random positive id that no lease has on this member. etcd also draws 63 bits.
    pub fn new_lease_id(&self) -> i64 {
        let mut generator = self.ids.lock();
        loop {
            let id = generator.random_range(1..=i64::MAX);
            if self.reader().lease_ttl(id).is_none() {
                return id;
            }
        }
    }
}
