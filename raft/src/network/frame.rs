//! Framing: `length u32 | crc32 u32 | kind u8 | message`, little-endian. Length and CRC cover the kind and
//! the message.
//!
//! TCP's checksum is weak and these bytes become replicated state, so each frame has its own. A frame with a
//! wrong checksum or an excessive length ends the connection.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use kelson_proto::peer;
use prost::Message;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::offload::{OFFLOAD_BYTES_MIN, Offloaded, interrupted};
use super::transport::{Reader, Writer};
use crate::codec::invalid;
use crate::metrics::PeerMetrics;

/// Version of the peer protocol. Both ends of a connection must have the same.
pub(crate) const PROTOCOL_VERSION: u32 = 3;

/// Maximum size of a received frame, in bytes. It exceeds the largest request that a member can be configured
/// for, plus whatever shares its frame.
pub(crate) const FRAME_BYTES_MAX: usize = 64 * 1024 * 1024;

/// Size of a frame's length and checksum, in bytes.
const HEADER_BYTES: usize = 8;
/// Capacity of a new read buffer, in bytes.
const READ_AHEAD_BYTES: usize = 64 * 1024;
/// Free buffer capacity below which a read allocates a new buffer, in bytes. Allocating rarely saves memory,
/// because log entries keep slices of old buffers alive.
const READ_CAPACITY_BYTES_MIN: usize = 8 * 1024;
/// Size of a flush above which a writer frees its buffer, in bytes.
const KEEP_BYTES_MAX: usize = 4 * 1024 * 1024;
/// Bytes that a writer encrypts and writes before it yields. A fast link takes megabytes at once, so a follower that catches
/// up would otherwise hold up each step of every request.
const CHUNK_BYTES_MAX: usize = 512 * 1024;

/// The purpose of a connection, which its hello declares.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Purpose {
    /// Log replication and votes.
    Append = 1,
    /// Heartbeats.
    Heartbeat = 2,
    /// Snapshot transfer.
    Snapshot = 3,
    /// Commands, read index requests and calls to the leader, and the leader's vote checks.
    Forward = 4,
    /// Comparison of state hashes.
    Agreement = 5,
    /// Exchange of incarnation reports. Release 0.1.0 closes it after the hello.
    Incarnations = 6,
    /// Membership changes, sent to the leader. Release 0.1.0 closes it after the hello.
    Members = 7,
    /// The requests of a member that has no ids yet. Both ids and the cluster id of its hello are 0.
    Join = 8,
}

impl Purpose {
    /// Returns the purpose with this wire number, if there is one.
    pub(crate) fn of(number: u32) -> Option<Self> {
        [
            Self::Append,
            Self::Heartbeat,
            Self::Snapshot,
            Self::Forward,
            Self::Agreement,
            Self::Incarnations,
            Self::Members,
            Self::Join,
        ]
        .into_iter()
        .find(|purpose| *purpose as u32 == number)
    }
}

/// The kind of a frame's message. The messages are defined in `proto/peer/raft.proto`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    Hello = 1,
    Append = 2,
    AppendReply = 3,
    Vote = 4,
    PreVote = 5,
    VoteReply = 6,
    Transfer = 7,
    TransferReply = 8,
    SnapshotBegin = 9,
    /// One frame of the snapshot stream, without protobuf encoding.
    SnapshotData = 10,
    SnapshotEnd = 11,
    SnapshotReply = 12,
    Forward = 13,
    ReadIndex = 14,
    ReadIndexReply = 15,
    LeaderRequest = 16,
    LeaderReply = 17,
    StateHash = 18,
    StateHashReply = 19,
    /// A keepalive from the member that is receiving or installing a snapshot.
    SnapshotProgress = 20,
    /// The leader's request for a follower's current vote.
    VoteCheck = 21,
    VoteCheckReply = 22,
    /// Both the request and the response on a connection for [`Purpose::Incarnations`].
    IncarnationReport = 23,
    Change = 24,
    ChangeReply = 25,
    Cluster = 26,
    ClusterReply = 27,
    Adoption = 28,
    AdoptionReply = 29,
    /// An empty keepalive on a standing connection, sent only if both hellos announce it.
    Alive = 30,
}

