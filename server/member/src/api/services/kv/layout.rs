//! The wire layout of a streamed response: encoded bytes, and the places between them where records go.
//!
//! Protobuf puts the length before each message, at every level of nesting. The lengths come from measuring
//! the ranges, so the layout is complete before any record is loaded.

use std::iter::Peekable;

use bytes::Bytes;
use kelson_proto::etcdserverpb as pb;
use kelson_storage::mvcc::range::RangeSize;
use kelson_storage::store::RangeQuery;
use prost::Message;
use prost::encoding::{WireType, encode_key, encode_varint, key_len};

use super::windows::Loaded;

/// Field numbers, from `proto/etcd/rpc.proto`.
const RANGE_KVS: u32 = 2;
const PUT_PREV_KV: u32 = 2;
const DELETE_PREV_KVS: u32 = 3;
const TXN_RESPONSES: u32 = 3;
const OP_RANGE: u32 = 1;
const OP_PUT: u32 = 2;
const OP_DELETE_RANGE: u32 = 3;
const OP_TXN: u32 = 4;

/// A deferred read and the size of its result.
pub(super) struct Measured {
    /// The number of its operation; see [`kelson_storage::store::DeferredResponse::reads`].
    pub operation: usize,
    pub query: RangeQuery,
    pub size: RangeSize,
    /// The result, if it is in memory already.
    pub loaded: Option<Loaded>,
}

/// A consecutive part of an encoded message.
pub(super) enum Part {
    /// Bytes that are ready.
    Encoded(Bytes),
    /// The records of a read, as elements of the field with this number.
    Records(u32, Measured),
}

impl Part {
    fn of(message: &impl Message) -> Self {
        Self::Encoded(message.encode_to_vec().into())
    }

    /// Its length on the wire, in bytes.
    pub(crate) fn length(&self) -> usize {
        match self {
            Self::Encoded(bytes) => bytes.len(),
            Self::Records(field, Measured { size, .. }) => {
                let bytes = size.delimited_bytes + size.records * key_len(*field) as u64;
                usize::try_from(bytes).unwrap_or(usize::MAX)
            }
        }
    }
}

/// The deferred reads of a response, handed out operation by operation.
pub(super) struct Reads {
    measured: Peekable<std::vec::IntoIter<Measured>>,
    operation: usize,
}

impl Reads {
    /// `measured` must be in operation order.
    pub(crate) fn new(measured: Vec<Measured>) -> Self {
        Self { measured: measured.into_iter().peekable(), operation: 0 }
    }

    /// Returns the read of the next operation, if it has a deferred one.
    fn take(&mut self) -> Option<Measured> {
        let read = self.measured.next_if(|read| read.operation == self.operation);
        self.operation += 1;
        read
    }
}

/// A response message without the records of its deferred reads, which are read while it is sent.
pub(super) trait Outline: Message + Sized + 'static {
    /// Returns the parts of the complete message.
    fn lay_out(self, reads: &mut Reads) -> Vec<Part>;
}

impl Outline for pb::RangeResponse {
    fn lay_out(self, reads: &mut Reads) -> Vec<Part> {
        let Some(read) = reads.take() else {
            return vec![Part::of(&self)];
        };
        let tail = Self { more: read.size.more, count: read.size.count.cast_signed(), ..Self::default() };
        vec![Part::of(&self), Part::Records(RANGE_KVS, read), Part::of(&tail)]
    }
}

impl Outline for pb::PutResponse {
    fn lay_out(self, reads: &mut Reads) -> Vec<Part> {
        let previous = reads.take().map(|read| Part::Records(PUT_PREV_KV, read));
        std::iter::once(Part::of(&self)).chain(previous).collect()
    }
}

impl Outline for pb::DeleteRangeResponse {
    fn lay_out(self, reads: &mut Reads) -> Vec<Part> {
        let previous = reads.take().map(|read| Part::Records(DELETE_PREV_KVS, read));
        std::iter::once(Part::of(&self)).chain(previous).collect()
    }
}

impl Outline for pb::TxnResponse {
    /// Recursive; the depth is that of the request, which the protobuf decoder bounds.
    fn lay_out(mut self, reads: &mut Reads) -> Vec<Part> {
        use pb::response_op::Response;
        let responses = std::mem::take(&mut self.responses);
        let mut parts = vec![Part::of(&self)];
        for response in responses.into_iter().filter_map(|op| op.response) {
            let (field, inner) = match response {
                Response::ResponseRange(range) => (OP_RANGE, range.lay_out(reads)),
                Response::ResponsePut(put) => (OP_PUT, put.lay_out(reads)),
                Response::ResponseDeleteRange(delete) => (OP_DELETE_RANGE, delete.lay_out(reads)),
                Response::ResponseTxn(txn) => (OP_TXN, txn.lay_out(reads)),
            };
            let inner_length = length_of(&inner);
            let inner_prefix = field_prefix(field, inner_length);
            let mut prefix = field_prefix(TXN_RESPONSES, inner_length.saturating_add(inner_prefix.len()));
            prefix.extend(inner_prefix);
            parts.push(Part::Encoded(prefix.into()));
            parts.extend(inner);
        }
        parts
    }
}

/// Returns the length of `parts` on the wire, in bytes.
pub(super) fn length_of(parts: &[Part]) -> usize {
    parts.iter().map(Part::length).fold(0, usize::saturating_add)
}

fn field_prefix(field: u32, length: usize) -> Vec<u8> {
    let mut prefix = Vec::new();
    encode_key(field, WireType::LengthDelimited, &mut prefix);
    encode_varint(length as u64, &mut prefix);
    prefix
}
