//! The index file: a copy of the index, the history links and [`LiveChanges`], written periodically next to
//! the database so that startup need not read every row.
//!
//! It is only a cache. Recovery uses it if it is consistent with the checkpoint (see [`super::recovery`]) and
//! the resulting live keys match the checkpoint's rolling hash; otherwise all rows are read. It is written
//! incrementally under a temporary name, and renamed once it is complete and durable.
//!
//! # Example
//!
//! Revisions 2 to 4 put `a`, `b` and `c`, and an index file is written at revision 4. Three more commands and
//! a checkpoint follow. On a restart, recovery reads the file and only the three newer rows, and merges them
//! by key:
//!
//! | key | entry in the file | newer row | entry in the rebuilt index |
//! |---|---|---|---|
//! | `a` | revision 2 | put at 5 | revision 5 |
//! | `b` | revision 3 | delete at 6 | tombstone at 6 |
//! | `c` | revision 4 | | revision 4 |
//! | `d` | | put at 7 | revision 7 |
//!
//! Without the file, recovery reads all six rows and builds the same index. The file has no values, so it is
//! much smaller than the database. The test `a_restart_reads_only_the_rows_after_the_index_file` in
//! `store/example_tests.rs` runs this example.
//!
//! # Format
//!
//! The file holds the state at one revision R, that of a durable checkpoint:
//!
//! ```text
//! frame    kind u8 | 0 u8 * 3 | payload bytes u32 |
//!          crc32(frame number u64 | the preceding 8 bytes | payload) u32 | payload
//! header   "KELSNIDX" | format version u32 | R u64
//! changes  recent key creations and deletions, in order; complete after the first frame's base:
//!          base main revision u64, then for each change:
//!          main revision delta * 2 + created | key length | key
//! entries  keys with their newest records, including tombstones, in key order:
//!          length of the prefix shared with the frame's previous key | suffix length | suffix |
//!          create revision | mod revision, main and sub | version | lease | record bytes * 2 + live
//! links    first main revision u64, then for each main revision from there on: its number of records,
//!          and for each record the key's previous one: 0 for none, or main revision delta + 1 and sub.
//!          After a gap the history starts again
//! end      R u64 | entries u64 | first main revision of the history u64
//! ```
//!
//! An encrypted file has version 3, and the key's id u64 at the end of its header. The payloads of its other
//! frames are encrypted, with R and the frame number as the nonce.
//!
//! The frames are in this order: one header, changes, entries, links, one end frame. Integers with a width
//! are big-endian; the others are varints (7 bits per byte, least significant first).

mod reader;
#[cfg(test)]
mod tests;
mod writer;

use std::path::{Path, PathBuf};

use crate::disk::Disk;
use crate::error::Fault;
use crate::mvcc::index::IndexRoot;
use crate::mvcc::live_changes::LiveChanges;

pub(super) use reader::{Entry, Reader, Unfit, decode_meta};
pub(super) use writer::{Writer, put_entry};

/// The content of an index file except the history, captured at one revision.
pub(super) struct Moment {
    /// The main revision.
    pub revision: u64,
    pub root: IndexRoot,
    pub live_changes: LiveChanges,
}

const MAGIC: [u8; 8] = *b"KELSNIDX";

/// The version of the file format. A file with another version is ignored.
const FORMAT_VERSION: u32 = 2;

/// The version of an encrypted file.
const ENCRYPTED_VERSION: u32 = 3;

const FRAME_HEADER_BYTES: usize = 12;

/// Approximate size of a frame, in bytes; a reader buffers one. In tests a frame holds only a few entries.
const FRAME_BYTES: usize = if cfg!(test) { 48 } else { 256 * 1024 };

const HEADER: u8 = 1;
const ENTRIES: u8 = 2;
const LINKS: u8 = 3;
const END: u8 = 4;
const CHANGES: u8 = 5;

/// Returns the path of the index file that belongs to `database`.
pub(super) fn path_beside(database: &Path) -> PathBuf {
    let mut name = database.as_os_str().to_owned();
    name.push(".index");
    PathBuf::from(name)
}

/// Removes the index file of `database`, if it exists, because a snapshot replaces that database.
pub(super) fn remove(disk: &dyn Disk, database: &Path) -> Result<(), Fault> {
    let path = path_beside(database);
    let found = disk.try_exists(&path);
    if !found.map_err(|source| Fault::io("look up", &path, source))? {
        return Ok(());
    }
    disk.remove(&path).map_err(|source| Fault::io("remove", &path, source))
}

/// Like [`remove`], and makes the removal durable.
pub(super) fn remove_durably(disk: &dyn Disk, database: &Path) -> Result<(), Fault> {
    remove(disk, database)?;
    let directory = database.parent().unwrap_or(Path::new("."));
    disk.sync_directory(directory).map_err(|source| Fault::io("sync directory", directory, source))
}

/// The nonce of frame `number` in the file of `revision`.
fn position(revision: u64, number: u64) -> (u64, u32) {
    (revision, u32::try_from(number).unwrap_or(u32::MAX))
}

/// The checksum of a frame.
fn checksum(number: u64, head: [u8; 8], payload: &[u8]) -> u32 {
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(&number.to_be_bytes());
    hasher.update(&head);
    hasher.update(payload);
    hasher.finalize()
}
