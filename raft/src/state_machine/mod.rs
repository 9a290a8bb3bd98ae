//! The replicated state machine: openraft's interface to [`Store`].
//!
//! This file applies committed entries in memory, and delivers their outcomes, lease changes and [`hashes`].
//! An entry that can take long, or that needs the disk, is applied on the blocking pool, so that heartbeats
//! and reads continue. [`storage_thread`] writes the applied state to the database in the background, and
//! [`backpressure`] slows apply down if those writes fall behind. [`snapshot`] presents the durable
//! checkpoints to openraft as snapshots, and installs those from the leader.

mod backpressure;
pub(crate) mod hashes;
pub(crate) mod snapshot;
pub(crate) mod storage_thread;

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::{Stream, StreamExt};
use kelson_storage::command::CommandId;
use kelson_storage::cover;
use kelson_storage::disk::Disk;
use kelson_storage::error::Fault;
use kelson_storage::fail_point;
use kelson_storage::limits::{CacheBudget, UNWRITTEN_BYTES_MAX};
use kelson_storage::member::MemberRecord;
use kelson_storage::revision::LogPosition;
use kelson_storage::store::outcome::Outcome;
use kelson_storage::store::{ApplySink, DecodedBatch, ResponseReads, Store};
use kelson_storage::sys::budget;
use openraft::entry::RaftEntry;
use openraft::storage::{EntryResponder, RaftStateMachine};
use openraft::{EntryPayload, OptionalSend};
use parking_lot::Mutex;
use tokio::sync::{mpsc, watch};
use tokio::time::Instant;

use self::backpressure::Backpressure;
use self::hashes::StateHashes;
use self::snapshot::{SnapshotBuilder, SnapshotData};
use self::storage_thread::StorageThread;
use crate::codec::{decode_membership, encode_membership};
use crate::environment::{Environment, Observer};
use crate::log::LogStorage;
use crate::metrics::{Metrics, Tally};
use crate::pending::PendingProposals;
use crate::runtime::executor::{Blocked, Executor};
use crate::runtime::fault::FaultSignal;
use crate::runtime::sim_process::Job;
use crate::type_config::{
    LogId, Membership, Payload, SnapshotMeta, StoredMembership, TypeConfig, log_id, position,
};

/// Number of entries applied before yielding to other tasks. An entry holds up to 1,024 commands, which take
/// 1 to 2 ms.
const ENTRIES_PER_YIELD: usize = 4;

/// Size from which a member with spare cores applies an entry on the blocking pool, in bytes.
const OFFLOAD_ENTRY_BYTES_MIN: usize = 32 * 1024;

/// The handle of openraft's core.
pub(crate) type Raft = openraft::Raft<TypeConfig, StateMachine>;

/// A change that apply made to the leases, for the server's lease expiry task.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LeaseChange {
    /// A lease was granted. Its TTL starts now.
    Granted {
        /// Lease id.
        id: i64,
        /// Time to live, in seconds.
        ttl: i64,
    },
    /// A lease was revoked.
    Revoked {
        /// Lease id.
        id: i64,
    },
    /// A snapshot replaced the store, so all leases must be read again.
    Reset,
}

/// The consumers of apply's results.
pub(crate) struct Feeds {
    /// The proposals of this member, which receive their outcomes.
    pub(crate) pending: Arc<Mutex<PendingProposals>>,
    /// The newest applied position and the main revision there.
    pub(crate) applied: watch::Sender<(Option<LogPosition>, u64)>,
    /// The main revision, for watchers. It is also sent when permissions change, but not for other entries.
    pub(crate) revisions: watch::Sender<u64>,
    /// The newest applied membership.
    pub(crate) membership: watch::Sender<Arc<StoredMembership>>,
    /// Lease changes, for the lease expiry task.
    pub(crate) leases: mpsc::UnboundedSender<LeaseChange>,
    /// State hashes, for the consistency check.
    pub(crate) hashes: Arc<StateHashes>,
}

/// Applies committed entries to the store. openraft owns it and calls one method at a time.
pub(crate) struct StateMachine {
    /// The store. It is `None` only while another thread installs a snapshot or applies a long entry.
    store: Option<Store>,
    feeds: Arc<Feeds>,
    log: LogStorage,
    storage: StorageThread,
    disk: Arc<dyn Disk>,
    executor: Executor,
    observer: Option<Arc<dyn Observer>>,
    database: PathBuf,
    cache: CacheBudget,
    fault: FaultSignal,
    warning_apply_duration: Duration,
    metrics: Arc<Metrics>,
    memberships: Memberships,
    backpressure: Backpressure,
    /// The main revision and the version of the permissions when [`Feeds::revisions`] was last sent.
    announced: (u64, u64),
}

