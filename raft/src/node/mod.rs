//! [`Node`]: the running Raft participant, and the crate's interface to the server.
//!
//! `recovery/` opens the data directory, and `start.rs` builds the layers on it. This folder also holds the
//! tasks that use several layers: log purging (`purge.rs`), the state hash comparison (`consistency.rs`), the
//! exchange of incarnation reports (`gossip.rs`) and leadership transfer (`transfer.rs`).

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
use kelson_storage::command::codec;
use kelson_storage::command::{Command, Proposal};
use kelson_storage::error::Fault;
use kelson_storage::revision::LogPosition;
use kelson_storage::store::outcome::Outcome;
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

/// Allowance for the bytes of a proposal that are not the command: its id, low mark and framing.
const PROPOSAL_OVERHEAD_BYTES: usize = 64;

/// This node's view of the cluster at one moment.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NodeStatus {
    /// This member's id.
    pub id: u64,
    /// The leader's id, or 0 if none is known. A follower knows a leader for two election timeouts after its
    /// last message, and a leader knows itself for as long after a quorum's last response.
    pub leader: u64,
    /// The newest term that this node has saved.
    pub term: u64,
    /// Index of the newest committed entry.
    pub committed: u64,
    /// Index of the newest applied entry.
    pub applied: u64,
    /// Whether this member is a learner.
    pub is_learner: bool,
    /// Number of leader changes seen since the process started.
    pub leader_changes: u64,
}

impl NodeStatus {
    /// Whether this node is the leader.
    pub fn is_leader(&self) -> bool {
        self.leader != 0 && self.leader == self.id
    }
}

/// A handle of the running node. It is cheap to clone. The node runs until [`Node::shutdown`].
#[derive(Clone)]
pub struct Node {
    inner: Arc<Inner>,
}

/// The state that all clones of a [`Node`] share.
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

/// The log thread and the storage thread, which shutdown joins.
pub(crate) struct Threads {
    pub(crate) log: LogThread,
    pub(crate) storage: Running,
}

impl Node {
    /// Opens or creates the data in `config.data_dir`, starts the log and storage threads, listens for peers
    /// and joins the cluster. It must be called on the current-thread runtime that will run the node.
    ///
    /// # Errors
    /// A peer address cannot be bound, or the data directory is unreadable, corrupt, incomplete or another
    /// member's.
    pub async fn start(config: NodeConfig) -> Result<Self, Fault> {
        let environment = Environment::real(&config);
        Self::start_in(environment, config).await
    }

    /// Starts a node like [`Node::start`], in the given environment.
    pub async fn start_in(environment: Environment, config: NodeConfig) -> Result<Self, Fault> {
        let executor = environment.executor.clone();
        let inner = executor.within(start::start(environment, config)).await?;
        Ok(Self {
            inner: Arc::new(inner),
        })
    }

    /// Returns this member's id.
    pub fn id(&self) -> u64 {
        self.inner.config.id
    }

    /// Returns the cluster id.
    pub fn cluster_id(&self) -> u64 {
        self.inner.config.cluster_id
    }

    /// Replicates `command` and returns the outcome that this member's own apply computed. It works on every
    /// member and retries across leader changes; the command is applied at most once.
    ///
    /// # Errors
    /// The command was refused, or had no outcome after [`Node::request_timeout`]. [`ProposeError`] states
    /// whether it may still commit.
    pub async fn propose(&self, command: Command) -> Result<Outcome, ProposeError> {
        self.propose_with(command, ResponseReads::Inline).await
    }

    /// Proposes `command` like [`Node::propose`]. `reads` selects how apply reads the records of the
    /// response.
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

    /// Returns the number of this member's proposals that have no outcome yet.
    pub fn proposals_pending(&self) -> usize {
        self.inner.pending.lock().len()
    }

