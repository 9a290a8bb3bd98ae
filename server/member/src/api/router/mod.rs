//! [`Router`]: dispatches a gRPC request to its handler in [`crate::api::services`] and encodes the result.
//!
//! Every call first passes three checks: whether this member serves such a call (`precheck.rs`), who the
//! caller is and whether it is allowed (`admission.rs`), and whether the client should be sent to another
//! member (`failover.rs`).
//!
//! Put, Range and Txn, the most frequent calls, are matched first and their futures are stored inline; the
//! others share one boxed future. When a client resets its stream, the call's future is dropped, which
//! cancels its work. `routes.rs` applies the same admission to the plain HTTP routes that take credentials.
//! `goaway.rs` decides when a whole connection is sent to another member.

mod admission;
mod failover;
mod goaway;
mod precheck;
mod routes;
#[cfg(feature = "testing")]
pub mod testing;

use std::convert::Infallible;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use futures::stream::BoxStream;
use http::{HeaderMap, Method, StatusCode, header};
use http_body_util::BodyExt;
use http_body_util::combinators::UnsyncBoxBody;
use hyper::body::Body;
use kelson_proto::etcdserverpb::{RangeRequest, TxnRequest};
use kelson_proto::v3electionpb::{LeaderRequest, LeaderResponse};
use kelson_shared::rpc::errors::ClientError;
use prost::Message;
use tower::Service;

use self::admission::Admission;
use self::failover::Treatment;
use self::precheck::{Learner, Needs};
use crate::api::activity::CallTimer;
use crate::api::services::concurrency::{election, lock};
use crate::api::services::kv::Reply;
use crate::api::services::watch_move::Moves;
use crate::api::services::{
    ServiceContext, auth, cluster, health, kv, lease, maintenance, reflection, snapshot, superseded, watch,
};
use crate::rpc::fairness::{CALL_COST_BYTES, Source};
use crate::rpc::grpc::decode::{Messages, check_encoding, decode_request};
use crate::rpc::grpc::encode::{ReplyBody, chunked_stream_reply, encode, failure, reply, stream_reply};
use crate::rpc::grpc::timeout::check_not_expired;
use crate::rpc::response_budget::Reservation;
use crate::security::auth::Peer;
use crate::watch::Library;

/// Transactions of up to this many bytes are decoded before their operations are counted.
const UNCOUNTED_TXN_BYTES_MAX: usize = 8 * 1024;

/// Transactions with more operations than this are decoded off the runtime.
const INLINE_TXN_OPERATIONS_MAX: usize = UNCOUNTED_TXN_BYTES_MAX / 2;

/// The gRPC service of a member, for any number of connections. Clones share all state.
#[derive(Clone)]
pub struct Router {
    context: Arc<ServiceContext>,
}

impl Router {
    /// Creates a router whose handlers use `context`.
    pub fn new(context: Arc<ServiceContext>) -> Self {
        Self { context }
    }

    /// Serves a call. An error of the request's body ends the call with that error.
    pub(crate) fn begin(
        &self,
        request: http::Request<RequestBody>,
    ) -> BoxFuture<'static, Result<http::Response<ReplyBody>, Infallible>> {
        Box::pin(answer(self.context.clone(), request).map(Ok))
    }
}

impl<B> Service<http::Request<B>> for Router
where
    B: Body<Data = Bytes> + Send + Unpin + 'static,
{
    type Response = http::Response<ReplyBody>;
    type Error = Infallible;
    type Future = BoxFuture<'static, Result<Self::Response, Infallible>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<B>) -> Self::Future {
        // A connection's body fails when the client has left.
        self.begin(request.map(|body| body.map_err(|_| ClientError::ContextCanceled).boxed_unsync()))
    }
}

/// The body of any request. It is boxed because, with a type parameter, every handler would be compiled once
/// for each kind of body.
type RequestBody = UnsyncBoxBody<Bytes, ClientError>;

/// One call on its way to its handler.
struct Call<'a> {
    context: Arc<ServiceContext>,
    headers: HeaderMap,
    /// How the call is treated while this member is unable to serve.
    treatment: Treatment,
    messages: Messages<RequestBody>,
    admission: &'a mut Admission,
    timer: &'a mut CallTimer,
}

