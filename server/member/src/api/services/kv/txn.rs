//! Txn: serves a read-only transaction from the local store, and passes any other to `write.rs`.
//!
//! With auth, an empty transaction without credentials is refused, although etcd accepts it.

use kelson_proto::etcdserverpb as pb;
use kelson_shared::rpc::convert;
use kelson_shared::rpc::errors::ClientError;
use kelson_storage::command::Txn;
use kelson_storage::store::ReadView;
use tokio::time::Instant;

use super::range::{is_big, read};
use super::read_txn::{self, ReadPath};
use super::reply::{self, Reply, WHOLE_BYTES_MAX};
use super::write::{self, WriteResponse};
use crate::api::services::Call;
use crate::api::services::metrics::RequestKind;

/// Evaluates a transaction's comparisons, and runs one of its two branches. A read-only transaction does not
/// go through the log.
pub(crate) async fn txn(call: &Call, request: pb::TxnRequest) -> Result<pb::TxnResponse, ClientError> {
    let path = ReadPath::of(&request);
    if path == ReadPath::Log {
        return write::in_memory(call, request).await;
    }
    let txn = convert::txn(request, call.limits.max_txn_ops)?;
    let reading = async {
        let (revision, applied) = read(call, &txn, is_big_txn, ReadView::txn).await?;
        Ok(convert::txn_reply(call.header_at(revision), applied))
    };
    run_read_txn(call, path, reading).await
}

/// Serves Txn.
pub(crate) async fn txn_reply(
    call: &Call,
    request: pb::TxnRequest,
) -> Result<Reply<pb::TxnResponse>, ClientError> {
    let path = ReadPath::of(&request);
    if path == ReadPath::Log {
        return write::budgeted(call, request).await;
    }
    let txn = convert::txn(request, call.limits.max_txn_ops)?;
    let reading = async {
        let within = |view: &ReadView, txn: &Txn| view.txn_within(txn, WHOLE_BYTES_MAX);
        let (revision, applied) = read(call, &txn, is_big_txn, within).await?;
        let response = applied.map(|applied| convert::txn_reply(call.header_at(revision), applied));
        match response.and_then(|response| Reply::try_whole(call, response)) {
            Some(reply) => Ok(reply),
            None => Box::pin(stream_read_txn(call, &txn)).await,
        }
    };
    run_read_txn(call, path, reading).await
}

/// Whether `request` goes through the log, and so may have an effect.
pub(crate) fn is_write(request: &pb::TxnRequest) -> bool {
    ReadPath::of(request) == ReadPath::Log
}

/// Runs `reading` after the read barrier that `path` requires, and records the duration.
async fn run_read_txn<T>(
    call: &Call,
    path: ReadPath,
    reading: impl Future<Output = Result<T, ClientError>>,
) -> Result<T, ClientError> {
    let began = Instant::now();
    let barrier = match path {
        ReadPath::ReadIndex => call.read_barrier().await,
        _ => Ok(()),
    };
    let answered = match barrier {
        Ok(()) => reading.await,
        Err(error) => Err(error),
    };
    call.requests.observe(RequestKind::ReadonlyTxn, answered.is_ok(), began.elapsed());
    answered
}

async fn stream_read_txn(call: &Call, txn: &Txn) -> Result<Reply<pb::TxnResponse>, ClientError> {
    let (revision, deferred) = read(call, txn, is_big_txn, ReadView::defer_txn).await?;
    let outline = pb::TxnResponse::of(call.header_at(revision), deferred.outline)?;
    reply::stream_read(call, outline, deferred.reads).await
}

fn is_big_txn(view: &ReadView, txn: &Txn) -> bool {
    read_txn::ranges(txn).any(|range| is_big(view, &range))
}
