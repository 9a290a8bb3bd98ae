//! [`Connection`]: an outbound peer connection. Dialing, the hello handshake, and single calls.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use kelson_proto::peer;
use prost::Message;

use super::directory::{Directory, feature_level_max};
use super::frame::{Frame, FrameReader, FrameWriter, Kind, PROTOCOL_VERSION, Purpose};
use super::transport::{Reader, Transport, Writer};
use crate::amnesia::AmnesiaGuard;
use crate::codec::invalid;
use crate::health::Health;
use crate::metrics::{Metrics, OpenConnection};
use crate::quarantine::Quarantine;

/// What every peer connection needs: this member's ids, the transport, the directory, the amnesia guard, the
/// quarantine, the members' health and the timeouts.
pub(crate) struct PeerContext {
    pub(crate) cluster_id: u64,
    pub(crate) id: u64,
    pub(crate) transport: Arc<dyn Transport>,
    pub(crate) metrics: Arc<Metrics>,
    pub(crate) amnesia: Arc<AmnesiaGuard>,
    pub(crate) quarantine: Arc<Quarantine>,
    pub(crate) health: Arc<Health>,
    pub(crate) directory: Directory,
    /// Whether large frames are read and written on the blocking pool.
    pub(crate) offloads: bool,
    /// Time after which a second connection attempt starts alongside the first. The kernel retransmits a SYN
    /// only after 1, 3 and 7 s, so a new attempt finds a repaired link sooner.
    pub(crate) redial_after: Duration,
    /// Timeout for name resolution and the TCP and TLS handshakes, which take up to four round trips.
    pub(crate) dial_timeout: Duration,
    /// Timeout for the peer's hello.
    pub(crate) hello_timeout: Duration,
    /// Silence after which a connection that owes a response to a heartbeat or a vote request is not reused.
    pub(crate) silence_timeout: Duration,
    /// Timeout for a response, and for a write to the peer.
    pub(crate) reply_timeout: Duration,
}

/// The error of a connection to a member of another cluster. Start scripts search the log for etcd's exact text.
pub(crate) const CLUSTER_ID_MISMATCH: &str = "cluster ID mismatch";

/// An outbound connection whose handshake has completed.
pub(crate) struct Connection {
    pub(crate) reader: FrameReader,
    pub(crate) writer: FrameWriter,
    /// Number of the highest feature level that the peer supports.
    pub(crate) feature_level_max: u32,
    /// Counts it among the connections to the peer.
    open: Option<OpenConnection>,
}

impl Connection {
    /// Connects to the first URL of `target` that responds as that member. The next URL is tried when one fails
    /// or is slow. The URLs are looked up for each connection, because openraft's clients outlive a MemberUpdate.
    pub(crate) async fn connect(context: &PeerContext, target: u64, purpose: Purpose) -> io::Result<Self> {
        let urls = context.directory.urls(target);
        let mut last = io::Error::new(
            io::ErrorKind::NotFound,
            format!("member {target:x} has no peer URL"),
        );
        let mut untried = urls.iter();
        let mut attempts = FuturesUnordered::new();
        loop {
            attempts.extend(
                untried
                    .next()
                    .map(|url| Self::dial(context, target, url, purpose)),
            );
            tokio::select! {
                biased;
                attempt = attempts.next() => match attempt {
                    Some(Ok(connection)) => return Ok(connection),
                    Some(Err(error)) => last = error,
                    None => break,
                },
                () = tokio::time::sleep(context.redial_after), if untried.len() > 0 => {}
            }
        }
        if urls.is_empty() {
            return Err(last);
        }
        let peer = context.metrics.peer(target);
        peer.send_failures.add(1);
        if purpose == Purpose::Heartbeat {
            peer.heartbeat_failures.add(1);
        }
        Err(last)
    }

