//! Selects the handler of each [`Rpc`].
//!
//! Put, Range and Txn, the most frequent calls, are matched first and their futures are stored inline; the
//! others share one boxed future.

use bytes::Bytes;
use futures::stream::BoxStream;
use kelson_proto::etcdserverpb::{RangeRequest, TxnRequest};
use kelson_proto::v3electionpb::{LeaderRequest, LeaderResponse};
use kelson_shared::rpc::client::ALLOW_STALE;
use kelson_shared::rpc::errors::ClientError;
use prost::Message;

use super::guards::{Needs, guard_keep_alive, guard_stream};
use super::{Answer, Incoming};
use crate::api::services::checks::Learner;
use crate::api::services::concurrency::{election, lock};
use crate::api::services::kv::Reply;
use crate::api::services::watch_move::Moves;
use crate::api::services::{
    Call, auth, cluster, failover, health, kv, lease, maintenance, reflection, snapshot, superseded, watch,
};
use crate::rpc::grpc::decode::check_encoding;
use crate::rpc::grpc::encode::{chunked_stream_reply, encode, reply, stream_reply};
use crate::rpc::grpc::needs_leader;
use crate::rpc::grpc::timeout::check_not_expired;
use crate::rpc::response_budget::Reservation;
use crate::rpc::{Rpc, Treatment};
use crate::watch::Library;

/// Transactions of up to this many bytes are decoded before their operations are counted.
const UNCOUNTED_TXN_BYTES_MAX: usize = 8 * 1024;

/// Transactions with more operations than this are decoded off the runtime.
const INLINE_TXN_OPERATIONS_MAX: usize = UNCOUNTED_TXN_BYTES_MAX / 2;

/// Serves a unary call: decodes the request, runs the checks, calls the handler and encodes the response.
macro_rules! unary {
    ($incoming:ident, $handler:path) => {
        unary!($incoming, $handler, Learner::Refuses)
    };
    ($incoming:ident, $handler:path, $learner:expr) => {{
        let request = $incoming.request().await?;
        $incoming.admit($learner).await?;
        encode($handler(&$incoming.call, request).await?).await.map(reply)
    }};
}

/// Like `unary!`, for a handler that reserves the memory of its response itself.
macro_rules! budgeted {
    ($incoming:ident, $handler:path) => {{
        let request = $incoming.request().await?;
        $incoming.admit(Learner::Refuses).await?;
        $handler(&$incoming.call, request).await?.into_response().await
    }};
}

/// Like `unary!`, for a handler without side effects whose response can be large. See
/// [`repeat_until_reserved`].
macro_rules! repeatable {
    ($incoming:ident, $handler:path) => {{
        let request = $incoming.request().await?;
        $incoming.admit(Learner::Refuses).await?;
        let call = &$incoming.call;
        repeat_until_reserved(call, request, |request| $handler(call, request)).await
    }};
}

/// Like `unary!`, for a handler that returns a stream of responses.
macro_rules! server_stream {
    ($incoming:ident, $handler:path) => {{
        let request = $incoming.request().await?;
        $incoming.admit(Learner::Refuses).await?;
        let replies = $handler($incoming.call.clone(), request).await?;
        Ok(stream_reply(guard_stream(&$incoming.call, &$incoming.headers, Needs::Log, replies)))
    }};
}

/// Reads the request of a call to `rpc`, runs its checks and its handler, and encodes the response.
pub(super) async fn dispatch(rpc: Rpc, mut incoming: Incoming<'_>) -> Answer {
    check_encoding(&incoming.headers)?;
    check_not_expired(&incoming.headers)?;
    match rpc {
        Rpc::Put => budgeted!(incoming, kv::put_reply),
        Rpc::Range => {
            let request: RangeRequest = incoming.request().await?;
            incoming.admit(if request.serializable { Learner::Serves } else { Learner::Refuses }).await?;
            let response = kv::range_reply(&incoming.call, request).await?.into_response().await?;
            incoming.count_read(&response);
            Ok(response)
        }
        Rpc::Txn => {
            let request = admit_txn(&mut incoming).await?;
            // Only now is it known whether the transaction must be held back as a write is.
            let is_write = kv::is_write(&request);
            incoming.timer.is_read_txn = !is_write;
            if incoming.treatment != Treatment::Unchanged && is_write {
                incoming.call.hold_write().await?;
            }
            kv::txn_reply(&incoming.call, request).await?.into_response().await
        }
        _ => Box::pin(dispatch_rarer(rpc, incoming)).await,
    }
}

