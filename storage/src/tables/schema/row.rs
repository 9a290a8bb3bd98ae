//! The `rev` table: one row per put or delete. It is append-only, except for compaction.
//!
//! ```text
//! Key:   main u64 | sub u32; big-endian, so that rows sort by revision
//! Value: crc32 u32 | flags u8 | [previous main u64 | previous sub u32] | [dictionary u8 | plain bytes u32] |
//!        [key slot u8] | [overflow bytes u32] | payload
//! Flags: 1 tombstone, 2 has a previous revision, 8 compressed, 16 encrypted, 4 continues in overflow pages
//!        (all but the first add their bracketed field)
//! ```
//!
//! The payload is the encoded `mvccpb.KeyValue`, compressed and then encrypted as the flags specify.
//!
//! The CRC covers the key and the rest of the value, including the overflow, so it also detects a row stored
//! under the wrong revision. Data that does not fit in one page goes to overflow pages (`overflow`), because
//! redb would round its allocation up to a power of two of pages.

use std::borrow::Cow;
use std::slice::Chunks;

use bytes::Bytes;
use crc32fast::Hasher;

use super::fields::{Fields, PutFields};
use super::overflow::PIECE_BYTES;
use crate::encoding::TAG_BYTES;
use crate::revision::Revision;
use crate::tables::engine::format::{LEAF_HEAD_BYTES, PAGE_BYTES, VALUE_END_BYTES};

const TOMBSTONE: u8 = 1;
const HAS_PREVIOUS: u8 = 2;
const HAS_PIECES: u8 = 4;
const COMPRESSED: u8 = 8;
const ENCRYPTED: u8 = 16;
const CRC_BYTES: usize = 4;
/// The most that is in front of a plain payload.
const HEAD_BYTES_MAX: usize = CRC_BYTES + 1 + Revision::ENCODED_BYTES + 4;
/// As much of a plain payload fits a page with all that is in front of it.
const IN_PAGE_MAX: usize =
    PAGE_BYTES - LEAF_HEAD_BYTES - VALUE_END_BYTES - Revision::ENCODED_BYTES - HEAD_BYTES_MAX;

/// One change of one key.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Row {
    /// Whether the change deleted the key.
    pub tombstone: bool,
    /// The revision of the same key before this one, unless it was the key's first or compaction had
    /// forgotten it.
    pub previous: Option<Revision>,
    /// The encoded `mvccpb.KeyValue`; of a tombstone, the key and the revision of the deletion.
    pub kv: Bytes,
}

/// What is known of a row without decompressing its record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RowSize {
    /// Whether the change deleted the key.
    pub tombstone: bool,
    /// Bytes of the encoded `mvccpb.KeyValue`.
    pub kv_bytes: usize,
}

impl RowSize {
    pub(crate) fn of(row: &Row) -> Self {
        Self { tombstone: row.tombstone, kv_bytes: row.kv.len() }
    }
}

/// The fields of a row other than its payload.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::tables) struct Head {
    pub tombstone: bool,
    pub previous: Option<Revision>,
    pub compressed: Option<Compressed>,
    /// The slot of the key that the payload is encrypted with.
    pub key_slot: Option<u8>,
}

/// What decompression needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::tables) struct Compressed {
    /// The number of the dictionary; 0 for none.
    pub dictionary: u8,
    pub plain_bytes: u32,
}

impl Head {
    /// Returns the head of `row` with a plain payload.
    pub(in crate::tables) fn of(row: &Row) -> Self {
        Self { tombstone: row.tombstone, previous: row.previous, compressed: None, key_slot: None }
    }

    /// Returns the row with this head and the plain payload `kv`.
    pub(in crate::tables) fn with_kv(self, kv: Bytes) -> Row {
        Row { tombstone: self.tombstone, previous: self.previous, kv }
    }

    /// Returns the encoded fields, which the tag of an encrypted payload covers.
    pub(in crate::tables) fn context(&self) -> Vec<u8> {
        let mut fields = Vec::with_capacity(HEAD_BYTES_MAX);
        self.encode(false, &mut fields);
        fields
    }

