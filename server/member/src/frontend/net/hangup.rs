//! [`HangupDetector`]: ends an HTTP/1.1 connection whose client has left, also while a response is idle.
//!
//! hyper notices that only in some states. After a broken request body, or with a pipelined request in its
//! buffer, it stops reading, and a watch or a waiting lock would keep its socket forever. It does flush
//! whenever its task runs, so the detector reads ahead there, and fails the flush once the input has ended.
//! HTTP/2 reads continuously, and passes unchanged.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::{Buf, BytesMut};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Sleep, sleep};

/// How an HTTP/2 connection begins. No method of HTTP/1.1 begins like it.
const HTTP2_START: &[u8] = b"PRI";

/// The most that is read ahead, in bytes.
const AHEAD_BYTES_MAX: usize = 64 * 1024;

/// How long that much input may stay unread. The end of the input could be behind it.
const FULL_TIMEOUT: Duration = Duration::from_secs(60);

/// Returns how many bytes have arrived once `read` follows the first `matched` of [`HTTP2_START`]; `None` if
/// it differs.
fn match_start(matched: usize, read: &[u8]) -> Option<usize> {
    let mut pairs = read.iter().zip(&HTTP2_START[matched..]);
    pairs.all(|(byte, expected)| byte == expected).then_some(matched + read.len())
}

/// A connection whose flush fails once its HTTP/1.1 client has left.
#[derive(Debug)]
pub(crate) struct HangupDetector<S> {
    stream: S,
    /// How many bytes of [`HTTP2_START`] have arrived; `None` once the input differs from it.
    matched: Option<usize>,
    ahead: BytesMut,
    has_ended: bool,
    /// Whether anything was read since the last flush, which the server then gets a turn to handle.
    has_moved: bool,
    full: Option<Pin<Box<Sleep>>>,
}

impl<S: AsyncRead + Unpin> HangupDetector<S> {
    /// Wraps a connection from which only `read` has been read.
    pub(crate) fn new(stream: S, read: BytesMut) -> Self {
        Self {
            stream,
            matched: match_start(0, &read),
            ahead: read,
            has_ended: false,
            has_moved: false,
            full: None,
        }
    }

    /// Reads ahead, and returns whether the connection is to end. Otherwise the task is woken when that may
    /// have changed.
    fn is_abandoned(&mut self, cx: &mut Context<'_>) -> bool {
        while !self.has_ended && self.ahead.len() < AHEAD_BYTES_MAX {
            let mut bytes = [0; 2048];
            let mut read = ReadBuf::new(&mut bytes);
            let Poll::Ready(result) = Pin::new(&mut self.stream).poll_read(cx, &mut read) else {
                break;
            };
            self.has_ended = result.is_err() || read.filled().is_empty();
            self.has_moved = true;
            self.ahead.extend_from_slice(read.filled());
        }
        // The server may be waiting for what was read here.
        if std::mem::take(&mut self.has_moved) {
            cx.waker().wake_by_ref();
            return false;
        }
        if self.has_ended || self.ahead.len() < AHEAD_BYTES_MAX {
            return self.has_ended;
        }
        let full = self.full.get_or_insert_with(|| Box::pin(sleep(FULL_TIMEOUT)));
        full.as_mut().poll(cx).is_ready()
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for HangupDetector<S> {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        if !this.ahead.is_empty() {
            let length = this.ahead.len().min(buffer.remaining());
            buffer.put_slice(&this.ahead[..length]);
            this.ahead.advance(length);
            if this.ahead.is_empty() {
                this.ahead = BytesMut::new();
            }
            (this.has_moved, this.full) = (true, None);
            return Poll::Ready(Ok(()));
        }
        if this.has_ended {
            return Poll::Ready(Ok(()));
        }
        let before = buffer.filled().len();
        ready!(Pin::new(&mut this.stream).poll_read(cx, buffer))?;
        if let Some(matched) = this.matched.filter(|matched| *matched < HTTP2_START.len()) {
            this.matched = match_start(matched, &buffer.filled()[before..]);
        }
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncWrite for HangupDetector<S> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(Pin::new(&mut self.stream).poll_flush(cx))?;
        if self.matched.is_none() && self.is_abandoned(cx) {
            return Poll::Ready(Err(io::ErrorKind::ConnectionAborted.into()));
        }
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;
    use tokio::io::{AsyncReadExt, AsyncWriteExt, duplex};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn input_keeps_its_order_and_only_http1_ends_with_its_client_or_with_unread_input() {
        let long = vec![b'x'; 2 * AHEAD_BYTES_MAX];
        for (start, rest, leaves, ends) in [
            (b"POST", &b"ahead"[..], true, true),
            (b"POST", b"ahead", false, false),
            (b"POST", &long, false, true),
            (b"PRI ", b"ahead", true, false),
        ] {
            let (mut client, server) = duplex(1 << 20);
            let mut server = HangupDetector::new(server, BytesMut::new());
            client.write_all(&[start, rest].concat()).await.unwrap();
            server.read_exact(&mut [0; 4]).await.unwrap();
            let _client = (!leaves).then_some(client);
            for _ in 0..3 {
                let _ = server.flush().await;
                tokio::time::advance(FULL_TIMEOUT).await;
            }
            assert_eq!(server.flush().now_or_never().unwrap().is_err(), ends);
            let mut read = vec![0; rest.len()];
            server.read_exact(&mut read).await.unwrap();
            assert!(read == rest);
        }
    }
}
