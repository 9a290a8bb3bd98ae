//! [`Tree`]: reads the B-tree of one redb table directly from the file, as of a durable commit.
//!
//! A *branch* is an inner page of the tree, and a *leaf* holds keys and values. A lookup descends one level
//! at a time for all of its keys together, so each page is read once, and nearby pages are read with one
//! system call.

use std::ops::Range;
use std::sync::Arc;

use super::kept::KeptPages;
use crate::error::Fault;
use crate::tables::block::file::BlockFile;
use crate::tables::engine::format::{
    BRANCH, BRANCH_HEAD_BYTES, CHECKSUM_BYTES, Commit, LEAF, LEAF_HEAD_BYTES, PAGE_NUMBER_BYTES, PageNumber,
    Regions, VALUE_END_BYTES, entries_of, root_of_table, u32_at, u64_at,
};

/// A depth that no real tree reaches. It ends the descent if corrupt pages form a cycle.
const LEVELS_MAX: usize = 16;

/// Bytes of branch pages that a tree keeps for later lookups.
const KEPT_BRANCH_BYTES: usize = 2 << 20;

/// A lookup bypasses the cache of leaves if it needs more than 1/`KEPT_LOOKUPS_MIN` of its capacity, so that
/// a long list does not displace the leaves of other reads.
const KEPT_LOOKUPS_MIN: usize = 4;

/// A table with keys of `KEY_BYTES` bytes, as one durable commit left it. Its user must keep its pages from
/// being reused, except for those on its right edge.
pub(super) struct Tree<const KEY_BYTES: usize> {
    pub(super) file: Arc<BlockFile>,
    pub(super) regions: Regions,
    /// The last page of each level with its content, from the root down to a leaf. Later appends replace
    /// these pages in the file, so they are copied when the tree is opened.
    pub(super) right_edge: Vec<(PageNumber, Vec<u8>)>,
    kept_branches: KeptPages,
    kept_leaves: KeptPages,
}

impl<const KEY_BYTES: usize> Tree<KEY_BYTES> {
    /// Opens a table. Returns `None` if it is missing, is empty, or cannot be parsed. Lookups keep up to
    /// `leaf_bytes` of its leaves.
    pub(super) fn of(
        file: &Arc<BlockFile>,
        commit: Commit,
        name: &str,
        leaf_bytes: usize,
    ) -> Result<Option<Self>, Fault> {
        let Some(mut page) = root_of_table(file, commit.regions, commit.tables, name)? else {
            return Ok(None);
        };
        let mut right_edge = Vec::new();
        while right_edge.len() < LEVELS_MAX
            && let Some(content) = file.read_range(commit.regions.blocks(page))?
        {
            let is_leaf = content[0] == LEAF;
            let child = Branch::<KEY_BYTES>::of(&content).map(|branch| branch.child(branch.children() - 1));
            right_edge.push((page, content));
            match child {
                Some(child) => page = child,
                None => {
                    return Ok(is_leaf.then(|| Self {
                        file: file.clone(),
                        regions: commit.regions,
                        right_edge,
                        kept_branches: KeptPages::new(KEPT_BRANCH_BYTES),
                        kept_leaves: KeptPages::new(leaf_bytes),
                    }));
                }
            }
        }
        Ok(None)
    }

    pub(super) fn root(&self) -> PageNumber {
        self.right_edge[0].0
    }

    /// Returns the number of branches above each leaf.
    pub(super) fn height(&self) -> usize {
        self.right_edge.len() - 1
    }

    /// Calls `visit` with the index and the content of each of `pages`, which are at `depth` below the root.
    /// Pages beyond the end of the file are skipped. If the last page of the level is among `pages`, it must
    /// come last. `blocks` is a reused buffer.
    pub(super) fn read(
        &self,
        (depth, pages): (usize, impl Iterator<Item = PageNumber>),
        verifies: bool,
        blocks: &mut Vec<u8>,
        mut visit: impl FnMut(usize, &[u8]),
    ) -> Result<(), Fault> {
        let (last, last_content) = &self.right_edge[depth];
        let mut has_last = false;
        let in_file = pages.take_while(|page| {
            has_last = page == last;
            !has_last
        });
        let places: Vec<_> = in_file.map(|page| self.regions.blocks(page)).collect();
        match verifies {
            true => self.file.read_checked(&places, blocks, &mut visit)?,
            false => self.file.read_scattered(&places, blocks, &mut visit)?,
        }
        if has_last {
            visit(places.len(), last_content);
        }
        Ok(())
    }

