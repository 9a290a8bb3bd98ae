//! [`FrameWriter`]: encodes, buffers and writes the frames of one connection.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf, BufMut, BytesMut};
use prost::Message;
use tokio::io::AsyncWriteExt;

use super::{HEADER_BYTES, Kind};
use crate::metrics::PeerMetrics;
use crate::network::offload::{OFFLOAD_BYTES_MIN, Offloaded, interrupted};
use crate::network::transport::Writer;

/// Size of a flush above which a writer frees its buffer, in bytes.
const KEEP_BYTES_MAX: usize = 4 * 1024 * 1024;
/// Bytes that a writer encrypts and writes before it yields. A fast link takes megabytes at once, so a
/// follower that catches up would otherwise hold up each step of every request.
///
/// While a follower reads 1 GiB of log on saturated cores, yielding shortens the slowest request by 60%.
pub(super) const CHUNK_BYTES_MAX: usize = 512 * 1024;

/// Buffers one frame. Encoding is deferred in this way, so that a large message can be encoded on the
/// blocking pool.
pub(crate) type Put = Box<dyn FnOnce(&mut FrameWriter) + Send>;

/// Buffers frames, so that several share one write system call.
pub(crate) struct FrameWriter {
    /// `None` while another thread writes to it, and after that was cancelled.
    writer: Option<Writer>,
    pub(super) buffer: BytesMut,
    sent_bytes: u64,
    offloads: bool,
    /// Whom it writes to, once that is known.
    peer: Option<Arc<PeerMetrics>>,
}

impl FrameWriter {
    /// Wraps the writing half of a connection.
    pub(crate) fn new(writer: Writer) -> Self {
        Self { writer: Some(writer), buffer: BytesMut::new(), sent_bytes: 0, offloads: false, peer: None }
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
        flushed
            .unwrap_or_else(|_| Err(io::Error::new(io::ErrorKind::TimedOut, "timed out writing to the peer")))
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

    /// Writes `bytes` without a frame around them, and closes this half of the connection.
    pub(crate) async fn close_with(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.buffer.put_slice(bytes);
        self.write_buffer().await?;
        self.writer.as_mut().ok_or_else(interrupted)?.shutdown().await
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
            writer.write_all_buf(&mut Buf::take(&mut self.buffer, chunk)).await?;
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