impl Call<'_> {
    /// Reads the one request of a call.
    async fn request<M: Message + Default + 'static>(&mut self) -> Result<M, ClientError> {
        let request = decode_request(self.encoded_request().await?)?;
        self.admission.describe(&request);
        self.admission.describe_members(&request, &self.context);
        Ok(request)
    }

    /// Reads the one request of a call without decoding it.
    async fn encoded_request(&mut self) -> Result<Bytes, ClientError> {
        let wire = self.messages.single_encoded().await?;
        self.admission.request_bytes = wire.len();
        self.timer.request = Some(wire.clone());
        Ok(wire)
    }

    /// Runs the checks that precede the handler, and replaces `context` with one that acts for the caller.
    /// `learner` says whether a learner serves this call.
    async fn admit(&mut self, learner: Learner) -> Result<(), ClientError> {
        match precheck::admit(&self.context, &self.headers, learner) {
            Err(ClientError::NoLeader) if self.treatment.excuses_missing_leader(&self.context) => {}
            admitted => admitted?,
        }
        self.admission.admit(&mut self.context, &self.headers, self.timer.began, self.treatment).await?;
        self.context.flow().add_load(CALL_COST_BYTES);
        self.timer.user = self.context.actor().map(|actor| actor.name.clone());
        if self.treatment == Treatment::Write {
            // A write is held back here, before it is proposed. Only until then can the client safely be told
            // to retry on another member.
            self.context.hold_write().await?;
        }
        Ok(())
    }

    /// Counts this Range or RangeStream call towards the prefixes that are read most.
    fn count_read(&self, response: &http::Response<ReplyBody>) {
        if let Some(request) = &self.timer.request {
            let bytes = response.body().message_bytes().unwrap_or(0);
            self.context.shared.activity.read(request, bytes);
        }
    }
}

type Answer = Result<http::Response<ReplyBody>, ClientError>;

