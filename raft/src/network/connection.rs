//! [`Connection`]: an outbound peer connection. Dialing, the hello handshake, and single calls.

use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use futures::future::FusedFuture;
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use kelson_proto::peer::{self, HistoryReport};
use kelson_storage::feature_level::FeatureLevel;
use kelson_storage::snapshot;
use prost::Message;
use tokio::time::{Instant, Interval, MissedTickBehavior};

use super::directory::Directory;
use super::frame::{FrameReader, FrameWriter, Kind, PROTOCOL_VERSION, Purpose};
use super::link::Links;
use super::release::{self, RELEASE};
use super::sources::{Source, Sources, Verdict};
use super::transport::{Reader, Transport, Writer};
use crate::amnesia::{AmnesiaGuard, Exchange};
use crate::codec::invalid;
use crate::health::Health;
use crate::metrics::{Metrics, OpenConnection};
use crate::quarantine::Quarantine;

/// Time for which a snapshot transfer may make no progress. It allows for a slow disk or a busy CPU at either
/// end, and keeps a hung receiver from holding back the sender's log.
pub(crate) const SNAPSHOT_STALL_MAX: Duration = Duration::from_secs(60);

/// Time between two acknowledgements on an accepted connection. It must not follow this member's timers,
/// because the dialer judges silence by its own, which may be shorter.
const ACKNOWLEDGE_EVERY: Duration = Duration::from_millis(500);

/// The body of a `SnapshotProgress` frame whose sender waits for bytes, and has received none since its last
/// such frame. The body is otherwise empty.
pub(crate) const SNAPSHOT_STARVED: &[u8] = &[1];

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
    pub(crate) links: Links,
    pub(crate) sources: Sources,
    /// The origin of the keepalive ticks.
    pub(crate) started: Instant,
    /// Whether large frames are read and written on the blocking pool.
    pub(crate) offloads: bool,
    /// Time after which a second connection attempt starts alongside the first. The kernel retransmits a SYN
    /// only after 1, 3 and 7 s, so a new attempt finds a repaired link sooner.
    pub(crate) redial_after: Duration,
    /// Timeout for name resolution and the TCP and TLS handshakes, which take up to four round trips.
    pub(crate) dial_timeout: Duration,
    /// Timeout for the peer's hello.
    pub(crate) hello_timeout: Duration,
    /// Timeout for a response that needs no fsync, and for the write of a response.
    pub(crate) reply_timeout: Duration,
}

impl PeerContext {
    /// Returns the ticks at which this member checks a standing connection that it has dialed: every half
    /// election timeout, and at most as often as peers acknowledge.
    pub(crate) fn keepalive_ticks(&self) -> Interval {
        self.ticks(ACKNOWLEDGE_EVERY.max(self.health.election_timeout / 2))
    }

    /// Returns the ticks at which this member shows the dialer of a standing connection that its bytes
    /// arrive.
    pub(crate) fn acknowledgement_ticks(&self) -> Interval {
        self.ticks(ACKNOWLEDGE_EVERY)
    }

    /// The ticks of all connections coincide, so that an idle member wakes once for them.
    fn ticks(&self, period: Duration) -> Interval {
        let mut ticks = tokio::time::interval_at(self.started, period);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
        ticks
    }

    /// Returns what this member tells `peer` about its history.
    pub(crate) fn history_for(&self, peer: u64) -> HistoryReport {
        HistoryReport {
            has_quorum: self.amnesia.is_admitted() && self.directory.has_quorum_without(peer),
            lists_receiver: self.directory.members().get_node(&peer).is_some(),
            ..self.amnesia.history_report()
        }
    }

    /// Returns what this member tells `peer` in the periodic exchange.
    pub(crate) fn periodic_report_for(&self, peer: u64) -> peer::IncarnationReport {
        let incarnations = self.amnesia.report_for(peer);
        peer::IncarnationReport {
            health: Some(self.health.report()),
            history: Some(self.history_for(peer)),
            bulletin: self.directory.bulletin.compose(),
            ..incarnations
        }
    }

    /// Describes a request of `peer` with these reports, on a connection that began at `since`.
    pub(crate) fn request_of<'r>(
        &self,
        peer: u64,
        report: &'r peer::IncarnationReport,
        theirs: Option<HistoryReport>,
        since: Instant,
    ) -> Exchange<'r> {
        Exchange {
            peer,
            report,
            theirs: theirs.unwrap_or_default(),
            own: self.history_for(peer),
            since,
            is_response: false,
        }
    }

    /// Describes the response of `peer` to a request that began at `since`.
    pub(crate) fn response_of<'r>(
        &self,
        peer: u64,
        report: &'r peer::IncarnationReport,
        theirs: Option<HistoryReport>,
        since: Instant,
    ) -> Exchange<'r> {
        Exchange { is_response: true, ..self.request_of(peer, report, theirs, since) }
    }
}

