//! Large responses to unary calls, which are read from the store while they are sent.
//!
//! A gRPC message starts with its length. So a [`Plan`] first measures the response, without keeping its
//! records. The response is then encoded in *chunks*, from *windows* of records that are loaded one after
//! another. Both passes read the same pinned revision, so they see the same records.
//!
//! However long the message and however slow its client, the member holds one window of records and the
//! chunks in flight. That memory is reserved before the first byte is sent, so a response that has begun
//! never waits for it.

use bytes::{Bytes, BytesMut};
use futures::StreamExt;
use futures::stream::BoxStream;
use kelson_shared::rpc::errors::ClientError;
use kelson_storage::mvcc::range::SortLimits;
use kelson_storage::store::RangeQuery;
use tokio::sync::OwnedSemaphorePermit;

use super::layout::{Measured, Outline, Part, Reads, length_of};
use super::reply::WHOLE_BYTES_MAX;
use super::windows::{self, Windows};
use crate::api::services::{Call, Member};
use crate::rpc::grpc::encode::{SEND_BUFFER_BYTES, check_length};
use crate::rpc::grpc::repeated::{CHUNK_BYTES, FIELD_PREFIX_BYTES_MAX, RepeatedField};
use crate::rpc::response_budget::Reservation;

/// Bytes of chunks that the HTTP/2 layer holds for a client that does not read: its send buffer, the chunks
/// that straddle both ends of it, and one that waits for capacity.
const IN_FLIGHT_BYTES: usize = SEND_BUFFER_BYTES + 3 * CHUNK_BYTES;

/// The number of records that the HTTP/2 layer can keep alive if large records are *shared*, which means sent
/// from their own buffers without a copy: the two that straddle the ends of its send buffer, and one that
/// waits for capacity.
const SHARED_IN_FLIGHT: usize = 3;

/// Entries that a sort pass selects when memory is short. Fewer entries mean more passes over the range.
pub(super) const SORT_ENTRIES_MIN: usize = 8192;

/// A response that is produced while it is sent.
pub(crate) struct LongReply {
    /// The length of the encoded message, in bytes.
    pub length: usize,
    /// The encoded message, in consecutive pieces.
    pub pieces: BoxStream<'static, Result<Bytes, ClientError>>,
}

/// A response that has been measured and laid out. It holds no records, except those of a sort by value that
/// have their own reservation.
pub(crate) struct Plan {
    parts: Vec<Part>,
    length: usize,
}

impl Plan {
    /// Measures the results of `reads`, and places them in `outline`, which is the response without their
    /// records. Fails if the message is larger than gRPC can send.
    pub(super) async fn new(
        call: &Call,
        outline: impl Outline,
        reads: Vec<(usize, RangeQuery)>,
    ) -> Result<Self, ClientError> {
        let mut measured = Vec::with_capacity(reads.len());
        for (operation, query) in reads {
            let (size, loaded) = match windows::load_sorted(call, &query).await? {
                Some((size, loaded)) => (size, Some(loaded)),
                None => (windows::measure(call, &query).await?, None),
            };
            measured.push(Measured { operation, query, size, loaded });
        }
        let parts = outline.lay_out(&mut Reads::new(measured));
        let length = length_of(&parts);
        check_length(length)?;
        Ok(Self { parts, length })
    }

    /// The bytes to reserve before [`Plan::start`]. The reads run one after another, so only the largest
    /// counts.
    pub(crate) fn memory_bytes(&self) -> usize {
        let (mut encoded, mut largest_read) = (size_of_val(self.parts.as_slice()), 0);
        for part in &self.parts {
            match part {
                Part::Encoded(bytes) => encoded += bytes.len(),
                Part::Records(_, read) if read.loaded.is_some() => {}
                Part::Records(_, read) => {
                    let mut bytes = windows::memory_bytes(&read.size, CHUNK_BYTES);
                    if read.query.is_sorted() {
                        let entries = sort_entries(read).min(SORT_ENTRIES_MIN);
                        bytes += entries * SortLimits::ENTRY_BYTES + read.size.largest_record;
                    }
                    largest_read = largest_read.max(bytes);
                }
            }
        }
        encoded + largest_read + self.length.min(IN_FLIGHT_BYTES)
    }

    /// Estimates the reservation for a response that has not been measured, from the `length` of its records.
    pub(crate) fn estimate_memory_bytes(member: &Member, length: usize) -> usize {
        if length <= WHOLE_BYTES_MAX {
            // A margin for the header and for each record's tag and length.
            return length + length / 4 + 64;
        }
        let window = member.limits.max_request_bytes.max(CHUNK_BYTES);
        window.saturating_add(IN_FLIGHT_BYTES + CHUNK_BYTES)
    }

