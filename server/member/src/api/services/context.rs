//! [`ServiceContext`]: the state that all handlers share, their path to the Raft node, and the caller that
//! they act for.

use std::sync::atomic::AtomicBool;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use kelson_archive::member::ArchiveMetrics;
use kelson_proto::etcdserverpb::ResponseHeader;
use kelson_raft::node::Node;
use kelson_shared::base::blocking::spawn_blocking;
use kelson_shared::rpc::errors::ClientError;
use kelson_storage::command::Command;
use kelson_storage::error::Fault;
use kelson_storage::store::outcome::{Applied, Outcome};
use kelson_storage::store::{ReadError, ResponseReads, StoreReader};
use kelson_storage::sys::budget::{self, Exceeded};
use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use tokio::time::Instant;
use tokio_util::task::TaskTracker;

use super::GRPC_OVERHEAD_BYTES;
use super::access::Caller;
use super::failover::Failover;
use super::metrics::RequestMeters;
use super::near_quota::NearQuotaCompactions;
use super::prefix_quota::PrefixQuotas;
use super::quota::KeptTombstones;
use super::snapshot::SNAPSHOTS_MAX;
use super::write_pace::WritePace;
use crate::api::activity::Activity;
use crate::api::traces::Tracer;
use crate::backup::schedule::BackupMetrics;
use crate::lease::LeaseKeeper;
use crate::rpc::fairness::{Fairness, Permit, Slots};
use crate::rpc::grpc::metrics::GrpcMeters;
use crate::rpc::response_budget::{LONG_READS_MAX, Reservation, ResponseBudget};
use crate::security::auth::Authenticator;
use crate::watch::WatchHub;

/// Backend quota when the flag is 0, in bytes. Source: etcd `DefaultQuotaBytes`.
const QUOTA_BYTES_DEFAULT: i64 = 2 * 1024 * 1024 * 1024;

/// Bytes that etcd's `InternalRaftRequest` adds to a request: a header with an id, and the request's tag and
/// length. The largest accepted request is this much smaller than `max_request_bytes`.
const COMMAND_OVERHEAD_BYTES: usize = 18;

/// Number of long lists that may each hold large windows of records in memory, which bounds what slow clients
/// can take. The others read one chunk at a time, at a higher cost.
const WINDOWS_MAX: usize = 3;

/// Number of short reads that may wait for the disk concurrently. It is the queue depth that a solid-state
/// disk needs.
const COLD_READS_MAX: usize = 32;

/// The cost of one long read, in bytes. What it really takes is not known in advance.
const LONG_READ_COST_BYTES: u64 = 256 * 1024;

/// Limits on client requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// Largest encoded command in bytes (`--max-request-bytes`).
    pub max_request_bytes: usize,
    /// Most operations in one list of a transaction (`--max-txn-ops`).
    pub max_txn_ops: usize,
    /// Largest database in bytes (`--quota-backend-bytes`); 0: the default of 2 GiB, negative: no quota.
    pub quota_backend_bytes: i64,
    /// Duration above which a unary call is logged (`--warning-unary-request-duration`).
    pub warning_unary_request_duration: Duration,
}

/// The state that all handlers share, and the caller that they act for. A new context is anonymous, so it is
/// denied everything once auth is enabled; see [`ServiceContext::acting_for`].
pub struct ServiceContext {
    /// The Raft node.
    pub node: Node,
    /// Serves watchers.
    pub watch_hub: WatchHub,
    /// Serves keepalives and time-to-live requests.
    pub leases: LeaseKeeper,
    /// Limits on client requests.
    pub limits: Limits,
    /// Counts calls.
    pub grpc: Arc<GrpcMeters>,
    /// Times requests.
    pub requests: Arc<RequestMeters>,
    /// Tasks that outlive their call, such as deleting the key of a disconnected lock waiter. The server
    /// closes it and waits for it at shutdown.
    pub tasks: TaskTracker,
    /// Receives the faults of reads that found corrupt data. The process must then stop.
    pub faults: mpsc::UnboundedSender<Fault>,
    /// The state that only this crate uses.
    pub(crate) shared: Arc<Shared>,
    /// Bounds the memory of responses.
    pub(crate) budget: ResponseBudget,
    pub(super) caller: Caller,
}

