//! [`FrameReader`]: reads and verifies the frames of one connection.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::BytesMut;
use tokio::io::AsyncReadExt;

use super::{Frame, take_frame};
use crate::metrics::PeerMetrics;
use crate::network::offload::{OFFLOAD_BYTES_MIN, Offloaded, interrupted};
use crate::network::transport::Reader;

/// Capacity of a new read buffer, in bytes.
const READ_AHEAD_BYTES: usize = 64 * 1024;
/// Free buffer capacity below which a read allocates a new buffer, in bytes. Allocating rarely saves memory,
/// because log entries keep slices of old buffers alive.
const READ_CAPACITY_BYTES_MIN: usize = 8 * 1024;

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
            let length = self.buffer.first_chunk().map_or(0, |length| u32::from_le_bytes(*length));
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
            source: Some(Source { reader, buffer, received }),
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

    /// Whether another thread is reading.
    #[cfg(test)]
    pub(super) fn is_offloaded(&self) -> bool {
        self.reading.is_some()
    }

    /// Returns the next frame, or `None` if the connection has ended between two frames.
    pub(crate) async fn next(&mut self) -> io::Result<Option<Frame>> {
        let next = self.read_frame().await;
        if let (Err(error), Some(peer)) = (&next, &self.peer) {
            // Between two messages nothing is lost, however the connection ends.
            let is_within_frame = self.source.as_ref().is_some_and(|source| !source.buffer.is_empty());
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

    /// Returns the bytes that have arrived and are no valid frame. It is empty while another thread reads.
    pub(crate) fn unread(&self) -> &[u8] {
        self.source.as_ref().map_or(&[], |source| &source.buffer)
    }

    /// Reads and drops up to `bytes_max` bytes, or fewer if the connection ends.
    pub(crate) async fn discard(&mut self, bytes_max: u64) -> io::Result<()> {
        let source = self.source.as_mut().ok_or_else(interrupted)?;
        let mut rest = (&mut source.reader).take(bytes_max);
        tokio::io::copy(&mut rest, &mut tokio::io::sink()).await.map(drop)
    }

    /// Returns the next frame. The end of the connection is an error.
    pub(crate) async fn require(&mut self) -> io::Result<Frame> {
        self.next().await?.ok_or_else(|| io::ErrorKind::UnexpectedEof.into())
    }

    /// Returns the next frame, or a timeout error after `bound`.
    pub(crate) async fn require_within(&mut self, bound: Duration) -> io::Result<Frame> {
        let frame = tokio::time::timeout(bound, self.require()).await;
        frame.unwrap_or_else(|_| Err(read_timed_out()))
    }

    /// Returns the next frame, however long it takes, or a timeout error once no byte has arrived for
    /// `bound`.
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
