//! [`Import`]: how data from outside becomes the first state of a cluster.

use bytes::Bytes;

use crate::member::MemberRecord;
use crate::revision::LogPosition;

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
