//! [`Messages`]: splits a request body into gRPC messages and decodes them.
//!
//! A message within one HTTP/2 frame is a zero-copy slice of it; a longer one is copied once. No more than
//! the receive limit is buffered, whatever the length prefix claims. The limit applies to a compressed
//! message both before and after decompression.

use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::{Buf, Bytes, BytesMut};
use futures::{FutureExt, Stream};
use http::{HeaderMap, HeaderName};
use hyper::body::Body;
use kelson_shared::rpc::errors::{ClientError, Code};
use prost::Message;

use super::metrics::Tally;
use super::{PREFIX_BYTES, gzip};
use crate::rpc::fairness::{Held, Source};

const GRPC_ENCODING: HeaderName = HeaderName::from_static("grpc-encoding");

/// Decodes the one message of a unary call.
pub(crate) fn decode_request<M: Message + Default>(wire: Bytes) -> Result<M, ClientError> {
    M::decode(wire).map_err(|_| malformed(MALFORMED))
}

/// Cuts a request body into messages, still encoded.
pub(crate) struct Messages<B> {
    body: B,
    /// What is left of the newest frame.
    chunk: Bytes,
    /// The start of a message that did not fit its frame; empty, or `chunk` is being added to it.
    partial: BytesMut,
    /// Largest message, in bytes.
    limit: usize,
    /// Whether messages may be compressed with gzip.
    accepts_gzip: bool,
    /// The next message, while it is being decompressed.
    decompressing: Option<Decompression>,
    /// Counts what comes in.
    tally: Option<Tally>,
    /// The connection that the messages count for.
    source: Option<Source>,
    /// Counts the message in `partial` in the backlog.
    arrival: Option<Box<Held>>,
}

type Decompression = Pin<Box<dyn Future<Output = Result<Bytes, ClientError>> + Send + Sync>>;

impl<B: Body<Data = Bytes, Error = ClientError> + Unpin> Messages<B> {
    /// The messages of `body`, none larger than `limit` bytes.
    pub(crate) fn new(body: B, limit: usize, tally: Option<Tally>) -> Self {
        Self {
            body,
            chunk: Bytes::new(),
            partial: BytesMut::new(),
            limit,
            accepts_gzip: false,
            decompressing: None,
            tally,
            source: None,
            arrival: None,
        }
    }

    /// Counts long messages in the backlog for `source` while they arrive. A refusal is an error of the
    /// message.
    pub(crate) fn counted_for(mut self, source: Option<Source>) -> Self {
        self.source = source;
        self
    }

    /// Decompresses messages as `grpc-encoding` in the request's `headers` specifies.
    pub(crate) fn with_encoding(mut self, headers: &HeaderMap) -> Self {
        self.accepts_gzip = headers.get(GRPC_ENCODING).is_some_and(|encoding| encoding == "gzip");
        self
    }

    /// The next message; none at the end of the request.
    #[cfg(test)]
    async fn next(&mut self) -> Option<Result<Bytes, ClientError>> {
        std::future::poll_fn(|cx| self.poll_message(cx)).await
    }

    /// The one message of a unary call, still encoded.
    pub(crate) async fn single_encoded(&mut self) -> Result<Bytes, ClientError> {
        // grpc-go's words for a call without a message.
        let none = || Err(ClientError::other(Code::Unknown, "EOF"));
        let mut received = None;
        let framed = std::future::poll_fn(|cx| {
            if received.is_none() {
                received = Some(match ready!(self.poll_framed(cx)).unwrap_or_else(none) {
                    Err(error) if error != ClientError::TooManyRequests => return Poll::Ready(Err(error)),
                    framed => framed,
                });
            }
            // Before the message is decompressed, so that a call that is left open holds no more than its
            // client has sent.
            if self.poll_finish(cx).is_ready() {
                return Poll::Ready(received.take().unwrap_or_else(none));
            }
            if let Err(refusal) = self.check_backlog(cx) {
                received = Some(Err(refusal));
            }
            Poll::Pending
        })
        .await?;
        let message = match self.unframe(framed)? {
            Some(message) => message,
            None => std::future::poll_fn(|cx| self.poll_decompressed(cx)).await?,
        };
        self.arrival = None;
        Ok(message)
    }

