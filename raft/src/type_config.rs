//! openraft's type parameters, the payload type of a log entry, and conversions of log positions.

use std::fmt;
use std::ops::Bound;
use std::sync::Arc;

use bytes::{BufMut, Bytes, BytesMut};
use kelson_storage::revision::LogPosition;
use openraft::impls::leader_id_std;

openraft::declare_raft_types!(
    /// Kelson's choice of openraft's parameters. `leader_id_std` gives one leader per term, so that the term
    /// alone identifies the leader of an entry.
    pub(crate) TypeConfig:
        D = Batch,
        R = (),
        NodeId = u64,
        Node = PeerNode,
        LeaderId = leader_id_std::LeaderId<u64, u64>,
        AsyncRuntime = crate::runtime::adapter::MemberRuntime,
);

/// The term and index of an entry.
pub(crate) type LogId = openraft::alias::LogIdOf<TypeConfig>;
/// A term and the candidate voted for. It is *committed* once a quorum has granted it, which makes that
/// member the leader.
pub(crate) type Vote = openraft::alias::VoteOf<TypeConfig>;
/// A log entry.
pub(crate) type Entry = openraft::alias::EntryOf<TypeConfig>;
/// What a log entry holds.
pub(crate) type Payload = openraft::EntryPayload<Batch, Membership>;
/// The voters and learners of the cluster.
pub(crate) type Membership = openraft::Membership<u64, PeerNode>;
/// A membership with the log id of its entry.
pub(crate) type StoredMembership = openraft::alias::StoredMembershipOf<TypeConfig>;
/// A function that returns the effective membership, as openraft last reported it.
pub(crate) type MembershipNow = Arc<dyn Fn() -> Arc<StoredMembership> + Send + Sync>;
/// The last log id and the membership of a snapshot.
pub(crate) type SnapshotMeta = openraft::alias::SnapshotMetaOf<TypeConfig>;

/// Returns the ids of the voters in ascending order, without allocating.
///
/// openraft's own `voter_ids` builds several sets for each call. That is too slow for code that runs at every
/// append.
pub(crate) fn voters_of(membership: &StoredMembership) -> impl Iterator<Item = u64> {
    let configs = membership.get_joint_config();
    let lowest_from = move |from: Bound<u64>| {
        let lowest_of_each =
            configs.iter().filter_map(|voters| voters.range((from, Bound::Unbounded)).next());
        lowest_of_each.min().copied()
    };
    std::iter::successors(lowest_from(Bound::Unbounded), move |id| lowest_from(Bound::Excluded(*id)))
}

/// The data that openraft's membership keeps for a member.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct PeerNode {
    /// Peer URLs, as configured. They are shared, because openraft on a follower clones the leader's node
    /// many times per append.
    pub urls: Arc<[String]>,
    /// Whether the member was added as a voter. It is a learner until the leader promotes it, and the mark
    /// stays afterwards, because openraft cannot change a node and its role in one entry.
    pub wants_vote: bool,
}

/// First payload byte of a blank entry, in the WAL and on the wire.
pub(crate) const KIND_BLANK: u8 = 0;
/// First payload byte of an entry with commands.
pub(crate) const KIND_BATCH: u8 = 1;
/// First payload byte of a membership entry.
pub(crate) const KIND_MEMBERSHIP: u8 = 2;

/// The commands of one entry: the kind byte, followed by proposals in the encoding of
/// `kelson_storage::command::codec`. The log, the wire and apply share these bytes without copying.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Batch {
    bytes: Bytes,
}

impl Batch {
    /// Concatenates encoded proposals into a batch.
    pub(crate) fn of<'a>(proposals: impl Iterator<Item = &'a Bytes> + Clone) -> Self {
        let total: usize = proposals.clone().map(Bytes::len).sum();
        let mut bytes = BytesMut::with_capacity(total + 1);
        bytes.put_u8(KIND_BATCH);
        for proposal in proposals {
            bytes.put_slice(proposal);
        }
        Self { bytes: bytes.freeze() }
    }

    /// Returns the whole payload, including the kind byte.
    pub(crate) fn payload(&self) -> &Bytes {
        &self.bytes
    }

    /// Wraps a payload whose kind byte is [`KIND_BATCH`].
    pub(crate) fn from_payload(payload: Bytes) -> Self {
        debug_assert_eq!(payload.first(), Some(&KIND_BATCH));
        Self { bytes: payload }
    }

    /// Returns the encoded proposals.
    pub(crate) fn proposals(&self) -> Bytes {
        self.bytes.slice(1..)
    }
}

impl fmt::Debug for Batch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Batch({} bytes)", self.bytes.len())
    }
}

impl fmt::Display for Batch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self, f)
    }
}

/// Converts openraft's log id to a log position.
pub(crate) fn position(id: &LogId) -> LogPosition {
    LogPosition { term: id.committed_leader_id().term, index: id.index() }
}

/// Converts a log position to openraft's log id.
pub(crate) fn log_id(position: LogPosition) -> LogId {
    LogId::new_term_index(position.term, position.index)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_voters_are_those_that_openraft_lists() {
        let cases: [&[&[u64]]; 3] = [&[&[7]], &[&[0, 5, u64::MAX]], &[&[1, 2, 3], &[2, 3, 4]]];
        for configs in cases {
            let configs = configs.iter().map(|voters| voters.iter().copied().collect());
            let membership = Membership::new_with_defaults(configs.collect(), [9]);
            let stored = StoredMembership::new(None, membership);
            assert!(voters_of(&stored).eq(stored.voter_ids()), "{stored}");
        }
        assert_eq!(voters_of(&StoredMembership::default()).count(), 0);
    }
}
