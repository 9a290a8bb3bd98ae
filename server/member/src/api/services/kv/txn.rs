//! Txn: serves a read-only transaction from the local store, and passes any other to `write.rs`.
//!
//! With auth, an empty transaction without credentials is refused, although etcd accepts it.

use std::sync::Arc;

use kelson_proto::etcdserverpb as pb;
use kelson_shared::rpc::convert;
use kelson_shared::rpc::errors::ClientError;
use kelson_storage::command::{Command, Txn};
use kelson_storage::store::ReadView;
use prost::Message;
use tokio::time::Instant;

use super::range::{is_big, read};
use super::read_txn::{self, ReadPath};
use super::reply::{self, Reply, WHOLE_BYTES_MAX};
use super::write::{self, WriteResponse};
use crate::api::services::metrics::RequestKind;
use crate::api::services::prefix_quota::{self, Write};
use crate::api::services::{ServiceContext, quota};

/// Evaluates a transaction's comparisons, and runs one of its two branches. A read-only transaction does not
/// go through the log.
pub(crate) async fn txn(
    context: &ServiceContext,
    request: pb::TxnRequest,
) -> Result<pb::TxnResponse, ClientError> {
    let (path, txn) = checked_txn(context, request).await?;
    if path == ReadPath::Log {
        return write::in_memory(context, Command::Txn(txn)).await;
    }
    let reading = async {
        let (revision, applied) = read(context, &txn, is_big_txn, ReadView::txn).await?;
        Ok(convert::txn_reply(context.header_at(revision), applied))
    };
    run_read_txn(context, path, reading).await
}

/// Serves Txn.
pub(crate) async fn txn_reply(
    context: &Arc<ServiceContext>,
    request: pb::TxnRequest,
) -> Result<Reply<pb::TxnResponse>, ClientError> {
    let (path, txn) = checked_txn(context, request).await?;
    if path == ReadPath::Log {
        return write::budgeted(context, Command::Txn(txn)).await;
    }
    let reading = async {
        let within = |view: &ReadView, txn: &Txn| view.txn_within(txn, WHOLE_BYTES_MAX);
        let (revision, applied) = read(context, &txn, is_big_txn, within).await?;
        let response = applied.map(|applied| convert::txn_reply(context.header_at(revision), applied));
        match response.and_then(|response| Reply::try_whole(context, response)) {
            Some(reply) => Ok(reply),
            None => Box::pin(stream_read_txn(context, &txn)).await,
        }
    };
    run_read_txn(context, path, reading).await
}

/// Whether `request` goes through the log, and so may have an effect.
pub(crate) fn is_write(request: &pb::TxnRequest) -> bool {
    ReadPath::of(request) == ReadPath::Log
}

/// Checks a transaction against the quotas and the size limit, and returns it together with the way in which
/// it must be served.
async fn checked_txn(
    context: &ServiceContext,
    request: pb::TxnRequest,
) -> Result<(ReadPath, Txn), ClientError> {
    quota::admit(context, quota::txn_cost(&request)).await?;
    let path = ReadPath::of(&request);
    let encoded_bytes = (path == ReadPath::Log).then(|| request.encoded_len());
    let txn = convert::txn(request, context.limits.max_txn_ops)?;
    if let Some(encoded_bytes) = encoded_bytes {
        context.check_request_size(encoded_bytes)?;
    }
    if prefix_quota::looks_exceeded(context, Write::Txn(&txn)) {
        Box::pin(prefix_quota::refuse_if_confirmed(context, Write::Txn(&txn))).await?;
    }
    Ok((path, txn))
}

/// Runs `reading` after the read barrier that `path` requires, and records the duration.
async fn run_read_txn<T>(
    context: &ServiceContext,
    path: ReadPath,
    reading: impl Future<Output = Result<T, ClientError>>,
) -> Result<T, ClientError> {
    let began = Instant::now();
    let barrier = match path {
        ReadPath::ReadIndex => context.read_barrier().await,
        _ => Ok(()),
    };
    let answered = match barrier {
        Ok(()) => reading.await,
        Err(error) => Err(error),
    };
    let requests = &context.requests;
    requests.observe(RequestKind::ReadonlyTxn, answered.is_ok(), began.elapsed());
    answered
}

async fn stream_read_txn(
    context: &Arc<ServiceContext>,
    txn: &Txn,
) -> Result<Reply<pb::TxnResponse>, ClientError> {
    let (revision, deferred) = read(context, txn, is_big_txn, ReadView::defer_txn).await?;
    let outline = pb::TxnResponse::of(context.header_at(revision), deferred.outline)?;
    reply::stream_read(context, outline, deferred.reads).await
}

fn is_big_txn(view: &ReadView, txn: &Txn) -> bool {
    read_txn::ranges(txn).any(|range| is_big(view, &range))
}
