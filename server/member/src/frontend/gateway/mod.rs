//! The JSON gateway: etcd's API as JSON under `/v3/`, over HTTP and WebSocket, as grpc-gateway serves it.
//!
//! A request becomes a gRPC call of the [router](crate::api::router) within the process, so checks, limits
//! and metrics exist once. The call carries the request's metadata, and never the identity of a client
//! certificate.
//!
//! | file | role |
//! |---|---|
//! | `routes.rs`, `metadata.rs` | the RPC of a path; the metadata and the deadline of a request |
//! | `call.rs` | one call, with its deadline, for either transport |
//! | `requests.rs`, `responses.rs` | JSON to gRPC messages, and back, as they arrive |
//! | `json/` | protobuf's JSON mapping, without I/O |
//! | `plain.rs`, `websocket.rs` | the two transports |
//! | `outbox.rs` | large WebSocket frames, without a copy |
//! | `failure.rs` | errors as JSON, and their HTTP status codes |
//!
//! These details differ from etcd:
//!
//! * A later request of a stream that is valid JSON but not a valid message ends the stream. etcd ignores it,
//!   and all further requests.
//! * A stream whose first request is invalid JSON gets status 400. etcd sends no response to a watch, and an
//!   empty one to a keepalive.
//! * A unary call, `snapshot` and `observe` work over WebSocket, where etcd never responds.
//! * `Authorization` and `Grpc-Metadata-*` are used on a WebSocket, where etcd drops them.
//! * HTTP/2 without TLS serves the gateway and the endpoints too, and not only gRPC.

mod call;
mod failure;
mod json;
mod metadata;
mod outbox;
mod plain;
mod requests;
mod responses;
mod routes;
#[cfg(any(test, feature = "testing"))]
pub mod testing;
mod websocket;

use std::sync::Arc;

use bytes::Bytes;
use futures::future::BoxFuture;
use http::{Method, Request, Response};
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt, Full};
use hyper::body::Body;
use kelson_shared::rpc::errors::{ClientError, Code};
use tokio_util::sync::CancellationToken;

use self::failure::Failure;
pub(crate) use self::routes::owns;
use crate::api::router::Router;
use crate::api::services::GRPC_OVERHEAD_BYTES;
use crate::security::auth::Peer;

/// How many times longer than gRPC's receive limit a request's JSON may be. Base64 adds 33%, and the rest is
/// for field names, escapes and white space.
const JSON_EXPANSION_MAX: usize = 2;

/// The body of a response. An error aborts a response that has begun.
pub(crate) type GatewayBody = UnsyncBoxBody<Bytes, Failure>;

/// The life of a WebSocket, from the upgrade of its connection.
pub(crate) type Session = BoxFuture<'static, ()>;

/// The gateway of one member. Clones share all state.
#[derive(Clone)]
pub(crate) struct Gateway {
    router: Router,
    /// The longest JSON text of one request message, in bytes.
    json_bytes_max: usize,
    /// Ends the calls that would otherwise delay a graceful shutdown forever.
    drain: CancellationToken,
    /// In the copy that serves a request, its client. A client certificate is no identity here.
    peer: Arc<Peer>,
}

impl Gateway {
    /// Creates a gateway to `router`, for the member's `--max-request-bytes`.
    pub(crate) fn new(router: Router, max_request_bytes: usize, drain: CancellationToken) -> Self {
        let receive_limit = max_request_bytes.saturating_add(GRPC_OVERHEAD_BYTES);
        Self {
            router,
            json_bytes_max: receive_limit.saturating_mul(JSON_EXPANSION_MAX),
            drain,
            peer: Arc::default(),
        }
    }

    /// Returns the member's `--max-request-bytes`.
    pub(crate) fn max_request_bytes(&self) -> usize {
        self.router.member().limits.max_request_bytes
    }

    /// Responds to a request for a path that the gateway [`owns`]. If the response accepts a WebSocket, the
    /// caller must run the session.
    pub(crate) async fn answer<B>(&self, request: Request<B>) -> (Response<GatewayBody>, Option<Session>)
    where
        B: Body<Data = Bytes> + Send + Unpin + 'static,
    {
        let refuse = |code, text| (plain::refusal(&ClientError::other(code, text).into()), None);
        let Some(signature) = routes::find(request.uri().path()) else {
            return refuse(Code::NotFound, "Not Found");
        };
        let peer = request.extensions().get::<Arc<Peer>>();
        let gateway = &Self {
            peer: Arc::new(peer.map(|peer| peer.without_certificate()).unwrap_or_default()),
            ..self.clone()
        };
        if websocket::is_requested(request.headers()) {
            return websocket::accept(gateway, signature, request);
        }
        if request.method() != Method::POST {
            return refuse(Code::Unimplemented, "Method Not Allowed");
        }
        (plain::answer(gateway, signature, request).await, None)
    }
}

/// Converts a complete body.
pub(crate) fn boxed(body: Full<Bytes>) -> GatewayBody {
    body.map_err(|never| match never {}).boxed_unsync()
}
