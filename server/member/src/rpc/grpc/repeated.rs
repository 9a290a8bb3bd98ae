//! [`RepeatedField`]: a repeated `bytes` field, encoded a chunk at a time so that no copy of all of it
//! exists.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use prost::encoding::{WireType, encode_key, encode_varint};

/// Bytes at which a chunk of a long message ends. It can exceed this by one tag and length.
pub(crate) const CHUNK_BYTES: usize = 256 * 1024;

/// The most bytes that a field's tag and length take.
pub(crate) const FIELD_PREFIX_BYTES_MAX: usize = 16;

/// Size from which an element is sent from its own buffer, in bytes: one HTTP/2 frame. A copy of a smaller
/// element is cheaper than the extra frame.
pub(super) const SHARED_BYTES_MIN: usize = 16 * 1024;

/// The elements of a field that are still to be encoded.
#[derive(Default)]
pub(crate) struct RepeatedField {
    number: u32,
    elements: std::vec::IntoIter<Bytes>,
    /// The rest of the element at which the previous chunk ended.
    partial: Bytes,
}

impl RepeatedField {
    /// The field `number` with these elements.
    pub(crate) fn new(number: u32, elements: Vec<Bytes>) -> Self {
        Self { number, elements: elements.into_iter(), partial: Bytes::new() }
    }

    /// Bytes that are encoded already, and are copied as they are.
    pub(crate) fn encoded(bytes: Bytes) -> Self {
        Self { partial: bytes, ..Self::default() }
    }

    /// Whether everything has been encoded.
    pub(crate) fn is_empty(&self) -> bool {
        self.partial.is_empty() && self.elements.as_slice().is_empty()
    }

    /// Appends to `chunk` until it has [`CHUNK_BYTES`] or the field ends. With `may_share`, it also stops at
    /// an element that would fill a chunk by itself. That element's content is returned without a copy, and
    /// must be sent right after `chunk`.
    pub(crate) fn fill(&mut self, chunk: &mut BytesMut, may_share: bool) -> Option<Bytes> {
        self.fill_up_to(chunk, CHUNK_BYTES, if may_share { CHUNK_BYTES } else { usize::MAX })
    }

    /// Appends to `chunk` until it has `chunk_bytes`, the field ends, or a large element is next. That
    /// element's content is returned without a copy, and must be sent right after `chunk`.
    pub(super) fn fill_or_share(&mut self, chunk: &mut BytesMut, chunk_bytes: usize) -> Option<Bytes> {
        self.fill_up_to(chunk, chunk_bytes, SHARED_BYTES_MIN)
    }

    fn fill_up_to(
        &mut self,
        chunk: &mut BytesMut,
        chunk_bytes: usize,
        shared_bytes_min: usize,
    ) -> Option<Bytes> {
        let mut shared = None;
        while chunk.len() < chunk_bytes {
            if self.partial.is_empty() {
                let Some(element) = self.elements.next() else {
                    break;
                };
                encode_key(self.number, WireType::LengthDelimited, chunk);
                encode_varint(element.len() as u64, chunk);
                self.partial = element;
            }
            if self.partial.len() >= shared_bytes_min {
                shared = Some(std::mem::take(&mut self.partial));
                break;
            }
            let taken = self.partial.len().min(chunk_bytes.saturating_sub(chunk.len()));
            chunk.put_slice(&self.partial[..taken]);
            self.partial.advance(taken);
        }
        if self.is_empty() {
            // Frees the last element and the list's buffer.
            *self = Self::default();
        }
        shared
    }
}

#[cfg(test)]
mod tests {
    use kelson_proto::etcdserverpb as pb;
    use prost::Message;

    use super::*;

    #[test]
    fn chunks_are_bounded_and_add_up_to_the_message_whatever_the_records_are() {
        let mut lengths = vec![CHUNK_BYTES - 5, 200, 0, CHUNK_BYTES, 1 << 20, 0];
        lengths.extend([40; 10_000]);
        let kvs: Vec<Bytes> = lengths.iter().map(|bytes| vec![*bytes as u8; *bytes].into()).collect();
        let expected = pb::RangeResponse { kvs: kvs.clone(), ..Default::default() };
        for may_share in [false, true] {
            let mut field = RepeatedField::new(2, kvs.clone());
            let (mut message, mut shared_bytes) = (Vec::new(), 0);
            while !field.is_empty() {
                let mut chunk = BytesMut::new();
                let shared = field.fill(&mut chunk, may_share).unwrap_or_default();
                assert!(chunk.len() <= CHUNK_BYTES + FIELD_PREFIX_BYTES_MAX);
                assert!(chunk.len() >= CHUNK_BYTES || field.is_empty() || !shared.is_empty());
                shared_bytes += shared.len();
                message.extend_from_slice(&chunk);
                message.extend_from_slice(&shared);
            }
            assert!(message == expected.encode_to_vec());
            assert_eq!(shared_bytes, if may_share { CHUNK_BYTES + (1 << 20) } else { 0 });
        }
    }
}
