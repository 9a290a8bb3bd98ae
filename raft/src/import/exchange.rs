//! The exchange by which the members of a stopped etcd cluster find out whose log is the most recent.
//!
//! A member that has yet to convert its data runs no node, so it responds through [`respond`]. A running node
//! responds in `peer_service/members.rs`.

use std::io;
use std::time::Duration;

use kelson_proto::peer;

use crate::membership::join::{Standby, connect};
use crate::network::frame::Kind;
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

/// Responds to [`ask`] with `reply` until the future is dropped. Every other connection, such as one from an etcd
/// peer, is closed, and none lasts longer than `timeout`.
pub async fn respond(mut listener: Box<dyn Listener>, reply: &peer::AdoptionReply, timeout: Duration) {
    let standby = Standby {
        cluster_id: reply.cluster_id,
        member_id: reply.member_id,
        kinds: (Kind::Adoption, Kind::AdoptionReply),
        reply,
        timeout,
    };
    standby.respond(listener.as_mut()).await;
}
