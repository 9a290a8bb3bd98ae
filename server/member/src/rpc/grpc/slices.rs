//! [`Slicer`]: cuts the data of a response into slices, so that the streams of an HTTP/2 connection take
//! turns.
//!
//! h2 hands the connection's flow-control window to the waiting streams in order, and each takes as much as
//! it has been given to send. With whole messages, a short response would wait until all long ones before it
//! have been sent.

use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use hyper::body::{Body, Frame};

/// What a stream sends in one turn, in bytes: the default size of an HTTP/2 frame, as in grpc-go.
const SLICE_BYTES: usize = 16 * 1024;

/// The part of a data frame that has not had its turn.
#[derive(Default)]
pub(super) struct Slicer(Bytes);

impl Slicer {
    /// Returns the first slice of `frame`, and keeps the rest. No earlier slice may be left.
    pub(super) fn begin(&mut self, frame: Frame<Bytes>) -> Frame<Bytes> {
        frame.map_data(|mut data| {
            if data.len() > SLICE_BYTES {
                self.0 = data.split_off(SLICE_BYTES);
            }
            data
        })
    }

    /// Returns the next slice, if one is left.
    pub(super) fn next(&mut self) -> Option<Frame<Bytes>> {
        if self.0.is_empty() {
            return None;
        }
        let rest = Frame::data(std::mem::take(&mut self.0));
        Some(self.begin(rest))
    }
}

/// Any body, in slices.
pub(crate) struct Sliced<B>(B, Slicer);

impl<B> Sliced<B> {
    /// Wraps `body`.
    pub(crate) fn new(body: B) -> Self {
        Self(body, Slicer::default())
    }
}

impl<B: Body<Data = Bytes> + Unpin> Body for Sliced<B> {
    type Data = Bytes;
    type Error = B::Error;

    fn poll_frame(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, B::Error>>> {
        let Self(body, slicer) = self.get_mut();
        Poll::Ready(match slicer.next() {
            Some(slice) => Some(Ok(slice)),
            None => ready!(Pin::new(body).poll_frame(cx)?).map(|frame| Ok(slicer.begin(frame))),
        })
    }

    fn is_end_stream(&self) -> bool {
        self.1.0.is_empty() && self.0.is_end_stream()
    }

    fn size_hint(&self) -> hyper::body::SizeHint {
        self.0.size_hint() + hyper::body::SizeHint::with_exact(self.1.0.len() as u64)
    }
}
