//! A parser for the parts of redb's file format 3 that Kelson reads directly. Source: redb's
//! `docs/design.md`.
//!
//! Integers are little-endian, and `-` marks a field that is skipped.
//!
//! ```text
//! header  byte 9: bit 0 selects the current slot | 16: header pages per region u32 |
//!         20: data pages per region u32 | 64: slots of 128 bytes
//! slot    format u8 | has tables u8 | has system tables u8 | - 5 bytes | root of the table of tables |
//!         root of the table of system tables | - 32 bytes | transaction u64
//! root    page u64 | checksum 16 bytes | entries u64
//! page    bits 0..20: index in its region, in pages of its size | 20..40: region |
//!         59..64: log2 of its size in blocks
//! leaf    1 u8 | - u8 | entries u16 | key ends u32, unless keys have a fixed size | value ends u32 |
//!         keys | values
//! branch  2 u8 | - u8 | keys u16 | - u32 | child checksums, 16 bytes each | child pages u64 | keys
//! table   kind u8 | rows u64 | has a root u8 | root        (a value in the table of tables)
//! ```
//!
//! Unexpected input yields `None`, not an error: every user of this parser is an optimization that can be
//! skipped.

use std::ops::Range;

use crate::error::Fault;
use crate::tables::block::file::{BlockFile, GOD_BYTE_AT, HEADER_BYTES};
use crate::tables::schema::fields::Fields;

const FORMAT: u8 = 3;
/// The offset of the two commit slots in the header.
pub(super) const SLOTS_AT: usize = 64;
/// Bytes of a commit slot.
pub(super) const SLOT_BYTES: usize = 128;
/// Bytes of the smallest page. Every other page size is this times a power of two.
pub(in crate::tables) const PAGE_BYTES: usize = 4096;
pub(in crate::tables) const LEAF: u8 = 1;
pub(in crate::tables) const BRANCH: u8 = 2;
/// Bytes of a leaf page's header.
pub(in crate::tables) const LEAF_HEAD_BYTES: usize = 4;
/// Bytes of the end offset of a value in a leaf page.
pub(in crate::tables) const VALUE_END_BYTES: usize = 4;
/// Bytes of a branch page's header.
pub(in crate::tables) const BRANCH_HEAD_BYTES: usize = 8;
pub(in crate::tables) const CHECKSUM_BYTES: usize = 16;
pub(in crate::tables) const PAGE_NUMBER_BYTES: usize = 8;
const ROOT_BYTES: usize = PAGE_NUMBER_BYTES + CHECKSUM_BYTES + 8;

/// A page number as redb writes it.
pub(in crate::tables) type PageNumber = u64;

/// How redb divides the file into regions, in blocks.
#[derive(Clone, Copy, Debug)]
pub(in crate::tables) struct Regions {
    header_blocks: u64,
    page_blocks: u64,
}

impl Regions {
    /// Returns the blocks that a page occupies.
    pub(in crate::tables) fn blocks(&self, page: PageNumber) -> Range<u64> {
        let order = page >> 59;
        let number = page & (0xf_ffff >> order);
        let region = (page >> 20) & 0xf_ffff;
        let first = self.first_block(region) + (number << order);
        first..first + (1 << order)
    }

    /// Returns the first block of a region's data pages.
    pub(in crate::tables) fn first_block(&self, region: u64) -> u64 {
        1 + region * (self.header_blocks + self.page_blocks) + self.header_blocks
    }

    /// Returns the number of data blocks in a full region.
    pub(in crate::tables) fn page_blocks(&self) -> u64 {
        self.page_blocks
    }
}

/// The newest durable commit, as redb's header describes it.
#[derive(Clone, Copy, Debug)]
pub(in crate::tables) struct Commit {
    pub(in crate::tables) regions: Regions,
    /// Root of the table of tables.
    pub(in crate::tables) tables: PageNumber,
    /// Root of the table of redb's own tables.
    pub(in crate::tables) system_tables: PageNumber,
    /// Number of the transaction.
    pub(in crate::tables) transaction: u64,
}

impl Commit {
    /// Reads the header of `file`. Returns `None` if there are no tables, or if the header cannot be parsed.
    pub(in crate::tables) fn newest_durable(file: &BlockFile) -> Result<Option<Self>, Fault> {
        let mut header = [0; HEADER_BYTES];
        file.read_commits(&mut header)?;
        Ok(Self::of_header(&header))
    }

    fn of_header(header: &[u8; HEADER_BYTES]) -> Option<Self> {
        const ROOTS: usize = 8;
        let slot = header.get(SLOTS_AT + SLOT_BYTES * usize::from(header[GOD_BYTE_AT] & 1)..)?;
        let mut fields = Fields(slot);
        let is_whole = fields.byte()? == FORMAT && fields.byte()? == 1 && fields.byte()? == 1;
        let commit = Self {
            regions: Regions {
                header_blocks: u32_at(header, 16)?.into(),
                page_blocks: u32_at(header, 20)?.into(),
            },
            tables: u64_at(slot, ROOTS)?,
            system_tables: u64_at(slot, ROOTS + ROOT_BYTES)?,
            transaction: u64_at(slot, ROOTS + 3 * ROOT_BYTES)?,
        };
        is_whole.then_some(commit)
    }
}

/// Returns the root page of the table `name`. The table of tables must consist of the single leaf `tables`.
pub(in crate::tables) fn root_of_table(
    file: &BlockFile,
    regions: Regions,
    tables: PageNumber,
    name: &str,
) -> Result<Option<PageNumber>, Fault> {
    let leaf = file.read_range(regions.blocks(tables))?;
    Ok(leaf.as_deref().and_then(|leaf| root_in_leaf(leaf, name)))
}

fn root_in_leaf(leaf: &[u8], name: &str) -> Option<PageNumber> {
    const ROOT_AT: usize = 1 + 8 + 1;
    if leaf[0] != LEAF {
        return None;
    }
    let entries = entries_of(leaf)?;
    let ends = |list: usize, place: usize| {
        let at = LEAF_HEAD_BYTES + 4 * (list * entries + place);
        u32_at(leaf, at).map(|end| end as usize)
    };
    let mut key_start = LEAF_HEAD_BYTES + 2 * 4 * entries;
    let mut value_start = ends(0, entries.checked_sub(1)?)?;
    for place in 0..entries {
        let (key_end, value_end) = (ends(0, place)?, ends(1, place)?);
        let key = leaf.get(key_start..key_end)?;
        let value = leaf.get(value_start..value_end)?;
        if key == name.as_bytes() {
            let has_root = *value.get(ROOT_AT - 1)? == 1;
            return if has_root { u64_at(value, ROOT_AT) } else { None };
        }
        (key_start, value_start) = (key_end, value_end);
    }
    None
}

/// Returns the number of entries in a leaf page, or of keys in a branch page.
pub(in crate::tables) fn entries_of(page: &[u8]) -> Option<usize> {
    let (bytes, _) = page.get(2..)?.split_first_chunk()?;
    Some(u16::from_le_bytes(*bytes).into())
}

pub(in crate::tables) fn u32_at(bytes: &[u8], at: usize) -> Option<u32> {
    let (bytes, _) = bytes.get(at..)?.split_first_chunk()?;
    Some(u32::from_le_bytes(*bytes))
}

pub(in crate::tables) fn u64_at(bytes: &[u8], at: usize) -> Option<u64> {
    let (bytes, _) = bytes.get(at..)?.split_first_chunk()?;
    Some(u64::from_le_bytes(*bytes))
}
