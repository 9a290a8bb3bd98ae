//! The Raft state of a member whose data was imported from etcd or from a snapshot.
//!
//! Imported data is in no log. Its log therefore starts purged up to the import's position, so that a member
//! that lacks the data gets a snapshot and never replays entries onto an empty store.

pub mod exchange;

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use kelson_storage::disk::Disk;
use kelson_storage::error::Fault;
use kelson_storage::limits::WAL_SEGMENT_BYTES;
use kelson_storage::member::MemberRecord;
use kelson_storage::revision::LogPosition;
use kelson_storage::wal::{Wal, WalOptions};

pub use crate::amnesia::restore::term_of_snapshot;
use crate::codec;
use crate::type_config::{Membership, PeerNode, Vote};

/// Encodes the membership of `members` for the database; `None` if none of them is a voter.
pub fn encode_membership(members: &[MemberRecord]) -> Option<Bytes> {
    let voters = members.iter().filter(|member| !member.is_learner);
    let voters: BTreeSet<u64> = voters.map(|member| member.id).collect();
    let nodes = members.iter().map(|member| {
        let urls = member.peer_urls.clone();
        (member.id, PeerNode { urls: urls.into(), ..PeerNode::default() })
    });
    let membership = Membership::new(vec![voters], nodes.collect::<BTreeMap<_, _>>()).ok()?;
    Some(codec::encode_membership(&membership))
}

/// Where an imported member's log starts.
#[derive(Clone, Copy, Debug)]
pub struct LogStart {
    /// The position of the imported state.
    pub after: LogPosition,
    /// The current term; at least that of `after`.
    pub term: u64,
}

/// Creates a durable WAL without entries in `directory`. With no `start`, it is that of a member that waits
/// for a snapshot from the leader.
///
/// # Errors
/// Those of [`Wal::open`], and of writing.
pub fn create_log(
    disk: Arc<dyn Disk>,
    directory: &Path,
    cluster_id: u64,
    member_id: u64,
    start: Option<LogStart>,
) -> Result<(), Fault> {
    let options = WalOptions {
        directory: directory.to_owned(),
        cluster_id,
        member_id,
        segment_bytes: WAL_SEGMENT_BYTES,
    };
    let (mut wal, _) = Wal::open_growing(disk, options, true)?;
    if let Some(LogStart { after, term }) = start {
        // The vote of this term is spent, so the first leader has a later one.
        wal.save_vote(codec::encode_vote(&Vote::new(term, member_id)));
        wal.purge(after)?;
        wal.save_committed(after);
    }
    wal.flush(true)
}
