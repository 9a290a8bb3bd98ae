//! The gateway over WebSocket (RFC 6455): a socket carries one call, with a text message for each result.
//!
//! The client's messages are concatenated like the lines of a request body. Browsers cannot set
//! `Authorization`, so a token may also come as the subprotocols `Bearer, <token>` or as the cookie `token`,
//! as in etcd.
//!
//! Each message is sent as one frame, as etcd does, because some clients parse each frame by itself and drop
//! what is not a whole JSON text. A frame begins with its length, so a long result must be collected in
//! memory first. A result is split into several frames only if the response budget has no room for that, or
//! if it is a unary result of more than [`LARGE_FRAME_BYTES`]. etcd has no unary results over WebSocket, so
//! no client of etcd relies on their framing, and a list of any length then holds little memory.

use std::time::Duration;

use aws_lc_rs::digest::{SHA1_FOR_LEGACY_USE_ONLY, digest};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use futures::stream::{SplitSink, SplitStream};
use futures::{FutureExt, SinkExt, StreamExt};
use http::{HeaderMap, HeaderName, HeaderValue, Method, Request, Response, StatusCode, header};
use hyper::upgrade::{OnUpgrade, Upgraded};
use hyper_util::rt::TokioIo;
use kelson_shared::base::reply::plain_text;
use tokio::io::AsyncWriteExt;
use tokio::sync::mpsc;
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::protocol::frame::coding::{CloseCode, Data};
use tokio_tungstenite::tungstenite::protocol::{CloseFrame, Role, WebSocketConfig};
use tokio_tungstenite::tungstenite::{Error, Message};

use super::call::{self, Call};
use super::json::schema::Signature;
use super::outbox::{Connection, LARGE_FRAME_BYTES, Outbox};
use super::requests::Input;
use super::responses::Piece;
use super::{Gateway, GatewayBody, Session, boxed};
use crate::rpc::fairness::Flow;
use crate::rpc::response_budget::Reservation;

/// What the server appends to the client's key before hashing it (section 1.3).
const HANDSHAKE_GUID: &str = "258EAFA5-E914-47DA-95CA-C5AB0DC85B11";
/// The read buffer of a socket, in bytes. Most sockets are idle watches, and tungstenite's default is 128
/// KiB.
const READ_BUFFER_BYTES: usize = 8 * 1024;
/// The bound on tungstenite's write buffer, in bytes. Without one, pongs would fill the memory if a client
/// pings and never reads.
const WRITE_BUFFER_BYTES_MAX: usize = 128 * 1024;
/// How long the closing handshake may take. Without it, unread input would reset the connection, and the
/// client could lose the last results.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);

type Socket = WebSocketStream<Connection<TokioIo<Upgraded>>>;

/// Whether a request asks for a WebSocket.
pub(super) fn is_requested(headers: &HeaderMap) -> bool {
    lists(headers, header::CONNECTION, "upgrade") && lists(headers, header::UPGRADE, "websocket")
}

/// Whether the comma-separated header `name` contains `token`, in any case.
fn lists(headers: &HeaderMap, name: HeaderName, token: &str) -> bool {
    items(headers, name, ',').any(|item| item.eq_ignore_ascii_case(token))
}

fn items(headers: &HeaderMap, name: HeaderName, separator: char) -> impl Iterator<Item = &str> {
    let values = headers.get_all(name).into_iter().filter_map(|value| value.to_str().ok());
    values.flat_map(move |value| value.split(separator)).map(str::trim)
}