/// The private state of all contexts of one member, behind one pointer so that a context is cheap to copy.
pub(crate) struct Shared {
    /// Identifies clients.
    pub authenticator: Authenticator,
    /// Counts requests for the status page, and keeps the slow ones.
    pub activity: Arc<Activity>,
    /// The state of scheduled backups, for the status page and the metrics.
    pub backups: Arc<BackupMetrics>,
    /// The state of the archive, for the same readers.
    pub archive: Arc<ArchiveMetrics>,
    /// Shares writes and long reads among clients.
    pub fairness: Arc<Fairness>,
    /// Sends clients elsewhere while this member is unable to serve.
    pub failover: Arc<Failover>,
    /// Set at startup if tracing is enabled.
    pub tracer: OnceLock<Tracer>,
    /// Set at startup if `--quota-prefix-bytes` has a rule.
    pub prefix_quotas: OnceLock<Arc<PrefixQuotas>>,
    /// The compactions of `--compact-near-quota`.
    pub near_quota: Arc<NearQuotaCompactions>,
    /// Whether this member's quota has refused a request since its NOSPACE alarm was last cleared.
    pub(super) quota_used_up: AtomicBool,
    /// Slows writes while the disks are nearly full.
    pub(super) write_pace: WritePace,
    /// The tombstones that the quota does not count.
    pub(super) kept_tombstones: Mutex<Option<KeptTombstones>>,
    /// Bounds the number of concurrent snapshots.
    pub(super) snapshots: Arc<Semaphore>,
    ids: Mutex<StdRng>,
    windows: Arc<Semaphore>,
    cold_reads: Arc<Semaphore>,
}

impl ServiceContext {
    /// Creates a context that draws lease and member ids from `seed`. Also returns the receiver of its
    /// faults.
    pub fn new(
        node: Node,
        watch_hub: WatchHub,
        leases: LeaseKeeper,
        limits: Limits,
        seed: u64,
    ) -> (Self, mpsc::UnboundedReceiver<Fault>) {
        Self::with_authenticator(node, watch_hub, leases, limits, seed, Authenticator::default())
    }

    /// Like [`ServiceContext::new`], with the given settings for tokens and password hashes.
    pub(crate) fn with_authenticator(
        node: Node,
        watch_hub: WatchHub,
        leases: LeaseKeeper,
        limits: Limits,
        seed: u64,
        authenticator: Authenticator,
    ) -> (Self, mpsc::UnboundedReceiver<Fault>) {
        let (faults, reported) = mpsc::unbounded_channel();
        let context = Self {
            node,
            watch_hub,
            leases,
            limits,
            grpc: Arc::default(),
            budget: ResponseBudget::default(),
            requests: Arc::default(),
            tasks: TaskTracker::new(),
            faults,
            caller: Caller::default(),
            shared: Arc::new(Shared {
                authenticator,
                activity: Arc::default(),
                backups: Arc::default(),
                archive: Arc::default(),
                failover: Arc::default(),
                tracer: OnceLock::new(),
                prefix_quotas: OnceLock::new(),
                near_quota: Arc::default(),
                quota_used_up: AtomicBool::new(false),
                write_pace: WritePace::default(),
                kept_tombstones: Mutex::default(),
                snapshots: Arc::new(Semaphore::new(SNAPSHOTS_MAX)),
                ids: Mutex::new(StdRng::seed_from_u64(seed)),
                fairness: Arc::new(Fairness::new(LONG_READS_MAX)),
                windows: Arc::new(Semaphore::new(WINDOWS_MAX)),
                cold_reads: Arc::new(Semaphore::new(COLD_READS_MAX)),
            }),
        };
        (context, reported)
    }

