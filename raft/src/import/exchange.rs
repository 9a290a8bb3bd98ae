//! The exchange by which the members of a stopped etcd cluster find out whose log is the most recent.
//!
//! A member that has yet to convert its data runs no node, so it responds through [`respond`]. A running node
//! responds in `peer_service/members.rs`.

use std::io;
use std::time::Duration;

use kelson_proto::peer;
use kelson_storage::revision::LogPosition;

use crate::membership::join::{Standby, connect};
use crate::network::frame::Kind;
use crate::network::transport::{Listener, Transport};

/// Asks the member at `url` about its etcd data. The reply has a batch of its log entries if `entries_after`
/// is set. It has no timeout, and may be cancelled.
///
/// # Errors
/// The member cannot be reached, or does not speak Kelson's peer protocol.
pub async fn ask(
    transport: &dyn Transport,
    url: &str,
    entries_after: Option<u64>,
) -> io::Result<peer::AdoptionReply> {
    let mut connection = connect(transport, url).await?;
    connection.writer.put(Kind::Adoption, &peer::AdoptionRequest { entries_after });
    connection.writer.flush().await?;
    connection.reader.require().await?.expect(Kind::AdoptionReply)
}

/// Whether the adoption of the running sender of `reply` has considered the etcd log of `voter` that ends at
/// `end`. If it has not, it belongs to another move. Returns `None` if it has recorded no log ends.
pub fn has_considered(reply: &peer::AdoptionReply, voter: u64, end: LogPosition) -> Option<bool> {
    let is_end = |id: &peer::LogId| (id.term, id.index) == (end.term, end.index);
    (!reply.log_ends.is_empty()).then(|| reply.log_ends.get(&voter).is_some_and(is_end))
}

/// Responds to each [`ask`] with what `reply` makes of its `entries_after`, until the future is dropped.
/// Every other connection, such as one from an etcd peer, is closed, and none lasts longer than `timeout`.
pub async fn respond<F: Future<Output = peer::AdoptionReply>>(
    mut listener: Box<dyn Listener>,
    cluster_id: u64,
    member_id: u64,
    timeout: Duration,
    reply: impl Fn(Option<u64>) -> F,
) {
    let standby = Standby { cluster_id, member_id, timeout };
    let reply = |request: peer::AdoptionRequest| reply(request.entries_after);
    standby.respond(listener.as_mut(), (Kind::Adoption, Kind::AdoptionReply), reply).await;
}
