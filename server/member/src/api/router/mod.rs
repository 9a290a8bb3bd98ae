//! [`Router`]: serves one gRPC call from its headers to its response, and records it in the metrics, the
//! trace and the audit log. When a client resets its stream, the call's future is dropped, which cancels its
//! work.
//!
//! | file | role |
//! |---|---|
//! | `dispatch.rs` | the handler of each RPC |
//! | `guards.rs` | ends a stream that cannot make progress on this member |
//! | `goaway.rs` | sends a whole connection to another member |
//! | `routes.rs` | identifies the callers of the plain HTTP routes that take credentials |

mod dispatch;
mod goaway;
mod guards;
mod routes;
#[cfg(feature = "testing")]
pub mod testing;

use std::sync::Arc;

use bytes::Bytes;
use futures::future::BoxFuture;
use http::{HeaderMap, Method, StatusCode, header};
use http_body_util::BodyExt;
use http_body_util::combinators::UnsyncBoxBody;
use hyper::body::Body;
use kelson_shared::rpc::errors::{ClientError, Code};
use prost::Message;

use self::dispatch::dispatch;
use crate::api::activity::CallTimer;
use crate::api::services::admission::Admission;
use crate::api::services::checks::{Learner, check_caller};
use crate::api::services::{Call, Member};
use crate::rpc::fairness::Source;
use crate::rpc::grpc::decode::{Messages, decode_request};
use crate::rpc::grpc::encode::{ReplyBody, failure};
use crate::rpc::{Rpc, Treatment};
use crate::security::auth::Peer;

/// The gRPC service of a member, for any number of connections. Clones share all state.
#[derive(Clone)]
pub struct Router {
    member: Arc<Member>,
}

impl Router {
    /// Creates the router of `member`.
    pub fn new(member: Arc<Member>) -> Self {
        Self { member }
    }

    /// Returns the state that all handlers share.
    pub(crate) fn member(&self) -> &Arc<Member> {
        &self.member
    }

    /// Serves a call to `rpc`, which is `None` if the request's path names no RPC. An error of the request's
    /// body ends the call with that error.
    pub(crate) fn begin(
        &self,
        rpc: Option<Rpc>,
        request: http::Request<RequestBody>,
    ) -> BoxFuture<'static, http::Response<ReplyBody>> {
        Box::pin(answer(self.member.clone(), rpc, request))
    }

    /// Converts the body of a request on a connection, which fails only when the client has left.
    pub(crate) fn body(body: impl Body<Data = Bytes> + Send + 'static) -> RequestBody {
        body.map_err(|_| ClientError::ContextCanceled).boxed_unsync()
    }
}

/// The body of any request. It is boxed because, with a type parameter, every handler would be compiled once
/// for each kind of body.
type RequestBody = UnsyncBoxBody<Bytes, ClientError>;

/// One call on its way to its handler.
struct Incoming<'a> {
    call: Call,
    headers: HeaderMap,
    /// How the call is treated while this member is unable to serve.
    treatment: Treatment,
    messages: Messages<RequestBody>,
    admission: &'a mut Admission,
    timer: &'a mut CallTimer,
}

impl Incoming<'_> {
    /// Reads the one request of a call.
    async fn request<M: Message + Default + 'static>(&mut self) -> Result<M, ClientError> {
        let request = decode_request(self.encoded_request().await?)?;
        self.admission.describe(&request);
        self.admission.describe_members(&request, &self.call);
        Ok(request)
    }

    /// Reads the one request of a call without decoding it.
    async fn encoded_request(&mut self) -> Result<Bytes, ClientError> {
        let wire = self.messages.single_encoded().await?;
        self.admission.request_bytes = wire.len();
        self.timer.request = Some(wire.clone());
        Ok(wire)
    }

    /// Runs the checks that precede the handler, after which `call` acts for the caller. `learner` says
    /// whether a learner serves this call.
    async fn admit(&mut self, learner: Learner) -> Result<(), ClientError> {
        let Self { call, headers, treatment, admission, timer, .. } = self;
        let checked = check_caller(call, admission, headers, learner, *treatment, timer.began).await;
        timer.user = call.actor().map(|actor| actor.name.clone());
        checked
    }

    /// Counts this Range or RangeStream call towards the prefixes that are read most.
    fn count_read(&self, response: &http::Response<ReplyBody>) {
        if let Some(request) = &self.timer.request {
            let bytes = response.body().message_bytes().unwrap_or(0);
            self.call.activity.read(request, bytes);
        }
    }
}