    /// Looks up `keys`, which must be ascending. Calls `found`, in any order, with the index and the value of
    /// each key that exists. `blocks` is a reused buffer.
    pub(super) fn look_up(
        &self,
        keys: &[[u8; KEY_BYTES]],
        blocks: &mut Vec<u8>,
        mut found: impl FnMut(usize, &[u8]),
    ) -> Result<(), Fault> {
        let mut level = vec![(self.root(), 0..keys.len())];
        for depth in 0..self.height() {
            let mut below = Vec::new();
            self.visit_level(depth, level, blocks, |wanted, content| {
                if let Some(branch) = Branch::of(content) {
                    branch.split(keys, wanted, &mut below);
                }
            })?;
            level = below;
        }
        self.visit_level(self.height(), level, blocks, |wanted, content| {
            // The rows of a page that cannot be parsed count as not found.
            let _ = values_of_leaf(content, &keys[wanted.clone()], |place, value| {
                found(wanted.start + place, value);
            });
        })
    }

    /// Calls `visit`, in any order, with the wanted keys and the content of each page of `level`, which is at
    /// `depth`.
    fn visit_level(
        &self,
        depth: usize,
        mut level: Vec<WantedPage>,
        blocks: &mut Vec<u8>,
        mut visit: impl FnMut(Range<usize>, &[u8]),
    ) -> Result<(), Fault> {
        let is_branch = depth < self.height();
        let kept = if is_branch {
            Some(&self.kept_branches)
        } else {
            Some(&self.kept_leaves).filter(|leaves| level.len() <= leaves.capacity / KEPT_LOOKUPS_MIN)
        };
        if let Some(kept) = kept {
            level.retain(|(page, wanted)| {
                kept.get(*page).inspect(|content| visit(wanted.clone(), content)).is_none()
            });
        }
        if level.is_empty() {
            return Ok(());
        }
        self.sort_for_reading(depth, &mut level);
        // Verifying a page may need its checksum from the disk, so a read that must not wait skips that. It
        // is safe because each row has its own checksum: a corrupt branch can only hide a row, and the caller
        // then looks it up through redb.
        let verifies = is_branch && !self.file.must_not_wait();
        let pages = level.iter().map(|(page, _)| *page);
        self.read((depth, pages), verifies, blocks, |place, content| {
            let (page, wanted) = &level[place];
            if let Some(kept) = kept {
                kept.offer(*page, content);
            }
            visit(wanted.clone(), content);
        })
    }

    /// Sorts pages of the level at `depth` by their position in the file, except that the level's last page
    /// comes last.
    fn sort_for_reading(&self, depth: usize, level: &mut [WantedPage]) {
        let last = self.right_edge[depth].0;
        level.sort_by_key(|(page, _)| (*page == last, self.regions.blocks(*page).start));
    }
}

/// A page, with the indexes of the wanted keys that can be in it or below it.
type WantedPage = (PageNumber, Range<usize>);

/// A branch of a table with keys of `KEY_BYTES` bytes.
pub(super) struct Branch<'a, const KEY_BYTES: usize> {
    children: &'a [u8],
    /// The separator keys. Key `i` is at least as great as all keys of child `i`, and less than all keys of
    /// child `i + 1`.
    separators: &'a [u8],
}

impl<'a, const KEY_BYTES: usize> Branch<'a, KEY_BYTES> {
    pub(super) fn of(page: &'a [u8]) -> Option<Self> {
        if page[0] != BRANCH {
            return None;
        }
        let keys = entries_of(page)?;
        let children = BRANCH_HEAD_BYTES + CHECKSUM_BYTES * (keys + 1);
        let separators = children + PAGE_NUMBER_BYTES * (keys + 1);
        Some(Self {
            children: page.get(children..separators)?,
            separators: page.get(separators..separators + KEY_BYTES * keys)?,
        })
    }