    /// Returns the plain length of a payload of `stored_bytes`.
    pub(in crate::tables) fn plain_bytes(&self, stored_bytes: usize) -> usize {
        match (self.compressed, self.key_slot) {
            (Some(compressed), _) => compressed.plain_bytes as usize,
            (None, Some(_)) => stored_bytes.saturating_sub(TAG_BYTES),
            (None, None) => stored_bytes,
        }
    }

    /// Returns the bytes of the fields that a plain row lacks.
    fn extra_bytes(&self) -> usize {
        self.compressed.map_or(0, |_| 5) + self.key_slot.map_or(0, |_| 1)
    }

    fn encode(&self, has_pieces: bool, value: &mut Vec<u8>) {
        let mut flags = 0;
        for (flag, is_set) in [
            (TOMBSTONE, self.tombstone),
            (HAS_PREVIOUS, self.previous.is_some()),
            (HAS_PIECES, has_pieces),
            (COMPRESSED, self.compressed.is_some()),
            (ENCRYPTED, self.key_slot.is_some()),
        ] {
            flags |= if is_set { flag } else { 0 };
        }
        value.push(flags);
        if let Some(previous) = self.previous {
            value.put_u64(previous.main);
            value.put_u32(previous.sub);
        }
        if let Some(compressed) = self.compressed {
            value.push(compressed.dictionary);
            value.put_u32(compressed.plain_bytes);
        }
        value.extend(self.key_slot);
    }
}

/// A row whose checksum has been verified, and whose payload is still as stored.
#[derive(Debug, PartialEq, Eq)]
pub(in crate::tables) struct Stored<'a> {
    pub head: Head,
    pub payload: Cow<'a, [u8]>,
}

/// What the table has of a row.
pub(in crate::tables) enum Entry<'a> {
    Whole(Stored<'a>),
    InPieces(Unfinished),
}

/// A row whose pieces are still to come, in any order.
pub(in crate::tables) struct Unfinished {
    head: Head,
    /// The payload up to the end of the furthest piece so far, with capacity for all of it.
    payload: Vec<u8>,
    in_entry: usize,
    in_pieces: usize,
    missing: usize,
    expected_crc: u32,
    /// Of everything in front of the pieces.
    crc: Hasher,
}

impl Unfinished {
    /// How many pieces the row has, numbered from 0.
    pub(in crate::tables) fn pieces(&self) -> u32 {
        let pieces = self.in_pieces.div_ceil(PIECE_BYTES);
        u32::try_from(pieces).expect("their bytes are a u32")
    }

    /// Takes a piece. None if it is not one of this row.
    pub(in crate::tables) fn put(&mut self, number: u32, piece: &[u8]) -> Option<()> {
        let offset = number as usize * PIECE_BYTES;
        if piece.is_empty() || piece.len() != self.in_pieces.checked_sub(offset)?.min(PIECE_BYTES) {
            return None;
        }
        let start = self.in_entry + offset;
        match self.payload.get_mut(start..start + piece.len()) {
            Some(place) => place.copy_from_slice(piece),
            None => {
                self.payload.resize(start, 0);
                self.payload.extend_from_slice(piece);
            }
        }
        self.missing = self.missing.checked_sub(piece.len())?;
        Some(())
    }

    /// Whether all pieces have come.
    pub(in crate::tables) fn is_whole(&self) -> bool {
        self.missing == 0
    }

    /// None if it is not the row that was written.
    pub(in crate::tables) fn finish(mut self) -> Option<Stored<'static>> {
        self.crc.update(&self.payload[self.in_entry..]);
        let is_sound = self.is_whole() && self.crc.finalize() == self.expected_crc;
        is_sound.then_some(Stored { head: self.head, payload: Cow::Owned(self.payload) })
    }
}

/// Writes the plain value of `row` under `revision`, without pieces, into `value`, which is cleared first.
pub(crate) fn encode(revision: Revision, row: &Row, value: &mut Vec<u8>) {
    encode_front(revision, Head::of(row), &row.kv, row.kv.len(), value);
}

