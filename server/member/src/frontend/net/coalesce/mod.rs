//! Write coalescing for client connections: one `write` for each HTTP/2 response of up to 16 KiB.
//!
//! h2 flushes after every DATA frame of 1 KiB or more, so the trailers would cost a second system call,
//! packet and client wakeup. Most Kubernetes objects are that large. [`CoalescingWriter`] therefore buffers
//! what h2 writes, and ignores its flushes. [`Flusher`] writes the buffer whenever the connection has nothing
//! more to do. No response waits for a timer. This saves 7% of the members' CPU time for a linearizable get
//! of 1 KiB.
//!
//! PING acks are delayed, so that they share a write with the next response. Go clients ping once per round
//! trip to estimate the bandwidth-delay product, so the acks would otherwise be half of all writes.

use std::future::poll_fn;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Instant, Sleep, sleep};

/// The most bytes that are buffered: a DATA frame of 16 KiB, with room for the frames around it. A write that
/// does not fit is sent together with the buffer, so a long response takes one system call for every two
/// frames.
const HELD_BYTES_MAX: usize = 20 * 1024;
/// The largest buffer that a connection keeps between responses. It has room for most Kubernetes objects.
const KEPT_BYTES_MAX: usize = 4 * 1024;
/// How long a PING ack waits for a response. It is longer than most responses take, and far below any
/// keepalive timeout.
const PONG_HELD_MAX: Duration = Duration::from_millis(10);
/// The frame header of a PING ack (RFC 9113, section 6.7): its length, its type, the flag ACK, and stream 0.
const PONG_HEADER: [u8; 9] = [0, 0, 8, 6, 1, 0, 0, 0, 0];
const PONG_BYTES: usize = PONG_HEADER.len() + 8;

/// A stream that buffers short writes. It is the end that the HTTP server uses.
#[derive(Debug)]
pub(crate) struct CoalescingWriter<S> {
    buffered: Arc<Mutex<Buffered<S>>>,
    /// Whether flushes are left to the [`Flusher`].
    defers_flushes: bool,
}

/// Flushes a [`CoalescingWriter`] that the HTTP server owns. Both are used by one task, so their lock is
/// never contended.
#[derive(Debug)]
pub(crate) struct Flusher<S>(Option<Arc<Mutex<Buffered<S>>>>);

/// A stream, and the bytes that have not been written to it yet.
#[derive(Debug)]
struct Buffered<S> {
    stream: S,
    held: Vec<u8>,
    /// Fires when a lone PING ack has waited long enough. It is created for the first one.
    pong_due: Option<Pin<Box<Sleep>>>,
    /// Whether `pong_due` has been set for the ack in `held`.
    holds_pong: bool,
}

impl<S: AsyncWrite + Unpin> CoalescingWriter<S> {
    /// Wraps `stream`. The connection that uses the writer must be run by [`Flusher::run`].
    ///
    /// Only HTTP/2 defers its flushes, because an HTTP/1.1 connection can pass its stream on to a WebSocket.
    pub(crate) fn new(stream: S, is_http2: bool) -> (Self, Flusher<S>) {
        let buffered =
            Arc::new(Mutex::new(Buffered { stream, held: Vec::new(), pong_due: None, holds_pong: false }));
        let flusher = Flusher(is_http2.then(|| buffered.clone()));
        let writer = Self { buffered, defers_flushes: is_http2 };
        (writer, flusher)
    }
}

impl<S: AsyncWrite + Unpin> Flusher<S> {
    /// Polls `connection` to its end, and flushes after each poll. A failed flush ends it. The future is
    /// cancel safe.
    pub(crate) async fn run<E: From<io::Error>>(
        &self,
        mut connection: Pin<&mut impl Future<Output = Result<(), E>>>,
    ) -> Result<(), E> {
        poll_fn(|cx| {
            let polled = connection.as_mut().poll(cx);
            // A connection that has ended in order has shut the stream down, which writes the buffer.
            if polled.is_pending()
                && let Some(buffered) = &self.0
            {
                ready!(buffered.lock().poll_flush(cx))?;
            }
            polled
        })
        .await
    }
}

impl<S: AsyncWrite + Unpin> Buffered<S> {
    fn poll_write(&mut self, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        if self.held.len() + bytes.len() <= HELD_BYTES_MAX {
            self.held.extend_from_slice(bytes);
            return Poll::Ready(Ok(bytes.len()));
        }
        // TLS has a buffer of its own. Were that filled too, a small response would queue behind more of a
        // long one.
        ready!(Pin::new(&mut self.stream).poll_flush(cx))?;
        let written = ready!(self.poll_held(cx, bytes))?;
        if written > 0 {
            return Poll::Ready(Ok(written));
        }
        Pin::new(&mut self.stream).poll_write(cx, bytes)
    }

    fn poll_flush(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if !self.may_wait(cx) {
            ready!(self.poll_held(cx, &[]))?;
            if self.held.capacity() > KEPT_BYTES_MAX {
                self.held = Vec::new();
            }
        }
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_held(cx, &[]))?;
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }

    /// Writes all of the buffer, and offers `bytes` in the same system calls. Returns how many of `bytes`
    /// were written.
    fn poll_held(&mut self, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.holds_pong = false;
        while !self.held.is_empty() {
            let stream = Pin::new(&mut self.stream);
            let written = if bytes.is_empty() {
                ready!(stream.poll_write(cx, &self.held))?
            } else {
                let slices = [IoSlice::new(&self.held), IoSlice::new(bytes)];
                ready!(stream.poll_write_vectored(cx, &slices))?
            };
            if written == 0 {
                return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
            }
            if let Some(beyond) = written.checked_sub(self.held.len()) {
                self.held.clear();
                return Poll::Ready(Ok(beyond));
            }
            self.held.drain(..written);
        }
        Poll::Ready(Ok(0))
    }

    /// Whether the buffer holds only a PING ack, which may still wait for a response. The task is woken when
    /// that time ends.
    fn may_wait(&mut self, cx: &mut Context<'_>) -> bool {
        if self.held.len() != PONG_BYTES || !self.held.starts_with(&PONG_HEADER) {
            return false;
        }
        let due = self.pong_due.get_or_insert_with(|| Box::pin(sleep(PONG_HELD_MAX)));
        if !self.holds_pong {
            due.as_mut().reset(Instant::now() + PONG_HELD_MAX);
            self.holds_pong = true;
        }
        due.as_mut().poll(cx).is_pending()
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for CoalescingWriter<S> {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.buffered.lock().poll_write(cx, bytes)
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.defers_flushes {
            return Poll::Ready(Ok(()));
        }
        self.buffered.lock().poll_flush(cx)
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.buffered.lock().poll_shutdown(cx)
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for CoalescingWriter<S> {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.buffered.lock().stream).poll_read(cx, buffer)
    }
}

#[cfg(test)]
mod tests;
