//! What the server's lease expiry needs from the node: the lease commands that are in the leader's log and
//! not yet applied, and a way to commit lease checkpoints without waiting for apply.
//!
//! The log is read on demand, so writes cost nothing while no lease is renewed or due. Otherwise the command
//! headers of each unapplied entry are read once.

use bytes::Bytes;
use kelson_storage::command::codec::encode_batch;
use kelson_storage::command::{Command, CommandId, LeaseCheckpoint, Proposal};
use kelson_storage::store::UnappliedLeases;
use openraft::entry::RaftEntry;
use openraft::impls::ProgressResponder;
use openraft::storage::RaftLogStorage;
use openraft::{EntryPayload, RaftLogReader};
use parking_lot::Mutex;

use super::Node;
use crate::type_config::{Batch, position};

impl Node {
    /// If this node is the leader and a quorum confirms that after the call, returns the term and an index
    /// that covers everything that was committed before the call. It does not wait for apply.
    pub async fn confirm_commit(&self) -> Option<(u64, u64)> {
        let before = *self.inner.leadership.borrow();
        if before.leader != self.id() {
            return None;
        }
        let committed = self.inner.leader_reads.confirm().await?;
        let after = *self.inner.leadership.borrow();
        (after == before).then(|| (before.term, committed.map_or(0, |id| id.index())))
    }

    /// Brings `unapplied` up to the end of the log, and returns the index of the last entry. Returns `None`
    /// if this member is not the leader of `term` or cannot read its log.
    ///
    /// The [`LeaseChange`](super::LeaseChange)s of all entries that `unapplied` omits have been sent by then.
    pub async fn read_unapplied_leases(&self, term: u64, unapplied: &Mutex<UnappliedLeases>) -> Option<u64> {
        let mut log = self.inner.log.clone();
        let last = log.get_log_state().await.ok()?.last_log_id?.index();
        let applied = || self.inner.applied.borrow().0.map_or(0, |at| at.index);
        loop {
            self.leads(term)?;
            let next = unapplied.lock().resume(term, applied());
            if next > last {
                return Some(last);
            }
            let entries = log.limited_get_log_entries(next, last + 1).await;
            let entries = entries.unwrap_or_default();
            self.leads(term)?;
            // Entries that were applied meanwhile may have been purged.
            if entries.first().is_none_or(|first| first.index() != next) {
                (applied() >= next).then_some(())?;
                continue;
            }
            let is_complete = entries.last().is_some_and(|entry| entry.index() == last);
            for entry in entries {
                let (at, mut unapplied) = (position(&entry.log_id()), unapplied.lock());
                match entry.payload {
                    EntryPayload::Normal(batch) => unapplied.add_batch(at, &batch.proposals()),
                    EntryPayload::Membership(_) => unapplied.add_membership(at),
                    EntryPayload::Blank => unapplied.add_batch(at, &Bytes::new()),
                }
            }
            if !is_complete {
                tokio::task::yield_now().await;
            }
        }
    }

    /// Appends the checkpoints of `leases` to the log of this leader of `term`, and returns whether they were
    /// committed in that term. The entry bypasses the queue of proposals, which waits for apply. It is never
    /// resent, so the entries of consecutive calls enter the log in order or not at all.
    pub async fn commit_lease_checkpoints(&self, term: u64, leases: Vec<(i64, LeaseCheckpoint)>) -> bool {
        let proposal = encode_batch(&[Proposal {
            id: CommandId::NONE,
            low: 0,
            command: Command::CheckpointLeases { term, leases },
        }]);
        let batch = Batch::of(std::iter::once(&proposal));
        let (responder, committed, _applied) = ProgressResponder::new();
        self.leads(term).is_some()
            && self.inner.raft.client_write_ff(batch, Some(responder)).await.is_ok()
            && committed.await.is_ok_and(|id| position(&id).term == term)
    }

    fn leads(&self, term: u64) -> Option<()> {
        let vote = self.inner.log.vote_state().vote_for(self.id())?;
        (vote.leader_id.term == term).then_some(())
    }
}
