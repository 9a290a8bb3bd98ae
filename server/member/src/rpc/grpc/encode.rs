//! [`ReplyBody`]: the body of a gRPC response, length-prefixed messages followed by the status trailers.

use std::convert::Infallible;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::{BufMut, Bytes, BytesMut};
use futures::StreamExt;
use futures::stream::BoxStream;
use http::{HeaderMap, HeaderName, HeaderValue, header};
use hyper::body::{Body, Frame};
use kelson_shared::base::blocking::spawn_blocking;
use kelson_shared::base::escape;
use kelson_shared::rpc::errors::{ClientError, Code};
use prost::Message;

use super::PREFIX_BYTES;
use super::metrics::CallMeter;
use super::repeated::{RepeatedField, SHARED_BYTES_MIN};
use super::slices::Slicer;
use crate::rpc::fairness::Unread;
use crate::rpc::response_budget::Reservation;

/// Replies of a stream that are ready at the same moment share frames of about this many bytes.
const STREAM_FRAME_BYTES: usize = 32 * 1024;

/// Replies above this many bytes are encoded off the runtime.
const ENCODE_INLINE_BYTES_MAX: usize = 1024 * 1024;

/// Largest reply. Source: etcd sets gRPC's send limit to `math.MaxInt32`.
const REPLY_BYTES_MAX: usize = i32::MAX as usize;

/// Bytes that hyper buffers for one stream before it stops taking frames. Source: its
/// `DEFAULT_MAX_SEND_BUF_SIZE`.
pub(crate) const SEND_BUFFER_BYTES: usize = 400 * 1024;

pub(crate) const GRPC_STATUS: HeaderName = HeaderName::from_static("grpc-status");
pub(crate) const GRPC_MESSAGE: HeaderName = HeaderName::from_static("grpc-message");
const CONTENT_TYPE_GRPC: HeaderValue = HeaderValue::from_static("application/grpc");
const STATUS_OK: HeaderValue = HeaderValue::from_static("0");

/// The body of a gRPC reply.
pub struct ReplyBody(State, Option<Held>, Slicer);

/// The reservation of a body.
struct Held {
    reservation: Arc<Reservation>,
    /// Set while it is the client's turn: from one frame until the next is asked for.
    unread: Option<Unread>,
}

impl Held {
    /// Returns `data` as a frame that keeps the reservation.
    fn keep_with(&self, data: Bytes) -> Bytes {
        Bytes::from_owner(Reserved {
            data,
            _reservation: self.reservation.clone(),
            _unread: self.reservation.flow().unread(),
        })
    }
}

/// A data frame that keeps its response's reservation alive until the HTTP/2 layer has written or dropped it.
struct Reserved {
    data: Bytes,
    _reservation: Arc<Reservation>,
    _unread: Unread,
}

impl AsRef<[u8]> for Reserved {
    fn as_ref(&self) -> &[u8] {
        &self.data
    }
}

impl ReplyBody {
    /// No bytes and no status: for replies that are not gRPC's.
    pub fn empty() -> Self {
        Self(State::End, None, Slicer::default())
    }

    /// Keeps `reservation` until the body and all its frames are gone: the client has read them or has left.
    pub(crate) fn holding(self, reservation: Reservation) -> Self {
        let held = (!reservation.is_empty())
            .then(|| Held { unread: Some(reservation.flow().unread()), reservation: Arc::new(reservation) });
        Self(self.0, held, self.2)
    }

    /// Returns the size of a unary response's message, in bytes; `None` for a stream.
    pub(crate) fn message_bytes(&self) -> Option<usize> {
        match &self.0 {
            State::Single(message) => message.len().checked_sub(PREFIX_BYTES),
            State::Pieces(long) => long.bytes.checked_sub(PREFIX_BYTES),
            _ => None,
        }
    }