/// Serves one call, and records it in the metrics, the trace and the audit log.
async fn answer(
    context: Arc<ServiceContext>,
    request: http::Request<RequestBody>,
) -> http::Response<ReplyBody> {
    let (mut parts, body) = request.into_parts();
    if parts.method != Method::POST {
        return plain(StatusCode::METHOD_NOT_ALLOWED);
    }
    if !is_grpc(&parts.headers) {
        return plain(StatusCode::UNSUPPORTED_MEDIA_TYPE);
    }
    let peer: Option<Arc<Peer>> = parts.extensions.remove();
    let Some(mut admission) = Admission::begin(&context, parts.uri.path(), peer.clone()) else {
        return failure(&unknown_path(parts.uri.path()));
    };
    let tracer = context.shared.tracer.get();
    let span = tracer.map(|tracer| tracer.begin(admission.rpc, &parts.headers)).unwrap_or_default();
    admission.span = span.clone();
    let meter = context.grpc.begin(parts.uri.path(), &parts.headers);
    let tally = meter.as_ref().map(|meter| meter.tally().clone());
    let expected = context.limits.warning_unary_request_duration;
    let mut timer = CallTimer::begin(context.shared.activity.clone(), admission.rpc, peer, expected);
    let source = admission.connection().map(|connection| Source {
        connection: connection.clone(),
        fairness: context.shared.fairness.clone(),
    });
    let call = Call {
        messages: Messages::new(body, context.receive_limit_bytes(), tally)
            .with_encoding(&parts.headers)
            .counted_for(source),
        treatment: Treatment::of(&context, admission.rpc, &parts.headers),
        context,
        headers: parts.headers,
        admission: &mut admission,
        timer: &mut timer,
    };
    let answer = dispatch(parts.uri.path(), call).await;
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

/// Serves a unary call: decodes the request, runs the checks, calls the handler and encodes the response.
macro_rules! unary {
    ($call:ident, $handler:path) => {
        unary!($call, $handler, |_| Learner::Refuses)
    };
    ($call:ident, $handler:path, $learner:expr) => {{
        let request = $call.request().await?;
        $call.admit(learner_rule(&request, $learner)).await?;
        encode($handler(&$call.context, request).await?).await.map(reply)
    }};
}

/// Like `unary!`, for a handler that reserves the memory of its response itself.
macro_rules! budgeted {
    ($call:ident, $handler:path) => {{
        let request = $call.request().await?;
        $call.admit(Learner::Refuses).await?;
        $handler(&$call.context, request).await?.into_response().await
    }};
}

/// Like `unary!`, for a handler without side effects whose response can be large. See
/// [`repeat_until_reserved`].
macro_rules! repeatable {
    ($call:ident, $handler:path) => {{
        let request = $call.request().await?;
        $call.admit(Learner::Refuses).await?;
        let context = &*$call.context;
        repeat_until_reserved(context, request, |request| $handler(context, request)).await
    }};
}

/// Like `unary!`, for a handler that returns a stream of responses.
macro_rules! server_stream {
    ($call:ident, $handler:path) => {{
        let request = $call.request().await?;
        $call.admit(Learner::Refuses).await?;
        let replies = $handler($call.context.clone(), request).await?;
        Ok(stream_reply(precheck::guard_stream(&$call.context, &$call.headers, Needs::Log, replies)))
    }};
}

async fn dispatch(path: &str, mut call: Call<'_>) -> Answer {
    check_encoding(&call.headers)?;
    check_not_expired(&call.headers)?;
    match path {
        "/etcdserverpb.KV/Put" => budgeted!(call, kv::put_reply),
        "/etcdserverpb.KV/Range" => {
            let request: RangeRequest = call.request().await?;
            call.admit(request.serializable.into()).await?;
            let response = kv::range_reply(&call.context, request).await?.into_response().await?;
            call.count_read(&response);
            Ok(response)
        }
        "/etcdserverpb.KV/Txn" => {
            let request = admit_txn(&mut call).await?;
            call.timer.is_read_txn = !kv::is_write(&request);
            if call.treatment != Treatment::Unchanged && kv::is_write(&request) {
                call.context.hold_write().await?;
            }
            kv::txn_reply(&call.context, request).await?.into_response().await
        }
        _ => Box::pin(dispatch_rarer(path, call)).await,
    }
}

async fn dispatch_rarer(path: &str, mut call: Call<'_>) -> Answer {
    match path {
        "/etcdserverpb.KV/DeleteRange" => budgeted!(call, kv::delete_range_reply),
        "/etcdserverpb.KV/Compact" => unary!(call, kv::compact),
        "/etcdserverpb.KV/RangeStream" => {
            let request = call.request().await?;
            call.admit(Learner::Refuses).await?;
            let (chunks, reservation) = kv::open_range_stream(call.context.clone(), request).await?;
            let chunks = precheck::guard_stream(&call.context, &call.headers, Needs::Log, chunks);
            let response = stream_reply(chunks);
            call.count_read(&response);
            let activity = call.context.shared.activity.clone();
            let wire = call.timer.request.clone().unwrap_or_default();
            let count = move |bytes| activity.streamed(&wire, bytes);
            Ok(response.map(|body| body.on_stream_frame(count).holding(reservation)))
        }

        "/etcdserverpb.Watch/Watch" => {
            call.admit(Learner::Refuses).await?;
            let library = Library::of(&call.headers);
            let (moves, needs) = match failover::applies_to(&call.context, library) {
                true if precheck::needs_leader(&call.headers) => (Moves::IfLeaderIsKnown, Needs::KnownLeader),
                true if call.context.shared.failover.moves_all_watches() => {
                    (Moves::IfUnable, Needs::KnownLeader)
                }
                _ => (Moves::Never, Needs::Log),
            };
            let responses = watch::watch_of(library, moves, call.context.clone(), call.messages.decoded());
            let responses = precheck::guard_stream(&call.context, &call.headers, needs, responses);
            let responses = superseded::guard_stream(&call.context.node, responses);
            Ok(chunked_stream_reply(responses, watch::detach_events))
        }

        "/etcdserverpb.Lease/LeaseGrant" => unary!(call, lease::grant),
        "/etcdserverpb.Lease/LeaseRevoke" => unary!(call, lease::revoke),
        "/etcdserverpb.Lease/LeaseKeepAlive" => {
            call.admit(Learner::Refuses).await?;
            let mut responses = lease::keep_alive(call.context.clone(), call.messages.decoded());
            if call.treatment == Treatment::KeepAlive {
                responses = failover::guard_keep_alive(&call.context, responses);
            }
            Ok(stream_reply(precheck::guard_stream(
                &call.context,
                &call.headers,
                Needs::LeaderOnly,
                responses,
            )))
        }
        "/etcdserverpb.Lease/LeaseTimeToLive" => repeatable!(call, lease::time_to_live),
        "/etcdserverpb.Lease/LeaseLeases" => repeatable!(call, lease::leases),

        "/etcdserverpb.Cluster/MemberList" => unary!(call, cluster::member_list),
        "/etcdserverpb.Cluster/MemberAdd" => unary!(call, cluster::member_add),
        "/etcdserverpb.Cluster/MemberRemove" => unary!(call, cluster::member_remove),
        "/etcdserverpb.Cluster/MemberUpdate" => unary!(call, cluster::member_update),
        "/etcdserverpb.Cluster/MemberPromote" => unary!(call, cluster::member_promote),

        "/etcdserverpb.Maintenance/Status" => {
            unary!(call, maintenance::status, |_| Learner::Serves)
        }
        "/etcdserverpb.Maintenance/Alarm" => unary!(call, maintenance::alarm),
        "/etcdserverpb.Maintenance/Defragment" => unary!(call, maintenance::defragment),
        "/etcdserverpb.Maintenance/Hash" => unary!(call, maintenance::hash),
        "/etcdserverpb.Maintenance/HashKV" => unary!(call, maintenance::hash_kv),
        "/etcdserverpb.Maintenance/MoveLeader" => unary!(call, maintenance::move_leader),
        "/etcdserverpb.Maintenance/Snapshot" => {
            call.admit(Learner::Serves).await?;
            let request = call.request().await?;
            let allows_stale = call
                .headers
                .get(kelson_shared::rpc::client::ALLOW_STALE)
                .is_some_and(|value| value == "true");
            let (blobs, reservation) =
                snapshot::snapshot(call.context.clone(), request, allows_stale).await?;
            let blobs = precheck::guard_stream(&call.context, &call.headers, Needs::Log, blobs);
            Ok(stream_reply(blobs).map(|body| body.holding(reservation)))
        }
        "/etcdserverpb.Maintenance/Downgrade" => unary!(call, maintenance::downgrade),

        "/etcdserverpb.Auth/AuthStatus" => unary!(call, auth::status),
        "/etcdserverpb.Auth/Authenticate" => unary!(call, auth::authenticate),
        "/etcdserverpb.Auth/AuthEnable" => unary!(call, auth::enable),
        "/etcdserverpb.Auth/AuthDisable" => unary!(call, auth::disable),
        "/etcdserverpb.Auth/UserAdd" => unary!(call, auth::user_add),
        "/etcdserverpb.Auth/UserGet" => repeatable!(call, auth::user_get),
        "/etcdserverpb.Auth/UserList" => repeatable!(call, auth::user_list),
        "/etcdserverpb.Auth/UserDelete" => unary!(call, auth::user_delete),
        "/etcdserverpb.Auth/UserChangePassword" => unary!(call, auth::user_change_password),
        "/etcdserverpb.Auth/UserGrantRole" => unary!(call, auth::user_grant_role),
        "/etcdserverpb.Auth/UserRevokeRole" => unary!(call, auth::user_revoke_role),
        "/etcdserverpb.Auth/RoleAdd" => unary!(call, auth::role_add),
        "/etcdserverpb.Auth/RoleGet" => repeatable!(call, auth::role_get),
        "/etcdserverpb.Auth/RoleList" => repeatable!(call, auth::role_list),
        "/etcdserverpb.Auth/RoleDelete" => unary!(call, auth::role_delete),
        "/etcdserverpb.Auth/RoleGrantPermission" => unary!(call, auth::role_grant_permission),
        "/etcdserverpb.Auth/RoleRevokePermission" => unary!(call, auth::role_revoke_permission),

        "/v3lockpb.Lock/Lock" => unary!(call, lock::lock),
        "/v3lockpb.Lock/Unlock" => unary!(call, lock::unlock),

        "/v3electionpb.Election/Campaign" => unary!(call, election::campaign),
        "/v3electionpb.Election/Proclaim" => unary!(call, election::proclaim),
        "/v3electionpb.Election/Leader" => repeatable!(call, election::leader),
        "/v3electionpb.Election/Observe" => server_stream!(call, observe),
        "/v3electionpb.Election/Resign" => unary!(call, election::resign),

        "/grpc.health.v1.Health/Check" => unary!(call, health::check),
        "/grpc.health.v1.Health/List" => unary!(call, health::list),
        "/grpc.health.v1.Health/Watch" => server_stream!(call, health::watch),

        "/grpc.reflection.v1.ServerReflection/ServerReflectionInfo"
        | "/grpc.reflection.v1alpha.ServerReflection/ServerReflectionInfo" => {
            call.admit(Learner::Serves).await?;
            Ok(stream_reply(reflection::info(call.messages.decoded())))
        }

        _ => Err(unknown_path(path)),
    }
}

/// Serves Observe, which ends on a superseded replica as a watch does.
async fn observe(
    context: Arc<ServiceContext>,
    request: LeaderRequest,
) -> Result<BoxStream<'static, Result<LeaderResponse, ClientError>>, ClientError> {
    let replies = election::observe(context.clone(), request).await?;
    Ok(superseded::guard_stream(&context.node, replies))
}

