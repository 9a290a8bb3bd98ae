//! [`BulkReader`]: reads many rows of one durable commit in a single pass over the file, bypassing redb.
//!
//! A large range read needs rows from all over the file. Through redb, each costs a descent from the root and
//! evicts a page from the cache. This reader walks the tree once for all rows, level by level, and fetches
//! nearby pages with one system call into a reused buffer. Rows with overflow pages are completed by a second
//! walk, over the overflow table.
//!
//! A row that cannot be parsed or verified counts as not found, and the caller looks it up through redb,
//! where every block is verified. This reader verifies branch pages in full, but in a leaf only the rows that
//! it takes: a row's checksum covers its revision and its overflow pages.
//!
//! A read that must not wait for the disk uses this reader even for one row, because a read through redb
//! cannot be aborted.
//!
//! `tree.rs` parses the pages of one table, and `kept.rs` caches some. `scan.rs` reads consecutive rows
//! instead of chosen ones.
//!
//! A list of a million keys takes 1.6 s of CPU time with this reader, and 5.8 s through redb.
//!
//! A read that must not wait therefore finds only the rows of a durable commit, and those in memory. Right
//! after a bulk load, gets run on the blocking pool until the next checkpoint, which with 1,000 clients
//! doubles their p99. The same happens while a compaction deletes rows, because this reader is then often
//! unavailable.

mod kept;
mod scan;
mod tree;

use std::sync::Arc;

use bytes::BytesMut;
use redb::TableHandle;

pub(in crate::tables) use self::scan::BulkScan;
use self::tree::Tree;
use super::format::Commit;
use super::{PIECES, REVISIONS};
use crate::error::Fault;
use crate::revision::Revision;
use crate::tables::block::file::BlockFile;
use crate::tables::codec::Decoder;
use crate::tables::schema::overflow;
use crate::tables::schema::row::{self, Entry, Row, Stored, Unfinished};

/// Number of rows from which the records of one lookup share their buffers. Fewer would leave most of a
/// buffer unused.
const SHARED_BUFFER_ROWS_MIN: usize = 64;

/// A tree caches leaves up to 1/`CACHE_BYTES_PER_KEPT_BYTE` of the size of redb's cache, in addition to that
/// cache. By default that is 682 leaves.
const CACHE_BYTES_PER_KEPT_BYTE: usize = 4;

/// A reader of the rows of one durable commit.
///
/// The caller must hold a read transaction, which keeps redb from reusing the pages. It can be of that
/// commit, or of a later one if rows have only been appended in between. An append replaces only the pages on
/// a tree's right edge, and the reader has copies of those.
pub(crate) struct BulkReader {
    rows: Arc<Tree<{ Revision::ENCODED_BYTES }>>,
    /// The table of overflow pages, or `None` if no row has any.
    pieces: Option<Arc<Tree<{ overflow::KEY_BYTES }>>>,
}

impl BulkReader {
    /// Returns a reader of the newest commit, which must be durable, or `None` if the table is empty or
    /// cannot be parsed. `cache_bytes` is the size of redb's cache.
    pub(in crate::tables) fn of(file: &Arc<BlockFile>, cache_bytes: usize) -> Result<Option<Self>, Fault> {
        let leaf_bytes = cache_bytes / CACHE_BYTES_PER_KEPT_BYTE;
        let Some(commit) = Commit::newest_durable(file)? else {
            return Ok(None);
        };
        let Some(rows) = Tree::of(file, commit, REVISIONS.name(), leaf_bytes)? else {
            return Ok(None);
        };
        Ok(Some(Self {
            rows: Arc::new(rows),
            pieces: Tree::of(file, commit, PIECES.name(), leaf_bytes)?.map(Arc::new),
        }))
    }

    /// Looks up the rows of `revisions`, which must be ascending. Calls `found`, in any order, with each row
    /// that exists and its index in `revisions`.
    pub(in crate::tables) fn rows(
        &self,
        decoder: &Decoder,
        revisions: &[Revision],
        mut found: impl FnMut(usize, Row),
    ) -> Result<(), Fault> {
        debug_assert!(revisions.is_sorted(), "revisions must ascend");
        let keys: Vec<_> = revisions.iter().map(|revision| revision.to_bytes()).collect();
        let mut blocks = Vec::new();
        let mut chunk = BytesMut::new();
        let mut decode = |place: usize, stored: Stored<'_>| {
            if let Some(row) = decoder.row(
                revisions[place],
                stored,
                (revisions.len() >= SHARED_BUFFER_ROWS_MIN).then_some(&mut chunk),
            ) {
                found(place, row);
            }
        };
        let mut in_pieces = Vec::new();
        self.rows.look_up(&keys, &mut blocks, |place, value| {
            match row::decode_entry(&keys[place], value) {
                Some(Entry::Whole(stored)) => decode(place, stored),
                Some(Entry::InPieces(row)) => in_pieces.push((place, row)),
                None => {}
            }
        })?;
        self.put_together(&keys, &mut in_pieces, &mut blocks)?;
        for (place, row) in in_pieces.into_iter().filter(|(_, row)| row.is_whole()) {
            if let Some(stored) = row.finish() {
                decode(place, stored);
            }
        }
        Ok(())
    }

    /// Like [`BulkReader::rows`], but finds only the sizes, which needs no decompression. A row with overflow
    /// pages counts as not found, because its checksum covers those pages too.
    pub(in crate::tables) fn sizes(
        &self,
        revisions: &[Revision],
        mut found: impl FnMut(usize, row::RowSize),
    ) -> Result<(), Fault> {
        let keys: Vec<_> = revisions.iter().map(|revision| revision.to_bytes()).collect();
        self.rows.look_up(&keys, &mut Vec::new(), |place, value| {
            if row::bytes_in_pieces(value) == 0
                && row::decode_entry(&keys[place], value).is_some()
                && let Some(size) = row::size_of_row(value)
            {
                found(place, size);
            }
        })
    }

    /// Reads the overflow pages of the given rows, each of which comes with its index in `keys`.
    fn put_together(
        &self,
        keys: &[[u8; Revision::ENCODED_BYTES]],
        rows: &mut [(usize, Unfinished)],
        blocks: &mut Vec<u8>,
    ) -> Result<(), Fault> {
        let Some(pieces) = &self.pieces else {
            return Ok(());
        };
        rows.sort_unstable_by_key(|(place, _)| *place);
        let mut piece_keys = Vec::new();
        let mut pieces_of = Vec::new();
        for (at, (place, row)) in rows.iter().enumerate() {
            for number in 0..row.pieces() {
                piece_keys.push(overflow::key(&keys[*place], number));
                pieces_of.push((at, number));
            }
        }
        pieces.look_up(&piece_keys, blocks, |place, content| {
            let (at, number) = pieces_of[place];
            // If an overflow page does not fit the row, the row stays incomplete, and the caller reads it
            // through redb.
            let _ = rows[at].1.put(number, content);
        })
    }
}

#[cfg(test)]
mod tests;