/// The memberships that a checkpoint may still refer to, oldest first. Clones share the list, so that a
/// snapshot builder sees the memberships that are applied while it waits for its checkpoint.
#[derive(Clone, Default)]
struct Memberships {
    known: Arc<Mutex<Vec<StoredMembership>>>,
}

impl Memberships {
    fn add(&self, membership: StoredMembership) {
        self.known.lock().push(membership);
    }

    /// Returns the membership that was in force at `at`, the position of a checkpoint. Older ones are
    /// dropped, because later checkpoints have later positions.
    fn at(&self, at: Option<LogPosition>) -> StoredMembership {
        let at = at.map(log_id);
        let mut known = self.known.lock();
        let later = known.iter().position(|membership| *membership.log_id() > at).unwrap_or(known.len());
        if later > 1 {
            known.drain(..later - 1);
        }
        known.first().cloned().unwrap_or_default()
    }

    fn newest(&self) -> StoredMembership {
        self.known.lock().last().cloned().unwrap_or_default()
    }
}

/// Passes outcomes and lease changes on to their consumers as apply produces them.
struct Sink<'a> {
    feeds: &'a Feeds,
    tally: Tally<'a>,
    began: Instant,
}

/// One entry of commands, with all that applying it needs besides the store.
struct Commands {
    at: LogPosition,
    proposals: Bytes,
    /// `None` if the thread that applies the entry decodes it too.
    decoded: Option<DecodedBatch>,
    began: Instant,
}

impl Commands {
    /// Applies the entry. If `prefetches` is set, it first loads the values that the commands need into the
    /// page cache. Apply would otherwise wait for the disk while it holds the state lock, and block every
    /// read.
    fn apply(
        self,
        store: &mut Store,
        feeds: &Feeds,
        metrics: &Metrics,
        prefetches: bool,
    ) -> Result<(), Fault> {
        fail_point!("beforeApplyOneEntryNormal");
        let tally = Tally::of(&self.proposals);
        let mut sink = Sink { feeds, tally, began: self.began };
        let decoded = self.decoded.unwrap_or_else(|| DecodedBatch::of(&self.proposals));
        if prefetches && decoded.reads_values() {
            store.reader().prefetch_for(&decoded)?;
        }
        store.apply_decoded(self.at, decoded, &mut sink)?;
        metrics.apply.observe(&sink.tally, self.began.elapsed());
        Ok(())
    }
}

impl ApplySink for Sink<'_> {
    fn response_reads(&mut self, id: CommandId) -> ResponseReads {
        self.feeds.pending.lock().response_reads(id)
    }

    fn outcome(&mut self, id: CommandId, outcome: Outcome) {
        self.tally.outcome(id, &outcome);
        self.feeds.pending.lock().complete(id, outcome, self.began);
    }

    fn lease_granted(&mut self, id: i64, ttl: i64) {
        // The receiver is gone only when the node is stopping.
        let _ = self.feeds.leases.send(LeaseChange::Granted { id, ttl });
    }

    fn lease_revoked(&mut self, id: i64) {
        let _ = self.feeds.leases.send(LeaseChange::Revoked { id });
    }
}

/// The arguments of [`StateMachine::new`].
pub(crate) struct StateMachineParts {
    pub(crate) store: Store,
    pub(crate) feeds: Feeds,
    pub(crate) log: LogStorage,
    pub(crate) storage: StorageThread,
    pub(crate) environment: Environment,
    pub(crate) database: PathBuf,
    pub(crate) cache: CacheBudget,
    pub(crate) fault: FaultSignal,
    pub(crate) warning_apply_duration: Duration,
    pub(crate) metrics: Arc<Metrics>,
}

