//! KV: Range, RangeStream, Put, DeleteRange, Txn, Compact.
//!
//! The `*_reply` handlers serve clients and keep their responses within the member's budget. [`range`], [`put`],
//! [`delete_range`] and [`txn`] return whole messages, of any size, to callers inside the process.

mod deep_txn;
mod estimate;
mod layout;
mod range_stream;
mod read_txn;
mod reply;
mod streamed;
mod windows;
mod write;

use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use kelson_proto::etcdserverpb as pb;
use kelson_storage::applied::Applied;
use kelson_storage::command::{Command, Range, Txn};
use kelson_storage::store::{ReadError, ReadView};
use prost::Message;
use tokio::time::Instant;

pub use self::deep_txn::explain_undecodable_txn;
pub(crate) use self::range_stream::open_range_stream;
pub use self::range_stream::range_stream;
use self::read_txn::ReadPath;
pub(crate) use self::reply::Reply;
use self::reply::WHOLE_BYTES_MAX;
pub use self::streamed::LongReply;
use self::write::WriteResponse;
use super::metrics::RequestKind;
use super::{ServiceContext, quota};
use crate::convert;
use crate::status::ClientError;

/// Reads of more keys than this leave the runtime, so that a big list delays nobody's small call.
const INLINE_KEYS_MAX: u64 = 1000;

/// How often a physical compaction looks whether its rows are gone. Nothing waits for this but its caller.
const COMPACTION_POLL: Duration = Duration::from_millis(10);

/// What a range read comes to.
pub enum RangeReply {
    /// In memory.
    Whole(pb::RangeResponse),
    /// To be read while it is sent.
    Long(LongReply),
}

/// Reads a range of keys at one revision, for a client.
pub async fn range_call(
    context: &Arc<ServiceContext>,
    request: pb::RangeRequest,
) -> Result<RangeReply, ClientError> {
    Ok(match range_reply(context, request).await? {
        Reply::Whole(response, _) => RangeReply::Whole(response),
        Reply::Streamed(mut long, reservation) => {
            let holding = move |_: &_| {
                let _kept_until_the_stream_ends = &reservation;
            };
            long.pieces = long.pieces.inspect(holding).boxed();
            RangeReply::Long(long)
        }
    })
}

/// Serves Range.
pub(crate) async fn range_reply(
    context: &Arc<ServiceContext>,
    request: pb::RangeRequest,
) -> Result<Reply<pb::RangeResponse>, ClientError> {
    let began = Instant::now();
    let answered = answer_range(context, request).await;
    // A long answer has only been begun.
    let requests = &context.requests;
    requests.observe(RequestKind::Range, answered.is_ok(), began.elapsed());
    answered
}

async fn answer_range(
    context: &Arc<ServiceContext>,
    request: pb::RangeRequest,
) -> Result<Reply<pb::RangeResponse>, ClientError> {
    let range = begin_range(context, request).await?;
    match whole_range(context, &range).await? {
        Some(reply) => Ok(reply),
        None => Box::pin(stream_range(context, range)).await,
    }
}

/// Returns the response in memory; `None` if it is long, or if the budget has no room for it at the moment.
async fn whole_range(
    context: &ServiceContext,
    range: &Range,
) -> Result<Option<Reply<pb::RangeResponse>>, ClientError> {
    let began = Instant::now();
    let within = |view: &ReadView, range: &Range| view.range_within(range, &mut { WHOLE_BYTES_MAX });
    let answered = read(context, range, is_big, within).await;
    if !matches!(answered, Ok((_, None))) {
        context.requests.ranges.observe(answered.is_ok(), began.elapsed());
    }
    let (revision, result) = answered?;
    let response = result.map(|result| convert::range_reply(context.header_at(revision), result));
    Ok(response.and_then(|response| Reply::try_whole(context, response)))
}

async fn stream_range(
    context: &Arc<ServiceContext>,
    range: Range,
) -> Result<Reply<pb::RangeResponse>, ClientError> {
    let (revision, query) = read(context, &range, |_, _| false, ReadView::pinned_query).await?;
    let outline = pb::RangeResponse {
        header: Some(context.header_at(revision)),
        ..Default::default()
    };
    reply::stream_read(context, outline, vec![(0, query)]).await
}

/// Reads a range of keys at one revision.
pub async fn range(
    context: &ServiceContext,
    request: pb::RangeRequest,
) -> Result<pb::RangeResponse, ClientError> {
    let range = begin_range(context, request).await?;
    read_range(context, range).await
}

/// Checks the request, and waits until it may be answered here.
async fn begin_range(context: &ServiceContext, request: pb::RangeRequest) -> Result<Range, ClientError> {
    let serializable = request.serializable;
    let range = convert::range(request)?;
    if !serializable {
        context.node.read_index().await?;
    }
    context.reader().count_range();
    Ok(range)
}

async fn read_range(context: &ServiceContext, range: Range) -> Result<pb::RangeResponse, ClientError> {
    let began = Instant::now();
    let answered = read(context, &range, is_big, ReadView::range).await;
    context.requests.ranges.observe(answered.is_ok(), began.elapsed());
    let (revision, result) = answered?;
    Ok(convert::range_reply(context.header_at(revision), result))
}