/// Returns the response to the opening handshake, and the session if the handshake is valid.
pub(super) fn accept<B>(
    gateway: &Gateway,
    signature: &'static Signature,
    request: Request<B>,
) -> (Response<GatewayBody>, Option<Session>) {
    let (mut request, _) = request.into_parts();
    if request.method != Method::GET {
        return (refusal(StatusCode::METHOD_NOT_ALLOWED), None);
    }
    let key = request.headers.get(header::SEC_WEBSOCKET_KEY).filter(|key| !key.is_empty());
    let has_version = lists(&request.headers, header::SEC_WEBSOCKET_VERSION, "13");
    let (Some(key), true, Some(upgrade)) = (key, has_version, request.extensions.remove::<OnUpgrade>())
    else {
        return (refusal(StatusCode::BAD_REQUEST), None);
    };
    let challenge = [key.as_ref(), HANDSHAKE_GUID.as_bytes()].concat();
    let proof = STANDARD.encode(digest(&SHA1_FOR_LEGACY_USE_ONLY, &challenge));
    let mut response = Response::builder()
        .status(StatusCode::SWITCHING_PROTOCOLS)
        .header(header::CONNECTION, "Upgrade")
        .header(header::UPGRADE, "websocket")
        .header(header::SEC_WEBSOCKET_ACCEPT, proof);
    if items(&request.headers, header::SEC_WEBSOCKET_PROTOCOL, ',').next() == Some("Bearer") {
        response = response.header(header::SEC_WEBSOCKET_PROTOCOL, "Bearer");
    }
    let response = response.body(boxed(Default::default())).expect("the headers are constants and base64");
    if let Some(credentials) = browser_credentials(&request.headers) {
        request.headers.insert(header::AUTHORIZATION, credentials);
    }
    (response, Some(session(gateway.clone(), signature, request.headers, upgrade).boxed()))
}

fn refusal(status: StatusCode) -> Response<GatewayBody> {
    let mut reply = plain_text(status, format!("{}\n", status.canonical_reason().unwrap_or_default()));
    reply.headers_mut().insert(header::SEC_WEBSOCKET_VERSION, HeaderValue::from_static("13"));
    reply.map(boxed)
}

/// Returns the value of `Authorization` for a token in the cookie or, failing that, in the subprotocols.
fn browser_credentials(headers: &HeaderMap) -> Option<HeaderValue> {
    let cookie = items(headers, header::COOKIE, ';').find_map(|cookie| cookie.strip_prefix("token="));
    let mut protocols =
        items(headers, header::SEC_WEBSOCKET_PROTOCOL, ',').skip_while(|item| *item != "Bearer");
    let token = cookie.map(|token| token.trim_matches('"')).or_else(|| protocols.nth(1))?;
    HeaderValue::try_from(format!("Bearer {token}")).ok()
}

/// Runs the call until it ends or the client leaves, and then closes the socket.
async fn session(gateway: Gateway, signature: &'static Signature, headers: HeaderMap, upgrade: OnUpgrade) {
    let Ok(connection) = upgrade.await else { return };
    let config = WebSocketConfig::default()
        .read_buffer_size(READ_BUFFER_BYTES)
        .write_buffer_size(0)
        .max_write_buffer_size(WRITE_BUFFER_BYTES_MAX)
        .max_frame_size(Some(gateway.json_bytes_max))
        .max_message_size(Some(gateway.json_bytes_max));
    let outbox = Outbox::default();
    let connection = Connection { stream: TokioIo::new(connection), outbox: outbox.clone() };
    let socket = Socket::from_raw_socket(connection, Role::Server, Some(config)).await;
    let (mut sink, mut source) = socket.split();
    let (requests, mut received) = mpsc::channel(1);
    let input = futures::stream::poll_fn(move |cx| received.poll_recv(cx)).map(Ok).boxed();
    let results = Results {
        sink: &mut sink,
        outbox,
        gateway: &gateway,
        is_stream: signature.streams_responses(),
        flow: Flow::NONE,
        collected: Vec::new(),
        is_partly_sent: false,
    };
    let code = tokio::select! {
        biased;
        code = respond(&gateway, signature, &headers, input, results) => code.unwrap_or(CloseCode::Error),
        code = read(&mut source, &requests) => code,
    };
    let closing = async {
        // This fails if the client has closed first, and the next read then sends the reply.
        let _ = sink.send(Message::Close(Some(CloseFrame { code, reason: Default::default() }))).await;
        while let Some(Ok(_)) = source.next().await {}
    };
    let _ = tokio::time::timeout(CLOSE_TIMEOUT, closing).await;
    // tungstenite writes its reply to the client's close frame without a flush, and leaves TLS open.
    if let Ok(mut socket) = source.reunite(sink) {
        let _ = tokio::time::timeout(CLOSE_TIMEOUT, socket.get_mut().shutdown()).await;
    }
}

/// Passes the client's messages to the call, one at a time, until the socket ends. Returns the code to close
/// it with.
async fn read(source: &mut SplitStream<Socket>, requests: &mpsc::Sender<Bytes>) -> CloseCode {
    loop {
        match source.next().await {
            Some(Ok(message @ (Message::Text(_) | Message::Binary(_)))) => {
                for bytes in [message.into_data(), Bytes::from_static(b"\n")] {
                    // A call that has all its requests ignores the rest.
                    let _ = requests.send(bytes).await;
                }
            }
            Some(Ok(Message::Close(_))) | None => return CloseCode::Normal,
            // tungstenite responds to pings itself.
            Some(Ok(_)) => {}
            Some(Err(Error::Capacity(_))) => return CloseCode::Size,
            Some(Err(_)) => return CloseCode::Protocol,
        }
    }
}

