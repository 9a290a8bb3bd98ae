//! [`Counts`]: the size of the tables, updated with every change and stored with every commit.
//!
//! The quota counts plain bytes, so it is the same on all members whatever their encoding. It adds the
//! overhead that rows and leases have in etcd's format, so that it also bounds the size of a snapshot.
//!
//! The planning of bulk reads needs the number of pages, which redb can count only by reading all of them
//! (1.4 s for 800 MB). It is therefore estimated. Each overflow chunk takes one page. Rows share leaves:
//! appends fill one leaf after another, which is tracked exactly. Deletions leave gaps, but redb merges
//! leaves before they are less than half full on average, so the remaining rows take at most twice their
//! size. They usually take much less, because old rows are adjacent; the estimate is corrected once redb's
//! allocator state has been read.

use std::ops::RangeInclusive;

use super::fields::{Fields, PutFields};
use super::overflow::{self, PIECE_BYTES};
use super::row;
use crate::revision::Revision;
use crate::tables::DatabaseSize;
use crate::tables::engine::format::{self, LEAF_HEAD_BYTES, VALUE_END_BYTES};

const PAGE_BYTES: u64 = format::PAGE_BYTES as u64;

/// Bytes by which a row can be larger in etcd's format: an element header of 16 and a key of 17, in place of
/// a key of 12, a CRC and flags.
const ETCD_ROW_BYTES: u64 = 16;

/// Bytes of a lease in etcd's format: an element header of 16, a key of 8, and an id and two TTLs of at
/// most 23.
const ETCD_LEASE_BYTES: u64 = 47;

/// Bytes of a row besides its record and its pointer to the previous row: the key, a CRC and the flags.
const ROW_FRAME_BYTES: u64 = Revision::ENCODED_BYTES as u64 + 4 + 1;

/// Returns bounds on the bytes in use of a database that has only `rows` rows with `record_bytes` in all, and
/// `leases` leases.
///
/// The bounds differ by what the sums do not tell: which rows point to a previous one, and which have
/// overflow chunks.
pub(crate) fn in_use_bounds(rows: u64, record_bytes: u64, leases: u64) -> RangeInclusive<u64> {
    let least =
        PAGE_BYTES + record_bytes + rows * (ROW_FRAME_BYTES + ETCD_ROW_BYTES) + leases * ETCD_LEASE_BYTES;
    let pointers = rows * Revision::ENCODED_BYTES as u64;
    // A record has at most one chunk for each half page. Each chunk has a key, and its row a length.
    let chunks = record_bytes / (PAGE_BYTES / 2) * (overflow::KEY_BYTES as u64 + 4);
    least..=least + pointers + chunks
}

/// How much the tables beside `meta` hold.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Counts {
    /// Rows of `rev`.
    pub(crate) rows: u64,
    /// Bytes that the keys and values of `rev` and `piece` would have with plain payloads.
    pub(crate) row_bytes: u64,
    /// Rows of `lease`.
    pub(crate) leases: u64,
    /// Bytes of rows that share leaves.
    shared_bytes: u64,
    /// Bytes of the leaves that they share, as reckoned.
    leaf_bytes: u64,
    /// Bytes used in the leaf that is appended to.
    last_leaf_used: u64,
    /// Bytes of the pages of rows that have pages of their own: of pieces, and of what format 1 wrote beyond
    /// a page.
    own_page_bytes: u64,
}

impl Counts {
    /// A row with this value was written, and its pieces.
    pub(in crate::tables) fn row_added(&mut self, value: &[u8]) {
        self.add(RowBytes::of(value));
    }

    /// Counts the row with this value as a copy would store it; see [`row::layout`].
    pub(in crate::tables) fn row_copied(&mut self, value: &[u8], compresses: bool, encrypts: bool) {
        self.add(RowBytes::stored_as(value, row::layout(value, compresses, encrypts)));
    }

    fn add(&mut self, bytes: RowBytes) {
        self.rows += 1;
        self.row_bytes += bytes.plain;
        self.own_page_bytes += bytes.own_pages;
        if !bytes.shares_leaf {
            return;
        }
        self.shared_bytes += bytes.entry;
        let needed = bytes.entry + VALUE_END_BYTES as u64;
        if self.leaf_bytes == 0 || self.last_leaf_used + needed > PAGE_BYTES {
            self.leaf_bytes += PAGE_BYTES;
            self.last_leaf_used = LEAF_HEAD_BYTES as u64;
        }
        self.last_leaf_used += needed;
    }

