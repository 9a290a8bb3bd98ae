//! The exchange by which the members of a stopped etcd cluster find out whose log is the most recent.
//!
//! A member that has yet to convert its data runs no node, so it responds through [`respond`]. A running node
//! responds in `peer_service/members.rs`.

use std::io;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use kelson_proto::peer;
use kelson_storage::feature_level::FeatureLevel;

use crate::codec::invalid;
use crate::membership::join::connect;
use crate::network::frame::{FrameReader, FrameWriter, Kind, PROTOCOL_VERSION, Purpose};
use crate::network::transport::{Listener, Reader, Transport, Writer};

/// Most connections that [`respond`] serves concurrently. The others wait in the listen backlog.
const CONNECTIONS_MAX: usize = 256;

/// Pause after a failed accept.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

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
    let mut connections = FuturesUnordered::new();
    loop {
        tokio::select! {
            biased;
            Some(_) = connections.next() => {}
            accepted = listener.accept(), if connections.len() < CONNECTIONS_MAX => match accepted {
                Ok((reader, writer)) => connections.push(tokio::time::timeout(timeout, serve(reader, writer, reply))),
                Err(_) => tokio::time::sleep(ACCEPT_PAUSE).await,
            },
        }
    }
}

async fn serve(reader: Reader, writer: Writer, reply: &peer::AdoptionReply) -> io::Result<()> {
    let (mut reader, mut writer) = (FrameReader::new(reader), FrameWriter::new(writer));
    let (hello, _) = reader.require().await?.hello()?;
    if (Purpose::of(hello.purpose), hello.version) != (Some(Purpose::Join), PROTOCOL_VERSION) {
        return Err(invalid("this member is not running yet".to_owned()));
    }
    let response = peer::Hello {
        cluster_id: reply.cluster_id,
        from: reply.member_id,
        version: PROTOCOL_VERSION,
        purpose: hello.purpose,
        ..peer::Hello::default()
    };
    let extension = peer::HelloExtension {
        feature_level_max: FeatureLevel::MAX.number(),
        ..peer::HelloExtension::default()
    };
    writer.put_extended(Kind::Hello, &response, &extension);
    writer.flush().await?;
    let peer::AdoptionRequest {} = reader.require().await?.expect(Kind::Adoption)?;
    writer.put(Kind::AdoptionReply, reply);
    writer.flush().await
}
