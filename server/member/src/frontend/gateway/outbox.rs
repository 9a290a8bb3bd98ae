//! [`Outbox`]: sends WebSocket frames of any size without copying them.
//!
//! tungstenite copies each frame into a buffer that never shrinks, so an idle watch would keep as much memory
//! as its largest result. Text frames therefore bypass it. They are queued here, and [`Connection`] writes
//! them before anything else that tungstenite writes or flushes. A pong or a close frame can thus never land
//! in the middle of a text frame.

use std::collections::VecDeque;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::{Buf, Bytes};
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio_tungstenite::tungstenite::protocol::frame::FrameHeader;
use tokio_tungstenite::tungstenite::protocol::frame::coding::{Data, OpCode};

/// A payload of up to this many bytes is copied behind its header, so that both take one write.
const COPIED_BYTES_MAX: usize = 16 * 1024;

/// The bytes of the one frame that is being sent.
#[derive(Clone, Default)]
pub(super) struct Outbox(Arc<Mutex<VecDeque<Bytes>>>);

impl Outbox {
    /// Queues a frame whose payload consists of `parts`. The caller must flush the socket before this call,
    /// so that none of tungstenite's frames is half written, and again afterwards to send the frame.
    pub(super) fn push_frame(&self, kind: Data, is_final: bool, mut parts: Vec<Bytes>) {
        let length: usize = parts.iter().map(Bytes::len).sum();
        let header = FrameHeader {
            is_final,
            opcode: OpCode::Data(kind),
            ..FrameHeader::default()
        };
        let mut head = Vec::new();
        (header.format(length as u64, &mut head)).expect("writing to a vector cannot fail");
        if length <= COPIED_BYTES_MAX {
            parts.drain(..).for_each(|part| head.extend_from_slice(&part));
        }
        let mut queue = self.0.lock();
        queue.push_back(head.into());
        queue.extend(parts.into_iter().filter(|part| !part.is_empty()));
    }
}

/// The byte stream below tungstenite.
pub(super) struct Connection<S> {
    pub stream: S,
    pub outbox: Outbox,
}

impl<S: AsyncWrite + Unpin> Connection<S> {
    fn poll_send_outbox(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut queue = self.outbox.0.lock();
        while let Some(part) = queue.front_mut() {
            match ready!(Pin::new(&mut self.stream).poll_write(context, part))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                written if written == part.len() => drop(queue.pop_front()),
                written => part.advance(written),
            }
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
