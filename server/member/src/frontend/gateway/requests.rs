//! [`Requests`]: splits a byte stream into JSON values, and converts each to a gRPC message.

use bytes::{BufMut, Bytes, BytesMut};
use futures::future::OptionFuture;
use futures::stream::{self, BoxStream};
use futures::{Stream, StreamExt, TryStreamExt};
use http_body_util::StreamBody;
use hyper::body::{Body, Frame};
use kelson_shared::base::blocking::spawn_blocking;
use kelson_shared::rpc::errors::{ClientError, Code};

use super::json::scan::Scanner;
use super::json::schema::{MessageType, Signature};
use super::json::to_wire;
use crate::rpc::fairness::Source;
use crate::rpc::grpc::PREFIX_BYTES;
use crate::rpc::grpc::decode::too_large;

/// Longer JSON texts, in bytes, are converted on the blocking pool, so that they do not delay Raft.
const CONVERT_INLINE_BYTES_MAX: usize = 128 * 1024;

/// The bytes that a client sends. An error means that it has left.
pub(super) type Input = BoxStream<'static, Result<Bytes, ClientError>>;

/// The request messages of one call. Holds at most one JSON text, of at most `limit` bytes.
pub(super) struct Requests {
    input: Input,
    /// What the scanner has not seen of the newest chunk.
    chunk: Bytes,
    message_type: &'static MessageType,
    limit: usize,
    /// Counts the JSON text while it is incomplete.
    source: Option<Source>,
}

/// Why there is no next message.
enum Refusal {
    /// Its JSON is longer than the limit; this many bytes have arrived.
    TooLarge(usize),
    /// It is valid JSON, and no valid message.
    Invalid(ClientError),
    Other(ClientError),
}

impl From<ClientError> for Refusal {
    fn from(error: ClientError) -> Self {
        Self::Other(error)
    }
}

impl Requests {
    /// Reads the first message of `input`, and returns the request body of the gRPC call.
    ///
    /// A unary call ignores what follows its message, and no message at all is the empty one.
    pub(crate) async fn open(
        input: Input,
        signature: &'static Signature,
        limit: usize,
        source: Option<Source>,
    ) -> Result<impl Body<Data = Bytes, Error = ClientError> + Send + Unpin + 'static, ClientError> {
        let mut requests =
            Self { input, chunk: Bytes::new(), message_type: signature.request(), limit, source };
        let first = requests.next().await.map_err(|refusal| match refusal {
            Refusal::TooLarge(length) => too_large(length, limit),
            Refusal::Invalid(error) | Refusal::Other(error) => error,
        })?;
        let messages = match first {
            Some(first) if signature.streams_requests() => {
                stream::iter([Ok(first)]).chain(requests.rest()).boxed()
            }
            None if signature.streams_requests() => stream::empty().boxed(),
            first => stream::iter([Ok(first.unwrap_or_else(|| framed(0, &[])))]).boxed(),
        };
        Ok(StreamBody::new(messages.map_ok(Frame::data)))
    }

    /// Returns the messages after the first. As in etcd, invalid JSON ends them and the responses continue.
    fn rest(self) -> impl Stream<Item = Result<Bytes, ClientError>> {
        stream::unfold(Some(self), |requests| async {
            let mut requests = requests?;
            match requests.next().await {
                Ok(message) => Some((Ok(message?), Some(requests))),
                // The length alone makes the router end the call with its error for an oversized message.
                Err(Refusal::TooLarge(length)) => Some((Ok(framed(length, &[])), None)),
                // This ends the call. Otherwise the client could not tell that a request was dropped.
                Err(Refusal::Invalid(refusal) | Refusal::Other(refusal @ ClientError::TooManyRequests)) => {
                    Some((Err(refusal), None))
                }
                Err(Refusal::Other(_)) => {
                    // Unread input would block the client's writes, and hide that it has left.
                    while let Some(Ok(_)) = requests.input.next().await {}
                    None
                }
            }
        })
    }

    /// Returns the next message with its gRPC prefix, or `None` at the end of the input.
    async fn next(&mut self) -> Result<Option<Bytes>, Refusal> {
        let (mut scanner, mut json) = (Scanner::default(), BytesMut::new());
        let (mut arrival, mut counted) = (None, 0);
        loop {
            if json.is_empty() {
                // White space between values does not count towards the limit.
                let start = self.chunk.iter().position(|byte| !super::json::is_space(*byte));
                self.chunk = start.map_or_else(Bytes::new, |start| self.chunk.slice(start..));
            }
            let end = scanner.push(&self.chunk)?;
            let scanned = self.chunk.split_to(end.unwrap_or(self.chunk.len()));
            if json.len() + scanned.len() > self.limit {
                return Err(Refusal::TooLarge(json.len() + scanned.len()));
            }
            json.extend_from_slice(&scanned);
            if end.is_some() {
                break;
            }
            if json.capacity() > counted {
                drop(arrival.take());
                counted = json.capacity();
                arrival = self.source.as_ref().and_then(|source| source.count(counted));
            }
            let next = tokio::select! {
                biased;
                Some(refusal) = OptionFuture::from(arrival.as_mut()) => return Err(refusal.into()),
                next = self.input.next() => next,
            };
            match next {
                Some(chunk) => self.chunk = chunk?,
                None if json.is_empty() => return Ok(None),
                None => break scanner.finish()?,
            }
        }
        let (message_type, is_short) = (self.message_type, json.len() <= CONVERT_INLINE_BYTES_MAX);
        let convert = move || to_wire::convert(message_type, &json).map(|wire| framed(wire.len(), &wire));
        if is_short {
            return Ok(Some(convert().map_err(Refusal::Invalid)?));
        }
        let converted = spawn_blocking(convert).await;
        let converted =
            converted.map_err(|_| ClientError::other(Code::Internal, "cannot convert the request"))?;
        Ok(Some(converted.map_err(Refusal::Invalid)?))
    }
}

/// Returns `wire` after a gRPC prefix that announces `length` bytes.
fn framed(length: usize, wire: &[u8]) -> Bytes {
    let mut message = BytesMut::with_capacity(PREFIX_BYTES + wire.len());
    message.put_u8(0);
    message.put_u32(u32::try_from(length).unwrap_or(u32::MAX));
    message.put_slice(wire);
    message.freeze()
}
