//! Serves Put, DeleteRange and transactions that write: passes them through `checks.rs`, and produces their
//! responses.
//!
//! A response can include records: `prev_kv`, or the ranges of a transaction. Apply reads only small results.
//! It leaves the others as *deferred* reads on a pinned revision, which this file carries out.
//!
//! All responses share a memory *budget*. That budget can refuse a write only before the write is proposed.
//! Once the write is applied, its response waits for memory as long as the client does. A failure to produce
//! the response is reported as Unknown, never with a code that means "not written".
//!
//! A write is also refused before it is proposed if its response would exceed gRPC's 2 GiB. After apply, the
//! response fails if it exceeds that size, if a compaction has stopped waiting for it, or if a snapshot has
//! replaced the history.

use futures::{StreamExt, TryStreamExt};
use kelson_proto::etcdserverpb::{self as pb, ResponseHeader};
use kelson_shared::rpc::convert;
use kelson_shared::rpc::errors::{ClientError, Code};
use kelson_storage::store::outcome::Applied;
use kelson_storage::store::{DeferredResponse, ResponseReads};

use super::INLINE_KEYS_MAX;
use super::layout::Outline;
use super::reply::{Reply, WHOLE_BYTES_MAX};
use super::streamed::Plan;
use crate::api::services::Call;
use crate::api::services::checks::{WriteRequest, check_request, check_response};
use crate::rpc::response_budget::Reservation;

/// Apply reads up to 16 KiB for a response, which covers most single objects. Deferring such a small read
/// would cost more than it saves, because it holds a snapshot of the index, and later writes must then copy
/// nodes.
const READS: ResponseReads = ResponseReads::Defer { inline_bytes: 16 * 1024 };

/// The response message of a write.
pub(super) trait WriteResponse: Outline {
    /// Builds the response from the command's result. Fails if the result is that of another kind of command.
    fn of(header: ResponseHeader, applied: Applied) -> Result<Self, ClientError>;
}

impl WriteResponse for pb::PutResponse {
    fn of(header: ResponseHeader, applied: Applied) -> Result<Self, ClientError> {
        match applied {
            Applied::Put { prev_kv } => Ok(convert::put_reply(header, prev_kv)),
            other => Err(convert::unexpected(&other)),
        }
    }
}

impl WriteResponse for pb::DeleteRangeResponse {
    fn of(header: ResponseHeader, applied: Applied) -> Result<Self, ClientError> {
        match applied {
            Applied::DeleteRange(deleted) => Ok(convert::delete_range_reply(header, deleted)),
            other => Err(convert::unexpected(&other)),
        }
    }
}

impl WriteResponse for pb::TxnResponse {
    fn of(header: ResponseHeader, applied: Applied) -> Result<Self, ClientError> {
        match applied {
            Applied::Txn(applied) => Ok(convert::txn_reply(header, applied)),
            other => Err(convert::unexpected(&other)),
        }
    }
}

/// Serves Put.
pub(crate) fn put_reply(
    call: &Call,
    request: pb::PutRequest,
) -> impl Future<Output = Result<Reply<pb::PutResponse>, ClientError>> {
    budgeted(call, request)
}

/// Serves DeleteRange.
pub(crate) async fn delete_range_reply(
    call: &Call,
    request: pb::DeleteRangeRequest,
) -> Result<Reply<pb::DeleteRangeResponse>, ClientError> {
    budgeted(call, request).await
}

/// Deletes a range of keys, for a caller inside the process.
pub(crate) async fn delete_range(
    call: &Call,
    request: pb::DeleteRangeRequest,
) -> Result<pb::DeleteRangeResponse, ClientError> {
    in_memory(call, request).await
}

/// Replicates `request` and returns its whole response, without using the memory budget. It is for callers
/// inside the process.
pub(super) async fn in_memory<M: WriteResponse>(
    call: &Call,
    request: impl WriteRequest,
) -> Result<M, ClientError> {
    let (command, turn) = check_request(call, request).await?;
    let (header, mut applied) = call.propose_with(command, READS).await?;
    drop(turn);
    if let Applied::Deferred(deferred) = &applied {
        let read = read_within(call, deferred, usize::MAX).await;
        let read = read.map_err(after_apply)?;
        applied = read.expect("no result is larger than the address space");
    }
    M::of(header, applied)
}

/// Replicates `request` and returns its response, whose memory is taken from the budget.
pub(super) async fn budgeted<M: WriteResponse>(
    call: &Call,
    request: impl WriteRequest,
) -> Result<Reply<M>, ClientError> {
    let (command, turn) = check_request(call, request).await?;
    let admitted = check_response(call, &command).await?;
    let applied = call.propose_with(command, READS).await?;
    drop(turn);
    match applied {
        (header, Applied::Deferred(deferred)) => {
            Box::pin(respond(call, header, *deferred, admitted)).await.map_err(after_apply)
        }
        (header, applied) => {
            let message = M::of(header, applied)?;
            let reservation = call.budget.charge(call.flow(), message.encoded_len());
            Ok(Reply::Whole(message, reservation))
        }
    }
}

/// Produces the response to an applied write. `admitted` is what was reserved before it was proposed.
async fn respond<M: WriteResponse>(
    call: &Call,
    header: ResponseHeader,
    deferred: DeferredResponse,
    mut admitted: Reservation,
) -> Result<Reply<M>, ClientError> {
    let budget = &call.budget;
    if let Some(applied) = read_within(call, &deferred, WHOLE_BYTES_MAX).await? {
        let message = M::of(header, applied)?;
        if let Some(reservation) =
            std::mem::take(&mut admitted).try_resize(budget, call.flow(), message.encoded_len())
        {
            return Ok(Reply::Whole(message, reservation));
        }
    }
    let plan = Plan::new(call, M::of(header, deferred.outline)?, deferred.reads).await?;
    let bytes = plan.memory_bytes();
    let mut reservation = match admitted.try_resize(budget, call.flow(), bytes) {
        Some(reservation) => reservation,
        None => budget.wait_for(call.flow(), bytes).await,
    };
    let mut long = plan.start(call, &mut reservation);
    long.pieces = long.pieces.map_err(after_apply).boxed();
    Ok(Reply::Streamed(long, reservation))
}

/// Reads the whole response if it fits in `bytes_max`; off the runtime if that scans many keys.
async fn read_within(
    call: &Call,
    deferred: &DeferredResponse,
    bytes_max: usize,
) -> Result<Option<Applied>, ClientError> {
    let keys: u64 = deferred.reads.iter().map(|(_, query)| query.keys()).sum();
    let deferred = deferred.clone();
    let read = move || deferred.read_within(bytes_max);
    if keys <= INLINE_KEYS_MAX { call.short_read(read).await } else { call.long_read(read).await }
}

/// Converts a failure to produce the response to an applied write. Clients take Compacted and
/// ResourceExhausted to mean that nothing was written, and might repeat the write.
fn after_apply(error: ClientError) -> ClientError {
    match error {
        ClientError::Stopped => error,
        error => {
            let cause = error.text();
            let text = format!("etcdserver: request was applied, but its response cannot be sent: {cause}");
            ClientError::other(Code::Unknown, text)
        }
    }
}
