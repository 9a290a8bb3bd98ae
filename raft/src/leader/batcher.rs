//! [`Batcher`]: packs proposed commands into Raft entries on the leader.
//!
//! Commands that are queued at the same time share one entry. There is no batching timer: an idle leader
//! proposes a single command immediately, and a busy one finds many queued when an earlier entry has been
//! applied.
//!
//! The *window* is the number of entries that may be proposed and not yet applied. The *origin* of a command
//! is the member whose client sent it. An origin keeps each command until it has applied it, and sends it
//! again after a leader change, so this queue may drop commands whenever the leadership is lost.
//!
//! Forcing larger entries does not pay. A minimum interval of 0.4 to 15 ms between entries lowers the
//! throughput of 16 clients by 15%, and gains nothing with 1,000 clients. Holding back a small batch while
//! another entry is in flight saves up to 9% of the CPU time under kube-apiserver, but can cost a write an
//! additional round trip.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use kelson_storage::command::codec::{encode_stamp, kinds, plain_bytes};
use kelson_storage::limits::{BATCH_BYTES_MAX, BATCH_COMMANDS_MAX};
use kelson_storage::store::StoreReader;
use openraft::async_runtime::WatchReceiver;
use openraft::errors::ClientWriteError;
use openraft::impls::ProgressResponder;
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::accepted::Accepted;
use crate::runtime::executor::Executor;
use crate::state_machine::Raft;
use crate::type_config::{Batch, Vote};
use crate::vote_state::VoteState;

/// Maximum number of entries that are proposed and not yet applied. With 4, the cores were idle 20% of the
/// time under 64 clients, which all waited for fsyncs. More than 8 makes batches smaller without raising
/// throughput.
///
/// Transactions of 10 puts reach 1.18 times the throughput that they reach with 4.
const ENTRIES_IN_FLIGHT_MAX: usize = 8;

/// If the window is full of committed entries and none is applied for this long, the window grows. Followers
/// apply independently, so one long apply on the leader must not block the writes that they forward.
const APPLY_WAIT_MAX: Duration = Duration::from_millis(500);

/// The largest window, in entries. Growing to it takes 32 s.
const ENTRIES_UNAPPLIED_MAX: usize = 512;

/// Delay before proposing an entry again that openraft refused although this node leads, as it does during a
/// leadership transfer.
const REFUSED_PAUSE: Duration = Duration::from_millis(5);

/// The leader's queue of encoded commands, both its own and forwarded ones.
pub(crate) struct Batcher {
    id: u64,
    vote_state: Arc<VoteState>,
    queue: Mutex<VecDeque<Bytes>>,
    /// The vote with which this member leads, and the ids of the commands that it has queued under that vote.
    /// No queued command is lost while the vote is unchanged, so a second copy can be dropped.
    accepted: Mutex<Option<(Vote, Accepted)>>,
    arrived: Notify,
    /// Number of [`Pause`]s that exist. No new batch leaves the queue while it is above 0.
    pauses: AtomicUsize,
    store: StoreReader,
    executor: Executor,
}

/// Holds commands back in the queue until it is dropped.
pub(super) struct Pause<'a>(&'a Batcher);

impl Drop for Pause<'_> {
    fn drop(&mut self) {
        self.0.pauses.fetch_sub(1, Ordering::Relaxed);
        self.0.arrived.notify_one();
    }
}

/// The result of proposing an entry.
enum Fate {
    Applied,
    /// Never appended here; its commands may be proposed again.
    Refused(Batch),
    /// Appended and then lost with the leadership. The origins send their commands to the next leader.
    Lost,
}

impl Batcher {
    /// Creates an empty queue for member `id`.
    pub(crate) fn new(id: u64, vote_state: Arc<VoteState>, store: StoreReader, executor: Executor) -> Self {
        Self {
            id,
            vote_state,
            accepted: Mutex::default(),
            queue: Mutex::new(VecDeque::new()),
            arrived: Notify::new(),
            pauses: AtomicUsize::new(0),
            store,
            executor,
        }
    }

    /// Queues the encoded commands that this leader does not have yet. They may be dropped: their origins
    /// resend them when the leader changes.
    pub(crate) fn push(&self, proposals: impl IntoIterator<Item = Bytes>) {
        let vote = self.vote_state.vote_for(self.id);
        let mut accepted = self.accepted.lock();
        // Commands of an earlier term may have been lost, so their copies must be accepted again.
        if accepted.as_ref().map(|(vote, _)| *vote) != vote {
            *accepted = vote.map(|vote| (vote, Accepted::default()));
        }
        let is_new = |proposal: &Bytes| match (accepted.as_mut(), kinds(proposal).next()) {
            (Some((_, accepted)), Some((id, _))) => accepted.insert(id),
            // This member does not lead, or the bytes are not a command. Apply recognizes a copy by its id,
            // so letting one through is safe.
            _ => true,
        };
        self.queue.lock().extend(proposals.into_iter().filter(is_new));
        self.arrived.notify_one();
    }