/// Returns a hello for `purpose` with the fields that depend only on this release.
pub(crate) fn own_hello(purpose: u32) -> peer::Hello {
    peer::Hello {
        version: PROTOCOL_VERSION,
        purpose,
        feature_level_max: FeatureLevel::MAX.number(),
        release: RELEASE.to_owned(),
        ..peer::Hello::default()
    }
}

/// The error of a connection to a member of another cluster. Start scripts search the log for etcd's exact
/// text.
pub(crate) const CLUSTER_ID_MISMATCH: &str = "cluster ID mismatch";

/// The kind of error with which a dial reports that its guessed address is of no use. The transport uses the
/// same kind for a URL without a host name.
const WRONG_ADDRESS: io::ErrorKind = io::ErrorKind::Unsupported;

/// An outbound connection whose handshake has completed.
pub(crate) struct Connection {
    pub(crate) reader: FrameReader,
    pub(crate) writer: FrameWriter,
    /// Number of the highest feature level that the peer supports.
    pub(crate) feature_level_max: u32,
    /// The newest version of the snapshot stream that the peer reads.
    pub(crate) snapshot_version: snapshot::Version,
    /// Counts it among the connections to the peer.
    pub(super) open: Option<OpenConnection>,
}

impl Connection {
    /// Connects to `target` at one of its URLs. If those fail or are slow, it also tries the address at which
    /// a standing connection has found `target` instead. The error is always that of a URL.
    pub(crate) async fn connect(context: &PeerContext, target: u64, purpose: Purpose) -> io::Result<Self> {
        let mut by_url = std::pin::pin!(Self::connect_by_url(context, target, purpose));
        let source = context.sources.newest(target);
        let Some(source) = source.filter(|source| source.verdict() == Verdict::Confirmed) else {
            return by_url.await;
        };
        let mut by_source = std::pin::pin!(Self::connect_at(context, target, &source, purpose).fuse());
        let late_by_source = async {
            tokio::time::sleep(context.redial_after).await;
            by_source.as_mut().await
        };
        let error = tokio::select! {
            biased;
            result = &mut by_url => match result {
                Ok(connection) => return Ok(connection),
                Err(error) => error,
            },
            Some(connection) = late_by_source => return Ok(connection),
        };
        if by_source.is_terminated() {
            return Err(error);
        }
        by_source.await.ok_or(error)
    }

    /// Connects to `target` at an address from which it has connected, and records in `source` who has
    /// responded there. A failure is neither logged nor counted, because the address is only a guess.
    pub(super) async fn connect_at(
        context: &PeerContext,
        target: u64,
        source: &Source,
        purpose: Purpose,
    ) -> Option<Self> {
        let urls = context.directory.urls(target);
        // A joining member may not know the URLs yet.
        let mut is_wrong = !urls.is_empty();
        for url in urls {
            match Self::dial(context, target, &url, Some(source.address), purpose).await {
                Ok(connection) => {
                    if source.set_verdict(Verdict::Confirmed) != Verdict::Confirmed {
                        tracing::info!(
                            remote_peer_id = format!("{target:x}"),
                            url,
                            address = %source.address,
                            "reached remote peer at the address from which it has connected, because its URL \
                             failed or was slow"
                        );
                    }
                    return Some(connection);
                }
                Err(error) => is_wrong &= error.kind() == WRONG_ADDRESS,
            }
        }
        if is_wrong {
            source.set_verdict(Verdict::Wrong);
        }
        None
    }