impl Kind {
    /// Returns the kind with this wire number, if there is one.
    pub(crate) fn of(number: u8) -> Option<Self> {
        use Kind::*;
        [
            Hello,
            Append,
            AppendReply,
            Vote,
            PreVote,
            VoteReply,
            Transfer,
            TransferReply,
            SnapshotBegin,
            SnapshotData,
            SnapshotEnd,
            SnapshotReply,
            Forward,
            ReadIndex,
            ReadIndexReply,
            LeaderRequest,
            LeaderReply,
            StateHash,
            StateHashReply,
            SnapshotProgress,
            VoteCheck,
            VoteCheckReply,
            IncarnationReport,
            Change,
            ChangeReply,
            Cluster,
            ClusterReply,
            Adoption,
            AdoptionReply,
            Alive,
        ]
        .into_iter()
        .find(|kind| *kind as u8 == number)
    }
}

/// One received frame.
#[derive(Debug)]
pub(crate) struct Frame {
    pub(crate) kind: Kind,
    pub(crate) body: Bytes,
}

impl Frame {
    /// Decodes the message. Its payloads share the frame's bytes, without a copy.
    pub(crate) fn message<M: Message + Default>(self) -> io::Result<M> {
        let kind = self.kind;
        M::decode(self.body).map_err(|error| invalid(format!("{kind:?} frame does not decode: {error}")))
    }

    /// Decodes the message of a frame that must be of `kind`.
    pub(crate) fn expect<M: Message + Default>(self, kind: Kind) -> io::Result<M> {
        if self.kind != kind {
            return Err(invalid(format!("expected a {kind:?} frame, got {:?}", self.kind)));
        }
        self.message()
    }

    /// Decodes the message of a frame that must be of `kind`, and the extension behind it. The extension is
    /// empty if the sender's release has none.
    pub(crate) fn extended<M: Message + Default, E: Message + Default>(
        self,
        kind: Kind,
    ) -> io::Result<(M, E)> {
        let same = Self {
            kind: self.kind,
            body: self.body.clone(),
        };
        Ok((self.expect(kind)?, same.message()?))
    }

    /// Decodes a hello and its extension.
    pub(crate) fn hello(self) -> io::Result<(peer::Hello, peer::HelloExtension)> {
        self.extended(Kind::Hello)
    }
}

/// The number of bytes that a [`FrameReader`] has received, including those of an incomplete frame.
#[derive(Clone, Default)]
pub(crate) struct ReceivedBytes(Arc<AtomicU64>);

impl ReceivedBytes {
    /// Returns the present count.
    pub(crate) fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

/// Reads frames from a connection. Its methods are cancel safe.
pub(crate) struct FrameReader {
    /// `None` while another thread reads from it.
    source: Option<Source>,
    reading: Option<Offloaded<(Source, io::Result<Read>)>>,
    /// Whom it reads from, once that is known.
    peer: Option<Arc<PeerMetrics>>,
    offloads: bool,
    /// Whether the last frame was large, so that the next one probably is.
    was_large: bool,
    received: ReceivedBytes,
}

/// The reading half of a connection, and the bytes that are no complete frame yet.
struct Source {
    reader: Reader,
    buffer: BytesMut,
    received: ReceivedBytes,
}

/// The result of [`Source::read`].
enum Read {
    Frame(Frame),
    /// The connection has ended between two frames.
    End,
    /// The next frame is incomplete, and long enough to stop at.
    Long,
}

impl Source {
    /// Reads the next frame, unless that takes a read from the connection and it has `stop_at` bytes or more.
    async fn read(&mut self, peer: Option<&PeerMetrics>, stop_at: usize) -> io::Result<Read> {
        loop {
            if let Some(frame) = take_frame(&mut self.buffer)? {
                return Ok(Read::Frame(frame));
            }
            let length = self
                .buffer
                .first_chunk()
                .map_or(0, |length| u32::from_le_bytes(*length));
            if length as usize >= stop_at {
                return Ok(Read::Long);
            }
            if self.buffer.capacity() - self.buffer.len() < READ_CAPACITY_BYTES_MIN {
                self.buffer.reserve(READ_AHEAD_BYTES);
            }
            let read = self.reader.read_buf(&mut self.buffer).await?;
            self.received.0.fetch_add(read as u64, Ordering::Relaxed);
            if let Some(peer) = peer {
                peer.received_bytes.add(read as u64);
            }
            if read == 0 {
                return if self.buffer.is_empty() {
                    Ok(Read::End)
                } else {
                    Err(io::ErrorKind::UnexpectedEof.into())
                };
            }
        }
    }
}

impl FrameReader {
    /// Wraps the reading half of a connection.
    pub(crate) fn new(reader: Reader) -> Self {
        let buffer = BytesMut::with_capacity(READ_AHEAD_BYTES);
        let received = ReceivedBytes::default();
        Self {
            received: received.clone(),
            source: Some(Source {
                reader,
                buffer,
                received,
            }),
            reading: None,
            peer: None,
            offloads: false,
            was_large: false,
        }
    }