    /// Calls `count` with the size of each frame of a stream, when it is sent. Any other body is unchanged.
    pub(crate) fn on_stream_frame(self, count: impl Fn(usize) + Send + 'static) -> Self {
        let state = match self.0 {
            State::Stream(source, meter) => State::Stream(Box::new(Counted { source, count }), meter),
            state => state,
        };
        Self(state, self.1, self.2)
    }

    /// Has `meter` count what goes out, and the end of the call.
    pub fn metered(self, meter: Option<CallMeter>) -> Self {
        let Some(meter) = meter else { return self };
        let state = match self.0 {
            State::Stream(source, _) => State::Stream(source, Some(Box::new(meter))),
            State::Single(message) => {
                meter.tally().sent(1, message.len());
                meter.end(None);
                State::Single(message)
            }
            State::Pieces(long) => {
                meter.tally().sent(1, long.bytes);
                State::Pieces(Box::new(Long { meter: Some(meter), ..*long }))
            }
            state => state,
        };
        Self(state, self.1, self.2)
    }
}

enum State {
    /// One message, then the status.
    Single(Bytes),
    /// One message that is made while it is sent, then the status.
    Pieces(Box<Long>),
    /// Messages as they come, then the status.
    Stream(Box<dyn FrameSource>, Option<Box<CallMeter>>),
    /// The status alone.
    Trailers(HeaderMap),
    End,
}

/// See [`long_reply`].
struct Long {
    /// Of the message and its prefix.
    bytes: usize,
    pieces: BoxStream<'static, Result<Bytes, ClientError>>,
    meter: Option<CallMeter>,
}

/// A stream of messages, encoded on demand.
trait FrameSource: Send {
    /// Returns the next frame, and the number of messages that begin in it. `Ready(None)`: the stream has
    /// ended well.
    fn poll_frame(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<(Bytes, usize), ClientError>>>;
}

/// See [`ReplyBody::on_stream_frame`].
struct Counted<F> {
    source: Box<dyn FrameSource>,
    count: F,
}

impl<F: Fn(usize) + Send> FrameSource for Counted<F> {
    fn poll_frame(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<(Bytes, usize), ClientError>>> {
        let polled = self.source.poll_frame(cx);
        if let Poll::Ready(Some(Ok((frame, _)))) = &polled {
            (self.count)(frame.len());
        }
        polled
    }
}

/// The reply of a unary call: one encoded message from [`encode`].
pub(crate) fn reply(message: Bytes) -> http::Response<ReplyBody> {
    response(State::Single(message))
}

/// The reply of a unary call whose message of `length` bytes comes in pieces.
pub(crate) fn long_reply(
    length: usize,
    pieces: BoxStream<'static, Result<Bytes, ClientError>>,
) -> Result<http::Response<ReplyBody>, ClientError> {
    let mut prefix = BytesMut::with_capacity(PREFIX_BYTES);
    put_prefix(length, &mut prefix)?;
    let prefix = futures::stream::once(async { Ok(prefix.freeze()) });
    Ok(response(State::Pieces(Box::new(Long {
        bytes: PREFIX_BYTES + length,
        pieces: prefix.chain(pieces).boxed(),
        meter: None,
    }))))
}

/// The reply of a streaming call.
pub(crate) fn stream_reply<M>(
    messages: BoxStream<'static, Result<M, ClientError>>,
) -> http::Response<ReplyBody>
where
    M: Message + 'static,
{
    chunked_stream_reply(messages, |_| RepeatedField::default())
}

/// As [`stream_reply`], for messages that can be very long. `detach` removes the bulk of a long message,
/// which is then encoded a chunk at a time, with its large elements sent from their own buffers. A stream
/// thus holds no copy of it.
pub(crate) fn chunked_stream_reply<M: Message + 'static>(
    messages: BoxStream<'static, Result<M, ClientError>>,
    detach: fn(&mut M) -> RepeatedField,
) -> http::Response<ReplyBody> {
    let source = Encoded {
        messages: Some(messages),
        detach,
        detached: RepeatedField::default(),
        shared: None,
        failed: None,
    };
    response(State::Stream(Box::new(source), None))
}

/// A refusal: status in the headers, no body.
pub(crate) fn failure(error: &ClientError) -> http::Response<ReplyBody> {
    let mut response = response(State::End);
    write_status(error, response.headers_mut());
    response
}

fn response(state: State) -> http::Response<ReplyBody> {
    let mut response = http::Response::new(ReplyBody(state, None, Slicer::default()));
    response.headers_mut().insert(header::CONTENT_TYPE, CONTENT_TYPE_GRPC);
    response
}

/// Encodes one reply with its prefix.
pub async fn encode<M: Message + 'static>(message: M) -> Result<Bytes, ClientError> {
    let length = message.encoded_len();
    if length <= ENCODE_INLINE_BYTES_MAX {
        let mut frame = BytesMut::with_capacity(PREFIX_BYTES + length);
        append(&message, length, &mut frame)?;
        return Ok(frame.freeze());
    }
    let encoding = spawn_blocking(move || {
        let mut frame = BytesMut::with_capacity(PREFIX_BYTES + length);
        append(&message, length, &mut frame)?;
        Ok(frame.freeze())
    });
    encoding.await.unwrap_or(Err(ClientError::Stopped))
}