/// Answers `query` from one view of the store, beside the runtime if that `is_big`; and the view's revision.
async fn read<Q, T>(
    context: &ServiceContext,
    query: &Q,
    is_big: fn(&ReadView, &Q) -> bool,
    answer: fn(&ReadView, &Q) -> Result<T, ReadError>,
) -> Result<(u64, T), ClientError>
where
    Q: Clone + Send + 'static,
    T: Send + 'static,
{
    loop {
        let view = context.reader().view();
        let revision = view.revision();
        let answered = if is_big(&view, query) {
            let query = query.clone();
            context.long_read(move || answer(&view, &query)).await
        } else {
            answer(&view, query).map_err(|error| context.read_failed(error))
        };
        match answered {
            // A compaction has overtaken the view while it was read: what was asked for may well be there on a new one.
            Err(ClientError::Compacted) if context.reader().compacted() > Some(revision) => {}
            answered => return Ok((revision, answered?)),
        }
    }
}

/// Whether answering may touch many keys. Counting the present keys of a range is cheap, whatever their number.
fn is_big(view: &ReadView, range: &Range) -> bool {
    let one_key = range.range_end.is_empty();
    let cut_by_limit = limits_the_scan(range) && (1..=INLINE_KEYS_MAX.cast_signed()).contains(&range.limit);
    let counted_only = range.count_only && range.revision <= 0;
    if one_key || cut_by_limit || counted_only {
        return false;
    }
    keys_in(view, range) > INLINE_KEYS_MAX
}

/// Whether a scan in key order can stop at the limit (API specification 3.4).
fn limits_the_scan(range: &Range) -> bool {
    range_stream::is_in_key_order(range) && !range_stream::has_filters(range)
}

fn keys_in(view: &ReadView, range: &Range) -> u64 {
    let count = Range {
        key: range.key.clone(),
        range_end: range.range_end.clone(),
        count_only: true,
        ..Range::default()
    };
    // A read that fails is made again, small, and fails for the client to see.
    view.range(&count).map_or(0, |result| result.count)
}

/// Writes one key.
pub async fn put(context: &ServiceContext, request: pb::PutRequest) -> Result<pb::PutResponse, ClientError> {
    write::in_memory(context, put_command(context, request).await?).await
}

/// Serves Put.
pub(crate) async fn put_reply(
    context: &Arc<ServiceContext>,
    request: pb::PutRequest,
) -> Result<Reply<pb::PutResponse>, ClientError> {
    write::budgeted(context, put_command(context, request).await?).await
}

async fn put_command(context: &ServiceContext, request: pb::PutRequest) -> Result<Command, ClientError> {
    quota::admit(context, quota::put_cost(&request)).await?;
    let encoded_bytes = request.encoded_len();
    let put = convert::put(request)?;
    context.check_request_size(encoded_bytes)?;
    Ok(Command::Put(put))
}

/// Deletes a range of keys. Works with the quota used up.
pub async fn delete_range(
    context: &ServiceContext,
    request: pb::DeleteRangeRequest,
) -> Result<pb::DeleteRangeResponse, ClientError> {
    write::in_memory(context, delete_command(context, request)?).await
}

/// Serves DeleteRange.
pub(crate) async fn delete_range_reply(
    context: &Arc<ServiceContext>,
    request: pb::DeleteRangeRequest,
) -> Result<Reply<pb::DeleteRangeResponse>, ClientError> {
    write::budgeted(context, delete_command(context, request)?).await
}

fn delete_command(context: &ServiceContext, request: pb::DeleteRangeRequest) -> Result<Command, ClientError> {
    let encoded_bytes = request.encoded_len();
    let delete = convert::delete_range(request)?;
    context.check_request_size(encoded_bytes)?;
    Ok(Command::DeleteRange(delete))
}

/// Compares, then runs one of two branches. What only reads does not enter the log.
pub async fn txn(context: &ServiceContext, request: pb::TxnRequest) -> Result<pb::TxnResponse, ClientError> {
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

/// Checks a transaction, and returns it with the place where it runs.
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
        ReadPath::ReadIndex => context.node.read_index().await,
        _ => Ok(()),
    };
    let answered = match barrier {
        Ok(()) => reading.await,
        Err(error) => Err(error.into()),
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

/// Forgets history below a revision; with `physical`, answers once the rows are gone from this member's database.
pub async fn compact(
    context: &ServiceContext,
    request: pb::CompactionRequest,
) -> Result<pb::CompactionResponse, ClientError> {
    let proposed = context
        .propose(Command::Compact {
            revision: request.revision,
        })
        .await;
    // A compaction that is refused because its revision is compacted already waits for that one, as in etcd.
    if request.physical && matches!(proposed, Ok(_) | Err(ClientError::Compacted)) {
        wait_for_compaction(context).await;
    }
    match proposed? {
        (header, Applied::Compact) => Ok(pb::CompactionResponse { header: Some(header) }),
        (_, other) => Err(convert::unexpected(&other)),
    }
}

async fn wait_for_compaction(context: &ServiceContext) {
    let Some(revision) = context.reader().compacted() else {
        return;
    };
    while !context.reader().compaction_finished(revision) {
        tokio::time::sleep(COMPACTION_POLL).await;
    }
}
