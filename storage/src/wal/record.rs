//! The encoding and validation of log records.
//!
//! A record is a 20-byte header and a payload. The header's checksum covers the record's offset, the
//! segment's generation, the previous record's checksum and, through `payload_crc`, the payload. A record is
//! therefore valid at only one position.

use bytes::Bytes;
use crc32fast::Hasher;

use super::WalEntry;
use super::sector::{Age, Generation, SectorWriter, Sectors, next_sector, sector_of, sector_start};
use crate::revision::LogPosition;

/// Bytes of a record before its payload.
pub(super) const HEADER_BYTES: usize = 20;
/// Bytes of the term and index, which precede the caller's data in an entry's payload.
pub(super) const ENTRY_HEAD_BYTES: usize = 16;
/// Bytes of the record that opens a group.
pub(super) const GROUP_BYTES: u64 = (HEADER_BYTES + 8) as u64;

/// The type of a record. It is never 0, because a zero byte at the start of a record marks the rest of the
/// sector as padding.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Group = 1,
    Entry = 2,
    Vote = 3,
    Committed = 4,
    Truncate = 5,
    Purge = 6,
    Incarnation = 7,
    State = 8,
}

impl Kind {
    fn from_byte(byte: u8) -> Option<Self> {
        const ALL: [Kind; 8] = [
            Kind::Group,
            Kind::Entry,
            Kind::Vote,
            Kind::Committed,
            Kind::Truncate,
            Kind::Purge,
            Kind::Incarnation,
            Kind::State,
        ];
        ALL.into_iter().find(|kind| *kind as u8 == byte)
    }
}

/// One change to the log.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum Operation {
    Entry(WalEntry),
    Vote(Bytes),
    Committed(LogPosition),
    /// Removes the entries after this position; `None` removes all.
    Truncate(Option<LogPosition>),
    /// Removes the entries up to this position.
    Purge(LogPosition),
    Incarnation(u64),
}

impl Operation {
    /// Returns the kind and the payload, which is the concatenation of the two parts.
    pub(super) fn encode(&self) -> (Kind, Head, &[u8]) {
        match self {
            Self::Entry(entry) => (Kind::Entry, Head::position(entry.position), &entry.payload),
            Self::Vote(vote) => (Kind::Vote, Head::empty(), vote),
            Self::Committed(position) => (Kind::Committed, Head::position(*position), &[]),
            Self::Truncate(None) => (Kind::Truncate, Head::empty(), &[]),
            Self::Truncate(Some(kept)) => (Kind::Truncate, Head::position(*kept), &[]),
            Self::Purge(position) => (Kind::Purge, Head::position(*position), &[]),
            Self::Incarnation(number) => (Kind::Incarnation, Head::number(*number), &[]),
        }
    }

    /// Returns the size of this operation's record in bytes, header included.
    pub(super) fn record_bytes(&self) -> usize {
        HEADER_BYTES
            + match self {
                Self::Entry(entry) => ENTRY_HEAD_BYTES + entry.payload.len(),
                Self::Vote(vote) => vote.len(),
                Self::Truncate(None) => 0,
                Self::Committed(_) | Self::Truncate(Some(_)) | Self::Purge(_) => 16,
                Self::Incarnation(_) => 8,
            }
    }
}

/// The log's state other than its entries. Each segment starts with a copy, so that older segments can be
/// recycled.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct State {
    pub(super) vote: Option<Bytes>,
    pub(super) committed: Option<LogPosition>,
    pub(super) purged: Option<LogPosition>,
    pub(super) incarnation: u64,
}

impl State {
    pub(super) fn apply(&mut self, operation: &Operation) {
        match operation {
            Operation::Entry(_) | Operation::Truncate(_) => {}
            Operation::Vote(vote) => self.vote = Some(vote.clone()),
            Operation::Committed(position) => self.committed = Some(*position),
            Operation::Purge(position) => self.purged = Some(*position),
            Operation::Incarnation(number) => self.incarnation = self.incarnation.max(*number),
        }
    }

    /// Encodes, in order: flags (1 vote, 2 committed, 4 purged), incarnation, committed, purged, vote.
    pub(super) fn encode(&self) -> Vec<u8> {
        let flags = u8::from(self.vote.is_some())
            | u8::from(self.committed.is_some()) << 1
            | u8::from(self.purged.is_some()) << 2;
        let mut bytes = vec![flags];
        bytes.extend_from_slice(&self.incarnation.to_le_bytes());
        bytes.extend_from_slice(&encode_position(self.committed.unwrap_or_default()));
        bytes.extend_from_slice(&encode_position(self.purged.unwrap_or_default()));
        bytes.extend_from_slice(self.vote.as_deref().unwrap_or_default());
        bytes
    }