impl StateMachine {
    /// Creates the state machine and publishes the store's position. It fails if the stored membership is
    /// corrupt.
    pub(crate) fn new(parts: StateMachineParts) -> Result<Self, Fault> {
        let StateMachineParts {
            store,
            feeds,
            log,
            storage,
            environment,
            database,
            cache,
            fault,
            warning_apply_duration,
            metrics,
        } = parts;
        if store.reader().tables().has_restored_head() {
            tracing::warn!(path = %database.display(), "restored the corrupt header of the database; check the disk");
        }
        let memberships = Memberships::default();
        if let Some((at, bytes)) = store.membership() {
            let membership = decode_membership(bytes)
                .map_err(|error| Fault::damaged(&database, 0, format!("membership: {error}")))?;
            memberships.add(StoredMembership::new(at.map(log_id), membership));
        }
        feeds.membership.send_replace(Arc::new(memberships.newest()));
        feeds.applied.send_replace((store.applied(), store.reader().revision()));
        if let Some(at) = store.applied() {
            feeds.hashes.record(at, store.rolling_hash());
        }
        Ok(Self {
            announced: (store.reader().revision(), store.reader().auth_version()),
            store: Some(store),
            feeds: Arc::new(feeds),
            log,
            storage,
            disk: environment.disk,
            executor: environment.executor,
            observer: environment.observer,
            database,
            cache,
            fault,
            warning_apply_duration,
            metrics,
            memberships,
            backpressure: Backpressure::default(),
        })
    }

    fn store(&mut self) -> &mut Store {
        self.store.as_mut().expect("openraft calls one method at a time, and each puts the store back")
    }

    async fn apply_entry(&mut self, id: LogId, payload: Payload) -> Result<(), Blocked> {
        let at = position(&id);
        self.log.watermarks().applying(at.index);
        let began = Instant::now();
        if let EntryPayload::Normal(batch) = payload {
            let proposals = batch.proposals();
            let offloads = self.executor.offloads_payloads() && proposals.len() >= OFFLOAD_ENTRY_BYTES_MIN;
            let decoded = (!offloads).then(|| DecodedBatch::of(&proposals));
            self.apply_commands(Commands { at, proposals, decoded, began }).await?;
        } else if let Some(membership) =
            apply_entry(self.store(), id, payload, &mut ()).map_err(Blocked::Fault)?
        {
            self.memberships.add(StoredMembership::new(Some(id), membership));
            self.feeds.membership.send_replace(Arc::new(self.memberships.newest()));
        }
        let hash = self.store().rolling_hash();
        self.feeds.hashes.record(at, hash);
        let took = began.elapsed();
        if took > self.warning_apply_duration {
            self.metrics.slow_applies.add(1);
            tracing::warn!(
                took = ?took,
                "expected-duration" = ?self.warning_apply_duration,
                index = at.index,
                "apply request took too long"
            );
        }
        if let Some(observer) = &self.observer {
            observer.applied(at, hash);
        }
        Ok(())
    }

    /// Applies an entry of commands on this thread if that is known to be quick, and on the blocking pool
    /// otherwise.
    async fn apply_commands(&mut self, commands: Commands) -> Result<(), Blocked> {
        let store = self.store.as_mut().expect("no other method is in progress");
        let is_cached =
            |decoded| matches!(budget::without_waiting(|| store.reader().prefetch_for(decoded)), Ok(Ok(())));
        if let Some(decoded) = &commands.decoded
            && !decoded.is_long()
            && (!decoded.reads_values() || is_cached(decoded))
        {
            return commands.apply(store, &self.feeds, &self.metrics, false).map_err(Blocked::Fault);
        }
        // Publish the preceding entries now, so that the reads that wait for them do not also wait for this
        // slow one.
        self.publish();
        let mut store = self.store.take().expect("no other method is in progress");
        let (feeds, metrics) = (self.feeds.clone(), self.metrics.clone());
        let apply = move || commands.apply(&mut store, &feeds, &metrics, true).map(|()| store);
        self.store = Some(self.executor.blocking_as(Job::LongCall, apply).await?);
        Ok(())
    }

    /// Publishes the applied position to reads, watchers and the storage thread.
    ///
    /// The store must have the entries already. A linearizable read proceeds as soon as it sees its index
    /// here, and would otherwise miss an acknowledged write.
    fn publish(&mut self) {
        let store = self.store();
        let (applied, reader) = (store.applied(), store.reader());
        let now @ (revision, _) = (reader.revision(), reader.auth_version());
        debug_assert!(self.feeds.applied.borrow().0 <= applied, "the applied position decreased");
        self.feeds.applied.send_replace((applied, revision));
        if std::mem::replace(&mut self.announced, now) != now {
            self.feeds.revisions.send_replace(revision);
        }
        self.storage.wake();
    }