fn append<M: Message>(message: &M, length: usize, frame: &mut BytesMut) -> Result<(), ClientError> {
    frame.reserve(PREFIX_BYTES + length);
    put_prefix(length, frame)?;
    message.encode_raw(frame);
    Ok(())
}

/// What stands before a message of `length` bytes.
fn put_prefix(length: usize, frame: &mut BytesMut) -> Result<(), ClientError> {
    let prefix = check_length(length)?;
    frame.put_u8(0);
    frame.put_u32(prefix);
    Ok(())
}

/// Returns `length` as gRPC encodes it; ResourceExhausted if no message can be that long.
pub(crate) fn check_length(length: usize) -> Result<u32, ClientError> {
    u32::try_from(length).ok().filter(|length| *length as usize <= REPLY_BYTES_MAX).ok_or_else(|| {
        let text = format!("grpc: trying to send message larger than max ({length} vs. {REPLY_BYTES_MAX})");
        ClientError::other(Code::ResourceExhausted, text)
    })
}

struct Encoded<M> {
    /// None once it has ended.
    messages: Option<BoxStream<'static, Result<M, ClientError>>>,
    detach: fn(&mut M) -> RepeatedField,
    /// The part of the current message that has not been encoded.
    detached: RepeatedField,
    /// A large element of `detached` that is the next frame. All streams that send this element share its
    /// buffer.
    shared: Option<Bytes>,
    /// How it ended, if badly, and the client has not been told.
    failed: Option<ClientError>,
}

impl<M: Message> Encoded<M> {
    /// Appends `message`, or its beginning if it is long.
    fn append(&mut self, mut message: M, frame: &mut BytesMut) -> Result<(), ClientError> {
        let length = message.encoded_len();
        if length <= SHARED_BYTES_MIN {
            return append(&message, length, frame);
        }
        check_length(length)?;
        self.detached = (self.detach)(&mut message);
        frame.reserve(PREFIX_BYTES + message.encoded_len());
        put_prefix(length, frame)?;
        message.encode_raw(frame);
        Ok(())
    }

    fn end(&mut self, error: Option<ClientError>) {
        self.messages = None;
        self.failed = error;
    }
}