    /// Counts all further traffic in the metrics of `peer`.
    pub(crate) fn count_for(&mut self, peer: Arc<PeerMetrics>) {
        self.peer = Some(peer);
    }

    /// Returns the counter of the received bytes.
    pub(crate) fn received_bytes(&self) -> ReceivedBytes {
        self.received.clone()
    }

    /// Sets whether large frames are read and verified on the blocking pool.
    pub(crate) fn set_offloads(&mut self, offloads: bool) {
        self.offloads = offloads;
    }

    /// Returns the next frame, or `None` if the connection has ended between two frames.
    pub(crate) async fn next(&mut self) -> io::Result<Option<Frame>> {
        let next = self.read_frame().await;
        if let (Err(error), Some(peer)) = (&next, &self.peer) {
            // Between two messages nothing is lost, however the connection ends.
            let is_within_frame = self
                .source
                .as_ref()
                .is_some_and(|source| !source.buffer.is_empty());
            let is_lost = error.kind() == io::ErrorKind::InvalidData || is_within_frame;
            peer.receive_failures.add(u64::from(is_lost));
        }
        next
    }

    async fn read_frame(&mut self) -> io::Result<Option<Frame>> {
        loop {
            let read = if let Some(reading) = &mut self.reading {
                let finished = reading.finish().await;
                self.reading = None;
                let (source, read) = finished?;
                self.source = Some(source);
                read
            } else {
                let stop_at = match (self.offloads, self.was_large) {
                    (false, _) => usize::MAX,
                    (true, false) => OFFLOAD_BYTES_MIN,
                    (true, true) => 0,
                };
                let source = self.source.as_mut().ok_or_else(interrupted)?;
                source.read(self.peer.as_deref(), stop_at).await
            };
            match read? {
                Read::Frame(frame) => {
                    self.was_large = frame.body.len() >= OFFLOAD_BYTES_MIN;
                    return Ok(Some(frame));
                }
                Read::End => return Ok(None),
                Read::Long => {
                    let (mut source, peer) = (self.source.take().ok_or_else(interrupted)?, self.peer.clone());
                    self.reading = Some(Offloaded::start(async move {
                        let read = source.read(peer.as_deref(), usize::MAX).await;
                        (source, read)
                    }));
                }
            }
        }
    }

    /// Returns the next frame. The end of the connection is an error.
    pub(crate) async fn require(&mut self) -> io::Result<Frame> {
        self.next()
            .await?
            .ok_or_else(|| io::ErrorKind::UnexpectedEof.into())
    }

    /// Returns the next frame, or a timeout error after `bound`.
    pub(crate) async fn require_within(&mut self, bound: Duration) -> io::Result<Frame> {
        let frame = tokio::time::timeout(bound, self.require()).await;
        frame.unwrap_or_else(|_| Err(read_timed_out()))
    }