type Answer = Result<http::Response<ReplyBody>, ClientError>;

/// Serves one call, and records it in the metrics, the trace and the audit log.
async fn answer(
    member: Arc<Member>,
    rpc: Option<Rpc>,
    request: http::Request<RequestBody>,
) -> http::Response<ReplyBody> {
    let (mut parts, body) = request.into_parts();
    if parts.method != Method::POST {
        return plain(StatusCode::METHOD_NOT_ALLOWED);
    }
    if !is_grpc(&parts.headers) {
        return plain(StatusCode::UNSUPPORTED_MEDIA_TYPE);
    }
    let Some(rpc) = rpc else {
        return failure(&unknown_path(parts.uri.path()));
    };
    let peer: Option<Arc<Peer>> = parts.extensions.remove();
    let mut admission = Admission::of_rpc(&member, rpc, peer.clone());
    let tracer = member.tracer.get();
    let span = tracer.map(|tracer| tracer.begin(rpc, &parts.headers)).unwrap_or_default();
    admission.span = span.clone();
    let meter = member.grpc.begin(rpc, &parts.headers);
    let tally = meter.as_ref().map(|meter| meter.tally().clone());
    let expected = member.limits.warning_unary_request_duration;
    let mut timer = CallTimer::begin(member.activity.clone(), rpc, peer, expected);
    let source = admission
        .connection()
        .map(|connection| Source { connection: connection.clone(), fairness: member.fairness.clone() });
    let incoming = Incoming {
        messages: Messages::new(body, member.receive_limit_bytes(), tally)
            .with_encoding(&parts.headers)
            .counted_for(source),
        treatment: Treatment::of(&member, rpc, &parts.headers),
        call: Call::anonymous(member),
        headers: parts.headers,
        admission: &mut admission,
        timer: &mut timer,
    };
    let answer = dispatch(rpc, incoming).await;
    let answer = answer.map(|response| response.map(|body| admission.count_load(body)));
    span.answered(answer.as_ref().err());
    admission.finish(answer.as_ref().err());
    // For a streaming call, this records only the opening of the stream.
    timer.outcome = match &answer {
        Ok(response) => Ok(response.body().message_bytes()),
        Err(error) => Err(error.clone()),
    };
    drop(timer);
    match answer {
        Ok(response) => response.map(|body| body.metered(meter)),
        Err(error) => {
            if let Some(meter) = meter {
                meter.end(Some(error.code()));
            }
            failure(&error)
        }
    }
}

fn unknown_path(path: &str) -> ClientError {
    let mut parts = path.trim_start_matches('/').rsplitn(2, '/');
    let (method, service) = (parts.next().unwrap_or(""), parts.next().unwrap_or(""));
    let text = format!("unknown method {method} for service {service}");
    ClientError::other(Code::Unimplemented, text)
}

fn is_grpc(headers: &HeaderMap) -> bool {
    headers.get(header::CONTENT_TYPE).is_some_and(|value| value.as_bytes().starts_with(b"application/grpc"))
}

/// Returns an empty HTTP response, for a request that is not gRPC at all.
fn plain(status: StatusCode) -> http::Response<ReplyBody> {
    let mut response = http::Response::new(ReplyBody::empty());
    *response.status_mut() = status;
    response
}
