//! [`Windows`]: reads the records of a streamed range one *window* at a time. A window is a batch of records
//! of bounded size, which is usually read on the blocking pool.
//!
//! A small window is covered by the memory that the response reserved before it began. If memory is
//! plentiful, large windows are used instead, and the next one is read while the current one is sent.

use std::sync::Arc;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use kelson_shared::base::blocking::spawn_blocking;
use kelson_shared::rpc::errors::{ClientError, Code};
use kelson_storage::mvcc::range::{RangeSize, SortLimits};
use kelson_storage::store::{RangeCursor, RangeQuery, ReadError};
use tokio::sync::OwnedSemaphorePermit;
use tokio::task::JoinError;

use super::INLINE_KEYS_MAX;
use crate::api::services::Call;
use crate::rpc::response_budget::Reservation;

/// The size of a large window, in bytes. The more records one lookup has, the more of them share a page of
/// the database: among a million records of 300 B, each costs 0.95 page reads with 2 MiB and 0.85 with 8 MiB.
///
/// The cost is memory, since a list holds two of them: the one that it sends, and the one that it reads
/// ahead.
const LARGE_WINDOW_BYTES: usize = 3 * 1024 * 1024;

/// The size of the first large window if more follow, in bytes. It is smaller, because nothing is sent while
/// it is read.
const FIRST_WINDOW_BYTES: usize = 1024 * 1024;

/// Bytes of memory that a record takes in a window, in addition to its encoding.
const RECORD_OVERHEAD_BYTES: u64 = 72;

/// Bytes that a cursor holds between windows: one batch of its index scan.
const CURSOR_BYTES: usize = 96 * 1024;

/// Results of up to this many bytes, of at most [`INLINE_KEYS_MAX`] keys, are read on the runtime.
const INLINE_BYTES_MAX: usize = 64 * 1024;

/// The records of a whole result.
pub(super) struct Loaded {
    pub records: Vec<Bytes>,
    /// The permit and the memory reservation for `records`. They must be kept until the records are encoded.
    pub memory: (OwnedSemaphorePermit, Reservation),
}

/// Reads the whole result of a sort by value, if memory is plentiful. Such a sort must read every record
/// before it can send the first, so keeping the records saves reading them a second time. Returns `None` for
/// any other query.
pub(super) async fn load_sorted(
    call: &Call,
    query: &RangeQuery,
) -> Result<Option<(RangeSize, Loaded)>, ClientError> {
    let reserve = |bytes| Some((bytes, (call.window()?, call.budget.try_reserve_spare(call.flow(), bytes)?)));
    let Some((mut allowance, memory)) = query.value_sort_bytes().and_then(reserve) else {
        return Ok(None);
    };
    let query = query.clone();
    let read = move || {
        let result = query.read_within(&mut allowance)?;
        Ok(result.map(|result| {
            let (size, records) = (RangeSize::of(&result), result.kvs);
            (size, Loaded { records, memory })
        }))
    };
    call.long_read(read).await
}

/// Returns the size of the result of `query`.
pub(super) async fn measure(call: &Call, query: &RangeQuery) -> Result<RangeSize, ClientError> {
    let (measured, scratch_bytes) = (query.clone(), call.budget.scratch_bytes());
    let read = move || measured.measure(scratch_bytes);
    if scans_few_keys(query) { call.short_read(read).await } else { long_read(call, query, read).await }
}

/// Returns the most memory that reading a result of `size` in windows of `window_bytes` holds, in bytes.
pub(super) fn memory_bytes(size: &RangeSize, window_bytes: usize) -> usize {
    total_bytes(size).min(window_bytes.max(size.largest_record).saturating_add(CURSOR_BYTES))
}

fn total_bytes(size: &RangeSize) -> usize {
    usize::try_from(size.delimited_bytes + size.records * RECORD_OVERHEAD_BYTES).unwrap_or(usize::MAX)
}

fn scans_few_keys(query: &RangeQuery) -> bool {
    query.is_index_only() && query.keys() <= INLINE_KEYS_MAX
}

/// Runs a read of `query` on the blocking pool, with scratch memory if it sorts.
async fn long_read<T: Send + 'static>(
    call: &Call,
    query: &RangeQuery,
    read: impl FnOnce() -> Result<T, ReadError> + Send + 'static,
) -> Result<T, ClientError> {
    let sorts_in = query.is_sorted().then(|| (call.budget.clone(), call.flow().clone()));
    let reading = call.long_read(move || {
        let _scratch = sorts_in.map(|(budget, flow)| budget.scratch(&flow));
        read()
    });
    reading.await
}

/// Returns the error for a result that differs from its measurement. That is a bug, and the client must not
/// take the result for a complete response.
pub(super) fn differs_from_measurement() -> ClientError {
    tracing::error!("a streamed response differs from its measured length");
    ClientError::other(Code::Internal, "etcdserver: response differs from its measured length")
}

/// The part of a range's result that has not been read yet.
pub(super) struct Windows {
    /// `None` after a read has failed or was cancelled.
    source: Option<Source>,
    limits: SortLimits,
    size: RangeSize,
    /// The records that [`Windows::next`] has not returned.
    records_left: u64,
    /// The memory reservation of the current window, if it is a large one.
    current: Option<WindowMemory>,
}