    /// Returns the next frame, however long it takes, or a timeout error once no byte has arrived for `bound`.
    pub(crate) async fn require_unless_silent(&mut self, bound: Duration) -> io::Result<Frame> {
        loop {
            let before = self.received.get();
            match tokio::time::timeout(bound, self.require()).await {
                Ok(frame) => return frame,
                Err(_) if self.received.get() == before => return Err(read_timed_out()),
                Err(_) => {}
            }
        }
    }
}

fn read_timed_out() -> io::Error {
    io::Error::new(io::ErrorKind::TimedOut, "timed out reading from the peer")
}

/// Removes the first frame from `buffer` and verifies it. Returns `None` if it is incomplete.
pub(crate) fn take_frame(buffer: &mut BytesMut) -> io::Result<Option<Frame>> {
    let Some(header) = buffer.first_chunk::<HEADER_BYTES>() else {
        return Ok(None);
    };
    let length = u32::from_le_bytes([header[0], header[1], header[2], header[3]]) as usize;
    let crc = u32::from_le_bytes([header[4], header[5], header[6], header[7]]);
    if length == 0 || length > FRAME_BYTES_MAX {
        return Err(invalid(format!("invalid frame length of {length} bytes")));
    }
    if buffer.len() < HEADER_BYTES + length {
        buffer.reserve(HEADER_BYTES + length - buffer.len());
        return Ok(None);
    }
    buffer.advance(HEADER_BYTES);
    let mut body = buffer.split_to(length).freeze();
    if crc32fast::hash(&body) != crc {
        return Err(invalid("frame with a wrong checksum".to_owned()));
    }
    let kind = Kind::of(body[0]).ok_or_else(|| invalid(format!("frame of unknown kind {}", body[0])))?;
    body.advance(1);
    Ok(Some(Frame { kind, body }))
}

/// Buffers one frame. Encoding is deferred in this way, so that a large message can be encoded on the blocking pool.
pub(crate) type Put = Box<dyn FnOnce(&mut FrameWriter) + Send>;

/// Buffers frames, so that several share one write system call.
pub(crate) struct FrameWriter {
    /// `None` while another thread writes to it, and after that was cancelled.
    writer: Option<Writer>,
    buffer: BytesMut,
    sent_bytes: u64,
    offloads: bool,
    /// Whom it writes to, once that is known.
    peer: Option<Arc<PeerMetrics>>,
}

impl FrameWriter {
    /// Wraps the writing half of a connection.
    pub(crate) fn new(writer: Writer) -> Self {
        Self {
            writer: Some(writer),
            buffer: BytesMut::new(),
            sent_bytes: 0,
            offloads: false,
            peer: None,
        }
    }

    /// Sets whether large frames are written on the blocking pool.
    pub(crate) fn set_offloads(&mut self, offloads: bool) {
        self.offloads = offloads;
    }

    /// Returns the number of bytes that were written.
    pub(crate) fn sent_bytes(&self) -> u64 {
        self.sent_bytes
    }

    /// Counts all further traffic in the metrics of `peer`.
    pub(crate) fn count_for(&mut self, peer: Arc<PeerMetrics>) {
        self.peer = Some(peer);
    }

    /// Buffers a frame with a protobuf message.
    pub(crate) fn put(&mut self, kind: Kind, message: &impl Message) {
        self.frame(kind, message.encoded_len(), |buffer| {
            message.encode(buffer).expect("BytesMut grows as needed");
        });
    }

    /// Buffers a frame with a message and its extension. Concatenated protobuf messages decode as one, in
    /// which each reader finds the fields that it knows.
    pub(crate) fn put_extended(&mut self, kind: Kind, message: &impl Message, extension: &impl Message) {
        let mut body = message.encode_to_vec();
        body.extend(extension.encode_to_vec());
        self.put_bytes(kind, &body);
    }

    /// Buffers a frame whose body is `bytes`.
    pub(crate) fn put_bytes(&mut self, kind: Kind, bytes: &[u8]) {
        self.frame(kind, bytes.len(), |buffer| buffer.put_slice(bytes));
    }

    fn frame(&mut self, kind: Kind, length: usize, body: impl FnOnce(&mut BytesMut)) {
        self.buffer.reserve(HEADER_BYTES + 1 + length);
        let start = self.buffer.len();
        self.buffer.put_bytes(0, HEADER_BYTES);
        self.buffer.put_u8(kind as u8);
        body(&mut self.buffer);
        let frame = &mut self.buffer[start..];
        let (header, content) = frame.split_at_mut(HEADER_BYTES);
        let length =
            u32::try_from(content.len()).expect("FRAME_BYTES_MAX fits u32 and senders stay below it");
        header[..4].copy_from_slice(&length.to_le_bytes());
        header[4..].copy_from_slice(&crc32fast::hash(content).to_le_bytes());
    }

    /// Writes the buffered frames, or returns a timeout error if the peer does not accept them within
    /// `bound`.
    pub(crate) async fn flush_within(&mut self, bound: Duration) -> io::Result<()> {
        let flushed = tokio::time::timeout(bound, self.flush()).await;
        flushed.unwrap_or_else(|_| {
            Err(io::Error::new(
                io::ErrorKind::TimedOut,
                "timed out writing to the peer",
            ))
        })
    }

    /// Buffers and writes `frames`, which have about `bytes` together.
    pub(crate) async fn send(&mut self, frames: Vec<Put>, bytes: usize) -> io::Result<()> {
        let put_all = |this: &mut Self| frames.into_iter().for_each(|put| put(this));
        if self.offloads && bytes >= OFFLOAD_BYTES_MIN {
            return self.offload(put_all).await;
        }
        put_all(self);
        self.write_buffer().await
    }

