//! Range: reads keys at one revision of the local store.
//!
//! A linearizable read first waits for the *read barrier*: until this member has applied everything that was
//! committed when the read arrived. A serializable read skips that, and may return stale data.
//!
//! The read is then tried on the runtime's thread, which is fastest for the usual small read. If it scans
//! many keys or needs the disk, it runs on the blocking pool instead, so that it does not delay other
//! clients. A response that is too large to hold in memory is streamed: it is read while it is sent.
//!
//! Keys that tie in a sort stay in key order. etcd's sort is not stable, so above 12 keys it returns ties in
//! another order. With auth, an inverted range is allowed if the user may read its first key. etcd denies
//! some of those, depending on the user's other permissions.

use kelson_proto::etcdserverpb as pb;
use kelson_shared::rpc::convert;
use kelson_shared::rpc::errors::ClientError;
use kelson_storage::auth::Rights;
use kelson_storage::command::{Range, Txn};
use kelson_storage::error::Rejected;
use kelson_storage::store::{ReadError, ReadView};
use kelson_storage::sys::budget::{self, Exceeded};
use tokio::time::Instant;

use super::reply::{self, Reply, WHOLE_BYTES_MAX};
use super::{INLINE_KEYS_MAX, range_stream};
use crate::api::services::metrics::RequestKind;
use crate::api::services::{Call, superseded};

/// Serves Range.
pub(crate) async fn range_reply(
    call: &Call,
    request: pb::RangeRequest,
) -> Result<Reply<pb::RangeResponse>, ClientError> {
    let began = Instant::now();
    let answered = answer_range(call, request).await;
    // For a streamed response, this measures only the time until it starts.
    call.requests.observe(RequestKind::Range, answered.is_ok(), began.elapsed());
    answered
}

async fn answer_range(
    call: &Call,
    request: pb::RangeRequest,
) -> Result<Reply<pb::RangeResponse>, ClientError> {
    let range = begin_range(call, request).await?;
    match whole_range(call, &range).await? {
        Some(reply) => Ok(reply),
        None => Box::pin(stream_range(call, range)).await,
    }
}

/// Reads the whole response into memory. Returns `None` if it is too large, or if the memory budget for
/// responses has no room for it now; the caller then streams it.
async fn whole_range(call: &Call, range: &Range) -> Result<Option<Reply<pb::RangeResponse>>, ClientError> {
    let began = Instant::now();
    let within = |view: &ReadView, range: &Range| view.range_within(range, &mut { WHOLE_BYTES_MAX });
    let answered = read(call, range, is_big, within).await;
    if !matches!(answered, Ok((_, None))) {
        call.requests.ranges.observe(answered.is_ok(), began.elapsed());
    }
    let (revision, result) = answered?;
    let response = result.map(|result| convert::range_reply(call.header_at(revision), result));
    Ok(response.and_then(|response| Reply::try_whole(call, response)))
}

/// Starts a streamed response. Its revision is pinned, so that a compaction waits for it.
async fn stream_range(call: &Call, range: Range) -> Result<Reply<pb::RangeResponse>, ClientError> {
    let (revision, query) = read(call, &range, |_, _| false, ReadView::pinned_query).await?;
    let outline = pb::RangeResponse { header: Some(call.header_at(revision)), ..Default::default() };
    reply::stream_read(call, outline, vec![(0, query)]).await
}

/// Reads a range of keys at one revision.
pub(crate) async fn range(call: &Call, request: pb::RangeRequest) -> Result<pb::RangeResponse, ClientError> {
    let range = begin_range(call, request).await?;
    read_range(call, range).await
}

/// Validates the request and, unless it is serializable, waits for the read barrier.
async fn begin_range(call: &Call, request: pb::RangeRequest) -> Result<Range, ClientError> {
    let serializable = request.serializable;
    let range = convert::range(request)?;
    if !serializable {
        call.read_barrier().await?;
    }
    call.reader().count_range();
    Ok(range)
}

async fn read_range(call: &Call, range: Range) -> Result<pb::RangeResponse, ClientError> {
    let began = Instant::now();
    let answered = read(call, &range, is_big, ReadView::range).await;
    call.requests.ranges.observe(answered.is_ok(), began.elapsed());
    let (revision, result) = answered?;
    Ok(convert::range_reply(call.header_at(revision), result))
}

/// A request that only reads.
pub(super) trait Query: Clone + Send + 'static {
    /// Checks that `rights` include READ on all keys that the request names.
    fn check(&self, rights: Rights<'_>) -> Result<(), Rejected>;
}

impl Query for Range {
    fn check(&self, rights: Rights<'_>) -> Result<(), Rejected> {
        rights.read(&self.key, &self.range_end)
    }
}

impl Query for Txn {
    fn check(&self, rights: Rights<'_>) -> Result<(), Rejected> {
        rights.txn(self, &mut |_| unreachable!("a read-only transaction has no put"))
    }
}

/// Runs `answer` for `query` on one view of the store, and returns the view's revision with the result. It
/// runs on the blocking pool if `is_big` says so, or if the attempt on this thread would take too long or
/// wait for the disk.
///
/// The caller's permissions are checked against the same view, so a read never returns data from after a
/// revocation.
pub(super) async fn read<Q, T>(
    call: &Call,
    query: &Q,
    is_big: fn(&ReadView, &Q) -> bool,
    answer: fn(&ReadView, &Q) -> Result<T, ReadError>,
) -> Result<(u64, T), ClientError>
where
    Q: Query,
    T: Send + 'static,
{
    superseded::check(&call.node)?;
    loop {
        let view = call.reader().view();
        if let Some(auth) = view.auth() {
            query.check(auth.rights(call.actor())?)?;
        }
        let revision = view.revision();
        let attempt = if is_big(&view, query) {
            Err(Exceeded::Steps)
        } else {
            budget::without_waiting(|| answer(&view, query))
        };
        let answered = match attempt {
            Ok(result) => result.map_err(|error| call.read_failed(error)),
            Err(exceeded) => {
                let query = query.clone();
                Box::pin(call.repeat_read(exceeded, Box::new(move || answer(&view, &query)))).await
            }
        };
        match answered {
            // A compaction has passed the view's revision during the read. A client that asked for the
            // current revision must not see that error, so retry on a new view.
            Err(ClientError::Compacted) if call.reader().compacted() > Some(revision) => {}
            answered => return Ok((revision, answered?)),
        }
    }
}

/// Whether reading `range` may visit many keys. A count at the current revision never does, because the index
/// stores the counts.
pub(super) fn is_big(view: &ReadView, range: &Range) -> bool {
    let one_key = range.range_end.is_empty();
    let cut_by_limit = limits_the_scan(range) && (1..=INLINE_KEYS_MAX.cast_signed()).contains(&range.limit);
    let counted_only = range.count_only && range.revision <= 0;
    if one_key || cut_by_limit || counted_only {
        return false;
    }
    keys_in(view, range) > INLINE_KEYS_MAX
}

/// Whether a scan can stop at the limit: only if the result is in key order and no revision filter applies.
fn limits_the_scan(range: &Range) -> bool {
    range_stream::is_in_key_order(range) && !range_stream::has_filters(range)
}

/// Returns the number of keys in `range` at the view's revision.
fn keys_in(view: &ReadView, range: &Range) -> u64 {
    let count = Range {
        key: range.key.clone(),
        range_end: range.range_end.clone(),
        count_only: true,
        ..Range::default()
    };
    // If the count fails, treat the range as small. The real read then reports the error to the client.
    view.range(&count).map_or(0, |result| result.count)
}