    fn decode(payload: &[u8]) -> Option<Self> {
        let (flags, rest) = payload.split_first()?;
        let (incarnation, rest) = rest.split_first_chunk::<8>()?;
        let (committed, rest) = rest.split_first_chunk::<16>()?;
        let (purged, vote) = rest.split_first_chunk::<16>()?;
        let on = |bit: u8| flags & bit != 0;
        Some(Self {
            vote: on(1).then(|| Bytes::copy_from_slice(vote)),
            committed: on(2).then(|| decode_position(committed)),
            purged: on(4).then(|| decode_position(purged)),
            incarnation: u64::from_le_bytes(*incarnation),
        })
    }
}

/// The decoded payload of a record. An entry's data is not copied; only its position is kept.
#[derive(Debug)]
pub(super) enum Content {
    /// Starts the records of one write. All sectors below `synced_sector` were durable before that write.
    Group {
        synced_sector: u64,
    },
    Entry(LogPosition),
    Operation(Operation),
    State(State),
}

impl Content {
    fn decode(kind: Kind, payload: &[u8]) -> Option<Self> {
        let position = || payload.try_into().ok().map(decode_position);
        let number = || payload.try_into().ok().map(u64::from_le_bytes);
        Some(match kind {
            Kind::Group => Self::Group { synced_sector: number()? },
            Kind::Entry => Self::Entry(decode_position(payload.first_chunk()?)),
            Kind::Vote => Self::Operation(Operation::Vote(Bytes::copy_from_slice(payload))),
            Kind::Committed => Self::Operation(Operation::Committed(position()?)),
            Kind::Truncate if payload.is_empty() => Self::Operation(Operation::Truncate(None)),
            Kind::Truncate => Self::Operation(Operation::Truncate(Some(position()?))),
            Kind::Purge => Self::Operation(Operation::Purge(position()?)),
            Kind::Incarnation => Self::Operation(Operation::Incarnation(number()?)),
            Kind::State => Self::State(State::decode(payload)?),
        })
    }
}

/// The fixed-size prefix of a payload: empty, a number or a log position.
#[derive(Clone, Copy)]
pub(super) struct Head {
    bytes: [u8; ENTRY_HEAD_BYTES],
    length: usize,
}

impl Head {
    fn empty() -> Self {
        Self { bytes: [0; ENTRY_HEAD_BYTES], length: 0 }
    }

    pub(super) fn number(number: u64) -> Self {
        let mut head = Self::empty();
        head.bytes[..8].copy_from_slice(&number.to_le_bytes());
        head.length = 8;
        head
    }

    fn position(position: LogPosition) -> Self {
        Self { bytes: encode_position(position), length: ENTRY_HEAD_BYTES }
    }

    pub(super) fn as_slice(&self) -> &[u8] {
        &self.bytes[..self.length]
    }
}

fn encode_position(position: LogPosition) -> [u8; ENTRY_HEAD_BYTES] {
    let mut bytes = [0; ENTRY_HEAD_BYTES];
    bytes[..8].copy_from_slice(&position.term.to_le_bytes());
    bytes[8..].copy_from_slice(&position.index.to_le_bytes());
    bytes
}

fn decode_position(bytes: &[u8; 16]) -> LogPosition {
    let (term, index) = bytes.split_at(8);
    LogPosition {
        term: u64::from_le_bytes(term.try_into().expect("split at 8")),
        index: u64::from_le_bytes(index.try_into().expect("16 - 8 = 8")),
    }
}

/// The generation and header checksum of a segment, which make its records invalid in any other segment or
/// generation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Identity {
    pub(super) generation: Generation,
    pub(super) header_crc: u32,
}

/// Appends one record and returns its checksum, which the next one carries as `previous`.
pub(super) fn push(
    writer: &mut SectorWriter,
    identity: Identity,
    previous: u32,
    (kind, head, tail): (Kind, &[u8], &[u8]),
) -> u32 {
    let bytes = u32::try_from(head.len() + tail.len()).expect("callers bound a record to 4 GiB");
    let mut payload_crc = Hasher::new();
    payload_crc.update(head);
    payload_crc.update(tail);
    let mut header = [0; HEADER_BYTES];
    header[0] = kind as u8;
    header[4..8].copy_from_slice(&bytes.to_le_bytes());
    header[8..12].copy_from_slice(&previous.to_le_bytes());
    header[12..16].copy_from_slice(&payload_crc.finalize().to_le_bytes());
    let crc = header_crc(identity, writer.offset(), &header[..16]);
    header[16..].copy_from_slice(&crc.to_le_bytes());
    writer.push(&header);
    writer.push(head);
    writer.push(tail);
    crc
}