/// As [`encode`], for a row in any encoding.
pub(in crate::tables) fn encode_whole(revision: Revision, stored: &Stored<'_>, value: &mut Vec<u8>) {
    encode_front(revision, stored.head, &stored.payload, stored.payload.len(), value);
}

/// Writes the part of a row that is in the table into `value`, and returns its pieces.
pub(in crate::tables) fn encode_entry<'r>(
    revision: Revision,
    head: Head,
    payload: &'r [u8],
    value: &mut Vec<u8>,
) -> Chunks<'r, u8> {
    let in_entry = bytes_in_entry(payload.len(), head.extra_bytes());
    encode_front(revision, head, payload, in_entry, value);
    payload[in_entry..].chunks(PIECE_BYTES)
}

/// Returns how much of a payload stays in the table, so that the rest takes the fewest pieces.
fn bytes_in_entry(payload_bytes: usize, extra_bytes: usize) -> usize {
    let too_many = payload_bytes.saturating_sub(IN_PAGE_MAX - extra_bytes);
    payload_bytes.saturating_sub(too_many.next_multiple_of(PIECE_BYTES))
}

/// Writes the value up to and with the first `in_entry` bytes of the payload.
fn encode_front(revision: Revision, head: Head, payload: &[u8], in_entry: usize, value: &mut Vec<u8>) {
    let (front, pieces) = payload.split_at(in_entry);
    value.clear();
    value.extend_from_slice(&[0; CRC_BYTES]);
    head.encode(!pieces.is_empty(), value);
    if !pieces.is_empty() {
        value.put_u32(u32::try_from(pieces.len()).expect("a request is far below 4 GiB"));
    }
    value.extend_from_slice(front);
    let mut crc = crc(&revision.to_bytes(), &value[CRC_BYTES..]);
    crc.update(pieces);
    value[..CRC_BYTES].copy_from_slice(&crc.finalize().to_be_bytes());
}

/// Reads what [`encode_entry`] wrote; `None` if it is not that.
pub(in crate::tables) fn decode_entry<'a>(
    key: &[u8; Revision::ENCODED_BYTES],
    value: &'a [u8],
) -> Option<Entry<'a>> {
    let front = Front::of(value)?;
    let crc = crc(key, front.covered);
    if front.in_pieces == 0 {
        let stored = Stored { head: front.head, payload: Cow::Borrowed(front.payload) };
        return (crc.finalize() == front.crc).then_some(Entry::Whole(stored));
    }
    let missing = front.in_pieces as usize;
    // Capacity that nobody has written takes no memory: a length that is wrong costs none. It is not zeroed,
    // because jemalloc zeroes a large allocation by returning its pages to the kernel, and each then costs a
    // page fault.
    let mut payload = Vec::with_capacity(front.payload.len() + missing);
    payload.extend_from_slice(front.payload);
    Some(Entry::InPieces(Unfinished {
        head: front.head,
        payload,
        in_entry: front.payload.len(),
        in_pieces: missing,
        missing,
        expected_crc: front.crc,
        crc,
    }))
}

/// How many bytes of the row with this value are in pieces.
pub(in crate::tables) fn bytes_in_pieces(value: &[u8]) -> usize {
    let bytes = Front::of(value).map_or(0, |front| front.in_pieces);
    bytes as usize
}

/// Returns the size of the row with this value, without verifying the row's checksum.
pub(in crate::tables) fn size_of_row(value: &[u8]) -> Option<RowSize> {
    let front = Front::of(value)?;
    let stored_bytes = front.payload.len() + front.in_pieces as usize;
    Some(RowSize { tombstone: front.head.tombstone, kv_bytes: front.head.plain_bytes(stored_bytes) })
}

/// Returns the head of the row with this value, without verifying it.
pub(in crate::tables) fn head_of(value: &[u8]) -> Option<Head> {
    Front::of(value).map(|front| front.head)
}