    /// A row with this value was deleted, and its pieces.
    pub(in crate::tables) fn row_removed(&mut self, value: &[u8]) {
        let bytes = RowBytes::of(value);
        self.rows = self.rows.saturating_sub(1);
        self.row_bytes = self.row_bytes.saturating_sub(bytes.plain);
        self.own_page_bytes = self.own_page_bytes.saturating_sub(bytes.own_pages);
        if bytes.shares_leaf {
            self.shared_bytes = self.shared_bytes.saturating_sub(bytes.entry);
            self.leaf_bytes = self.leaf_bytes.min(2 * self.shared_bytes);
        }
    }

    /// The engine uses no more than `used_bytes` of its file.
    pub(in crate::tables) fn fit_into(&mut self, used_bytes: u64) {
        let leaves = used_bytes.saturating_sub(self.own_page_bytes);
        self.leaf_bytes = self.leaf_bytes.min(leaves.max(self.shared_bytes));
    }

    /// Returns the sizes of a database whose file takes `disk_bytes`.
    pub(in crate::tables) fn size(&self, disk_bytes: u64) -> DatabaseSize {
        // The state record's page is in use in every database, also before the first row is written behind
        // apply.
        let in_use =
            PAGE_BYTES + self.row_bytes + self.rows * ETCD_ROW_BYTES + self.leases * ETCD_LEASE_BYTES;
        DatabaseSize { allocated: in_use.max(disk_bytes), in_use }
    }

    /// Returns the bytes that the rows take as stored, without the gaps in shared leaves.
    pub(crate) fn stored_bytes(&self) -> u64 {
        self.shared_bytes + self.own_page_bytes
    }

    /// Returns the bytes of the rows' leaves and overflow pages. It is exact until a row is deleted.
    pub(in crate::tables) fn page_bytes(&self) -> u64 {
        self.leaf_bytes + self.own_page_bytes
    }

    /// Bytes of the leaves of `rev`, as reckoned.
    pub(in crate::tables) fn leaf_bytes(&self) -> u64 {
        self.leaf_bytes
    }

    pub(in crate::tables) fn encode(&self, record: &mut Vec<u8>) {
        for count in [
            self.rows,
            self.row_bytes,
            self.leases,
            self.shared_bytes,
            self.leaf_bytes,
            self.last_leaf_used,
            self.own_page_bytes,
        ] {
            record.put_u64(count);
        }
    }

    pub(in crate::tables) fn decode(fields: &mut Fields<'_>) -> Option<Self> {
        Some(Self {
            rows: fields.u64()?,
            row_bytes: fields.u64()?,
            leases: fields.u64()?,
            shared_bytes: fields.u64()?,
            leaf_bytes: fields.u64()?,
            last_leaf_used: fields.u64()?,
            own_page_bytes: fields.u64()?,
        })
    }
}

/// What one row takes.
struct RowBytes {
    /// Key and value in the table of rows.
    entry: u64,
    /// Keys and values in both tables, if its payload were plain.
    plain: u64,
    /// Pages that it has for itself.
    own_pages: u64,
    /// Whether the entry is in a page with others.
    shares_leaf: bool,
}

impl RowBytes {
    fn of(value: &[u8]) -> Self {
        Self::stored_as(value, (value.len(), row::bytes_in_pieces(value)))
    }

    /// Returns what the row with `value` takes if it is stored with these bytes of value and of pieces.
    fn stored_as(value: &[u8], (value_bytes, piece_bytes): (usize, usize)) -> Self {
        let entry = (Revision::ENCODED_BYTES + value_bytes) as u64;
        let pieces = piece_bytes.div_ceil(PIECE_BYTES);
        let (plain_value, plain_pieces) = row::layout(value, false, false);
        let keys = Revision::ENCODED_BYTES + plain_pieces.div_ceil(PIECE_BYTES) * overflow::KEY_BYTES;
        let leaf = (LEAF_HEAD_BYTES + VALUE_END_BYTES) as u64 + entry;
        let shares_leaf = leaf <= PAGE_BYTES;
        let entry_pages = match shares_leaf {
            true => 0,
            false => leaf.div_ceil(PAGE_BYTES).next_power_of_two(),
        };
        Self {
            entry,
            plain: (keys + plain_value + plain_pieces) as u64,
            own_pages: (pieces as u64 + entry_pages) * PAGE_BYTES,
            shares_leaf,
        }
    }
}
