//! [`Node`]: the running Raft participant, as the server sees it.

mod consistency;
mod gossip;
mod purge;
mod recovery;
mod start;
mod transfer;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use kelson_storage::applied::Outcome;
use kelson_storage::codec;
use kelson_storage::command::{Command, Proposal};
use kelson_storage::error::Fault;
use kelson_storage::revision::LogPosition;
use kelson_storage::store::{ResponseReads, StoreReader};
use openraft::async_runtime::WatchReceiver;
use parking_lot::Mutex;
use tokio::sync::{mpsc, watch};
use tokio::time::Instant;

use crate::election::leadership::{Leadership, LeadershipHistory};
use crate::environment::Environment;
use crate::error::LeaderCallError;
use crate::forward::Forwarder;
use crate::leader::read_index::LeaderReads;
use crate::leader::service::LeaderServiceSlot;
use crate::log::LogThread;
use crate::metrics::{Metrics, PeerMetrics};
use crate::pending::PendingProposals;
use crate::runtime::executor::{Running, Tasks};
use crate::runtime::fault::FaultSignal;
use crate::state_machine::Raft;
use crate::state_machine::storage_thread::StorageThread;

pub use crate::leader::service::LeaderService;
pub use crate::state_machine::LeaseChange;

// The paths of release 6d19d9b.
#[doc(hidden)]
pub use crate::config::{BootstrapMember, NodeConfig};
#[doc(hidden)]
pub use crate::error::{LeaderCallError as AskLeaderError, ProposeError, ReadIndexError, TransferError};

/// Bytes of a proposal that are not the command: id, low mark and frame.
const PROPOSAL_OVERHEAD_BYTES: usize = 64;

/// What this node knows about the cluster right now. Cheap to read.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NodeStatus {
    /// This member.
    pub id: u64,
    /// The leader, if this node has heard from one within an election timeout (or is it); else 0.
    pub leader: u64,
    /// The newest term this node knows.
    pub term: u64,
    /// Index of the newest committed entry.
    pub committed: u64,
    /// Index of the newest applied entry.
    pub applied: u64,
    /// Whether this member is a learner.
    pub is_learner: bool,
    /// Leaders seen since the process started.
    pub leader_changes: u64,
}

impl NodeStatus {
    /// Whether this node is the leader.
    pub fn is_leader(&self) -> bool {
        self.leader != 0 && self.leader == self.id
    }
}

/// Handle of the running node. Cheap to clone; the node stops with [`Node::shutdown`].
#[derive(Clone)]
pub struct Node {
    inner: Arc<Inner>,
}

/// What the handle shares; filled by `start`.
pub(crate) struct Inner {
    pub(crate) config: NodeConfig,
    pub(crate) raft: Raft,
    pub(crate) metrics: Arc<Metrics>,
    pub(crate) reader: StoreReader,
    pub(crate) pending: Arc<Mutex<PendingProposals>>,
    pub(crate) forwarder: Arc<Forwarder>,
    pub(crate) leader_reads: Arc<LeaderReads>,
    pub(crate) leadership: watch::Receiver<Leadership>,
    pub(crate) history: Arc<Mutex<LeadershipHistory>>,
    pub(crate) leader_changes: watch::Receiver<(u64, u64)>,
    pub(crate) applied: watch::Receiver<(Option<LogPosition>, u64)>,
    pub(crate) applied_revisions: watch::Receiver<u64>,
    pub(crate) lease_changes: Mutex<Option<mpsc::UnboundedReceiver<LeaseChange>>>,
    pub(crate) leader_service: LeaderServiceSlot,
    pub(crate) fault: FaultSignal,
    pub(crate) tasks: Tasks,
    pub(crate) storage: StorageThread,
    pub(crate) threads: Mutex<Option<Threads>>,
    pub(crate) stopping: AtomicBool,
}

/// The threads of a member, joined at the end.
pub(crate) struct Threads {
    pub(crate) log: LogThread,
    pub(crate) storage: Running,
}