/// Returns the bytes of the value and of the pieces that the row with `value` would have in another encoding.
/// With `compresses`, it stays compressed if it is.
pub(in crate::tables) fn layout(value: &[u8], compresses: bool, encrypts: bool) -> (usize, usize) {
    let Some(front) = Front::of(value) else {
        return (value.len(), 0);
    };
    let head = Head {
        compressed: if compresses { front.head.compressed } else { None },
        key_slot: encrypts.then_some(0),
        ..front.head
    };
    if head.extra_bytes() == front.head.extra_bytes() {
        return (value.len(), front.in_pieces as usize);
    }
    let tag = |head: Head| head.key_slot.map_or(0, |_| TAG_BYTES);
    let stored = front.payload.len() + front.in_pieces as usize;
    let payload = tag(head)
        + match head.compressed {
            Some(_) => stored.saturating_sub(tag(front.head)),
            None => front.head.plain_bytes(stored),
        };
    let in_entry = bytes_in_entry(payload, head.extra_bytes());
    let previous = head.previous.map_or(0, |_| Revision::ENCODED_BYTES);
    let overflow = if in_entry < payload { 4 } else { 0 };
    let fields = CRC_BYTES + 1 + previous + head.extra_bytes() + overflow;
    (fields + in_entry, payload - in_entry)
}

/// The fields of a value.
struct Front<'a> {
    crc: u32,
    covered: &'a [u8],
    head: Head,
    in_pieces: u32,
    payload: &'a [u8],
}

impl<'a> Front<'a> {
    fn of(value: &'a [u8]) -> Option<Self> {
        let mut fields = Fields(value);
        let crc = fields.u32()?;
        let covered = fields.0;
        let flags = fields.byte()?;
        if flags & !(TOMBSTONE | HAS_PREVIOUS | HAS_PIECES | COMPRESSED | ENCRYPTED) != 0 {
            return None;
        }
        let head = Head {
            tombstone: flags & TOMBSTONE != 0,
            previous: match flags & HAS_PREVIOUS {
                0 => None,
                _ => Some(Revision::new(fields.u64()?, fields.u32()?)),
            },
            compressed: match flags & COMPRESSED {
                0 => None,
                _ => Some(Compressed { dictionary: fields.byte()?, plain_bytes: fields.u32()? }),
            },
            key_slot: match flags & ENCRYPTED {
                0 => None,
                _ => Some(fields.byte()?),
            },
        };
        let in_pieces = match flags & HAS_PIECES {
            0 => 0,
            _ => Some(fields.u32()?).filter(|bytes| *bytes > 0)?,
        };
        Some(Self { crc, covered, head, in_pieces, payload: fields.0 })
    }
}

fn crc(key: &[u8], rest: &[u8]) -> Hasher {
    let mut hasher = Hasher::new();
    hasher.update(key);
    hasher.update(rest);
    hasher
}

#[cfg(test)]
mod tests {
    use super::*;