    /// Connects to the first URL of `target` that responds as that member. The next URL is tried when one
    /// fails or is slow. The URLs are looked up and resolved for each connection.
    pub(super) async fn connect_by_url(
        context: &PeerContext,
        target: u64,
        purpose: Purpose,
    ) -> io::Result<Self> {
        let urls = context.directory.urls(target);
        let mut last = io::Error::new(io::ErrorKind::NotFound, format!("member {target:x} has no peer URL"));
        let mut untried = urls.iter();
        let mut attempts = FuturesUnordered::new();
        loop {
            attempts.extend(untried.next().map(|url| Self::dial(context, target, url, None, purpose)));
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
        if !urls.is_empty() {
            context.metrics.peer(target).send_failures.add(1);
        }
        Err(last)
    }

    /// Dials `url` and exchanges the hellos. A `guess` replaces the address of the URL's host. If something
    /// other than `target` responds there, the error is of the kind [`WRONG_ADDRESS`].
    async fn dial(
        context: &PeerContext,
        target: u64,
        url: &str,
        guess: Option<IpAddr>,
        purpose: Purpose,
    ) -> io::Result<Self> {
        if purpose != Purpose::Incarnations && !(context.amnesia.is_admitted() && context.amnesia.has_heard())
        {
            return Err(io::Error::other("this member is still hearing its peers"));
        }
        let began = Instant::now();
        // A certificate for another name, or bytes that are not a frame, come from another program or member.
        let blame_guess = |error: io::Error| match error.kind() {
            io::ErrorKind::InvalidData if guess.is_some() => WRONG_ADDRESS.into(),
            _ => error,
        };
        let (reader, writer) = open(context, url, guess).await.map_err(blame_guess)?;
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
            incarnations: Some(context.amnesia.report_for(target)),
            history: Some(context.history_for(target)),
            is_guess: guess.is_some(),
            ..context.directory.introduce(own_hello(purpose as u32))
        };
        writer.put(Kind::Hello, &hello);
        writer.flush_within(context.hello_timeout).await?;
        let frame = reader.require_within(context.hello_timeout).await.map_err(blame_guess)?;
        let answer: peer::Hello = frame.expect(Kind::Hello).map_err(blame_guess)?;
        let is_target = (answer.cluster_id, answer.from) == (context.cluster_id, target);
        if guess.is_some() && !is_target {
            return Err(WRONG_ADDRESS.into());
        }
        context.directory.note_history(answer.history);
        if answer.cluster_id != context.cluster_id {
            return Err(invalid(CLUSTER_ID_MISMATCH.to_owned()));
        }
        context.check_release_of(&answer).map_err(io::Error::other)?;
        if answer.removed && context.amnesia.believes_removal(target, answer.history.unwrap_or_default()) {
            context.directory.declare_removed();
        }
        // A refusal with a report may be the evidence that this member has lost state.
        if is_target && (answer.refusal.is_empty() || answer.incarnations.is_some()) {
            let report = answer.incarnations.unwrap_or_default();
            let exchange = context.response_of(target, &report, answer.history, began);
            context.amnesia.check_peer(exchange).await.map_err(invalid)?;
        }
        if !answer.refusal.is_empty() {
            return Err(invalid(format!("{url} refused: {}", answer.refusal)));
        }
        if !is_target {
            return Err(invalid(format!("{url} is member {:x}, not {target:x}", answer.from)));
        }
        context.directory.connected(target, answer.feature_level_max);
        Ok(Self {
            reader,
            writer,
            feature_level_max: answer.feature_level_max,
            snapshot_version: release::snapshot_version(&answer.release),
            open: Some(OpenConnection::new(peer)),
        })
    }

    /// Creates a connection over these halves, without a handshake.
    pub(crate) fn bare(reader: Reader, writer: Writer) -> Self {
        Self {
            reader: FrameReader::new(reader),
            writer: FrameWriter::new(writer),
            feature_level_max: 0,
            snapshot_version: snapshot::Version::PlainRows,
            open: None,
        }
    }

    /// Removes this connection from the count of open ones. Use it for a connection whose failure would go
    /// unnoticed.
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
        self.writer.flush_within(timeout).await?;
        self.reader.require_within(timeout).await?.expect(reply)
    }
}

/// Opens a byte stream to `url`, at the address `guess` if there is one. One attempt runs for the whole dial
/// timeout, which a long link needs, while short attempts follow one another alongside it.
async fn open(context: &PeerContext, url: &str, guess: Option<IpAddr>) -> io::Result<(Reader, Writer)> {
    let connect = || match guess {
        Some(address) => context.transport.connect_at(url, address),
        None => context.transport.connect(url),
    };
    let short_attempts = async {
        tokio::time::sleep(context.redial_after).await;
        loop {
            let attempt = tokio::time::timeout(context.redial_after, connect());
            if let Ok(connected) = attempt.await {
                return connected;
            }
        }
    };
    tokio::select! {
        biased;
        connected = connect() => connected,
        () = tokio::time::sleep(context.dial_timeout) => {
            Err(io::Error::new(io::ErrorKind::TimedOut, format!("{url} cannot be reached")))
        }
        connected = short_attempts => connected,
    }
}