/// Calls a handler whose response size is unknown in advance. If the budget has no room, the response is
/// dropped and the handler is called again once the memory is reserved, so that a waiting request holds no
/// response.
async fn repeat_until_reserved<R, M, F>(
    context: &ServiceContext,
    request: R,
    handler: impl Fn(R) -> F,
) -> Answer
where
    R: Clone,
    M: Message + 'static,
    F: Future<Output = Result<M, ClientError>>,
{
    let mut reserved = Reservation::default();
    loop {
        let message = handler(request.clone()).await?;
        let bytes = message.encoded_len();
        if let Some(reservation) = reserved.try_resize(&context.budget, bytes) {
            return Reply::Whole(message, reservation).into_response().await;
        }
        drop(message);
        // Reserve a little more, so that a response that keeps growing is not repeated forever.
        reserved = context.reserve(bytes + bytes / 8).await?;
    }
}

fn learner_rule<M>(request: &M, rule: impl FnOnce(&M) -> Learner) -> Learner {
    rule(request)
}

/// Reads a transaction and admits its call. Transactions can be nested, so one message can hold a great many
/// operations and take long to decode. The operations of a large message are therefore counted first, and it
/// is decoded on the blocking pool if there are many.
async fn admit_txn(call: &mut Call<'_>) -> Result<TxnRequest, ClientError> {
    let wire = call.encoded_request().await?;
    let operations = match wire.len() {
        ..=UNCOUNTED_TXN_BYTES_MAX => Some(0),
        _ => kv::count_operations(&wire, call.context.limits.max_txn_ops),
    };
    if operations.is_some_and(|operations| operations <= INLINE_TXN_OPERATIONS_MAX) {
        let request = decode_txn(&wire)?;
        call.admission.describe(&request);
        call.admit(Learner::Refuses).await?;
        return Ok(request);
    }
    // Drop the saved request, because the log of slow requests would decode it on this thread.
    call.timer.request = None;
    call.admit(Learner::Refuses).await?;
    operations.ok_or(ClientError::TooManyOps)?;
    let decoding = call.context.long_read(move || Ok(decode_txn(&wire)));
    let request = Box::pin(decoding).await??;
    call.admission.describe(&request);
    Ok(request)
}

/// Decodes a transaction. The protobuf decoder fails on more than 51 levels of nested transactions. Such a
/// request is well-formed, so it gets the error that applies to its content instead of a decoding error.
fn decode_txn(wire: &Bytes) -> Result<TxnRequest, ClientError> {
    TxnRequest::decode(wire.clone()).map_err(|_| kv::explain_undecodable_txn(wire))
}

fn unknown_path(path: &str) -> ClientError {
    let mut parts = path.trim_start_matches('/').rsplitn(2, '/');
    let (method, service) = (parts.next().unwrap_or(""), parts.next().unwrap_or(""));
    let text = format!("unknown method {method} for service {service}");
    ClientError::other(kelson_shared::rpc::errors::Code::Unimplemented, text)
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