async fn dispatch_rarer(rpc: Rpc, mut incoming: Incoming<'_>) -> Answer {
    match rpc {
        Rpc::DeleteRange => budgeted!(incoming, kv::delete_range_reply),
        Rpc::Compact => unary!(incoming, kv::compact),
        Rpc::RangeStream => {
            let request = incoming.request().await?;
            incoming.admit(Learner::Refuses).await?;
            let (chunks, reservation) = kv::range_stream(incoming.call.clone(), request).await?;
            let chunks = guard_stream(&incoming.call, &incoming.headers, Needs::Log, chunks);
            let response = stream_reply(chunks);
            incoming.count_read(&response);
            let activity = incoming.call.activity.clone();
            let wire = incoming.timer.request.clone().unwrap_or_default();
            let count = move |bytes| activity.streamed(&wire, bytes);
            Ok(response.map(|body| body.on_stream_frame(count).holding(reservation)))
        }

        Rpc::Watch => {
            incoming.admit(Learner::Refuses).await?;
            let library = Library::of(&incoming.headers);
            let (moves, needs) = match failover::applies_to(&incoming.call, library) {
                true if needs_leader(&incoming.headers) => (Moves::IfLeaderIsKnown, Needs::KnownLeader),
                true if incoming.call.failover.moves_all_watches() => (Moves::IfUnable, Needs::KnownLeader),
                _ => (Moves::Never, Needs::Log),
            };
            let responses = watch::watch(library, moves, incoming.call.clone(), incoming.messages.decoded());
            let responses = guard_stream(&incoming.call, &incoming.headers, needs, responses);
            let responses = superseded::guard_stream(&incoming.call.node, responses);
            Ok(chunked_stream_reply(responses, watch::detach_events))
        }

        Rpc::LeaseGrant => unary!(incoming, lease::grant),
        Rpc::LeaseRevoke => unary!(incoming, lease::revoke),
        Rpc::LeaseKeepAlive => {
            incoming.admit(Learner::Refuses).await?;
            let mut responses = lease::keep_alive(incoming.call.clone(), incoming.messages.decoded());
            if incoming.treatment == Treatment::KeepAlive {
                responses = guard_keep_alive(&incoming.call, responses);
            }
            Ok(stream_reply(guard_stream(&incoming.call, &incoming.headers, Needs::LeaderOnly, responses)))
        }
        Rpc::LeaseTimeToLive => repeatable!(incoming, lease::time_to_live),
        Rpc::LeaseLeases => repeatable!(incoming, lease::leases),

        Rpc::MemberList => unary!(incoming, cluster::member_list),
        Rpc::MemberAdd => unary!(incoming, cluster::member_add),
        Rpc::MemberRemove => unary!(incoming, cluster::member_remove),
        Rpc::MemberUpdate => unary!(incoming, cluster::member_update),
        Rpc::MemberPromote => unary!(incoming, cluster::member_promote),

        Rpc::Status => {
            unary!(incoming, maintenance::status, Learner::Serves)
        }
        Rpc::Alarm => unary!(incoming, maintenance::alarm),
        Rpc::Defragment => unary!(incoming, maintenance::defragment),
        Rpc::Hash => unary!(incoming, maintenance::hash),
        Rpc::HashKV => unary!(incoming, maintenance::hash_kv),
        Rpc::MoveLeader => unary!(incoming, maintenance::move_leader),
        Rpc::Snapshot => {
            incoming.admit(Learner::Serves).await?;
            let request = incoming.request().await?;
            let allows_stale = incoming.headers.get(ALLOW_STALE).is_some_and(|value| value == "true");
            let (blobs, reservation) =
                snapshot::snapshot(incoming.call.clone(), request, allows_stale).await?;
            let blobs = guard_stream(&incoming.call, &incoming.headers, Needs::Log, blobs);
            Ok(stream_reply(blobs).map(|body| body.holding(reservation)))
        }
        Rpc::Downgrade => unary!(incoming, maintenance::downgrade),

        Rpc::AuthStatus => unary!(incoming, auth::status),
        Rpc::Authenticate => unary!(incoming, auth::authenticate),
        Rpc::AuthEnable => unary!(incoming, auth::enable),
        Rpc::AuthDisable => unary!(incoming, auth::disable),
        Rpc::UserAdd => unary!(incoming, auth::user_add),
        Rpc::UserGet => repeatable!(incoming, auth::user_get),
        Rpc::UserList => repeatable!(incoming, auth::user_list),
        Rpc::UserDelete => unary!(incoming, auth::user_delete),
        Rpc::UserChangePassword => unary!(incoming, auth::user_change_password),
        Rpc::UserGrantRole => unary!(incoming, auth::user_grant_role),
        Rpc::UserRevokeRole => unary!(incoming, auth::user_revoke_role),
        Rpc::RoleAdd => unary!(incoming, auth::role_add),
        Rpc::RoleGet => repeatable!(incoming, auth::role_get),
        Rpc::RoleList => repeatable!(incoming, auth::role_list),
        Rpc::RoleDelete => unary!(incoming, auth::role_delete),
        Rpc::RoleGrantPermission => unary!(incoming, auth::role_grant_permission),
        Rpc::RoleRevokePermission => unary!(incoming, auth::role_revoke_permission),

        Rpc::Lock => unary!(incoming, lock::lock),
        Rpc::Unlock => unary!(incoming, lock::unlock),

        Rpc::Campaign => unary!(incoming, election::campaign),
        Rpc::Proclaim => unary!(incoming, election::proclaim),
        Rpc::Leader => repeatable!(incoming, election::leader),
        Rpc::Observe => server_stream!(incoming, observe),
        Rpc::Resign => unary!(incoming, election::resign),

        Rpc::HealthCheck => unary!(incoming, health::check),
        Rpc::HealthList => unary!(incoming, health::list),
        Rpc::HealthWatch => server_stream!(incoming, health::watch),

        Rpc::Reflection | Rpc::ReflectionAlpha => {
            incoming.admit(Learner::Serves).await?;
            Ok(stream_reply(reflection::info(incoming.messages.decoded())))
        }

        Rpc::Put | Rpc::Range | Rpc::Txn => unreachable!("`dispatch` serves them"),
    }
}

