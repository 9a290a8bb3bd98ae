//! Snapshots: a complete checkpoint as a stream of frames, for backups and for a member that is too far
//! behind to catch up from the log.
//!
//! [`ImageWriter`] produces the stream, [`ImageReader`] builds a new database file from it, and [`install()`]
//! atomically puts that file in place.
//!
//! ```text
//! Frame:  number u32, from 0 | crc32 u32 | part of the stream; at most SNAPSHOT_FRAME_BYTES in total
//! Stream: magic "KELSIMG\n" | version u32 | records
//! Record: kind u8 | length u32 | body
//!   1 state  the record of the `meta` table; the first one
//!   2 lease  id i64 | TTL i64 | [remaining TTL i64]; all leases, ascending
//!   5 dictionary  number u8 | content; all dictionaries, before the rows, with the active one last
//!   3 row    main u64 | sub u32 | value as in the `rev` table, but never encrypted; all rows, ascending
//!   4 end    leases u64 | rows u64 | stream bytes before this record u64; the last one
//! ```
//!
//! Version 1 has no dictionaries, and no compressed rows. A member of 0.11.0 reads no other.
//!
//! Integers are big-endian. A frame's CRC covers its number and the whole stream so far, so a frame that is
//! corrupt, missing, repeated or from another snapshot fails immediately, and nothing is parsed before it is
//! verified. A stream that lacks its end record, or continues after it, is rejected. Neither side buffers
//! more than a few MiB and the largest row.

mod reader;
#[cfg(test)]
mod tests;
mod writer;

pub use crate::tables::{install, remove_leftovers, temporary_beside};
pub use reader::ImageReader;
pub use writer::ImageWriter;

const MAGIC: [u8; 8] = *b"KELSIMG\n";

/// The versions of the stream. The state record inside carries the version of rows and records.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Version {
    /// Every row is sent decompressed.
    PlainRows = 1,
    /// Every row is sent as compressed as it is stored.
    StoredRows = 2,
}

/// Bytes in front of the first record.
const STREAM_HEADER_BYTES: usize = MAGIC.len() + 4;
/// Bytes of a frame in front of its part of the stream.
const FRAME_HEADER_BYTES: usize = 8;
/// Bytes of a record in front of its body.
const RECORD_HEADER_BYTES: usize = 5;
/// Most bytes of a record's body; a longer one is no image of ours. Far above any `--max-request-bytes` in
/// use.
const RECORD_BYTES_MAX: usize = 256 * 1024 * 1024;

const STATE: u8 = 1;
const LEASE: u8 = 2;
const ROW: u8 = 3;
const END: u8 = 4;
const DICTIONARY: u8 = 5;

/// The running checksum after `part` as frame `number`, given the one before.
fn advance(before: u32, number: u32, part: &[u8]) -> u32 {
    let mut hasher = crc32fast::Hasher::new_with_initial(before);
    hasher.update(&number.to_be_bytes());
    hasher.update(part);
    hasher.finalize()
}