/// Where the next window comes from.
enum Source {
    /// The window has not been read yet, and starts at this cursor.
    Cursor(RangeCursor),
    /// The window is being read on the blocking pool, or is ready.
    ReadAhead(BoxFuture<'static, Result<Result<Window, ReadError>, JoinError>>),
}

/// The result of one read.
struct Window {
    records: Vec<Bytes>,
    /// The position after `records`.
    cursor: RangeCursor,
    /// `None` if the caller's own reservation covers `records`.
    memory: Option<WindowMemory>,
}

/// What a large window takes of the member's limits.
struct WindowMemory {
    /// The windows of one list share a permit.
    permit: Arc<OwnedSemaphorePermit>,
    _reservation: Reservation,
}

impl Window {
    fn read(
        mut cursor: RangeCursor,
        bytes: usize,
        limits: SortLimits,
        memory: Option<WindowMemory>,
    ) -> Result<Self, ReadError> {
        Ok(Self { records: cursor.next_batch(bytes, limits)?, cursor, memory })
    }
}

impl Windows {
    /// Starts at the first record of `query`, whose result has `size`.
    pub(crate) fn new(query: &RangeQuery, size: RangeSize, limits: SortLimits) -> Self {
        Self {
            source: Some(Source::Cursor(query.cursor())),
            limits,
            size,
            records_left: size.records,
            current: None,
        }
    }

    /// Whether every record has been returned.
    pub(crate) fn is_finished(&self) -> bool {
        self.records_left == 0
    }

    /// Returns the next window; it is empty at the end. The caller has dropped the previous one and has
    /// reserved [`memory_bytes`] for `window_bytes`. The window has another size if memory is plentiful.
    pub(crate) async fn next(&mut self, call: &Call, window_bytes: usize) -> Result<Vec<Bytes>, ClientError> {
        self.current = None;
        let window = match self.source.take() {
            Some(Source::Cursor(cursor)) if !self.is_finished() => {
                self.read_now(call, cursor, window_bytes).await?
            }
            Some(Source::ReadAhead(reading)) => {
                // The pool fails only while the runtime shuts down.
                let read = reading.await.map_err(|_| ClientError::Stopped)?;
                read.map_err(|error| call.read_failed(error))?
            }
            _ => return Ok(Vec::new()),
        };
        if window.records.is_empty() {
            return Err(differs_from_measurement());
        }
        self.records_left = self.records_left.saturating_sub(window.records.len() as u64);
        self.current = window.memory;
        self.source = Some(self.read_ahead(call, window.cursor));
        Ok(window.records)
    }

    /// Reads the window that the caller waits for.
    async fn read_now(
        &mut self,
        call: &Call,
        cursor: RangeCursor,
        window_bytes: usize,
    ) -> Result<Window, ClientError> {
        let (query, limits, total_bytes) = (cursor.query().clone(), self.limits, total_bytes(&self.size));
        let is_first = self.records_left == self.size.records;
        if is_first && total_bytes <= INLINE_BYTES_MAX && scans_few_keys(&query) {
            // A short read may be repeated, so it needs a new cursor each time.
            let read = move || Window::read(query.cursor(), window_bytes, limits, None);
            return call.short_read(read).await;
        }
        let large_bytes = if is_first && total_bytes > LARGE_WINDOW_BYTES {
            FIRST_WINDOW_BYTES
        } else {
            total_bytes.min(LARGE_WINDOW_BYTES)
        };
        let memory = (large_bytes > window_bytes).then(|| self.reserve(call, large_bytes)).flatten();
        let bytes = if memory.is_some() { large_bytes } else { window_bytes };
        long_read(call, &query, move || Window::read(cursor, bytes, limits, memory)).await
    }

    /// Starts reading the window at `cursor` in the background, but only if that takes no memory or thread
    /// for which another request is waiting.
    fn read_ahead(&self, call: &Call, cursor: RangeCursor) -> Source {
        // A sort would also have to wait for scratch memory.
        if self.is_finished() || cursor.query().is_sorted() {
            return Source::Cursor(cursor);
        }
        let Some(memory) = self.reserve(call, LARGE_WINDOW_BYTES.max(self.size.largest_record)) else {
            return Source::Cursor(cursor);
        };
        let Some(permit) = call.try_long_read() else {
            return Source::Cursor(cursor);
        };
        let limits = self.limits;
        let reading = spawn_blocking(move || {
            let _permit = permit;
            Window::read(cursor, LARGE_WINDOW_BYTES, limits, Some(memory))
        });
        Source::ReadAhead(reading.boxed())
    }

    /// Reserves `bytes` for a large window, if memory is plentiful and few other lists have such windows.
    fn reserve(&self, call: &Call, bytes: usize) -> Option<WindowMemory> {
        let permit = match &self.current {
            Some(current) => current.permit.clone(),
            None => Arc::new(call.window()?),
        };
        Some(WindowMemory { permit, _reservation: call.budget.try_reserve_spare(call.flow(), bytes)? })
    }
}