/// Serves Observe, which ends on a superseded replica as a watch does.
async fn observe(
    call: Call,
    request: LeaderRequest,
) -> Result<BoxStream<'static, Result<LeaderResponse, ClientError>>, ClientError> {
    let replies = election::observe(call.clone(), request).await?;
    Ok(superseded::guard_stream(&call.node, replies))
}

/// Calls a handler whose response size is unknown in advance. If the budget has no room, the response is
/// dropped and the handler is called again once the memory is reserved, so that a waiting request holds no
/// response.
async fn repeat_until_reserved<R, M, F>(call: &Call, request: R, handler: impl Fn(R) -> F) -> Answer
where
    R: Clone,
    M: Message + 'static,
    F: Future<Output = Result<M, ClientError>>,
{
    let mut reserved = Reservation::default();
    loop {
        let message = handler(request.clone()).await?;
        let bytes = message.encoded_len();
        if let Some(reservation) = reserved.try_resize(&call.budget, call.flow(), bytes) {
            return Reply::Whole(message, reservation).into_response().await;
        }
        drop(message);
        // Reserve a little more, so that a response that keeps growing is not repeated forever.
        reserved = call.reserve_memory(bytes + bytes / 8).await?;
    }
}

/// Reads a transaction and admits its call. Transactions can be nested, so one message can hold a great many
/// operations and take long to decode. The operations of a large message are therefore counted first, and it
/// is decoded on the blocking pool if there are many.
async fn admit_txn(incoming: &mut Incoming<'_>) -> Result<TxnRequest, ClientError> {
    let wire = incoming.encoded_request().await?;
    let operations = match wire.len() {
        ..=UNCOUNTED_TXN_BYTES_MAX => Some(0),
        _ => kv::count_operations(&wire, incoming.call.limits.max_txn_ops),
    };
    if operations.is_some_and(|operations| operations <= INLINE_TXN_OPERATIONS_MAX) {
        let request = decode_txn(&wire)?;
        incoming.admission.describe(&request);
        incoming.admit(Learner::Refuses).await?;
        return Ok(request);
    }
    // Drop the saved request, because the log of slow requests would decode it on this thread.
    incoming.timer.request = None;
    incoming.admit(Learner::Refuses).await?;
    operations.ok_or(ClientError::TooManyOps)?;
    let decoding = incoming.call.long_read(move || Ok(decode_txn(&wire)));
    let request = Box::pin(decoding).await??;
    incoming.admission.describe(&request);
    Ok(request)
}

/// Decodes a transaction. The protobuf decoder fails on more than 51 levels of nested transactions. Such a
/// request is well-formed, so it gets the error that applies to its content instead of a decoding error.
fn decode_txn(wire: &Bytes) -> Result<TxnRequest, ClientError> {
    TxnRequest::decode(wire.clone()).map_err(|_| kv::explain_undecodable_txn(wire))
}