    async fn dial(context: &PeerContext, target: u64, url: &str, purpose: Purpose) -> io::Result<Self> {
        if purpose != Purpose::Incarnations && !context.amnesia.is_admitted() {
            return Err(io::Error::other(
                "this member started empty or was restored, and is not admitted yet",
            ));
        }
        let (reader, writer) = open(context, url).await?;
        let peer = context.metrics.peer(target);
        let mut reader = FrameReader::new(reader);
        let mut writer = FrameWriter::new(writer);
        reader.count_for(peer.clone());
        writer.count_for(peer.clone());
        reader.set_offloads(context.offloads);
        writer.set_offloads(context.offloads);
        let hello = peer::Hello {
            cluster_id: context.cluster_id,
            from: context.id,
            to: target,
            version: PROTOCOL_VERSION,
            purpose: purpose as u32,
            refusal: String::new(),
        };
        let extension = peer::HelloExtension {
            incarnations: Some(context.amnesia.report_for(target)),
            ..context.directory.introduction()
        };
        writer.put_extended(Kind::Hello, &hello, &extension);
        writer.flush_within(context.hello_timeout).await?;
        let (answer, extension) = reader.require_within(context.hello_timeout).await?.hello()?;
        if answer.cluster_id == context.cluster_id && extension.removed {
            context.directory.declare_removed();
        }
        let report = &extension.incarnations;
        let is_target = (answer.cluster_id, answer.from) == (context.cluster_id, target);
        // A refusal with a report may be the evidence that this member has lost state.
        if is_target && (answer.refusal.is_empty() || report.is_some()) {
            context
                .amnesia
                .meet(target, report.as_ref())
                .await
                .map_err(invalid)?;
        }
        if answer.cluster_id != context.cluster_id {
            return Err(invalid(CLUSTER_ID_MISMATCH.to_owned()));
        }
        if !answer.refusal.is_empty() {
            return Err(invalid(format!("{url} refused: {}", answer.refusal)));
        }
        if !is_target {
            return Err(invalid(format!(
                "{url} is member {:x}, not {target:x}",
                answer.from
            )));
        }
        context.directory.connected(target, &extension);
        Ok(Self {
            reader,
            writer,
            feature_level_max: feature_level_max(&extension),
            open: Some(OpenConnection::new(peer)),
        })
    }

    /// Creates a connection over these halves, without a handshake.
    pub(crate) fn bare(reader: Reader, writer: Writer) -> Self {
        Self {
            reader: FrameReader::new(reader),
            writer: FrameWriter::new(writer),
            feature_level_max: 0,
            open: None,
        }
    }

    /// Removes this connection from the count of open ones. Use it for a connection that no task reads
    /// continuously, whose failure would go unnoticed.
    pub(crate) fn stop_counting(&mut self) {
        self.open = None;
    }

    /// Sends one request and waits up to `timeout` for a response of kind `reply`.
    pub(crate) async fn call<M: Message + Default>(
        &mut self,
        kind: Kind,
        message: &impl Message,
        reply: Kind,
        timeout: Duration,
    ) -> io::Result<M> {
        self.writer.put(kind, message);
        self.response(timeout).await?.expect(reply)
    }

    /// Sends the buffered request and waits up to `timeout` for the next frame.
    pub(crate) async fn response(&mut self, timeout: Duration) -> io::Result<Frame> {
        let exchange = async {
            self.writer.flush().await?;
            self.reader.require().await
        };
        tokio::time::timeout(timeout, exchange).await.unwrap_or_else(|_| {
            Err(io::Error::new(
                io::ErrorKind::TimedOut,
                "timed out waiting for a response",
            ))
        })
    }
}

/// Opens a byte stream to `url`. One attempt runs for the whole dial timeout, which a long link needs, while short
/// attempts follow one another alongside it.
async fn open(context: &PeerContext, url: &str) -> io::Result<(Reader, Writer)> {
    let short_attempts = async {
        tokio::time::sleep(context.redial_after).await;
        loop {
            let attempt = tokio::time::timeout(context.redial_after, context.transport.connect(url));
            if let Ok(connected) = attempt.await {
                return connected;
            }
        }
    };
    tokio::select! {
        biased;
        connected = context.transport.connect(url) => connected,
        () = tokio::time::sleep(context.dial_timeout) => {
            Err(io::Error::new(io::ErrorKind::TimedOut, format!("{url} cannot be reached")))
        }
        connected = short_attempts => connected,
    }
}