fn header_crc(identity: Identity, offset: u64, fields: &[u8]) -> u32 {
    let mut crc = Hasher::new_with_initial(identity.header_crc);
    crc.update(&offset.to_le_bytes());
    crc.update(fields);
    crc.finalize()
}

/// The result of reading at one offset of a segment.
#[derive(Debug)]
pub(super) enum Found {
    /// A complete, valid record with the checksum `crc`.
    Record { content: Content, payload_bytes: usize, crc: u32, end: u64 },
    /// The group ends here; the next can start at this offset.
    EndOfGroup(u64),
    /// A sector that should hold this record was not written in the file's current generation.
    Unwritten,
    /// The sectors were written but are corrupt, for the given reason.
    Corrupt(&'static str),
}

/// Returns the checksum that the record at the data offset `at` specifies for its predecessor, unverified.
pub(super) fn previous_crc(sectors: &Sectors, at: u64) -> Option<u32> {
    Some(u32::from_le_bytes(*sectors.data(at + 8, 4)?.first_chunk()?))
}

/// Reads the record at the data offset `at`. With `previous`, it must follow the record of that checksum.
pub(super) fn read(sectors: &Sectors, identity: Identity, at: u64, previous: Option<u32>) -> Found {
    let end_of_segment = sector_start(sectors.end());
    if let Some(found) = unwritten(sectors, identity, at, at + 1) {
        return found;
    }
    let Some(&[first]) = sectors.data(at, 1) else {
        return Found::Corrupt("a record starts past the end of the segment");
    };
    if first == 0 {
        let next = sector_start(next_sector(at + 1));
        let unused = usize::try_from(next - at).expect("less than a sector");
        return match sectors.data(at, unused) {
            Some(zeros) if zeros.iter().all(|byte| *byte == 0) => Found::EndOfGroup(next),
            _ => Found::Corrupt("the unused end of a sector is not zero"),
        };
    }
    let body = at + HEADER_BYTES as u64;
    if body > end_of_segment {
        return Found::Corrupt("a record starts too close to the end of the segment");
    }
    if let Some(found) = unwritten(sectors, identity, at, body) {
        return found;
    }
    let Some(header) = sectors.data(at, HEADER_BYTES) else {
        return Found::Corrupt("a record starts past the end of the segment");
    };
    let field = |from: usize| u32::from_le_bytes(header[from..from + 4].try_into().expect("4 bytes"));
    let crc = field(16);
    if header_crc(identity, at, &header[..16]) != crc {
        return Found::Corrupt("the checksum of a record's header does not match");
    }
    if previous.is_some_and(|previous| previous != field(8)) {
        return Found::Corrupt("a record does not follow the one before it");
    }
    let payload_bytes = field(4) as usize;
    let end = body + u64::from(field(4));
    if end > end_of_segment {
        return Found::Corrupt("a record is longer than its segment");
    }
    if let Some(found) = unwritten(sectors, identity, at, end) {
        return found;
    }
    let payload = sectors.data(body, payload_bytes).unwrap_or_default();
    if crc32fast::hash(payload) != field(12) {
        return Found::Corrupt("the checksum of a record's payload does not match");
    }
    match Kind::from_byte(first).and_then(|kind| Content::decode(kind, payload)) {
        Some(content) => Found::Record { content, payload_bytes, crc, end },
        None => Found::Corrupt("a record has an unknown kind or a malformed payload"),
    }
}

/// Checks the stamps of the sectors that hold the data from `from` to `to`. Returns the result of the read if
/// one of them is not of the current generation, and `None` otherwise.
fn unwritten(sectors: &Sectors, identity: Identity, from: u64, to: u64) -> Option<Found> {
    let mut lost = None;
    for sector in sector_of(from)..next_sector(to) {
        if sector >= sectors.end() {
            return Some(Found::Corrupt("a record reaches past the end of the segment"));
        }
        match sectors.age(sector, identity.generation) {
            Age::Current => {}
            Age::Older => lost = Some(Found::Unwritten),
            Age::Impossible => return Some(Found::Corrupt("the stamp of a sector is corrupt")),
        }
    }
    lost
}