    /// Waits until this member has applied everything that was committed at the time of the call, so that a
    /// following read of the store is linearizable (Raft thesis 6.4). Concurrent calls share one quorum
    /// round.
    ///
    /// # Errors
    /// The node is stopping, or [`Node::request_timeout`] has passed.
    pub async fn read_index(&self) -> Result<(), ReadIndexError> {
        if self.inner.stopping.load(Ordering::Relaxed) {
            return Err(ReadIndexError::Stopped);
        }
        let wait = self.inner.forwarder.reads.lock().push(Instant::now());
        self.inner.forwarder.wake();
        wait.await.unwrap_or(Err(ReadIndexError::Stopped))
    }

    /// Returns the store's reader. Call [`Node::read_index`] first for a linearizable read.
    pub fn reader(&self) -> &StoreReader {
        &self.inner.reader
    }

    /// Completes, without pacing, the compactions that this member has applied, and waits until their space
    /// is free. Returns `false` if the member stops first. Dropping the future restores the pacing.
    pub async fn reclaim_space(&self) -> bool {
        self.inner
            .storage
            .reclaim(self.reader().compacted())
            .await
            .is_some()
    }

    /// Returns this node's current view of the cluster. It performs no I/O.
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

    /// Returns this node's metrics.
    pub fn metrics(&self) -> &Metrics {
        &self.inner.metrics
    }

    /// Returns the id and the metrics of every other member.
    pub fn peer_metrics(&self) -> Vec<(u64, Arc<PeerMetrics>)> {
        let server = self.inner.raft.server_metrics();
        let server = server.borrow_watched();
        let members = server.membership_config.membership().nodes();
        let others = members.map(|(id, _)| *id).filter(|id| *id != self.id());
        others.map(|id| (id, self.inner.metrics.peer(id))).collect()
    }

    /// Returns a receiver of `(leader, term)` that wakes when either changes.
    pub fn leader_changes(&self) -> watch::Receiver<(u64, u64)> {
        self.inner.leader_changes.clone()
    }

    /// Returns a receiver of the store's main revision that wakes when apply advances it.
    pub fn applied_revisions(&self) -> watch::Receiver<u64> {
        self.inner.applied_revisions.clone()
    }

    /// Returns the receiver of the lease changes that apply makes. There is one consumer: a second call
    /// returns a closed channel.
    pub fn lease_changes(&self) -> mpsc::UnboundedReceiver<LeaseChange> {
        self.inner
            .lease_changes
            .lock()
            .take()
            .unwrap_or_else(|| mpsc::unbounded_channel().1)
    }

    /// Returns the term if this node is the leader and a quorum confirms that after the call, and `None`
    /// otherwise.
    pub async fn confirm_leadership(&self) -> Option<u64> {
        let before = *self.inner.leadership.borrow();
        if before.leader != self.id() {
            return None;
        }
        self.inner.leader_reads.confirm().await?;
        let after = *self.inner.leadership.borrow();
        (after == before).then_some(before.term)
    }

    /// Registers the handler of calls to the leader, from this member and from others.
    pub fn serve_leader(&self, service: Arc<dyn LeaderService>) {
        *self.inner.leader_service.lock() = Some(service);
    }

    /// Sends `request` to the leader's [`LeaderService`], which may be this node's, and retries across leader
    /// changes.
    ///
    /// # Errors
    /// The leader refused, the node is stopping, or [`Node::request_timeout`] has passed.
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

    /// Returns the timeout of proposals and reads: 5 s plus two election timeouts.
    pub fn request_timeout(&self) -> Duration {
        self.inner.config.request_timeout()
    }

    /// Returns the minimum election timeout.
    pub fn election_timeout(&self) -> Duration {
        self.inner.config.election_timeout
    }

    /// Resolves with the node's first fault. The process must then exit within 1 s.
    pub async fn fault(&self) -> Fault {
        self.inner.fault.wait().await
    }

    /// Transfers leadership if this node has it, writes a final checkpoint, and stops all tasks and threads.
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
