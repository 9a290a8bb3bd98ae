//! [`Records`]: the checksummed records of one segment of etcd's WAL.
//!
//! ```text
//! Frame:  header u64, little-endian | record | padding to a multiple of 8 bytes
//! Header: bits 0-55: length of the record; if bit 63 is set, bits 56-58: length of the padding
//! Record: protobuf { 1 type, 2 CRC-32C of all data so far, 3 data }
//! ```
//!
//! Segments are preallocated, so a header of 0 ends one.
//!
//! An invalid last record is a torn write only if it has a sector of zeros, its own length agrees with its
//! frame, and nothing follows it. etcd is more lenient, and can drop acknowledged entries after a corrupt
//! one.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use prost::Message;

use crate::disk::DiskFile;
use crate::error::Fault;
use crate::key_value::take_varint;
use crate::sys::crc32c;

pub(in crate::etcd) const METADATA: i64 = 1;
pub(in crate::etcd) const ENTRY: i64 = 2;
pub(in crate::etcd) const STATE: i64 = 3;
/// Starts a segment, and carries the running CRC over from the previous one.
pub(in crate::etcd) const CRC: i64 = 4;
pub(in crate::etcd) const SNAPSHOT: i64 = 5;

const HEADER_BYTES: u64 = 8;
const SECTOR_BYTES: u64 = 512;

/// Largest record, in bytes. etcd advises against requests above 10 MiB.
const RECORD_BYTES_MAX: u64 = 256 * 1024 * 1024;

/// Bytes that are read from the file at a time.
const READ_BYTES: u64 = 256 * 1024;

/// etcd's `walpb.Record`.
#[derive(Clone, PartialEq, Message)]
pub(in crate::etcd) struct Record {
    #[prost(int64, required, tag = "1")]
    pub kind: i64,
    #[prost(uint32, required, tag = "2")]
    pub crc: u32,
    #[prost(bytes = "bytes", tag = "3")]
    pub data: Bytes,
}

impl Record {
    /// Appends the record to `segment`, with its header and padding.
    pub(in crate::etcd) fn append_frame(&self, segment: &mut Vec<u8>) {
        let length = self.encoded_len();
        let padding = length.next_multiple_of(8) - length;
        let flags = if padding == 0 { 0 } else { 0x80 | padding as u64 };
        segment.extend((flags << 56 | length as u64).to_le_bytes());
        segment.extend(self.encode_to_vec());
        segment.resize(segment.len() + padding, 0);
    }
}

/// Reads the records of a segment in order.
pub(super) struct Records {
    file: Arc<dyn DiskFile>,
    path: PathBuf,
    length: u64,
    /// The offset of the current record, and of the next one.
    offset: u64,
    next: u64,
    /// The bytes of the file from `window_offset` on.
    window: Bytes,
    window_offset: u64,
    /// The running CRC; `None` before the first record of the oldest segment.
    crc: Option<u32>,
    /// Whether this is the newest segment, the only one that can end with a torn write.
    is_last: bool,
    /// Whether etcd may be writing, so that data can appear after the end.
    is_live: bool,
}

impl Records {
    /// Starts at the beginning of a segment. `crc` is [`Records::crc`] at the end of the previous one.
    pub(crate) fn new(
        file: Arc<dyn DiskFile>,
        path: &Path,
        crc: Option<u32>,
        is_last: bool,
    ) -> Result<Self, Fault> {
        Ok(Self {
            length: file.length().map_err(|error| Fault::io("read", path, error))?,
            file,
            path: path.to_owned(),
            offset: 0,
            next: 0,
            window: Bytes::new(),
            window_offset: 0,
            crc,
            is_last,
            is_live: false,
        })
    }

    /// Continues at `offset`, where an earlier reader's [`Records::next_offset`] was.
    pub(crate) fn starting_at(self, offset: u64) -> Self {
        Self { next: offset, ..self }
    }

    /// The offset of the next record.
    pub(crate) fn next_offset(&self) -> u64 {
        self.next
    }

    /// Returns the next record of a segment that is being written; `None` unless it is complete.
    pub(crate) fn next_written(&mut self) -> Result<Option<Record>, Fault> {
        self.is_live = true;
        match self.next() {
            Err(Fault::Damaged { .. }) => Ok(None),
            // etcd truncates a segment when it starts the next.
            Err(Fault::Io { source, .. }) if source.kind() == std::io::ErrorKind::UnexpectedEof => Ok(None),
            read => read,
        }
    }

    /// The running CRC after the records so far.
    pub(crate) fn crc(&self) -> Option<u32> {
        self.crc
    }

