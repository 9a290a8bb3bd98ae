//! [`ProgressWriter`]: tells fairness that a client takes what is written to it, so that a slow one does not
//! count as hung.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use kelson_shared::base::platform::platform;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::stream::{Socket, Stream};
use crate::rpc::fairness::Connection;

/// The size of an HTTP/2 PING frame. A client's library exchanges those although its application reads
/// nothing.
const PING_BYTES: usize = 17;

/// The most unsent bytes in a socket. By default the kernel takes megabytes, and then no write until much of
/// that has left.
const UNSENT_BYTES_MAX: u32 = 256 * 1024;

/// A client's connection, which reports its writes.
#[derive(Debug)]
pub(super) struct ProgressWriter {
    stream: Stream,
    connection: Arc<Connection>,
}

impl ProgressWriter {
    /// Wraps `stream`, whose state is `connection`.
    pub(super) fn new(stream: Stream, connection: Arc<Connection>) -> Self {
        if let Socket::Tcp(socket) = stream.socket() {
            platform().limit_unsent_bytes(socket, UNSENT_BYTES_MAX);
        }
        Self { stream, connection }
    }

    fn report(&self, written: Poll<io::Result<usize>>) -> Poll<io::Result<usize>> {
        if matches!(written, Poll::Ready(Ok(bytes)) if bytes > PING_BYTES) {
            self.connection.has_taken_data();
        }
        written
    }
}

impl AsyncRead for ProgressWriter {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(cx, buffer)
    }
}

impl AsyncWrite for ProgressWriter {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.stream).poll_write(cx, bytes);
        self.report(written)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.stream).poll_write_vectored(cx, slices);
        self.report(written)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}