    /// Returns a context of the same member for the requests of `caller`.
    pub(crate) fn with_caller(&self, caller: Caller) -> Arc<Self> {
        Arc::new(Self {
            node: self.node.clone(),
            watch_hub: self.watch_hub.clone(),
            leases: self.leases.clone(),
            limits: self.limits,
            grpc: self.grpc.clone(),
            requests: self.requests.clone(),
            tasks: self.tasks.clone(),
            faults: self.faults.clone(),
            shared: self.shared.clone(),
            budget: self.budget.of(caller.flow.clone()),
            caller,
        })
    }

    /// Sets the memory budget for responses, in bytes. Call it before the first request.
    pub fn set_response_memory_bytes(&self, bytes: u64) {
        self.budget.set_limit(bytes);
    }

    /// Reserves memory for a response, as [`ResponseBudget::reserve`] does with the request timeout.
    pub(crate) async fn reserve(&self, bytes: usize) -> Result<Reservation, ClientError> {
        let _span = self.caller.span.child("response_memory");
        self.budget.reserve(self.waiter(), bytes, self.node.request_timeout()).await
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

    fn header(&self, revision: u64, term: u64) -> ResponseHeader {
        ResponseHeader {
            cluster_id: self.node.cluster_id(),
            member_id: self.node.id(),
            revision: revision.cast_signed(),
            raft_term: term,
        }
    }

    /// Replicates a command as the caller, and returns the response header and the command's result.
    pub async fn propose(&self, command: Command) -> Result<(ResponseHeader, Applied), ClientError> {
        self.propose_with(command, ResponseReads::Inline).await
    }

    /// Like [`ServiceContext::propose`], with a choice of how apply reads the records of the response.
    pub(super) async fn propose_with(
        &self,
        command: Command,
        reads: ResponseReads,
    ) -> Result<(ResponseHeader, Applied), ClientError> {
        super::volumes::check_files(self)?;
        let (operation, began) = (command.operation(), Instant::now());
        let queued = self.caller.span.child("queue");
        if self.node.write_bytes_per_second().is_some() {
            Box::pin(self.shared.write_pace.wait_for_entry(self, &command)).await?;
        }
        let admitted = self.admit_write(&command).await?;
        drop(queued);
        let spans = self.caller.span.proposal();
        let stopwatch = spans.as_ref().map(|spans| spans.stopwatch.clone());
        let proposed = self.node.propose_timed(self.attribute(command), reads, stopwatch).await;
        drop(spans);
        admitted.finish(proposed.is_ok());
        self.requests.observe_command(operation, proposed.is_ok(), began.elapsed());
        // Mutant: a write that may have been applied gets the error after which the Go client sends it again.
        if proposed.is_err() && kelson_storage::mutant!("pending-write-turned-away") {
            return Err(self.shared.failover.turn_away_call());
        }
        let Outcome { revision, term, result } = proposed?;
        Ok((self.header(revision, term), result?))
    }

    /// Waits until a read of the store is linearizable.
    pub(super) async fn read_barrier(&self) -> Result<(), ClientError> {
        let _span = self.caller.span.child("read_barrier");
        self.unless_unable(self.node.read_index()).await
    }

    /// Refuses a request of `encoded_bytes` whose command would exceed `--max-request-bytes`.
    pub fn check_request_size(&self, encoded_bytes: usize) -> Result<(), ClientError> {
        if encoded_bytes + COMMAND_OVERHEAD_BYTES > self.limits.max_request_bytes {
            return Err(ClientError::RequestTooLarge);
        }
        Ok(())
    }

    /// Returns the size of the largest gRPC message that a client may send, in bytes.
    pub fn receive_limit_bytes(&self) -> usize {
        self.limits.max_request_bytes + GRPC_OVERHEAD_BYTES
    }

    /// Returns the quota as Status reports it, which is negative if it is disabled.
    pub fn quota_flag_or_default(&self) -> i64 {
        match self.limits.quota_backend_bytes {
            0 => QUOTA_BYTES_DEFAULT,
            bytes => bytes,
        }
    }

    /// Returns the quota in bytes, or `None` if it is disabled.
    pub fn quota_bytes(&self) -> Option<u64> {
        u64::try_from(self.quota_flag_or_default()).ok()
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

    /// Runs a read that is likely to be short on this thread. If it turns out to need the disk or many steps,
    /// it is repeated on another.
    pub(super) async fn short_read<T: Send + 'static>(
        &self,
        read: impl Fn() -> Result<T, ReadError> + Send + 'static,
    ) -> Result<T, ClientError> {
        match budget::without_waiting(&read) {
            Ok(result) => result.map_err(|error| self.read_failed(error)),
            Err(exceeded) => Box::pin(self.repeat_read(exceeded, Box::new(read))).await,
        }
    }

    /// Repeats a read that has `exceeded` its budget on the blocking pool. One that only needs the disk does
    /// not queue behind long reads.
    pub(super) async fn repeat_read<T: Send + 'static>(
        &self,
        exceeded: Exceeded,
        mut read: Box<dyn Fn() -> Result<T, ReadError> + Send>,
    ) -> Result<T, ClientError> {
        if exceeded == Exceeded::Disk {
            let permit = self.shared.cold_reads.clone().acquire_owned().await;
            let reading = spawn_blocking(move || {
                let _permit = permit;
                (budget::in_few_steps(&read), read)
            });
            let attempt;
            (attempt, read) = reading.await.map_err(|_| ClientError::Stopped)?;
            if let Ok(result) = attempt {
                return result.map_err(|error| self.read_failed(error));
            }
        }
        self.long_read(read).await
    }