    pub(super) fn children(&self) -> usize {
        self.children.len() / PAGE_NUMBER_BYTES
    }

    /// Returns the place of the child that holds `key`, if any does.
    pub(super) fn place_of(&self, key: &[u8; KEY_BYTES]) -> usize {
        let (separators, _) = self.separators.as_chunks::<KEY_BYTES>();
        separators.partition_point(|separator| number(separator) < number(key))
    }

    pub(super) fn child(&self, place: usize) -> PageNumber {
        u64_at(self.children, PAGE_NUMBER_BYTES * place).expect("there are as many children")
    }

    /// Appends to `children` each child page that can hold one of the keys with the indexes `wanted`.
    fn split(&self, keys: &[[u8; KEY_BYTES]], mut wanted: Range<usize>, children: &mut Vec<WantedPage>) {
        let (separators, _) = self.separators.as_chunks::<KEY_BYTES>();
        while let [first, others @ ..] = &keys[wanted.clone()] {
            let place = self.place_of(first);
            let last = separators.get(place).map_or(u128::MAX, number);
            // A linear search is fastest here, because most children hold only one wanted key.
            let end = wanted.start + 1 + others.iter().take_while(|key| number(key) <= last).count();
            children.push((self.child(place), wanted.start..end));
            wanted.start = end;
        }
    }
}

/// Returns a number that sorts like `key`, and that the CPU compares without branching.
fn number<const KEY_BYTES: usize>(key: &[u8; KEY_BYTES]) -> u128 {
    const { assert!(8 <= KEY_BYTES && KEY_BYTES <= 16, "its first and last eight bytes are all") };
    let word = |bytes: Option<&[u8; 8]>| u128::from(u64::from_be_bytes(*bytes.expect("asserted above")));
    word(key.first_chunk()) << 64 | word(key.last_chunk())
}

/// A leaf of a table with keys of `KEY_BYTES` bytes.
pub(super) struct Leaf<'a, const KEY_BYTES: usize> {
    page: &'a [u8],
    /// The keys, which ascend.
    pub(super) keys: &'a [[u8; KEY_BYTES]],
    values_start: usize,
}

impl<'a, const KEY_BYTES: usize> Leaf<'a, KEY_BYTES> {
    pub(super) fn of(page: &'a [u8]) -> Option<Self> {
        if page[0] != LEAF {
            return None;
        }
        let entries = entries_of(page)?;
        let keys_start = LEAF_HEAD_BYTES + VALUE_END_BYTES * entries;
        let values_start = keys_start + KEY_BYTES * entries;
        let (keys, _) = page.get(keys_start..values_start)?.as_chunks::<KEY_BYTES>();
        Some(Self { page, keys, values_start })
    }

    /// Returns the value of the key at `place`.
    pub(super) fn value(&self, place: usize) -> Option<&'a [u8]> {
        let end = |place: usize| u32_at(self.page, LEAF_HEAD_BYTES + VALUE_END_BYTES * place);
        let start = match place {
            0 => self.values_start,
            _ => end(place - 1)? as usize,
        };
        self.page.get(start..end(place)? as usize)
    }
}

/// Calls `found` with the index and the value of each of the `wanted` keys that the leaf `page` has. Returns
/// `None` if the page is not a valid leaf.
fn values_of_leaf<const KEY_BYTES: usize>(
    page: &[u8],
    wanted: &[[u8; KEY_BYTES]],
    mut found: impl FnMut(usize, &[u8]),
) -> Option<()> {
    let leaf = Leaf::<KEY_BYTES>::of(page)?;
    let mut at = 0;
    for (place, wanted) in wanted.iter().enumerate() {
        at += leaf.keys[at..].partition_point(|key| number(key) < number(wanted));
        if leaf.keys.get(at) == Some(wanted) {
            found(place, leaf.value(at)?);
        }
    }
    Some(())
}