    impl Stored<'_> {
        fn into_plain(self) -> Option<Row> {
            (self.head.extra_bytes() == 0).then(|| self.head.with_kv(self.payload.into_owned().into()))
        }
    }

    fn decode(key: &[u8; Revision::ENCODED_BYTES], value: &[u8]) -> Option<Row> {
        match decode_entry(key, value)? {
            Entry::Whole(stored) => stored.into_plain(),
            Entry::InPieces(_) => None,
        }
    }

    #[test]
    fn rows_come_back_as_written_and_only_under_their_revision() {
        let revision = Revision::new(7, 3);
        for tombstone in [false, true] {
            for previous in [None, Some(Revision::new(5, 1))] {
                for kv in [Bytes::new(), Bytes::from_static(b"\x0a\x01k")] {
                    let row = Row { tombstone, previous, kv };
                    let mut value = vec![9; 3];
                    encode(revision, &row, &mut value);
                    assert_eq!(decode(&revision.to_bytes(), &value), Some(row));
                    assert_eq!(decode(&Revision::new(7, 2).to_bytes(), &value), None);
                }
            }
        }
    }

    fn unfinished(key: &[u8; Revision::ENCODED_BYTES], value: &[u8]) -> Unfinished {
        match decode_entry(key, value) {
            Some(Entry::InPieces(row)) => row,
            Some(Entry::Whole(_)) => panic!("it has no pieces"),
            None => panic!("it is no row"),
        }
    }

    #[test]
    fn what_does_not_fit_a_page_comes_back_from_pieces_that_come_in_any_order() {
        let key = Revision::new(7, 3).to_bytes();
        for length in [4_056, 4_072, 4_073, 8_127, 8_128, 16_500, 1 << 20] {
            let row = Row {
                tombstone: false,
                previous: Some(Revision::new(5, 1)),
                kv: (0..length).map(|at| (at % 251) as u8).collect(),
            };
            let mut value = Vec::new();
            let pieces: Vec<_> =
                encode_entry(Revision::new(7, 3), Head::of(&row), &row.kv, &mut value).collect();
            let page = LEAF_HEAD_BYTES + VALUE_END_BYTES + key.len() + value.len();
            assert!(page <= PAGE_BYTES, "{length}: {page}");
            assert_eq!(pieces.len(), (length - IN_PAGE_MAX).div_ceil(PIECE_BYTES));
            assert_eq!(bytes_in_pieces(&value), pieces.iter().map(|piece| piece.len()).sum());
            assert_eq!(decode(&key, &value), None, "an image has whole rows");
            let mut read = unfinished(&key, &value);
            assert_eq!(read.pieces() as usize, pieces.len());
            for (number, piece) in (0u32..).zip(&pieces).collect::<Vec<_>>().into_iter().rev() {
                assert!(!read.is_whole());
                read.put(number, piece).unwrap();
            }
            assert!(read.is_whole());
            assert_eq!(read.finish().and_then(Stored::into_plain), Some(row));
        }
        let row = Row { kv: Bytes::from(vec![1; IN_PAGE_MAX]), ..Row::default() };
        let mut value = Vec::new();
        assert_eq!(encode_entry(Revision::new(7, 3), Head::of(&row), &row.kv, &mut value).len(), 0);
        assert_eq!(decode(&key, &value), Some(row));
    }

    #[test]
    fn pieces_that_are_missing_or_not_as_written_are_refused() {
        let key = Revision::new(7, 3).to_bytes();
        let row = Row { kv: (0..13_000).map(|at| (at % 251) as u8).collect(), ..Row::default() };
        let mut value = Vec::new();
        let pieces: Vec<_> = encode_entry(Revision::new(7, 3), Head::of(&row), &row.kv, &mut value).collect();
        let [one, two, three] = pieces[..] else {
            panic!("{} pieces", pieces.len());
        };
        let put = |pieces: &[&[u8]]| {
            let mut read = unfinished(&key, &value);
            for (number, piece) in (0..).zip(pieces) {
                let _ = read.put(number, piece);
            }
            read.finish().and_then(Stored::into_plain)
        };
        assert_eq!(put(&[one, two, three]).as_ref(), Some(&row));
        assert_eq!(put(&[one, two]), None);
        assert_eq!(put(&[one, two, &three[1..]]), None);
        assert_eq!(put(&[one, three, two]), None);
        let mut flipped = two.to_vec();
        flipped[4_000] ^= 1;
        assert_eq!(put(&[one, &flipped, three]), None);
        let mut other = unfinished(&Revision::new(7, 2).to_bytes(), &value);
        for (number, piece) in (0..).zip([one, two, three]) {
            other.put(number, piece).unwrap();
        }
        assert_eq!(other.finish(), None, "it is another revision's");
    }

    #[test]
    fn a_flipped_or_cut_row_is_refused() {
        let revision = Revision::new(2, 0);
        let row =
            Row { tombstone: false, previous: Some(Revision::new(1, 0)), kv: Bytes::from_static(b"value") };
        let mut value = Vec::new();
        encode(revision, &row, &mut value);
        for bit in 0..value.len() * 8 {
            let mut flipped = value.clone();
            flipped[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(decode(&revision.to_bytes(), &flipped), None, "bit {bit}");
        }
        for length in 0..value.len() {
            assert_eq!(decode(&revision.to_bytes(), &value[..length]), None);
        }
    }
}