    /// Runs a long read on the blocking pool. It completes even if the caller is cancelled.
    pub async fn long_read<T: Send + 'static>(
        &self,
        read: impl FnOnce() -> Result<T, ReadError> + Send + 'static,
    ) -> Result<T, ClientError> {
        let (reads, flow) = (&self.shared.fairness.long_reads, self.flow());
        flow.add_load(LONG_READ_COST_BYTES);
        let queued = self.caller.span.child("queue");
        let permit = reads.enter(self.waiter(), LONG_READ_COST_BYTES, None).await?;
        drop(queued);
        let _span = self.caller.span.child("long_read");
        let reading = spawn_blocking(move || {
            let _permit = permit;
            read()
        });
        match reading.await {
            Ok(result) => result.map_err(|error| self.read_failed(error)),
            // The runtime is shutting down.
            Err(_) => Err(ClientError::Stopped),
        }
    }

    /// Returns a permit for a long read that no caller waits for yet, if one is free. Such a read must not
    /// queue, because a client that has stopped reading would be given the permit, and would never use it.
    pub(super) fn try_long_read(&self) -> Option<Permit<Slots>> {
        let permit = self.shared.fairness.long_reads.try_enter(LONG_READ_COST_BYTES)?;
        self.flow().add_load(LONG_READ_COST_BYTES);
        Some(permit)
    }

    /// Returns a permit to hold the windows of a long list in memory, or `None` if [`WINDOWS_MAX`] are taken.
    pub(super) fn window(&self) -> Option<OwnedSemaphorePermit> {
        self.shared.windows.clone().try_acquire_owned().ok()
    }

    /// Returns a random id for a new member.
    pub(super) fn new_member_id(&self) -> u64 {
        self.shared.ids.lock().random_range(1..=u64::MAX)
    }

    /// Returns a random positive id that no lease has on this member. etcd also draws 63 bits.
    pub fn new_lease_id(&self) -> i64 {
        let mut generator = self.shared.ids.lock();
        loop {
            let id = generator.random_range(1..=i64::MAX);
            if self.reader().lease_ttl(id).is_none() {
                return id;
            }
        }
    }
}