    /// Returns the message as a stream. `reservation` must have [`Plan::memory_bytes`]; it grows if memory is
    /// plentiful and that saves sort passes, or copies of large records.
    pub(crate) fn start(self, call: &Call, reservation: &mut Reservation) -> LongReply {
        kelson_storage::cover!("response_streamed");
        let sorted = self.parts.iter().filter_map(|part| match part {
            Part::Records(_, read) if read.query.is_sorted() && read.loaded.is_none() => {
                Some(sort_entries(read))
            }
            _ => None,
        });
        let scratch_bytes = call.budget.scratch_bytes();
        let mut limits = SortLimits::new(sorted.max().unwrap_or(0), scratch_bytes);
        let more_entries = limits.entries_max().saturating_sub(SORT_ENTRIES_MIN);
        if more_entries > 0 && !reservation.try_add_spare(more_entries * SortLimits::ENTRY_BYTES) {
            limits = SortLimits::new(SORT_ENTRIES_MIN, scratch_bytes);
        }
        let largest_record = self.largest_record();
        let writer = Writer {
            call: call.clone(),
            limits,
            may_share: largest_record >= CHUNK_BYTES
                && reservation.try_add_spare(SHARED_IN_FLIGHT * largest_record),
            shared: None,
            parts: self.parts.into_iter(),
            read: None,
            field: RepeatedField::default(),
            field_memory: None,
            left: self.length,
        };
        let chunks = futures::stream::try_unfold(writer, |mut writer| async move {
            Ok(writer.next_chunk().await?.map(|chunk| (chunk, writer)))
        });
        LongReply { length: self.length, pieces: chunks.boxed() }
    }

    /// Returns the size of the largest record, in bytes.
    fn largest_record(&self) -> usize {
        let sizes = self.parts.iter().map(|part| match part {
            Part::Records(_, read) => read.size.largest_record,
            Part::Encoded(_) => 0,
        });
        sizes.max().unwrap_or(0)
    }
}

fn sort_entries(read: &Measured) -> usize {
    usize::try_from(read.size.records).unwrap_or(usize::MAX)
}

/// Encodes the parts of a message into chunks, and checks that they add up to the announced length.
struct Writer {
    call: Call,
    limits: SortLimits,
    /// Whether the reservation allows large records to be sent from their own buffers.
    may_share: bool,
    /// A large record that is sent from its own buffer as the next chunk.
    shared: Option<Bytes>,
    parts: std::vec::IntoIter<Part>,
    /// The read in progress, and the number of the field that its records go into.
    read: Option<(u32, Windows)>,
    /// The records that are loaded and not yet encoded.
    field: RepeatedField,
    /// The memory reservation for `field`, if it holds the whole result of a sort by value.
    field_memory: Option<(OwnedSemaphorePermit, Reservation)>,
    /// Bytes of the announced length that have not been produced.
    left: usize,
}

impl Writer {
    async fn next_chunk(&mut self) -> Result<Option<Bytes>, ClientError> {
        let chunk = match self.shared.take() {
            Some(shared) => shared,
            None => self.encode_chunk().await?,
        };
        // The length has already been sent. A message of another length would corrupt the gRPC stream, so
        // fail the call instead.
        if chunk.len() > self.left || (chunk.is_empty() && self.left > 0) {
            return Err(windows::differs_from_measurement());
        }
        self.left -= chunk.len();
        Ok((!chunk.is_empty()).then_some(chunk))
    }

    /// Encodes up to the end of a chunk, or up to a record that is shared. The result is empty only at the
    /// end of the message.
    async fn encode_chunk(&mut self) -> Result<Bytes, ClientError> {
        let mut chunk = BytesMut::with_capacity(self.left.min(CHUNK_BYTES + FIELD_PREFIX_BYTES_MAX));
        while chunk.len() < CHUNK_BYTES && (!self.field.is_empty() || self.advance().await?) {
            match self.field.fill(&mut chunk, self.may_share) {
                Some(shared) if chunk.is_empty() => return Ok(shared),
                Some(shared) => {
                    self.shared = Some(shared);
                    break;
                }
                None => {}
            }
        }
        Ok(chunk.freeze())
    }

    /// Loads the next window or part into `field`. Returns false at the end of the message.
    async fn advance(&mut self) -> Result<bool, ClientError> {
        if let Some((number, windows)) = &mut self.read {
            let records = windows.next(&self.call, CHUNK_BYTES).await?;
            if !records.is_empty() {
                self.field = RepeatedField::new(*number, records);
                return Ok(true);
            }
            self.read = None;
        }
        self.field_memory = None;
        match self.parts.next() {
            Some(Part::Records(number, Measured { loaded: Some(loaded), .. })) => {
                self.field = RepeatedField::new(number, loaded.records);
                self.field_memory = Some(loaded.memory);
            }
            Some(Part::Encoded(bytes)) => self.field = RepeatedField::encoded(bytes),
            Some(Part::Records(number, read)) => {
                self.read = Some((number, Windows::new(&read.query, read.size, self.limits)));
            }
            None => return Ok(false),
        }
        Ok(true)
    }
}
