//! [`BulkScan`]: reads consecutive rows of a durable commit from the file, many leaves at a time.
//!
//! Through redb, each page of a scan costs a system call, an allocation and the eviction of a cached page.
//! Unlike a lookup, a scan verifies its leaves in full, because a row that is missing from one would go
//! unnoticed.
//!
//! A scan ends at anything that it cannot parse. The caller then continues through redb, after the last row
//! that it got.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;

use super::BulkReader;
use super::tree::{Branch, Leaf, Tree};
use crate::error::Fault;
use crate::revision::Revision;
use crate::tables::engine::format::PageNumber;
use crate::tables::schema::overflow;
use crate::tables::schema::row::{self, Entry, RowSize, Stored};

/// Maximum number of leaves that are read at a time. A scan begins with one, so that a short scan does not
/// read much that it will not use.
const LEAVES_MAX: usize = 16;

/// Iterates over the rows of a [`BulkReader`] in revision order. The caller must hold a read transaction, as
/// for that reader.
pub(in crate::tables) struct BulkScan {
    rows: Cursor<{ Revision::ENCODED_BYTES }>,
    pieces: Option<Cursor<{ overflow::KEY_BYTES }>>,
}

impl BulkScan {
    /// Returns a scan that begins at `from`. It reads nothing yet.
    pub(in crate::tables) fn new(reader: &BulkReader, from: Revision) -> Self {
        let from = from.to_bytes();
        Self {
            rows: Cursor::new(reader.rows.clone(), from),
            pieces: (reader.pieces.clone()).map(|tree| Cursor::new(tree, overflow::key(&from, 0))),
        }
    }

    /// Returns the size of the row that [`BulkScan::next`] would return.
    pub(in crate::tables) fn next_size(&mut self) -> Result<Option<RowSize>, Fault> {
        Ok(self.rows.peek()?.and_then(row::size_of_row))
    }

    /// Returns the key and the table value of the next row, without reading its overflow pages. A scan that
    /// uses this method cannot also use [`BulkScan::next`].
    pub(in crate::tables) fn next_value(
        &mut self,
    ) -> Result<Option<KeyAndValue<'_, { Revision::ENCODED_BYTES }>>, Fault> {
        self.rows.next()
    }

    /// Returns the next row, after verifying it. It must not be called again after it has returned `None`.
    pub(in crate::tables) fn next(&mut self) -> Result<Option<(Revision, Stored<'_>)>, Fault> {
        let Some((key, value)) = self.rows.next()? else {
            return Ok(None);
        };
        let stored = match (row::decode_entry(&key, value), &mut self.pieces) {
            (Some(Entry::Whole(stored)), _) => Some(stored),
            (Some(Entry::InPieces(mut row)), Some(pieces)) => {
                for number in 0..row.pieces() {
                    let piece = pieces.next()?;
                    let piece = piece.filter(|(found, _)| *found == overflow::key(&key, number));
                    if piece.and_then(|(_, content)| row.put(number, content)).is_none() {
                        return Ok(None);
                    }
                }
                row.finish()
            }
            _ => None,
        };
        Ok(stored.map(|stored| (Revision::from_bytes(key), stored)))
    }
}

type KeyAndValue<'a, const KEY_BYTES: usize> = ([u8; KEY_BYTES], &'a [u8]);

/// The entries of a [`Tree`] in key order.
struct Cursor<const KEY_BYTES: usize> {
    tree: Arc<Tree<KEY_BYTES>>,
    /// The first key of the scan.
    from: [u8; KEY_BYTES],
    /// The stack of the depth-first traversal: for each level from the root down, the pages that remain to be
    /// visited under the current parent. It is empty at the end of the scan.
    pages: Vec<VecDeque<PageNumber>>,
    /// Number of leaves that the next read takes at most.
    leaves: usize,
    /// The entries of the last read that have not been returned, with the places of their values in `values`.
    entries: VecDeque<([u8; KEY_BYTES], Range<usize>)>,
    values: Vec<u8>,
    /// Reused buffer for reads.
    blocks: Vec<u8>,
}

impl<const KEY_BYTES: usize> Cursor<KEY_BYTES> {
    fn new(tree: Arc<Tree<KEY_BYTES>>, from: [u8; KEY_BYTES]) -> Self {
        Self {
            pages: vec![VecDeque::from([tree.root()])],
            tree,
            from,
            leaves: 1,
            entries: VecDeque::new(),
            values: Vec::new(),
            blocks: Vec::new(),
        }
    }

    /// Returns the value of the next entry, without advancing.
    fn peek(&mut self) -> Result<Option<&[u8]>, Fault> {
        self.fill()?;
        Ok(self.entries.front().map(|(_, value)| &self.values[value.clone()]))
    }

    fn next(&mut self) -> Result<Option<KeyAndValue<'_, KEY_BYTES>>, Fault> {
        self.fill()?;
        Ok((self.entries.pop_front()).map(|(key, value)| (key, &self.values[value])))
    }

    /// Reads pages until there is an entry, or the scan ends.
    fn fill(&mut self) -> Result<(), Fault> {
        while self.entries.is_empty()
            && let Some(mut level) = self.pages.pop()
        {
            let depth = self.pages.len();
            let is_sound = if level.is_empty() {
                true
            } else if depth == self.tree.height() {
                let is_sound = self.read_leaves(&mut level)?;
                self.pages.push(level);
                is_sound
            } else {
                let children = self.read_branch(depth, level.pop_front())?;
                let is_sound = !children.is_empty();
                self.pages.extend([level, children]);
                is_sound
            };
            if !is_sound {
                self.pages.clear();
                self.entries.clear();
            }
        }
        Ok(())
    }

    /// Returns the children of the branch `page` that belong to the scan; none if the page is not a branch.
    fn read_branch(&mut self, depth: usize, page: Option<PageNumber>) -> Result<VecDeque<PageNumber>, Fault> {
        let mut children = VecDeque::new();
        let visit = |_, content: &[u8]| {
            if let Some(branch) = Branch::of(content) {
                let places = branch.place_of(&self.from)..branch.children();
                children.extend(places.map(|place| branch.child(place)));
            }
        };
        (self.tree).read((depth, page.into_iter()), true, &mut self.blocks, visit)?;
        Ok(children)
    }

    /// Takes the entries of the first few of `leaves`. Returns whether all of them were leaves.
    fn read_leaves(&mut self, leaves: &mut VecDeque<PageNumber>) -> Result<bool, Fault> {
        let count = leaves.len().min(self.leaves);
        self.leaves = LEAVES_MAX.min(self.leaves * 4);
        self.values.clear();
        let mut take = |page: &[u8]| {
            let leaf = Leaf::<KEY_BYTES>::of(page)?;
            for place in leaf.keys.partition_point(|key| *key < self.from)..leaf.keys.len() {
                let start = self.values.len();
                self.values.extend_from_slice(leaf.value(place)?);
                self.entries.push_back((leaf.keys[place], start..self.values.len()));
            }
            Some(())
        };
        let mut taken = 0;
        let visit = |_, page: &[u8]| taken += usize::from(take(page).is_some());
        let pages = (self.tree.height(), leaves.drain(..count));
        self.tree.read(pages, true, &mut self.blocks, visit)?;
        Ok(taken == count)
    }
}
