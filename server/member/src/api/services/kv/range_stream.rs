//! RangeStream: a range read returned in chunks, all at one revision.
//!
//! Merged, the chunks equal the response to Range. The last chunk carries the header, the count and `more`,
//! along with the last keys. All chunks are read from the view of the first, so later writes are invisible. A
//! compaction past that revision ends the stream, as it would fail a read.

use bytes::Bytes;
use futures::StreamExt;
use futures::stream::BoxStream;
use kelson_proto::etcdserverpb as pb;
use kelson_shared::rpc::convert;
use kelson_shared::rpc::errors::ClientError;
use kelson_storage::command::{Range, SortOrder, SortTarget};
use kelson_storage::mvcc::range::{RangeSize, SortLimits};
use kelson_storage::store::ReadView;

use super::range::read;
use super::streamed::SORT_ENTRIES_MIN;
use super::windows::{self, Windows};
use crate::api::services::Call;
use crate::rpc::grpc::encode::SEND_BUFFER_BYTES;
use crate::rpc::grpc::repeated::CHUNK_BYTES;
use crate::rpc::response_budget::Reservation;

/// Keys in the first chunk. Source: etcd.
const FIRST_CHUNK_KEYS: usize = 10;

/// Most keys in one chunk, however small they are: a bite the runtime can take.
const CHUNK_KEYS_MAX: usize = 8192;

/// Chunks that the HTTP/2 layer holds, in addition to its send buffer, for a client that does not read.
const CHUNKS_IN_FLIGHT: usize = 3;

type ChunkStream = BoxStream<'static, Result<pb::RangeStreamResponse, ClientError>>;

/// Whether the answer is in key order, ascending.
pub(super) fn is_in_key_order(range: &Range) -> bool {
    range.sort_target == SortTarget::Key && range.sort_order != SortOrder::Descend
}

/// Whether a revision filter is set.
pub(super) fn has_filters(range: &Range) -> bool {
    range.min_mod_revision != 0
        || range.max_mod_revision != 0
        || range.min_create_revision != 0
        || range.max_create_revision != 0
}

/// Opens the stream, and returns it with the reservation that must live until the client has read it. Besides
/// what Range refuses, it refuses sort orders and revision filters.
pub(crate) async fn range_stream(
    call: Call,
    request: pb::RangeRequest,
) -> Result<(ChunkStream, Reservation), ClientError> {
    let serializable = request.serializable;
    let range = convert::range(request)?;
    // etcd accepts any target without an order. It sorts within each chunk, and Kelson sorts the whole
    // result.
    if !is_in_key_order(&range) && range.sort_order != SortOrder::None {
        return Err(ClientError::RangeStreamSort);
    }
    if has_filters(&range) {
        return Err(ClientError::RangeStreamFilter);
    }
    if !serializable {
        call.read_barrier().await?;
    }
    let (revision, query) = read(&call, &range, |_, _| false, ReadView::query).await?;
    let size = windows::measure(&call, &query).await?;
    // Chunks have their full size only if memory is plentiful.
    let full_bytes = call.limits.max_request_bytes.saturating_mul(2);
    let reduced_bytes = full_bytes.min(CHUNK_BYTES);
    let sort_entries = if query.is_sorted() { SORT_ENTRIES_MIN } else { 0 };
    let limits = SortLimits::new(sort_entries, call.budget.scratch_bytes());
    let needed = memory_bytes(&size, reduced_bytes);
    let mut reservation = call.reserve_memory(needed + sort_entries * SortLimits::ENTRY_BYTES).await?;
    let is_full_size = reservation.try_add_spare(memory_bytes(&size, full_bytes) - needed);
    let chunks = Chunks {
        call,
        revision,
        read_at: u64::try_from(range.revision).ok().filter(|named| *named > 0).unwrap_or(revision),
        size,
        windows: Windows::new(&query, size, limits),
        window: Vec::new().into_iter(),
        chunk_keys: FIRST_CHUNK_KEYS,
        chunk_bytes_max: if is_full_size { full_bytes } else { reduced_bytes },
    };
    let chunks = futures::stream::try_unfold(Some(chunks), |chunks| async move {
        let Some(mut chunks) = chunks else {
            return Ok(None);
        };
        let chunk = chunks.next_chunk().await?;
        Ok(Some((chunk, (!chunks.is_finished()).then_some(chunks))))
    });
    Ok((chunks.boxed(), reservation))
}

/// Returns the most memory that a stream of `size` holds with chunks of up to `chunk_bytes`.
fn memory_bytes(size: &RangeSize, chunk_bytes: usize) -> usize {
    let chunk_bytes = chunk_bytes.max(size.largest_record);
    let in_flight = chunk_bytes.saturating_mul(CHUNKS_IN_FLIGHT).saturating_add(SEND_BUFFER_BYTES);
    windows::memory_bytes(size, chunk_bytes) + windows::memory_bytes(size, in_flight)
}

struct Chunks {
    call: Call,
    /// The revision in the header.
    revision: u64,
    /// The revision that is read.
    read_at: u64,
    size: RangeSize,
    windows: Windows,
    /// Records that have been read, and are still to be sent.
    window: std::vec::IntoIter<Bytes>,
    chunk_keys: usize,
    /// The most bytes of records in a chunk; a larger record is a chunk of its own.
    chunk_bytes_max: usize,
}

impl Chunks {
    fn is_finished(&self) -> bool {
        self.window.as_slice().is_empty() && self.windows.is_finished()
    }

    async fn next_chunk(&mut self) -> Result<pb::RangeStreamResponse, ClientError> {
        if self.call.reader().compacted() > Some(self.read_at) {
            return Err(ClientError::Compacted);
        }
        if self.window.as_slice().is_empty() {
            self.window = Vec::new().into_iter();
            self.window = self.windows.next(&self.call, self.chunk_bytes_max).await?.into_iter();
        }
        let mut chunk = pb::RangeResponse { kvs: self.next_of_window(), ..Default::default() };
        self.adapt(&chunk.kvs);
        if self.is_finished() {
            chunk.header = Some(self.call.header_at(self.revision));
            chunk.more = self.size.more;
            chunk.count = self.size.count.cast_signed();
        }
        Ok(pb::RangeStreamResponse { range_response: Some(chunk) })
    }

    /// Records for a chunk: at least one, if there is one.
    fn next_of_window(&mut self) -> Vec<Bytes> {
        let (mut kvs, mut bytes) = (Vec::new(), 0);
        while let Some(next) = self.window.as_slice().first()
            && (kvs.is_empty() || (kvs.len() < self.chunk_keys && bytes + next.len() <= self.chunk_bytes_max))
        {
            bytes += next.len();
            kvs.extend(self.window.next());
        }
        kvs
    }

    /// Steers towards chunks of about the largest request, as etcd does.
    fn adapt(&mut self, kvs: &[Bytes]) {
        let bytes: usize = kvs.iter().map(Bytes::len).sum();
        let aim = self.call.limits.max_request_bytes;
        if bytes < aim / 2 {
            self.chunk_keys = (self.chunk_keys * 2).min(CHUNK_KEYS_MAX);
        } else if bytes > aim.saturating_mul(2) {
            self.chunk_keys = (self.chunk_keys / 2).max(1);
        }
    }
}
