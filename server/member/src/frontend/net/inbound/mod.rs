//! [`InboundFilter`]: adapts what an HTTP/2 client sends, where h2 is stricter than etcd and has no option.
//!
//! * It removes `:authority`. etcd ignores the header, and clients rely on that: gRPC's C core sends a
//!   percent-encoded socket path or a list of addresses, and older Go clients send a URL or `#initially=[…]`.
//!   h2 resets a stream whose authority is not a URI authority, but accepts a request that has none.
//! * It paces RST_STREAM frames. h2 reads all that has arrived before hyper accepts a stream, and closes a
//!   connection with too many streams that were reset before that. A member that stalls past its clients'
//!   deadlines finds all their calls in that state.
//!
//! `frames.rs` follows the frames of the byte stream, and `hpack.rs` edits their header blocks.

mod frames;
mod hpack;
#[cfg(any(test, feature = "testing"))]
pub mod testing;
#[cfg(test)]
mod tests;

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::task::coop;

use self::frames::FrameFilter;

/// The capacity that a connection's buffers keep between reads, in bytes. Most reads are shorter, and
/// allocate nothing.
const RETAINED_BYTES_MAX: usize = 16 * 1024;

/// A header block that is malformed or too long. The HPACK state is lost with it, so the connection must end.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("malformed or oversized HTTP/2 header block")]
struct BadBlock;

/// A connection whose HTTP/2 input is filtered. HTTP/1 and all writes pass unchanged.
#[derive(Debug)]
pub(crate) struct InboundFilter<S> {
    stream: S,
    filter: FrameFilter,
    /// Filtered bytes, of which the reader has taken the first `taken`.
    output: Vec<u8>,
    taken: usize,
    /// The error that follows `output`.
    ending: Result<(), BadBlock>,
}

impl<S> InboundFilter<S> {
    /// Wraps a connection from which nothing has been read.
    pub(crate) fn new(stream: S) -> Self {
        Self { stream, filter: FrameFilter::default(), output: Vec::new(), taken: 0, ending: Ok(()) }
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for InboundFilter<S> {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        while this.output.is_empty() {
            if let Err(error) = this.ending {
                return Poll::Ready(Err(io::Error::new(io::ErrorKind::InvalidData, error)));
            }
            // Once the task's budget is spent, reads are pending until it has yielded. hyper then accepts the
            // streams, and their tasks end before more is read. So a flood of resets queues nothing
            // (CVE-2023-44487).
            while this.filter.resets > 0 {
                ready!(coop::poll_proceed(cx)).made_progress();
                this.filter.resets -= 1;
            }
            let before = buffer.filled().len();
            ready!(Pin::new(&mut this.stream).poll_read(cx, buffer))?;
            let read = &buffer.filled()[before..];
            // The bulk of a long request, and the end of the stream, are not copied.
            if this.filter.skip(read.len()) {
                return Poll::Ready(Ok(()));
            }
            this.ending = this.filter.push(read, &mut this.output);
            buffer.set_filled(before);
        }
        let rest = &this.output[this.taken..];
        let length = rest.len().min(buffer.remaining());
        buffer.put_slice(&rest[..length]);
        this.taken += length;
        if this.taken == this.output.len() {
            this.taken = 0;
            this.output.clear();
            this.output.shrink_to(RETAINED_BYTES_MAX);
        }
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for InboundFilter<S> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(cx, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }
}