impl Node {
    /// Opens or makes the data below `config.data_dir`, starts the log and storage threads, listens for peers, joins.
    /// Must be called on the current-thread runtime that will run it.
    pub async fn start(config: NodeConfig) -> Result<Self, Fault> {
        let environment = Environment::real(&config);
        Self::start_in(environment, config).await
    }

    /// The same in a world of the caller's.
    pub async fn start_in(environment: Environment, config: NodeConfig) -> Result<Self, Fault> {
        let executor = environment.executor.clone();
        let inner = executor.within(start::start(environment, config)).await?;
        Ok(Self {
            inner: Arc::new(inner),
        })
    }

    /// This member's id.
    pub fn id(&self) -> u64 {
        self.inner.config.id
    }

    /// Cluster id.
    pub fn cluster_id(&self) -> u64 {
        self.inner.config.cluster_id
    }

    /// Replicates `command` and answers from this member's own apply. Works on every member; hides leader changes;
    /// gives up 5 s + 2 election timeouts after the call.
    pub async fn propose(&self, command: Command) -> Result<Outcome, ProposeError> {
        self.propose_with(command, ResponseReads::Inline).await
    }

    /// As [`Node::propose`], with a choice of how apply reads the records of the response.
    pub async fn propose_with(
        &self,
        command: Command,
        reads: ResponseReads,
    ) -> Result<Outcome, ProposeError> {
        let wait = {
            let mut pending = self.inner.pending.lock();
            if self.inner.stopping.load(Ordering::Relaxed) {
                return Err(ProposeError::Stopped);
            }
            let (id, low) = pending.next_id();
            let mut bytes = BytesMut::new();
            codec::append_proposal(&mut bytes, &Proposal { id, low, command });
            if bytes.len() > self.inner.config.max_request_bytes + PROPOSAL_OVERHEAD_BYTES {
                return Err(ProposeError::TooLarge);
            }
            if !pending.has_room(bytes.len()) {
                return Err(ProposeError::TooManyRequests);
            }
            pending.push(bytes.freeze(), reads, Instant::now())
        };
        self.inner.forwarder.wake();
        wait.await.unwrap_or(Err(ProposeError::Stopped))
    }

    /// Number of commands of this member's clients that have no outcome yet.
    pub fn proposals_pending(&self) -> usize {
        self.inner.pending.lock().len()
    }

    /// Returns once this member has applied everything that was committed when the call was made (Raft thesis 6.4).
    /// Calls made at the same time share one quorum round.
    pub async fn read_index(&self) -> Result<(), ReadIndexError> {
        if self.inner.stopping.load(Ordering::Relaxed) {
            return Err(ReadIndexError::Stopped);
        }
        let wait = self.inner.forwarder.reads.lock().push(Instant::now());
        self.inner.forwarder.wake();
        wait.await.unwrap_or(Err(ReadIndexError::Stopped))
    }

    /// The store, for reading.
    pub fn reader(&self) -> &StoreReader {
        &self.inner.reader
    }

    /// Completes, without pacing, the compactions that this member has applied, and waits until their space is free. Returns
    /// `false` if the member stops first. Dropping the future restores the pacing.
    pub async fn reclaim_space(&self) -> bool {
        self.inner
            .storage
            .reclaim(self.reader().compacted())
            .await
            .is_some()
    }

    /// What this node knows about the cluster.
    pub fn status(&self) -> NodeStatus {
        let leadership = *self.inner.leadership.borrow();
        let data = self.inner.raft.data_metrics();
        let data = data.borrow_watched();
        let server = self.inner.raft.server_metrics();
        let server = server.borrow_watched();
        let applied = self.inner.applied.borrow().0;
        let applied = applied.map_or(0, |at| at.index);
        let id = self.id();
        NodeStatus {
            id,
            leader: leadership.leader,
            term: leadership.term,
            committed: data.local_committed.map_or(0, |at| at.index()).max(applied),
            applied,
            is_learner: server
                .membership_config
                .membership()
                .learner_ids()
                .any(|learner| learner == id),
            leader_changes: self.inner.history.lock().changes,
        }
    }

