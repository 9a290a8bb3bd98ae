//! The requests of a member that has no ids yet: it asks a peer about the cluster, or has it add this member
//! or replace a lost one. [`Standby`] responds to such requests on a member that runs no node yet.
//!
//! No request has a timeout of its own, and all may be cancelled.

use std::io;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use kelson_proto::peer;
use prost::Message;

use super::wire::{request_message, response_of};
use super::{MemberChange, Request};
use crate::codec::invalid;
use crate::network::connection::{Connection, own_hello};
use crate::network::frame::{FrameReader, FrameWriter, Kind, PROTOCOL_VERSION, Purpose};
use crate::network::http::first_frame;
use crate::network::release::OlderPeer;
use crate::network::transport::{Listener, Reader, Transport, Writer};

/// Most connections that [`Standby::respond`] serves concurrently. The others wait in the listen backlog.
const CONNECTIONS_MAX: usize = 256;

/// Pause after a failed accept.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// Asks the member at `url` about its cluster and itself.
///
/// # Errors
/// The member cannot be reached.
pub async fn describe(transport: &dyn Transport, url: &str) -> io::Result<peer::ClusterReply> {
    let mut connection = connect(transport, url).await?;
    connection.writer.put(Kind::Cluster, &peer::ClusterRequest {});
    connection.writer.flush().await?;
    connection.reader.require().await?.expect(Kind::ClusterReply)
}

/// Has the member at `url` replace member `old` of cluster `cluster_id` by a new member `id`.
///
/// # Errors
/// The member cannot be reached, or the change failed. It may have been made nevertheless, which
/// [`describe`] shows.
pub async fn replace(
    transport: &dyn Transport,
    url: &str,
    cluster_id: u64,
    old: u64,
    id: u64,
    peer_urls: Vec<String>,
) -> io::Result<()> {
    change(transport, url, cluster_id, MemberChange::Replace { old, id, peer_urls }).await
}

/// Has the member at `url` add the voter `id` to cluster `cluster_id`.
///
/// # Errors
/// As for [`replace`], or that member does not allow it.
pub async fn add(
    transport: &dyn Transport,
    url: &str,
    cluster_id: u64,
    id: u64,
    peer_urls: Vec<String>,
) -> io::Result<()> {
    change(transport, url, cluster_id, MemberChange::AddVoter { id, peer_urls }).await
}

/// Tells each [`describe`] that this member has no data and would found the cluster `cluster_id`, until the
/// future is dropped. No connection lasts longer than `timeout`.
pub async fn offer_to_found(listener: &mut dyn Listener, cluster_id: u64, member_id: u64, timeout: Duration) {
    let standby = Standby { cluster_id, member_id, timeout };
    standby.describe(listener, &offer(cluster_id)).await;
}

/// Whether `reply` comes from [`offer_to_found`] for the cluster `cluster_id`.
pub fn is_offer_to_found(reply: &peer::ClusterReply, cluster_id: u64) -> bool {
    *reply == offer(cluster_id)
}

/// No other reply is this empty: a running node has a feature level, and a member that is being forced has a
/// log.
fn offer(cluster_id: u64) -> peer::ClusterReply {
    peer::ClusterReply { cluster_id, ..peer::ClusterReply::default() }
}

async fn change(
    transport: &dyn Transport,
    url: &str,
    cluster_id: u64,
    change: MemberChange,
) -> io::Result<()> {
    // The member that is asked applies its own settings.
    let request = Request { change, strict: true, max_learners: 0, is_repeat: false };
    let message = peer::ChangeRequest { cluster_id, ..request_message(&request) };
    let mut connection = connect(transport, url).await?;
    connection.writer.put(Kind::Change, &message);
    connection.writer.flush().await?;
    let reply = connection.reader.require().await?.expect(Kind::ChangeReply)?;
    response_of(reply).map(drop).map_err(io::Error::other)
}

/// Opens a connection for the one request of a member without ids.
pub(crate) async fn connect(transport: &dyn Transport, url: &str) -> io::Result<Connection> {
    Ok(greet(transport, url).await?.0)
}

/// As [`connect`], and also returns the hello of the member at `url`.
pub(crate) async fn greet(transport: &dyn Transport, url: &str) -> io::Result<(Connection, peer::Hello)> {
    let (reader, writer) = transport.connect(url).await?;
    let mut connection = Connection::bare(reader, writer);
    connection.writer.put(Kind::Hello, &own_hello(Purpose::Join as u32));
    connection.writer.flush().await?;
    let answer: peer::Hello = connection.reader.require().await?.expect(Kind::Hello)?;
    if let Some(refusal) = OlderPeer::that_sent(&answer) {
        return Err(io::Error::other(refusal));
    }
    if !answer.refusal.is_empty() {
        return Err(invalid(format!("it refused: {}", answer.refusal)));
    }
    Ok((connection, answer))
}

/// A member that runs no node yet, and responds to one kind of request.
pub(crate) struct Standby {
    pub(crate) cluster_id: u64,
    pub(crate) member_id: u64,
    /// The longest that a connection lasts.
    pub(crate) timeout: Duration,
}

impl Standby {
    /// Responds to each [`describe`] with `reply`, as [`Self::respond`] does.
    pub(crate) async fn describe(&self, listener: &mut dyn Listener, reply: &peer::ClusterReply) {
        let reply = |_: peer::ClusterRequest| std::future::ready(reply.clone());
        self.respond(listener, (Kind::Cluster, Kind::ClusterReply), reply).await;
    }

    /// Responds with what `reply` makes of each request, until the future is dropped. `kinds` are those of
    /// the request and of the response. Every other connection is closed.
    pub(crate) async fn respond<R: Message + Default, F: Future<Output: Message>>(
        &self,
        listener: &mut dyn Listener,
        kinds: (Kind, Kind),
        reply: impl Fn(R) -> F,
    ) {
        let mut connections = FuturesUnordered::new();
        loop {
            tokio::select! {
                biased;
                Some(_) = connections.next() => {}
                accepted = listener.accept(), if connections.len() < CONNECTIONS_MAX => match accepted {
                    Ok(((reader, writer), _)) => connections.push(tokio::time::timeout(self.timeout, self.serve(reader, writer, kinds, &reply))),
                    Err(_) => tokio::time::sleep(ACCEPT_PAUSE).await,
                },
            }
        }
    }

    async fn serve<R: Message + Default, F: Future<Output: Message>>(
        &self,
        reader: Reader,
        writer: Writer,
        kinds: (Kind, Kind),
        reply: &impl Fn(R) -> F,
    ) -> io::Result<()> {
        let (mut reader, mut writer) = (FrameReader::new(reader), FrameWriter::new(writer));
        let hello: peer::Hello = first_frame(&mut reader, &mut writer).await?.expect(Kind::Hello)?;
        if (Purpose::of(hello.purpose), hello.version) != (Some(Purpose::Join), PROTOCOL_VERSION) {
            return Err(invalid("this member is not running yet".to_owned()));
        }
        let response =
            peer::Hello { cluster_id: self.cluster_id, from: self.member_id, ..own_hello(hello.purpose) };
        writer.put(Kind::Hello, &response);
        writer.flush().await?;
        let request = reader.require().await?.expect(kinds.0)?;
        writer.put(kinds.1, &reply(request).await);
        writer.flush().await
    }
}
