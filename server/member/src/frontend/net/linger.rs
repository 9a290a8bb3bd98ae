//! [`Linger`]: lets the client be the one who closes a connection that has got a GOAWAY.
//!
//! h2 closes such a connection as soon as it has written the last response, which may still be in the
//! socket's buffer. The client's next WINDOW_UPDATE or PING would then make the kernel reset the connection,
//! and discard the rest of that response (RFC 9112, section 9.6).

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Sleep, sleep};

/// Longest wait for the client to close. The 256 KiB that a socket leaves unsent pass a link of 100 kbit/s in
/// less.
const LINGER_MAX: Duration = Duration::from_secs(30);

/// A connection whose shutdown can be made to wait for the end of its input.
#[derive(Debug)]
pub(super) struct Linger<S> {
    stream: S,
    is_enabled: Arc<AtomicBool>,
    /// The end of the wait, once that has begun.
    deadline: Option<Pin<Box<Sleep>>>,
}

impl<S: AsyncRead + Unpin> Linger<S> {
    /// Wraps `stream`. Its shutdown waits only if `is_enabled` has been set by then.
    pub(super) fn new(stream: S, is_enabled: Arc<AtomicBool>) -> Self {
        Self { stream, is_enabled, deadline: None }
    }

    /// Discards the input until it ends or fails, or [`LINGER_MAX`] has passed.
    fn poll_end_of_input(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        let deadline = self.deadline.get_or_insert_with(|| Box::pin(sleep(LINGER_MAX)));
        while deadline.as_mut().poll(cx).is_pending() {
            let mut bytes = [0; 2048];
            let mut read = ReadBuf::new(&mut bytes);
            if ready!(Pin::new(&mut self.stream).poll_read(cx, &mut read)).is_err()
                || read.filled().is_empty()
            {
                break;
            }
        }
        Poll::Ready(())
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Linger<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(cx, buffer)
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncWrite for Linger<S> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(cx, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.is_enabled.load(Ordering::Relaxed) {
            ready!(Pin::new(&mut self.stream).poll_flush(cx))?;
            ready!(self.poll_end_of_input(cx));
        }
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncWriteExt, duplex};
    use tokio::time::Instant;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn shutdown_waits_for_the_client_only_if_enabled_and_not_for_ever() {
        for (is_enabled, closes, expected) in
            [(false, false, Duration::ZERO), (true, true, Duration::ZERO), (true, false, LINGER_MAX)]
        {
            let (mut client, server) = duplex(1 << 16);
            client.write_all(&[0; 10_000]).await.unwrap();
            let (_client, began) = ((!closes).then_some(client), Instant::now());
            let mut server = Linger::new(server, Arc::new(is_enabled.into()));
            server.shutdown().await.unwrap();
            assert_eq!(began.elapsed(), expected);
        }
    }
}