impl<M: Message> FrameSource for Encoded<M> {
    fn poll_frame(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<(Bytes, usize), ClientError>>> {
        if let Some(shared) = self.shared.take() {
            return Poll::Ready(Some(Ok((shared, 0))));
        }
        let (mut frame, mut count) = (BytesMut::new(), 0);
        while frame.len() < STREAM_FRAME_BYTES && self.shared.is_none() {
            if !self.detached.is_empty() {
                self.shared = self.detached.fill_or_share(&mut frame, STREAM_FRAME_BYTES);
                continue;
            }
            let Some(messages) = &mut self.messages else {
                break;
            };
            match messages.as_mut().poll_next(cx) {
                Poll::Ready(Some(Ok(message))) => match self.append(message, &mut frame) {
                    Ok(()) => count += 1,
                    Err(error) => self.end(Some(error)),
                },
                Poll::Ready(Some(Err(error))) => self.end(Some(error)),
                Poll::Ready(None) => self.end(None),
                Poll::Pending if frame.is_empty() => return Poll::Pending,
                Poll::Pending => break,
            }
        }
        if !frame.is_empty() {
            return Poll::Ready(Some(Ok((frame.freeze(), count))));
        }
        Poll::Ready(self.failed.take().map(Err))
    }
}

impl Body for ReplyBody {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        if let Some(held) = &mut self.1 {
            held.unread = None;
        }
        let frame = match self.2.next() {
            Some(slice) => {
                self.1.iter().for_each(|held| held.reservation.advance());
                slice
            }
            None => {
                let Some(frame) = ready!(self.poll_whole_frame(cx)) else {
                    return Poll::Ready(None);
                };
                let frame = match &self.1 {
                    Some(held) => frame.map_data(|data| held.keep_with(data)),
                    None => frame,
                };
                self.2.begin(frame)
            }
        };
        if let Some(held) = &mut self.1 {
            held.unread = Some(held.reservation.flow().unread());
        }
        Poll::Ready(Some(Ok(frame)))
    }

    fn is_end_stream(&self) -> bool {
        // Trailers follow any data, so no slice is left then.
        matches!(self.0, State::End)
    }
}

impl ReplyBody {
    fn poll_whole_frame(&mut self, cx: &mut Context<'_>) -> Poll<Option<Frame<Bytes>>> {
        let (frame, next) = match std::mem::replace(&mut self.0, State::End) {
            State::Single(message) => (Frame::data(message), State::Trailers(ok_trailers())),
            State::Trailers(trailers) => (Frame::trailers(trailers), State::End),
            State::End => return Poll::Ready(None),
            State::Pieces(mut long) => match long.pieces.as_mut().poll_next(cx) {
                Poll::Pending => {
                    self.0 = State::Pieces(long);
                    return Poll::Pending;
                }
                Poll::Ready(Some(Ok(piece))) => (Frame::data(piece), State::Pieces(long)),
                Poll::Ready(end) => {
                    let error = end.and_then(Result::err);
                    if let Some(meter) = long.meter {
                        meter.end(error.as_ref().map(ClientError::code));
                    }
                    let trailers = error.as_ref().map_or_else(ok_trailers, error_trailers);
                    (Frame::trailers(trailers), State::End)
                }
            },
            State::Stream(mut source, meter) => match source.poll_frame(cx) {
                Poll::Pending => {
                    self.0 = State::Stream(source, meter);
                    return Poll::Pending;
                }
                Poll::Ready(Some(Ok((frame, count)))) => {
                    if let Some(meter) = &meter {
                        meter.tally().sent(count, frame.len());
                    }
                    (Frame::data(frame), State::Stream(source, meter))
                }
                Poll::Ready(None) => {
                    if let Some(meter) = meter {
                        meter.end(None);
                    }
                    (Frame::trailers(ok_trailers()), State::End)
                }
                Poll::Ready(Some(Err(error))) => {
                    if let Some(meter) = meter {
                        meter.end(Some(error.code()));
                    }
                    (Frame::trailers(error_trailers(&error)), State::End)
                }
            },
        };
        self.0 = next;
        Poll::Ready(Some(frame))
    }
}

fn ok_trailers() -> HeaderMap {
    let mut trailers = HeaderMap::with_capacity(1);
    trailers.insert(GRPC_STATUS, STATUS_OK);
    trailers
}

