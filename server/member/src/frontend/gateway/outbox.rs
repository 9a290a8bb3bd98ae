//! [`Outbox`]: sends WebSocket frames of any size without copying them.
//!
//! tungstenite copies each frame into a buffer that never shrinks, so an idle watch would keep as much memory
//! as its largest result. Text frames therefore bypass it. They are queued here, and [`Connection`] writes
//! them before anything else that tungstenite writes or flushes. A pong or a close frame can thus never land
//! in the middle of a text frame.

use std::collections::VecDeque;
use std::io;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::{Buf, Bytes};
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::Instant;
use tokio_tungstenite::tungstenite::protocol::frame::FrameHeader;
use tokio_tungstenite::tungstenite::protocol::frame::coding::{Data, OpCode};

/// A payload of up to this many bytes is copied behind its header, so that both take one write.
const COPIED_BYTES_MAX: usize = 16 * 1024;

/// The most unsent bytes that a client may leave unread for any length of time. A frame cannot be cut short
/// once it has begun, so only closing the socket frees a larger one.
pub(super) const LARGE_FRAME_BYTES: usize = 8 * 1024 * 1024;

/// Time for which a client may take nothing of a larger frame. It is twice the response budget's timeout for
/// stalled connections, because no request waits for this memory.
const ABANDONED_AFTER: Duration = Duration::from_secs(30);

/// The one frame that is being sent.
#[derive(Clone, Default)]
pub(super) struct Outbox(Arc<Mutex<Unsent>>);

#[derive(Default)]
struct Unsent {
    parts: VecDeque<Bytes>,
    /// When the stream last took a part of the frame; `None` before it has.
    written_at: Option<Instant>,
}

impl Outbox {
    /// Queues a frame whose payload consists of `parts`. The caller must flush the socket before this call,
    /// so that none of tungstenite's frames is half written, and again afterwards to send the frame.
    pub(super) fn push_frame(&self, kind: Data, is_final: bool, mut parts: Vec<Bytes>) {
        let length: usize = parts.iter().map(Bytes::len).sum();
        let header = FrameHeader { is_final, opcode: OpCode::Data(kind), ..FrameHeader::default() };
        let mut head = Vec::new();
        (header.format(length as u64, &mut head)).expect("writing to a vector cannot fail");
        if length <= COPIED_BYTES_MAX {
            parts.drain(..).for_each(|part| head.extend_from_slice(&part));
        }
        let mut unsent = self.0.lock();
        unsent.written_at = None;
        unsent.parts.push_back(head.into());
        (unsent.parts).extend(parts.into_iter().filter(|part| !part.is_empty()));
    }

    /// Runs `flush`, which sends the queued frame. Fails with the number of unsent bytes if those exceed
    /// [`LARGE_FRAME_BYTES`], and the client has taken nothing for [`ABANDONED_AFTER`].
    pub(super) async fn unless_abandoned<T>(&self, flush: impl Future<Output = T>) -> Result<T, usize> {
        let (mut flush, began) = (pin!(flush), Instant::now());
        loop {
            let (bytes, deadline) = {
                let unsent = self.0.lock();
                let bytes: usize = unsent.parts.iter().map(Bytes::len).sum();
                (bytes, unsent.written_at.unwrap_or(began) + ABANDONED_AFTER)
            };
            if bytes <= LARGE_FRAME_BYTES {
                return Ok(flush.await);
            }
            if deadline <= Instant::now() {
                return Err(bytes);
            }
            if let Ok(flushed) = tokio::time::timeout_at(deadline, &mut flush).await {
                return Ok(flushed);
            }
        }
    }
}

/// The byte stream below tungstenite.
pub(super) struct Connection<S> {
    pub stream: S,
    pub outbox: Outbox,
}

impl<S: AsyncWrite + Unpin> Connection<S> {
    fn poll_send_outbox(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let unsent = &mut *self.outbox.0.lock();
        while let Some(part) = unsent.parts.front_mut() {
            match ready!(Pin::new(&mut self.stream).poll_write(context, part))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                written if written == part.len() => drop(unsent.parts.pop_front()),
                written => part.advance(written),
            }
            unsent.written_at = Some(Instant::now());
        }
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Connection<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(context, buffer)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Connection<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        ready!(self.poll_send_outbox(context))?;
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_send_outbox(context))?;
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;

    /// Sends a frame of `bytes` to a client that takes 1 MiB after each `pause`. Returns the time after which
    /// the frame counted as abandoned, or `None` if it was sent.
    async fn abandoned_after(bytes: usize, pause: Duration) -> Option<Duration> {
        let (stream, mut client) = tokio::io::duplex(1 << 20);
        let (outbox, began) = (Outbox::default(), Instant::now());
        outbox.push_frame(Data::Text, true, vec![vec![0; bytes].into()]);
        let mut connection = Connection { stream, outbox: outbox.clone() };
        let reading = async {
            let mut buffer = vec![0; 1 << 20];
            loop {
                tokio::time::sleep(pause).await;
                client.read_exact(&mut buffer).await.unwrap();
            }
        };
        tokio::select! {
            biased;
            sent = outbox.unless_abandoned(connection.flush()) => sent.map(Result::unwrap).err().map(|_| began.elapsed()),
            never = reading => never,
        }
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_large_frame_of_which_the_client_takes_nothing_is_abandoned() {
        let (slow, frozen) = (Duration::from_secs(29), Duration::from_secs(3600));
        let large = 2 * LARGE_FRAME_BYTES;
        assert_eq!(abandoned_after(large, frozen).await, Some(ABANDONED_AFTER));
        assert_eq!(abandoned_after(large, slow).await, None);
        assert_eq!(abandoned_after(LARGE_FRAME_BYTES, frozen).await, None);
    }
}