/// Makes the call and sends its results. Returns the code to close the socket with.
async fn respond(
    gateway: &Gateway,
    signature: &'static Signature,
    headers: &HeaderMap,
    input: Input,
    mut results: Results<'_>,
) -> Result<CloseCode, Error> {
    // A shutdown does not wait for a socket without a request.
    let (first, input) = match gateway.drain.run_until_cancelled(input.into_future()).await {
        Some(received) => received,
        None => return Ok(CloseCode::Away),
    };
    let input = futures::stream::iter(first).chain(input).boxed();
    let error = match Call::start(gateway, signature, headers, input).await {
        Ok(mut call) => loop {
            match call.next().await {
                Ok(Some(piece)) => results.add(piece).await?,
                Ok(None) => return Ok(CloseCode::Normal),
                Err(_) if results.is_partly_sent => return Ok(CloseCode::Error),
                Err(failure) if signature.streams_responses() => break failure.to_line(),
                Err(failure) => break failure.to_json(),
            }
        },
        Err(failure) => failure.to_json(),
    };
    results.collected.clear();
    let json = error.into();
    results.add(Piece { json, is_last: true }).await?;
    Ok(CloseCode::Normal)
}

/// Turns the pieces of results into text frames.
struct Results<'a> {
    sink: &'a mut SplitSink<Socket, Message>,
    outbox: Outbox,
    gateway: &'a Gateway,
    is_stream: bool,
    /// The flow for which the collected pieces count.
    flow: Flow,
    /// The pieces of the current result that have not been sent.
    collected: Vec<Bytes>,
    /// Whether a frame with the beginning of the current result has been sent.
    is_partly_sent: bool,
}

impl Results<'_> {
    /// Collects `piece`, or sends it together with the collected ones.
    async fn add(&mut self, Piece { mut json, is_last }: Piece) -> Result<(), Error> {
        if !is_last
            && !self.is_partly_sent
            && let Some(reservation) = self.reserve(json.len())
        {
            // The copy releases the gRPC frame behind `json`, for which the next one may be waiting.
            self.collected
                .push(Bytes::from_owner(Collected { json: json.to_vec(), _reservation: reservation }));
            return Ok(());
        }
        // A newline ends each line of a stream, and is not part of the message.
        if json.ends_with(b"\n") {
            json.truncate(json.len() - 1);
        }
        self.collected.push(json);
        let kind = if self.is_partly_sent { Data::Continue } else { Data::Text };
        self.is_partly_sent = !is_last;
        // With this mark, the budget closes a client that reads nothing while others wait for its memory.
        let _unread = std::mem::take(&mut self.flow).unread();
        self.sink.flush().await?;
        (self.outbox).push_frame(kind, is_last, std::mem::take(&mut self.collected));
        let sent = self.outbox.unless_abandoned(self.sink.flush()).await;
        sent.unwrap_or_else(|unsent_bytes| {
            tracing::warn!(
                remote = self.gateway.peer.address().map(tracing::field::display),
                "held-bytes" = unsent_bytes,
                "closing a WebSocket that does not read a large result"
            );
            Err(Error::Io(std::io::ErrorKind::TimedOut.into()))
        })
    }

    /// Reserves the memory to collect `bytes` more; `None` if the result is to be split instead.
    fn reserve(&mut self, bytes: usize) -> Option<Reservation> {
        let collected_bytes: usize = self.collected.iter().map(Bytes::len).sum();
        if !self.is_stream && collected_bytes + bytes > LARGE_FRAME_BYTES {
            return None;
        }
        self.flow = call::source(self.gateway).flow();
        let budget = &self.gateway.router.member().budget;
        budget.try_reserve_spare(&self.flow, bytes)
    }
}

/// A piece of a result, which counts against the response budget until it has been written.
struct Collected {
    json: Vec<u8>,
    _reservation: Reservation,
}

impl AsRef<[u8]> for Collected {
    fn as_ref(&self) -> &[u8] {
        &self.json
    }
}
