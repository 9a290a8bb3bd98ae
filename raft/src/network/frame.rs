//! Framing: `length u32 | crc32 u32 | kind u8 | message`, little-endian. Length and CRC cover the kind and
//! the message.
//!
//! TCP's checksum is weak and these bytes become replicated state, so each frame has its own. A frame with a
//! wrong checksum or an excessive length ends the connection.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use kelson_proto::peer;
use prost::Message;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::Instant;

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
/// Capacity above which a writer frees its buffer after a flush, in bytes.
const KEEP_BYTES_MAX: usize = 4 * 1024 * 1024;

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

/// Reads frames from a connection. Its methods are cancel safe.
pub(crate) struct FrameReader {
    reader: Reader,
    buffer: BytesMut,
    /// Whom it reads from, once that is known.
    peer: Option<Arc<PeerMetrics>>,
}

impl FrameReader {
    /// Wraps the reading half of a connection.
    pub(crate) fn new(reader: Reader) -> Self {
        Self {
            reader,
            buffer: BytesMut::with_capacity(READ_AHEAD_BYTES),
            peer: None,
        }
    }

    /// Counts all further traffic in the metrics of `peer`.
    pub(crate) fn count_for(&mut self, peer: Arc<PeerMetrics>) {
        self.peer = Some(peer);
    }

    /// Returns the next frame, or `None` if the connection has ended between two frames.
    pub(crate) async fn next(&mut self) -> io::Result<Option<Frame>> {
        let next = self.read_frame().await;
        if let (Err(error), Some(peer)) = (&next, &self.peer) {
            // Between two messages nothing is lost, however the connection ends.
            let is_lost = error.kind() == io::ErrorKind::InvalidData || !self.buffer.is_empty();
            peer.receive_failures.add(u64::from(is_lost));
        }
        next
    }

    async fn read_frame(&mut self) -> io::Result<Option<Frame>> {
        loop {
            if let Some(frame) = take_frame(&mut self.buffer)? {
                return Ok(Some(frame));
            }
            if self.buffer.capacity() - self.buffer.len() < READ_CAPACITY_BYTES_MIN {
                self.buffer.reserve(READ_AHEAD_BYTES);
            }
            let read = self.reader.read_buf(&mut self.buffer).await?;
            if let Some(peer) = &self.peer {
                peer.received_bytes.add(read as u64);
            }
            if read == 0 {
                return if self.buffer.is_empty() {
                    Ok(None)
                } else {
                    Err(io::ErrorKind::UnexpectedEof.into())
                };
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
        self.require_by(Instant::now() + bound).await
    }

    /// Returns the next frame, or a timeout error at `deadline`. Use it in a `select!` loop, where a relative
    /// timeout would restart with every iteration.
    pub(crate) async fn require_by(&mut self, deadline: Instant) -> io::Result<Frame> {
        tokio::time::timeout_at(deadline, self.require())
            .await
            .unwrap_or_else(|_| {
                Err(io::Error::new(
                    io::ErrorKind::TimedOut,
                    "timed out reading from the peer",
                ))
            })
    }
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

/// Buffers frames, so that several share one write system call.
pub(crate) struct FrameWriter {
    writer: Writer,
    buffer: BytesMut,
    /// Whom it writes to, once that is known.
    peer: Option<Arc<PeerMetrics>>,
}

impl FrameWriter {
    /// Wraps the writing half of a connection.
    pub(crate) fn new(writer: Writer) -> Self {
        Self {
            writer,
            buffer: BytesMut::new(),
            peer: None,
        }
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

    /// Returns the number of buffered bytes.
    pub(crate) fn pending(&self) -> usize {
        self.buffer.len()
    }

    /// Writes the buffered frames, or returns a timeout error if the peer does not accept them within
    /// `bound`.
    pub(crate) async fn flush_within(&mut self, bound: Duration) -> io::Result<()> {
        tokio::time::timeout(bound, self.flush())
            .await
            .unwrap_or_else(|_| {
                Err(io::Error::new(
                    io::ErrorKind::TimedOut,
                    "timed out writing to the peer",
                ))
            })
    }

    /// Writes the buffered frames.
    pub(crate) async fn flush(&mut self) -> io::Result<()> {
        self.writer.write_all(&self.buffer).await?;
        if let Some(peer) = &self.peer {
            peer.sent_bytes.add(self.buffer.len() as u64);
        }
        self.buffer.clear();
        if self.buffer.capacity() > KEEP_BYTES_MAX {
            self.buffer = BytesMut::new();
        }
        self.writer.flush().await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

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