    /// Stops proposing, so that a follower can catch up with the whole log.
    pub(super) fn pause(&self) -> Pause<'_> {
        self.pauses.fetch_add(1, Ordering::Relaxed);
        Pause(self)
    }

    /// Drops the queued commands after a loss of the leadership. Their origins send them to the next leader.
    fn clear(&self) {
        let mut accepted = self.accepted.lock();
        // The ids are discarded with their commands. If an id remained, the resent command would be dropped
        // as a copy of one that is no longer queued.
        *accepted = None;
        self.queue.lock().clear();
    }

    /// Removes as many commands from the front of the queue as fit into one entry. A command that is too
    /// large for a shared entry gets an entry of its own.
    fn take_batch(&self) -> Option<Batch> {
        let mut queue = self.queue.lock();
        let mut count = 0;
        let mut bytes = 0;
        for proposal in queue.iter() {
            // The limit is on decompressed bytes, because apply holds a whole entry in that form.
            let plain = plain_bytes(proposal);
            if count == BATCH_COMMANDS_MAX || (bytes + plain > BATCH_BYTES_MAX && count > 0) {
                break;
            }
            count += 1;
            bytes += plain;
        }
        if count == 0 {
            return None;
        }
        let stamp = self.stamp();
        let batch = Batch::of(stamp.iter().chain(queue.iter().take(count)));
        queue.drain(..count);
        Some(batch)
    }

    /// Returns the encoded time for the next entry, if the archive needs entries to be dated.
    ///
    /// The archive's timeline (the cluster's history in the archive) needs a time in every entry from the
    /// command that starts the timeline on. That command may be in the log and not yet applied, so the store
    /// cannot tell. A member that is configured to archive therefore dates its entries as soon as the feature
    /// level allows it.
    fn stamp(&self) -> Option<Bytes> {
        let store = &self.store;
        let is_dated = store.has_timeline() || (store.feed().is_enabled() && store.allows_archive());
        is_dated.then(|| encode_stamp(self.executor.unix_micros() / 1000))
    }

    /// Proposes the queued commands in batches until the node stops.
    pub(crate) async fn run(&self, raft: &Raft) {
        let mut in_flight = FuturesUnordered::new();
        let mut window = ENTRIES_IN_FLIGHT_MAX;
        loop {
            // Under load, let the other ready tasks queue their commands first, so that those share the
            // entry. An idle leader saves the system call that a yield costs.
            if !in_flight.is_empty() {
                tokio::task::yield_now().await;
            }
            while in_flight.len() < window
                && self.pauses.load(Ordering::Relaxed) == 0
                && let Some(batch) = self.take_batch()
            {
                in_flight.push(propose(raft, batch));
            }
            // The first branch polls the new proposals in their order, which hands them to openraft.
            let may_take = in_flight.len() < window;
            tokio::select! {
                biased;
                Some(fate) = in_flight.next() => match fate {
                    // A window that has grown shrinks back as apply catches up.
                    Fate::Applied => window = ENTRIES_IN_FLIGHT_MAX.max(window - 1),
                    // A leadership transfer is in progress. If it fails, this member must still propose the
                    // entry.
                    Fate::Refused(batch) if raft.is_leader() => {
                        tokio::time::sleep(REFUSED_PAUSE).await;
                        in_flight.push(propose(raft, batch));
                    }
                    Fate::Refused(_) | Fate::Lost => self.clear(),
                },
                () = self.arrived.notified(), if may_take => {}
                () = tokio::time::sleep(APPLY_WAIT_MAX), if !may_take => {
                    // The window is full only because this member applies slowly. Replication could take
                    // more.
                    if has_committed_all(raft) {
                        window = ENTRIES_UNAPPLIED_MAX.min(window + ENTRIES_IN_FLIGHT_MAX);
                    }
                }
            }
        }
    }
}

/// Whether every entry in this member's log is committed.
fn has_committed_all(raft: &Raft) -> bool {
    let data = raft.data_metrics();
    let data = data.borrow_watched();
    data.local_committed == data.last_log
}

/// Proposes `batch` as one entry, and waits until this member has applied it or has lost it.
async fn propose(raft: &Raft, batch: Batch) -> Fate {
    let (responder, done) = ProgressResponder::complete_only();
    if raft.client_write_ff(batch.clone(), Some(responder)).await.is_err() {
        // openraft's core has stopped. The task that watches the core reports the cause.
        return Fate::Lost;
    }
    match done.await {
        Ok(Ok(_)) => Fate::Applied,
        Ok(Err(ClientWriteError::ForwardToLeader(_))) => Fate::Refused(batch),
        Ok(Err(_)) | Err(_) => Fate::Lost,
    }
}