fn error_trailers(error: &ClientError) -> HeaderMap {
    let mut trailers = HeaderMap::with_capacity(2);
    write_status(error, &mut trailers);
    trailers
}

fn write_status(error: &ClientError, headers: &mut HeaderMap) {
    headers.insert(GRPC_STATUS, HeaderValue::from(u16::from(error.code().number())));
    let encoded = percent_encoded(error.text());
    if let Ok(message) = HeaderValue::from_str(&encoded) {
        headers.insert(GRPC_MESSAGE, message);
    }
}

/// gRPC's encoding of a status message: everything outside of printable ASCII, and `%`, as `%XX`.
fn percent_encoded(text: &str) -> String {
    escape::percent_encoded(text, escape::GRPC_MESSAGE_ESCAPES)
}

#[cfg(test)]
mod tests {
    use http_body_util::BodyExt;
    use kelson_proto::etcdserverpb as pb;

    use super::*;

    async fn collect(response: http::Response<ReplyBody>) -> (Bytes, HeaderMap) {
        let collected = response.into_body().collect().await.expect("infallible");
        let trailers = collected.trailers().cloned().unwrap_or_default();
        (collected.to_bytes(), trailers)
    }

    #[tokio::test]
    async fn stream_sends_what_it_has_and_then_its_error() {
        let item = pb::LeaseStatus { id: 7 };
        let messages = futures::stream::iter([Ok(item), Ok(item), Err(ClientError::NoLeader)]);
        let (data, trailers) = collect(stream_reply(messages.boxed())).await;
        assert_eq!(&data[..], b"\0\0\0\0\x02\x08\x07\0\0\0\0\x02\x08\x07");
        assert_eq!(trailers["grpc-status"], "14");
        assert_eq!(trailers["grpc-message"], "etcdserver: no leader");
    }

    #[tokio::test]
    async fn unary_reply_ends_with_status_zero() {
        let message = encode(pb::LeaseStatus { id: 7 }).await.expect("small");
        let (data, trailers) = collect(reply(message)).await;
        assert_eq!(&data[..], b"\0\0\0\0\x02\x08\x07");
        assert_eq!(trailers["grpc-status"], "0");
    }

    #[test]
    fn status_text_is_percent_encoded_outside_of_printable_ascii() {
        assert_eq!(percent_encoded("a%b\n\u{e9} c"), "a%25b%0A%C3%A9 c");
    }

    #[tokio::test]
    async fn a_large_event_is_sent_from_the_buffer_that_all_watchers_share() {
        use http_body_util::BodyExt;
        use kelson_proto::etcdserverpb::WatchResponse;

        for event_bytes in [SHARED_BYTES_MIN, 200_000, 1_000_000] {
            let (large, small) = (Bytes::from(vec![7; event_bytes]), Bytes::from(vec![1; 5000]));
            let response = WatchResponse {
                watch_id: 3,
                events: [vec![large.clone(); 2], vec![small; 20], vec![large.clone()]].concat(),
                ..WatchResponse::default()
            };
            let mut expected = BytesMut::new();
            append(&response, response.encoded_len(), &mut expected).unwrap();
            let responses = futures::stream::iter([Ok(response.clone()), Ok(response)]).boxed();
            let detach =
                |response: &mut WatchResponse| RepeatedField::new(11, std::mem::take(&mut response.events));
            let mut body = chunked_stream_reply(responses, detach).into_body();
            let (mut sent, mut shared_bytes) = (Vec::new(), 0);
            while let Ok(data) = body.frame().await.unwrap().unwrap().into_data() {
                if large.as_ptr_range().contains(&data.as_ptr()) {
                    shared_bytes += data.len();
                }
                sent.extend_from_slice(&data);
            }
            assert!(sent == expected.repeat(2));
            assert_eq!(shared_bytes, 6 * event_bytes);
        }
    }
}
