//! [`Import`]: how data from outside becomes the first state of a cluster. [`Store::raise_revision`] does
//! the same for a member's own data, after a recovery that may have lost writes.

use bytes::Bytes;

use super::Store;
use crate::error::Fault;
use crate::member::MemberRecord;
use crate::revision::LogPosition;
use crate::tables::{Meta, WriteBatch};

/// The Raft state that the imported data starts with.
#[derive(Clone, Debug)]
pub struct Import {
    /// The log position of the imported state. The log must continue after it.
    pub position: LogPosition,
    /// The membership, as the raft crate encodes it.
    pub membership: Bytes,
    /// The members, ordered by id.
    pub members: Vec<MemberRecord>,
    /// The sorted ids of removed members.
    pub removed_members: Vec<u64>,
    /// A change to the history; `None` keeps it.
    pub rewrite: Option<Rewrite>,
}

/// Raises the revision and compacts there, so that every client must list again.
#[derive(Clone, Copy, Debug)]
pub struct Rewrite {
    /// What is added to the snapshot's revision; at least 1.
    pub bump: u64,
    /// If set, the changes after this revision are dropped.
    pub to_revision: Option<u64>,
}

impl Store {
    /// Moves the revision and the compact revision up to `revision`, and the log position to `at`, in one
    /// durable commit. It closes the store, whose next opening builds the state in memory again. The result
    /// is what an import with a [`Rewrite`] builds, so every release opens it.
    ///
    /// No log entry leads to the new state. So the log must resume at `at`, and other members can get that
    /// state only by the same call on an equal store, or as a snapshot.
    ///
    /// # Errors
    /// As for [`Checkpointer::step`](super::Checkpointer::step).
    ///
    /// # Panics
    /// If the revision would not rise, or the database lacks rows that were applied.
    pub fn raise_revision(self, revision: u64, at: LogPosition) -> Result<(), Fault> {
        let mut state = self.shared.state.lock();
        let stored = state.tables.meta()?;
        assert!(revision > state.revision, "the revision must rise");
        assert_eq!(stored.revision, state.revision, "the checkpoint lacks rows");
        let compacted = state.compacted.replace(revision);
        state.hash.replace_compacted(compacted, Some(revision));
        (state.revision, state.applied) = (revision, Some(at));
        // etcd's tools take the revision of a snapshot from its newest row.
        state.bump_row = Some(revision);
        // The revisions of a timeline have no gaps, so the archive begins a new one.
        state.timeline = None;
        let meta = Meta { log_end: stored.log_end, ..state.meta(stored.compact_finished) };
        let batch = WriteBatch { meta, ..WriteBatch::default() };
        state.tables.write(&batch, true)
    }
}