    /// Writes the buffered frames. It is cancel safe, unless they are large enough to be offloaded.
    pub(crate) async fn flush(&mut self) -> io::Result<()> {
        if self.offloads && self.buffer.len() >= OFFLOAD_BYTES_MIN {
            return self.offload(|_| {}).await;
        }
        self.write_buffer().await
    }

    /// Runs `put` and writes the buffer on the blocking pool.
    async fn offload(&mut self, put: impl FnOnce(&mut Self) + Send + 'static) -> io::Result<()> {
        let mut lent = Self {
            writer: self.writer.take(),
            buffer: std::mem::take(&mut self.buffer),
            sent_bytes: self.sent_bytes,
            offloads: self.offloads,
            peer: self.peer.clone(),
        };
        let mut writing = Offloaded::start(async move {
            put(&mut lent);
            let written = lent.write_buffer().await;
            (lent, written)
        });
        let (returned, written) = writing.finish().await?;
        *self = returned;
        written
    }

    async fn write_buffer(&mut self) -> io::Result<()> {
        let writer = self.writer.as_mut().ok_or_else(interrupted)?;
        let bytes = self.buffer.len();
        while !self.buffer.is_empty() {
            let chunk = self.buffer.len().min(CHUNK_BYTES_MAX);
            writer
                .write_all_buf(&mut Buf::take(&mut self.buffer, chunk))
                .await?;
            self.sent_bytes += chunk as u64;
            if let Some(peer) = &self.peer {
                peer.sent_bytes.add(chunk as u64);
            }
            if chunk == CHUNK_BYTES_MAX {
                tokio::task::yield_now().await;
            }
        }
        if bytes > KEEP_BYTES_MAX {
            self.buffer = BytesMut::new();
        }
        writer.flush().await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn send(writer: &mut FrameWriter, bytes: usize) -> io::Result<()> {
        let put: Put = Box::new(move |writer| writer.put(Kind::LeaderRequest, &request(bytes)));
        writer.send(vec![put], bytes).await
    }

    #[tokio::test]
    async fn a_long_write_lets_other_tasks_run_although_the_connection_takes_it_at_once() {
        for (bytes, expected_polls) in [(1000, 1), (4 * CHUNK_BYTES_MAX, 5)] {
            let (here, there) = tokio::io::duplex(2 * bytes);
            let mut writer = FrameWriter::new(Box::new(here));
            let mut polls = 0;
            let mut sending = std::pin::pin!(send(&mut writer, bytes));
            let counted = std::future::poll_fn(|cx| {
                polls += 1;
                sending.as_mut().poll(cx)
            });
            counted.await.unwrap();
            assert_eq!(polls, expected_polls);
            let frame = FrameReader::new(Box::new(there)).require().await.unwrap();
            assert!(frame.message::<peer::LeaderRequest>().unwrap() == request(bytes));
        }
    }

    fn request(bytes: usize) -> peer::LeaderRequest {
        peer::LeaderRequest {
            token: bytes as u64,
            body: vec![bytes as u8; bytes].into(),
        }
    }

    #[tokio::test]
    async fn offloaded_frames_keep_their_order_although_reads_are_cancelled() {
        use futures::FutureExt;
        let (mut writer, mut reader) = pair();
        writer.set_offloads(true);
        reader.set_offloads(true);
        let sizes = [3, 3 << 20, OFFLOAD_BYTES_MIN, 5, 7, 100_000, 100_001, 0];
        let writing = async move {
            for bytes in sizes {
                let before = writer.sent_bytes();
                send(&mut writer, bytes).await.unwrap();
                let sent = (writer.sent_bytes() - before) as usize;
                assert_eq!(sent, HEADER_BYTES + 1 + request(bytes).encoded_len());
            }
        };
        let reading = async {
            let (mut read, mut has_offloaded) = (Vec::new(), false);
            loop {
                match reader.next().now_or_never().map(Result::unwrap) {
                    Some(Some(frame)) => read.push(frame.message::<peer::LeaderRequest>().unwrap()),
                    Some(None) => return (read, has_offloaded),
                    None => tokio::task::yield_now().await,
                }
                has_offloaded |= reader.reading.is_some();
            }
        };
        let ((), (read, has_offloaded)) = tokio::join!(writing, reading);
        assert!(has_offloaded && read == sizes.map(request));
    }

    #[tokio::test]
    async fn nothing_is_written_after_an_offloaded_write_was_cancelled() {
        let (mut writer, _unread) = pair();
        writer.set_offloads(true);
        let stuck = tokio::time::timeout(Duration::from_millis(1), send(&mut writer, 3 << 20));
        stuck.await.unwrap_err();
        let next = send(&mut writer, 1).await;
        assert_eq!(next.unwrap_err().kind(), io::ErrorKind::BrokenPipe);
    }

    fn pair() -> (FrameWriter, FrameReader) {
        let (near, far) = tokio::io::duplex(1 << 20);
        let (_, writer) = tokio::io::split(near);
        let (reader, _) = tokio::io::split(far);
        (
            FrameWriter::new(Box::new(writer)),
            FrameReader::new(Box::new(reader)),
        )
    }

    #[tokio::test]
    async fn frames_arrive_as_they_were_sent() {
        let (mut writer, mut reader) = pair();
        writer.put_bytes(Kind::SnapshotData, b"");
        writer.put_bytes(Kind::SnapshotData, &[7; 100_000]);
        writer.flush().await.unwrap();
        let first = reader.require().await.unwrap();
        assert_eq!((first.kind, first.body.len()), (Kind::SnapshotData, 0));
        assert_eq!(reader.require().await.unwrap().body, vec![7; 100_000]);
    }

    #[tokio::test]
    async fn a_message_that_breaks_off_or_is_damaged_is_a_failure_and_a_plain_end_is_none() {
        let mut whole = BytesMut::new();
        {
            let (mut writer, _reader) = pair();
            writer.put_bytes(Kind::SnapshotData, b"content");
            std::mem::swap(&mut whole, &mut writer.buffer);
        }
        let mut damaged = whole.clone();
        *damaged.last_mut().unwrap() ^= 1;
        let failures = async |bytes: &[u8]| {
            let (near, mut far) = tokio::io::duplex(1 << 20);
            far.write_all(bytes).await.unwrap();
            drop(far);
            let mut reader = FrameReader::new(Box::new(near));
            let peer = Arc::new(PeerMetrics::default());
            reader.count_for(peer.clone());
            while let Ok(Some(_)) = reader.next().await {}
            peer.receive_failures.get()
        };
        assert_eq!(failures(&whole).await, 0);
        assert_eq!(failures(&damaged).await, 1);
        for cut in 1..whole.len() {
            assert_eq!(failures(&whole[..cut]).await, 1, "cut at {cut}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_frame_may_arrive_slowly_but_not_stop() {
        let (mut writer, _reader) = pair();
        writer.put_bytes(Kind::SnapshotData, b"content");
        let (bound, bytes) = (Duration::from_secs(3), writer.buffer.clone());
        let (near, mut far) = tokio::io::duplex(64);
        let mut reader = FrameReader::new(Box::new(near));
        let trickle = async {
            for byte in bytes.iter().chain(&bytes[..5]) {
                tokio::time::sleep(bound / 2).await;
                far.write_u8(*byte).await.unwrap();
            }
        };
        let reading = async {
            assert_eq!(
                reader.require_unless_silent(bound).await.unwrap().body,
                b"content"[..]
            );
            let cut = reader.require_unless_silent(bound).await;
            assert_eq!(cut.unwrap_err().kind(), io::ErrorKind::TimedOut);
        };
        tokio::join!(trickle, reading);
    }

    #[tokio::test]
    async fn every_flipped_bit_is_noticed() {
        let (mut writer, _reader) = pair();
        writer.put_bytes(Kind::SnapshotData, b"payload");
        let good = writer.buffer.clone();
        for bit in 0..good.len() * 8 {
            let mut bytes = good.clone();
            bytes[bit / 8] ^= 1 << (bit % 8);
            match take_frame(&mut bytes) {
                // A longer length waits for bytes that never come; the connection's timeout ends that.
                Err(_) | Ok(None) => {}
                Ok(Some(frame)) => panic!("bit {bit} went unnoticed: {frame:?}"),
            }
        }
    }

    #[tokio::test]
    async fn absurd_lengths_are_refused_before_anything_is_allocated() {
        let mut bytes = BytesMut::from(&[0xff_u8; 16][..]);
        assert!(take_frame(&mut bytes).is_err());
    }
}