    /// Polls the message in `decompressing`. It stays in the backlog meanwhile, because decompressions queue.
    fn poll_decompressed(&mut self, cx: &mut Context<'_>) -> Poll<Result<Bytes, ClientError>> {
        let message = match self.check_backlog(cx) {
            Ok(()) => {
                let decompressing = self.decompressing.as_mut().expect("a message is compressed");
                ready!(decompressing.as_mut().poll(cx))
            }
            Err(refusal) => Err(refusal),
        };
        self.decompressing = None;
        Poll::Ready(message.inspect(|message| self.count(message)))
    }

    /// Fails if the backlog has refused the message in progress, and frees what has arrived of it. Otherwise
    /// the task is woken for a later refusal.
    fn check_backlog(&mut self, cx: &mut Context<'_>) -> Result<(), ClientError> {
        let Some(Poll::Ready(refusal)) = self.arrival.as_mut().map(|arrival| arrival.poll_unpin(cx)) else {
            return Ok(());
        };
        (self.arrival, self.partial, self.chunk) = (None, BytesMut::new(), Bytes::new());
        Err(refusal)
    }

    /// Waits for the end of the request side. A reply before it makes our HTTP/2 library reset the stream,
    /// and after some hundreds of resets give up the connection; clients that end their side in a frame of
    /// its own met that.
    fn poll_finish(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        // Whatever else the client sends in a unary call is ignored.
        while !self.body.is_end_stream()
            && matches!(ready!(Pin::new(&mut self.body).poll_frame(cx)), Some(Ok(_)))
        {}
        Poll::Ready(())
    }

    /// The requests of a stream, decoded. Ends with the request side; a bad message is its last item.
    pub(crate) fn decoded<M: Message + Default>(self) -> Decoded<B, M> {
        Decoded { messages: self, ended: false, message: std::marker::PhantomData }
    }

