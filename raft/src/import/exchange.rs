//! The exchange by which the members of a stopped etcd cluster find out whose log is the most recent.
//!
//! A member that has yet to convert its data runs no node, so it responds through [`respond`]. A running node
//! responds in `peer_service/members.rs`.

use std::collections::BTreeMap;
use std::io;
use std::time::Duration;

use bytes::Bytes;
use kelson_proto::peer;
use kelson_storage::revision::LogPosition;

use crate::membership::join::{Standby, connect};
use crate::network::frame::{Frame, Kind};
use crate::network::transport::{Listener, Transport};

/// Asks the member at `url` about its etcd data. It has no timeout, and may be cancelled.
///
/// # Errors
/// The member cannot be reached, or does not speak Kelson's peer protocol.
pub async fn ask(transport: &dyn Transport, url: &str) -> io::Result<peer::AdoptionReply> {
    let mut connection = connect(transport, url).await?;
    connection.writer.put(Kind::Adoption, &peer::AdoptionRequest {});
    connection.writer.flush().await?;
    connection.reader.require().await?.expect(Kind::AdoptionReply)
}

/// How far a member is with the comparison of the cluster's data. It extends [`peer::AdoptionReply`].
#[derive(Clone, PartialEq, prost::Message)]
pub struct Comparison {
    /// Whether the member compares at all. Release 0.2.0 does not.
    #[prost(bool, tag = "16")]
    pub is_supported: bool,
    /// The log position to which it has tried to bring its data.
    #[prost(message, optional, tag = "17")]
    pub at: Option<peer::LogId>,
    /// The digest of its keys and values there; `None` if it has failed.
    #[prost(fixed64, optional, tag = "18")]
    pub content: Option<u64>,
    /// The rolling hash of its whole state there. A running member reports the one that its cluster adopted.
    #[prost(fixed64, optional, tag = "19")]
    pub state: Option<u64>,
    /// Whether it is about to install that state.
    #[prost(bool, tag = "20")]
    pub is_installing: bool,
    /// The entries that were requested, in the caller's encoding; none if it lacks them.
    #[prost(bytes = "bytes", repeated, tag = "21")]
    pub entries: Vec<Bytes>,
    /// Of a running member: where the etcd log of each voter ended when the cluster adopted its data, by
    /// member id. It is empty if release 0.3.0 or an older one made that adoption, or runs on the member.
    #[prost(btree_map = "uint64, message", tag = "22")]
    pub log_ends: BTreeMap<u64, peer::LogId>,
}

impl Comparison {
    /// Whether the adoption of a running member has considered the etcd log of `voter` that ends at `end`. If
    /// it has not, it belongs to another move. Returns `None` if it has recorded no log ends.
    pub fn has_considered(&self, voter: u64, end: LogPosition) -> Option<bool> {
        let is_end = |id: &peer::LogId| (id.term, id.index) == (end.term, end.index);
        (!self.log_ends.is_empty()).then(|| self.log_ends.get(&voter).is_some_and(is_end))
    }
}

/// The extension of [`peer::AdoptionRequest`].
#[derive(Clone, PartialEq, prost::Message)]
struct EntriesRequest {
    /// The index after which the entries of etcd's log are wanted.
    #[prost(uint64, optional, tag = "16")]
    after: Option<u64>,
}

/// Like [`ask`], with the member's [`Comparison`]. That has a batch of its log entries if `entries_after` is
/// set.
///
/// # Errors
/// As for [`ask`].
pub async fn compare(
    transport: &dyn Transport,
    url: &str,
    entries_after: Option<u64>,
) -> io::Result<(peer::AdoptionReply, Comparison)> {
    let mut connection = connect(transport, url).await?;
    let request = EntriesRequest { after: entries_after };
    connection.writer.put(Kind::Adoption, &request);
    connection.writer.flush().await?;
    connection.reader.require().await?.extended(Kind::AdoptionReply)
}

/// Responds to [`ask`] with `reply`, and serves [`compare`] through `comparison`, which receives its
/// `entries_after`, until the future is dropped. Every other connection, such as one from an etcd peer, is
/// closed, and none lasts longer than `timeout`.
pub async fn respond<F: Future<Output = Comparison>>(
    mut listener: Box<dyn Listener>,
    reply: &peer::AdoptionReply,
    timeout: Duration,
    comparison: impl Fn(Option<u64>) -> F,
) {
    let standby = Standby {
        cluster_id: reply.cluster_id,
        member_id: reply.member_id,
        kinds: (Kind::Adoption, Kind::AdoptionReply),
        reply,
        timeout,
    };
    let extension = |request: Frame| {
        let request = request.message::<EntriesRequest>().unwrap_or_default();
        comparison(request.after)
    };
    standby.respond_extended(listener.as_mut(), extension).await;
}