    /// Returns a fault that locates `what` at the current record.
    pub(crate) fn damaged(&self, what: impl Into<String>) -> Fault {
        Fault::damaged(&self.path, self.offset, what)
    }

    /// Returns the next record; `None` at the end of the segment or at a torn write that ends the WAL.
    ///
    /// etcd discards everything after the first invalid record that looks torn. That also discards
    /// acknowledged entries if the record is corrupt instead, so here no data may follow it.
    pub(crate) fn next(&mut self) -> Result<Option<Record>, Fault> {
        self.offset = self.next;
        let start = self.offset + HEADER_BYTES;
        let header = self.read(self.offset, HEADER_BYTES)?;
        let header = header[..].try_into().map_or(0, u64::from_le_bytes);
        if header == 0 {
            return self.end_at(start);
        }
        let length = header & ((1 << 56) - 1);
        let padding = if header >> 63 == 1 { header >> 56 & 7 } else { 0 };
        if length > RECORD_BYTES_MAX || !(length + padding).is_multiple_of(8) {
            return Err(self.damaged("a record has an invalid length"));
        }
        self.next = start + length + padding;
        let bytes = self.read(start, length)?;
        let is_complete = bytes.len() as u64 == length;
        if is_complete
            && let Ok(record) = Record::decode(bytes.clone())
            && self.advance_crc(&record)
        {
            return Ok(Some(record));
        }
        let written = &bytes[..first_zero_sector(&bytes, start)];
        if self.is_last && (written.len() as u64) < length && can_begin_record(written, length) {
            return self.end_at(self.next);
        }
        Err(self.damaged("a record fails its checksum"))
    }

    /// Adds `record` to the running CRC. Returns whether its checksum matches.
    fn advance_crc(&mut self, record: &Record) -> bool {
        let expected = match self.crc {
            None if record.kind == CRC => record.crc,
            None => return false,
            Some(crc) => crc32c::append(crc, &record.data),
        };
        if record.crc == expected {
            self.crc = Some(expected);
        }
        record.crc == expected
    }

    /// Ends the segment, after checking that only zeros follow from `offset` on.
    fn end_at(&mut self, offset: u64) -> Result<Option<Record>, Fault> {
        if self.is_live {
            return Ok(None);
        }
        for at in (offset..self.length).step_by(READ_BYTES as usize) {
            if self.read(at, READ_BYTES)?.iter().fold(0, |all, byte| all | byte) != 0 {
                return Err(self.damaged(
                    "data follows an incomplete record; if the machine lost power, start and stop etcd once to \
                     repair the WAL",
                ));
            }
        }
        Ok(None)
    }

    /// Returns `bytes` bytes from `offset` on, or fewer at the end of the file.
    fn read(&mut self, offset: u64, bytes: u64) -> Result<Bytes, Fault> {
        let (offset, end) = (offset.min(self.length), (offset + bytes).min(self.length));
        if offset < self.window_offset || end > self.window_offset + self.window.len() as u64 {
            let mut window = vec![0; bytes.max(READ_BYTES).min(self.length - offset) as usize];
            self.file
                .read_exact_at(&mut window, offset)
                .map_err(|error| Fault::io("read", &self.path, error))?;
            (self.window, self.window_offset) = (window.into(), offset);
        }
        Ok(self.window.slice((offset - self.window_offset) as usize..(end - self.window_offset) as usize))
    }
}

/// Returns the place in `bytes` of the first sector in which they are all zeros, or their length. `offset` is
/// their place in the file.
fn first_zero_sector(bytes: &[u8], offset: u64) -> usize {
    let in_first = (SECTOR_BYTES - offset % SECTOR_BYTES) as usize;
    let (first, rest) = bytes.split_at(in_first.min(bytes.len()));
    let sectors = std::iter::once(first).chain(rest.chunks(SECTOR_BYTES as usize));
    let written = sectors.take_while(|sector| sector.iter().any(|byte| *byte != 0));
    written.map(<[u8]>::len).sum()
}

/// Whether a record of `length` bytes can begin with `written`. This exposes a corrupt frame header that
/// reaches into the preallocated zeros, and would otherwise pass for a torn write.
fn can_begin_record(written: &[u8], length: u64) -> bool {
    let mut rest = written;
    let mut data_bytes = 0;
    for tag in [1 << 3, 2 << 3, 3 << 3 | 2] {
        let Some(after_tag) = rest.strip_prefix(&[tag]) else {
            return rest.is_empty();
        };
        rest = after_tag;
        let Some(value) = take_varint(&mut rest) else {
            return rest.is_empty();
        };
        data_bytes = value;
    }
    data_bytes.checked_add((written.len() - rest.len()) as u64) == Some(length)
}