    fn poll_message(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<Bytes, ClientError>>> {
        let plain = if self.decompressing.is_some() {
            None
        } else {
            let Some(framed) = ready!(self.poll_framed(cx)?) else {
                return Poll::Ready(None);
            };
            self.unframe(framed).transpose()
        };
        let message = match plain {
            Some(message) => message,
            None => ready!(self.poll_decompressed(cx)),
        };
        self.arrival = None;
        Poll::Ready(Some(message))
    }

    fn count(&self, message: &Bytes) {
        if let Some(tally) = &self.tally {
            tally.received(message.len());
        }
    }

    /// Polls for the next message as it was sent, with its prefix.
    fn poll_framed(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<Bytes, ClientError>>> {
        loop {
            self.check_backlog(cx)?;
            let was_counted = self.arrival.is_some();
            match self.cut() {
                Ok(Some(framed)) => return Poll::Ready(Some(Ok(framed))),
                Ok(None) if !was_counted && self.arrival.is_some() => continue,
                Ok(None) => {}
                Err(error) => return Poll::Ready(Some(Err(error))),
            }
            match ready!(Pin::new(&mut self.body).poll_frame(cx)) {
                Some(Ok(frame)) => {
                    if let Ok(data) = frame.into_data() {
                        self.chunk = data;
                    }
                }
                Some(Err(error)) => return Poll::Ready(Some(Err(error))),
                None if self.partial.is_empty() => return Poll::Ready(None),
                None => {
                    let text = "grpc: the request ends within a message";
                    return Poll::Ready(Some(Err(ClientError::other(Code::Internal, text))));
                }
            }
        }
    }

    /// Takes a whole message with its prefix out of what has arrived; without one, `chunk` is empty
    /// afterwards, unless this call has begun an `arrival`.
    fn cut(&mut self) -> Result<Option<Bytes>, ClientError> {
        if self.partial.is_empty() {
            let length = message_length(&self.chunk, self.limit)?;
            if let Some(length) = length
                && self.chunk.len() >= PREFIX_BYTES + length
            {
                return Ok(Some(self.chunk.split_to(PREFIX_BYTES + length)));
            }
        }
        loop {
            let length = message_length(&self.partial, self.limit)?;
            let wanted = PREFIX_BYTES + length.unwrap_or(0);
            let missing = wanted.saturating_sub(self.partial.len());
            if missing == 0 && length.is_some() {
                return Ok(Some(std::mem::take(&mut self.partial).freeze()));
            }
            if self.arrival.is_none()
                && let Some(arrival) = self.source.as_ref().and_then(|source| source.count(wanted))
            {
                // The backlog may refuse the message before any memory is reserved for it.
                self.arrival = Some(Box::new(arrival));
                return Ok(None);
            }
            if self.chunk.is_empty() {
                return Ok(None);
            }
            self.partial.reserve(missing);
            let taken = self.chunk.split_to(missing.min(self.chunk.len()));
            self.partial.extend_from_slice(&taken);
        }
    }

    /// Removes the prefix of a complete message. For a compressed one, sets `decompressing` and returns
    /// `None`.
    fn unframe(&mut self, mut framed: Bytes) -> Result<Option<Bytes>, ClientError> {
        let format = framed[0];
        framed.advance(PREFIX_BYTES);
        let text = match format {
            0 => {
                self.count(&framed);
                return Ok(Some(framed));
            }
            1 if self.accepts_gzip => {
                self.decompressing = Some(Box::pin(gzip::decompress(framed, self.limit)));
                return Ok(None);
            }
            1 => "grpc: compressed flag set with identity or empty encoding".to_owned(),
            _ => format!("grpc: received unexpected payload format {format}"),
        };
        Err(ClientError::other(Code::Internal, text))
    }
}

/// The length that the prefix at the start of `bytes` announces; none while the prefix is incomplete.
fn message_length(bytes: &[u8], limit: usize) -> Result<Option<usize>, ClientError> {
    let Some((prefix, _)) = bytes.split_first_chunk::<PREFIX_BYTES>() else {
        return Ok(None);
    };
    let [_format, length @ ..] = *prefix;
    let length = usize::try_from(u32::from_be_bytes(length)).unwrap_or(usize::MAX);
    if length > limit {
        return Err(too_large(length, limit));
    }
    Ok(Some(length))
}

/// grpc-go's refusal of a message of `length` bytes, where `limit` bytes are allowed.
pub(crate) fn too_large(length: usize, limit: usize) -> ClientError {
    let text = format!("grpc: received message larger than max ({length} vs. {limit})");
    ClientError::other(Code::ResourceExhausted, text)
}

/// Go's words for bytes that are no such message.
pub(crate) const MALFORMED: &str = "proto: cannot parse invalid wire-format data";

/// The refusal of a unary request that does not decode, for Go's reason `why`. prost's own text is no use to
/// a client: it lists every message on the way to the bad byte.
pub(crate) fn malformed(why: &str) -> ClientError {
    ClientError::other(Code::Internal, format!("grpc: error unmarshalling request: {why}"))
}

fn decode_streamed<M: Message + Default>(message: Bytes) -> Result<M, ClientError> {
    M::decode(message).map_err(|_| {
        let text = format!("grpc: failed to unmarshal the received message: {MALFORMED}");
        ClientError::other(Code::Internal, text)
    })
}

/// Refuses a request whose compression is not gzip.
pub(crate) fn check_encoding(headers: &HeaderMap) -> Result<(), ClientError> {
    match headers.get(GRPC_ENCODING) {
        Some(encoding) if !matches!(encoding.as_bytes(), b"" | b"identity" | b"gzip") => {
            Err(ClientError::other(
                Code::Unimplemented,
                format!("grpc: Decompressor is not installed for grpc-encoding {encoding:?}"),
            ))
        }
        _ => Ok(()),
    }
}

/// The decoded requests of a client stream.
pub(crate) struct Decoded<B, M> {
    messages: Messages<B>,
    ended: bool,
    message: std::marker::PhantomData<fn() -> M>,
}

impl<B: Body<Data = Bytes, Error = ClientError> + Unpin, M: Message + Default> Stream for Decoded<B, M> {
    type Item = Result<M, ClientError>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        if self.ended {
            return Poll::Ready(None);
        }
        let item = ready!(self.messages.poll_message(cx)).map(|message| message.and_then(decode_streamed));
        self.ended = !matches!(item, Some(Ok(_)));
        Poll::Ready(item)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;
    use std::io::Write;
    use std::sync::Arc;

    use flate2::Compression;
    use flate2::write::GzEncoder;
    use hyper::body::Frame;

    use super::*;
    use crate::rpc::fairness::{Connection, Fairness};

    struct Frames(VecDeque<Bytes>);

    impl Body for Frames {
        type Data = Bytes;
        type Error = ClientError;

        fn poll_frame(
            mut self: Pin<&mut Self>,
            _: &mut Context<'_>,
        ) -> Poll<Option<Result<Frame<Bytes>, ClientError>>> {
            Poll::Ready(self.0.pop_front().map(|data| Ok(Frame::data(data))))
        }
    }

    async fn messages_of(wire: &[u8], frame_bytes: usize, limit: usize) -> Vec<Result<Bytes, ClientError>> {
        let frames = wire.chunks(frame_bytes).map(Bytes::copy_from_slice).collect();
        let mut messages = Messages::new(Frames(frames), limit, None);
        let mut read = Vec::new();
        while let Some(message) = messages.next().await {
            let failed = message.is_err();
            read.push(message);
            if failed {
                break;
            }
        }
        read
    }

    #[tokio::test]
    async fn messages_survive_every_split_into_frames() {
        let wire = b"\0\0\0\0\x03abc\0\0\0\0\0\0\0\0\0\x01d";
        for frame_bytes in 1..=wire.len() {
            let read: Vec<_> = messages_of(wire, frame_bytes, 3)
                .await
                .into_iter()
                .map(|message| message.expect("whole message"))
                .collect();
            assert_eq!(read, ["abc", "", "d"], "frames of {frame_bytes} bytes");
        }
    }

    #[test]
    fn a_message_that_waits_for_its_decompression_stays_in_the_backlog() {
        let mut encoder = GzEncoder::new(Vec::new(), Compression::none());
        encoder.write_all(&vec![7; 100_000]).unwrap();
        let compressed = encoder.finish().unwrap();
        let wire = [&[1][..], &(compressed.len() as u32).to_be_bytes(), &compressed].concat();
        let headers = HeaderMap::from_iter([(GRPC_ENCODING, "gzip".parse().unwrap())]);
        let mut runtime = tokio::runtime::Builder::new_current_thread();
        let runtime = runtime.enable_time().max_blocking_threads(1).build().unwrap();
        for is_stream in [false, true] {
            let fairness = Arc::new(Fairness::new(1));
            let source =
                Source { fairness: fairness.clone(), connection: Arc::new(Connection::new(None, None)) };
            let frames = Frames(wire.chunks(16_384).map(Bytes::copy_from_slice).collect());
            let messages = Messages::new(frames, 200_000, None).with_encoding(&headers);
            let mut messages = messages.counted_for(Some(source));
            let (occupant, occupied) = std::sync::mpsc::channel::<()>();
            runtime.spawn_blocking(move || occupied.recv());
            runtime.block_on(async {
                let mut message = std::pin::pin!(async {
                    if is_stream { messages.next().await.unwrap() } else { messages.single_encoded().await }
                });
                assert!(futures::poll!(&mut message).is_pending());
                assert!(fairness.usage().backlog_bytes > 100_000);
                drop(occupant);
                assert_eq!(message.await.unwrap().len(), 100_000);
            });
            assert_eq!(fairness.usage().backlog_bytes, 0);
        }
    }

    #[tokio::test]
    async fn message_above_the_limit_is_refused_before_it_has_arrived() {
        let read = messages_of(b"\0\0\0\0\x04a", 6, 3).await;
        let error = read[0].as_ref().expect_err("too large");
        assert_eq!(error.code(), Code::ResourceExhausted);
        assert_eq!(error.text(), "grpc: received message larger than max (4 vs. 3)");
    }

    #[tokio::test]
    async fn cut_off_message_and_compressed_message_are_errors() {
        for wire in [&b"\0\0\0\0\x04ab"[..], b"\0\0", b"\x01\0\0\0\x01a"] {
            assert_eq!(messages_of(wire, 9, 9).await[0].as_ref().expect_err("bad").code(), Code::Internal);
        }
    }
}
