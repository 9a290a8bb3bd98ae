//! Framing: `length u32 | crc32 u32 | kind u8 | message`, little-endian. Length and CRC cover the kind and
//! the message.
//!
//! TCP's checksum is weak and these bytes become replicated state, so each frame has its own. A frame with a
//! wrong checksum or an excessive length ends the connection.

mod reader;
#[cfg(test)]
mod tests;
mod writer;

use std::io;

use bytes::{Buf, Bytes, BytesMut};
use prost::Message;

pub(crate) use self::reader::{FrameReader, ReceivedBytes};
pub(crate) use self::writer::{FrameWriter, Put};
use crate::codec::invalid;

/// Version of the peer protocol. Both ends of a connection must have the same.
pub(crate) const PROTOCOL_VERSION: u32 = 3;

/// Maximum size of a received frame, in bytes. It exceeds the largest request that a member can be configured
/// for, plus whatever shares its frame.
pub(crate) const FRAME_BYTES_MAX: usize = 64 * 1024 * 1024;

/// Size of a frame's length and checksum, in bytes.
const HEADER_BYTES: usize = 8;

/// The error of a connection on which an HTTP response arrives in place of a frame.
const RESPONDED_IN_HTTP: &str = "the peer URL responded in HTTP, so it leads to an HTTP proxy, a client port or etcd; Kelson's \
                                 peers do not use HTTP, and a proxy between them must forward plain TCP";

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
    /// Exchange of incarnation reports.
    Incarnations = 6,
    /// Membership changes, sent to the leader.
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
    /// An empty keepalive on a standing connection.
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
}

/// Removes the first frame from `buffer` and verifies it. Returns `None` if it is incomplete.
pub(crate) fn take_frame(buffer: &mut BytesMut) -> io::Result<Option<Frame>> {
    let Some(header) = buffer.first_chunk::<HEADER_BYTES>() else {
        return Ok(None);
    };
    let length = u32::from_le_bytes([header[0], header[1], header[2], header[3]]) as usize;
    let crc = u32::from_le_bytes([header[4], header[5], header[6], header[7]]);
    if length == 0 || length > FRAME_BYTES_MAX {
        if header.starts_with(b"HTTP/") {
            return Err(invalid(RESPONDED_IN_HTTP.to_owned()));
        }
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