    /// Applies backpressure. Records that are not yet in the database cannot be evicted from memory, so apply
    /// slows down as they approach their limit, and waits while they exceed it.
    async fn wait_for_the_database(&mut self) -> Result<(), io::Error> {
        let unwritten = self.store().reader().unwritten_bytes();
        match self.backpressure.pause(unwritten) {
            Some(pause) => {
                self.storage.step_now();
                // The disk is the limit. Without these short pauses, all clients would wait for one long one.
                tokio::time::sleep(pause).await;
            }
            None if unwritten <= UNWRITTEN_BYTES_MAX => return Ok(()),
            None => {}
        }
        while self.store().reader().unwritten_bytes() > UNWRITTEN_BYTES_MAX {
            cover!("apply_waited_for_database");
            let stopped = || io::Error::other("the storage thread has stopped");
            self.storage.checkpoint().await.ok_or_else(stopped)?;
        }
        Ok(())
    }

    /// Raises `fault`, which ends the member, and returns the error that stops openraft's core. Skipping the
    /// failed work instead would make this member's state differ from its peers'.
    fn stop(&self, fault: Fault) -> io::Error {
        let error = io::Error::other(fault.to_string());
        self.fault.raise(fault);
        error
    }
}

/// Applies one committed entry to `store`. Returns the new membership if the entry holds one.
pub(crate) fn apply_entry(
    store: &mut Store,
    id: LogId,
    payload: Payload,
    sink: &mut dyn ApplySink,
) -> Result<Option<Membership>, Fault> {
    let at = position(&id);
    match payload {
        EntryPayload::Blank => store.apply_blank(at)?,
        EntryPayload::Normal(batch) => {
            fail_point!("beforeApplyOneEntryNormal");
            store.apply_batch(at, &batch.proposals(), sink)?;
        }
        EntryPayload::Membership(membership) => {
            fail_point!("beforeApplyOneConfChange");
            store.apply_membership(at, encode_membership(&membership), member_records(&membership))?;
            return Ok(Some(membership));
        }
    }
    Ok(None)
}

fn member_records(membership: &Membership) -> Vec<MemberRecord> {
    let learners: Vec<u64> = membership.non_write_voter_ids().collect();
    membership
        .nodes()
        .map(|(id, node)| MemberRecord {
            id: *id,
            peer_urls: node.urls.to_vec(),
            is_learner: learners.contains(id),
            ..MemberRecord::default()
        })
        .collect()
}

impl RaftStateMachine<TypeConfig> for StateMachine {
    type SnapshotData = SnapshotData;
    type SnapshotBuilder = SnapshotBuilder;

    async fn applied_state(&mut self) -> Result<(Option<LogId>, StoredMembership), io::Error> {
        let applied = self.store().applied().map(log_id);
        Ok((applied, self.memberships.newest()))
    }

    async fn apply<Strm>(&mut self, mut entries: Strm) -> Result<(), io::Error>
    where
        Strm: Stream<Item = Result<EntryResponder<TypeConfig>, io::Error>> + Unpin + OptionalSend,
    {
        let mut since_yield = 0;
        while let Some(item) = entries.next().await {
            let (entry, responder) = item?;
            let id = entry.log_id();
            self.apply_entry(id, entry.payload).await.map_err(|blocked| match blocked {
                Blocked::Fault(fault) => self.stop(fault),
                interrupted => interrupted.into(),
            })?;
            if let Some(responder) = responder {
                responder.send(());
            }
            since_yield += 1;
            if since_yield == ENTRIES_PER_YIELD {
                since_yield = 0;
                self.publish();
                self.wait_for_the_database().await?;
                tokio::task::yield_now().await;
            }
        }
        self.publish();
        // The loop applies backpressure only every few entries. A series of short calls with large entries
        // would never reach that check.
        self.wait_for_the_database().await
    }

    async fn get_snapshot_builder(&mut self) -> Self::SnapshotBuilder {
        SnapshotBuilder {
            storage: self.storage.clone(),
            durable: *self.storage.durable().borrow(),
            memberships: self.memberships.clone(),
        }
    }

    async fn install_snapshot(&mut self, meta: &SnapshotMeta, data: SnapshotData) -> Result<(), io::Error> {
        self.install(meta, data).await
    }

    async fn get_current_snapshot(
        &mut self,
    ) -> Result<Option<openraft::alias::SnapshotOf<TypeConfig, SnapshotData>>, io::Error> {
        let durable = *self.storage.durable().borrow();
        Ok(durable.map(|at| self.snapshot_at(Some(at))))
    }
}
