//! [`Origin`]: where in which cluster's log a snapshot of Kelson's was taken.
//!
//! It is stored under a key that etcd ignores. etcd's own key for the term cannot hold it: a restore with
//! etcd 3.4 keeps that key, and after the upgrade to 3.5 the stale term makes etcd apply entries twice.

use prost::Message;

use crate::member::MemberRecord;
use crate::revision::LogPosition;

/// The replicated state of a snapshot's cluster that a restore discards.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Origin {
    /// The last log entry that the snapshot includes.
    pub position: LogPosition,
    /// The id of the cluster's history; `None` if it had none yet.
    pub history_id: Option<u64>,
    /// The members, ordered by id. A snapshot that was exported from an archive lists none.
    pub members: Vec<MemberRecord>,
    /// The sorted ids of the removed members.
    pub removed_members: Vec<u64>,
}

#[derive(Clone, PartialEq, Message)]
struct Record {
    #[prost(uint64, tag = "1")]
    term: u64,
    #[prost(uint64, tag = "2")]
    index: u64,
    #[prost(uint64, optional, tag = "3")]
    history_id: Option<u64>,
    #[prost(message, repeated, tag = "4")]
    members: Vec<Member>,
    #[prost(uint64, repeated, tag = "5")]
    removed_members: Vec<u64>,
}

#[derive(Clone, PartialEq, Message)]
struct Member {
    #[prost(uint64, tag = "1")]
    id: u64,
    #[prost(string, tag = "2")]
    name: String,
    #[prost(string, repeated, tag = "3")]
    peer_urls: Vec<String>,
    #[prost(string, repeated, tag = "4")]
    client_urls: Vec<String>,
    #[prost(bool, tag = "5")]
    is_learner: bool,
}

impl Origin {
    pub(super) fn encode(&self) -> Vec<u8> {
        let members = self.members.iter().cloned().map(|member| Member {
            id: member.id,
            name: member.name,
            peer_urls: member.peer_urls,
            client_urls: member.client_urls,
            is_learner: member.is_learner,
        });
        let record = Record {
            term: self.position.term,
            index: self.position.index,
            history_id: self.history_id,
            members: members.collect(),
            removed_members: self.removed_members.clone(),
        };
        record.encode_to_vec()
    }

    /// Decodes the output of [`Origin::encode`]; `None` if it is invalid.
    pub(super) fn decode(bytes: &[u8]) -> Option<Self> {
        let Record { term, index, history_id, members, removed_members } = Record::decode(bytes).ok()?;
        let members = members.into_iter().map(|member| MemberRecord {
            id: member.id,
            name: member.name,
            peer_urls: member.peer_urls,
            client_urls: member.client_urls,
            is_learner: member.is_learner,
        });
        Some(Self {
            position: LogPosition { term, index },
            history_id,
            members: members.collect(),
            removed_members,
        })
    }
}