    /// What this node counts and measures about itself.
    pub fn metrics(&self) -> &Metrics {
        &self.inner.metrics
    }

    /// The other members, by id, and what is measured about them.
    pub fn peer_metrics(&self) -> Vec<(u64, Arc<PeerMetrics>)> {
        let server = self.inner.raft.server_metrics();
        let server = server.borrow_watched();
        let members = server.membership_config.membership().nodes();
        let others = members.map(|(id, _)| *id).filter(|id| *id != self.id());
        others.map(|id| (id, self.inner.metrics.peer(id))).collect()
    }

    /// Wakes whenever `status().leader` or `term` changes.
    pub fn leader_changes(&self) -> watch::Receiver<(u64, u64)> {
        self.inner.leader_changes.clone()
    }

    /// Wakes whenever apply has moved on; the value is the store's main revision.
    pub fn applied_revisions(&self) -> watch::Receiver<u64> {
        self.inner.applied_revisions.clone()
    }

    /// Everything apply does to leases from now on. One consumer: a second call gets a channel that stays silent.
    pub fn lease_changes(&self) -> mpsc::UnboundedReceiver<LeaseChange> {
        self.inner
            .lease_changes
            .lock()
            .take()
            .unwrap_or_else(|| mpsc::unbounded_channel().1)
    }

    /// Whether this node is leader and a quorum says so after the call was made. Returns the term it holds for.
    pub async fn confirm_leadership(&self) -> Option<u64> {
        let before = *self.inner.leadership.borrow();
        if before.leader != self.id() {
            return None;
        }
        self.inner.leader_reads.confirm().await?;
        let after = *self.inner.leadership.borrow();
        (after == before).then_some(before.term)
    }

    /// Registers who answers other members' questions to the leader.
    pub fn serve_leader(&self, service: Arc<dyn LeaderService>) {
        *self.inner.leader_service.lock() = Some(service);
    }

    /// Asks the leader, which may be this node; retries until the deadline of 5 s + 2 election timeouts.
    pub async fn call_leader(&self, request: Bytes) -> Result<Bytes, LeaderCallError> {
        if self.inner.stopping.load(Ordering::Relaxed) {
            return Err(LeaderCallError::Stopped);
        }
        self.inner
            .forwarder
            .ask(request)
            .await
            .unwrap_or(Err(LeaderCallError::Stopped))
    }

    /// The deadline of proposals and reads: 5 s + 2 election timeouts.
    pub fn request_timeout(&self) -> Duration {
        self.inner.config.request_timeout()
    }

    /// The shortest election timeout.
    pub fn election_timeout(&self) -> Duration {
        self.inner.config.election_timeout
    }

    /// Resolves when the node has died of a fault: the process must end within 1 s.
    pub async fn fault(&self) -> Fault {
        self.inner.fault.wait().await
    }

    /// Hands leadership over if this node has it, checkpoints, stops all tasks and threads.
    pub async fn shutdown(&self) {
        self.hand_over().await;
        self.inner.stopping.store(true, Ordering::Relaxed);
        self.inner.forwarder.stop();
        // First our own tasks: one of them takes the end of the core for a fault.
        self.inner.tasks.abort_all();
        if self.inner.raft.shutdown().await.is_err() {
            tracing::warn!("the raft core had panicked");
        }
        self.inner.storage.stop();
        let threads = self.inner.threads.lock().take();
        if let Some(threads) = threads {
            threads.log.stop().await;
            if !threads.storage.ended().await {
                tracing::error!("the storage thread panicked");
            }
        }
    }
}

// The names of release 6d19d9b.
impl Node {
    #[doc(hidden)]
    pub fn meters(&self) -> &Metrics {
        self.metrics()
    }

    #[doc(hidden)]
    pub fn peer_meters(&self) -> Vec<(u64, Arc<PeerMetrics>)> {
        self.peer_metrics()
    }

    #[doc(hidden)]
    pub async fn ask_leader(&self, request: Bytes) -> Result<Bytes, LeaderCallError> {
        self.call_leader(request).await
    }
}
