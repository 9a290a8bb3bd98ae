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

use std::ops::Range;
use std::sync::Arc;

use bytes::BytesMut;
use redb::TableHandle;

use super::format::{
    BRANCH, BRANCH_HEAD_BYTES, CHECKSUM_BYTES, Commit, LEAF, LEAF_HEAD_BYTES, PAGE_NUMBER_BYTES, PageNumber,
    Regions, VALUE_END_BYTES, entries_of, root_of_table, u32_at, u64_at,
};
use super::{PIECES, REVISIONS};
use crate::error::Fault;
use crate::revision::Revision;
use crate::tables::block::file::BlockFile;
use crate::tables::read_txn::ReadTxn;
use crate::tables::schema::overflow;
use crate::tables::schema::row::{self, Entry, Row, Stored, Unfinished};

/// No tree of a file that fits a disk is as high.
const LEVELS_MAX: u32 = 16;

/// The rows as one durable commit left them.
pub(crate) struct BulkReader {
    /// Keeps the pages of the commit from being reused.
    tables: Arc<ReadTxn>,
    rows: Tree<{ Revision::ENCODED_BYTES }>,
    /// None if no row has any.
    pieces: Option<Tree<{ overflow::KEY_BYTES }>>,
}

impl BulkReader {
    /// Of the newest commit, which is durable and is what `tables` shows. None if the table is empty, or not as
    /// expected.
    pub(in crate::tables) fn of(tables: Arc<ReadTxn>, file: &Arc<BlockFile>) -> Result<Option<Self>, Fault> {
        let Some(commit) = Commit::newest_durable(file)? else {
            return Ok(None);
        };
        let Some(rows) = Tree::of(file, commit, REVISIONS.name())? else {
            return Ok(None);
        };
        Ok(Some(Self {
            tables,
            rows,
            pieces: Tree::of(file, commit, PIECES.name())?,
        }))
    }

    /// Looks up the rows of `revisions`, which must ascend, and hands those that it finds to `found`, with their place
    /// among `revisions`, in any order.
    pub(crate) fn rows(
        &self,
        revisions: &[Revision],
        mut found: impl FnMut(usize, Row),
    ) -> Result<(), Fault> {
        debug_assert!(revisions.is_sorted(), "revisions must ascend");
        let keys: Vec<_> = revisions.iter().map(|revision| revision.to_bytes()).collect();
        let mut blocks = Vec::new();
        let mut chunk = BytesMut::new();
        let mut decode = |place: usize, stored: Stored<'_>| {
            if let Some(row) = self
                .tables
                .decoder
                .row(revisions[place], stored, Some(&mut chunk))
            {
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

    /// Gives those rows, which have these places among `keys`, their pieces.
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
            // One that is not the row's own leaves it without, and to the engine.
            let _ = rows[at].1.put(number, content);
        })
    }
}

/// A table with keys of so many bytes as one durable commit left it. Whoever uses it keeps its pages from being reused.
struct Tree<const KEY_BYTES: usize> {
    file: Arc<BlockFile>,
    regions: Regions,
    root: PageNumber,
    /// Branches above each leaf.
    height: u32,
}

impl<const KEY_BYTES: usize> Tree<KEY_BYTES> {
    /// None if there is no such table, or it is empty or not as expected.
    fn of(file: &Arc<BlockFile>, commit: Commit, name: &str) -> Result<Option<Self>, Fault> {
        let Some(root) = root_of_table(file, commit.regions, commit.tables, name)? else {
            return Ok(None);
        };
        let mut tree = Self {
            file: file.clone(),
            regions: commit.regions,
            root,
            height: 0,
        };
        let Some(height) = tree.measure()? else {
            return Ok(None);
        };
        tree.height = height;
        Ok(Some(tree))
    }

    /// How many branches are above each leaf: all are at one height.
    fn measure(&self) -> Result<Option<u32>, Fault> {
        let mut page = self.root;
        for height in 0..LEVELS_MAX {
            let Some(content) = self.file.read_range(self.regions.blocks(page))? else {
                return Ok(None);
            };
            match content[0] {
                LEAF => return Ok(Some(height)),
                BRANCH => match Branch::<KEY_BYTES>::of(&content) {
                    Some(branch) => page = branch.child(0),
                    None => return Ok(None),
                },
                _ => return Ok(None),
            }
        }
        Ok(None)
    }

    /// Hands the values of `keys`, which must ascend, to `found`, with their place among `keys`, in any order; none of
    /// those that it doesn't find. `blocks` is memory that is used again.
    fn look_up(
        &self,
        keys: &[[u8; KEY_BYTES]],
        blocks: &mut Vec<u8>,
        mut found: impl FnMut(usize, &[u8]),
    ) -> Result<(), Fault> {
        let mut level = vec![(self.root, 0..keys.len())];
        for _ in 0..self.height {
            let places = self.in_file_order(&mut level);
            let mut below = Vec::new();
            self.file.read_checked(&places, blocks, |place, content| {
                if let Some(branch) = Branch::of(content) {
                    branch.split(keys, level[place].1.clone(), &mut below);
                }
            })?;
            level = below;
        }
        let places = self.in_file_order(&mut level);
        self.file.read_scattered(&places, blocks, |place, content| {
            let wanted = level[place].1.clone();
            let values = values_of_leaf(content, &keys[wanted.clone()], |place, value| {
                found(wanted.start + place, value);
            });
            debug_assert!(
                values.is_some(),
                "a redb leaf page does not match the expected format"
            );
        })
    }

    /// Sorts the pages of a level as they lie in the file, and returns their blocks.
    fn in_file_order(&self, level: &mut [WantedPage]) -> Vec<Range<u64>> {
        level.sort_by_key(|(page, _)| self.regions.blocks(*page).start);
        level.iter().map(|(page, _)| self.regions.blocks(*page)).collect()
    }
}

/// A page, and the places of the keys that are looked for in or below it.
type WantedPage = (PageNumber, Range<usize>);

/// A branch of a table with keys of so many bytes.
struct Branch<'a, const KEY_BYTES: usize> {
    children: &'a [u8],
    /// Each is at or above all keys of the child at its place, and below those of the next.
    separators: &'a [u8],
}

impl<'a, const KEY_BYTES: usize> Branch<'a, KEY_BYTES> {
    fn of(page: &'a [u8]) -> Option<Self> {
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

    fn child(&self, place: usize) -> PageNumber {
        u64_at(self.children, PAGE_NUMBER_BYTES * place).expect("there are as many children")
    }

    /// Adds those to `children` that have any of the keys at the places `wanted`.
    fn split(&self, keys: &[[u8; KEY_BYTES]], mut wanted: Range<usize>, children: &mut Vec<WantedPage>) {
        let (separators, _) = self.separators.as_chunks::<KEY_BYTES>();
        while let [first, others @ ..] = &keys[wanted.clone()] {
            let place = separators.partition_point(|separator| number(separator) < number(first));
            let last = separators.get(place).map_or(u128::MAX, number);
            // One after the other: most children have one of them.
            let end = wanted.start + 1 + others.iter().take_while(|key| number(key) <= last).count();
            children.push((self.child(place), wanted.start..end));
            wanted.start = end;
        }
    }
}

/// A number that sorts as `key` does, and is compared without a branch.
fn number<const KEY_BYTES: usize>(key: &[u8; KEY_BYTES]) -> u128 {
    const {
        assert!(
            8 <= KEY_BYTES && KEY_BYTES <= 16,
            "its first and last eight bytes are all"
        )
    };
    let word = |bytes: Option<&[u8; 8]>| u128::from(u64::from_be_bytes(*bytes.expect("asserted above")));
    word(key.first_chunk()) << 64 | word(key.last_chunk())
}

/// Finds the values of `wanted` in a leaf: their places and they. None if it is no leaf.
fn values_of_leaf<const KEY_BYTES: usize>(
    leaf: &[u8],
    wanted: &[[u8; KEY_BYTES]],
    mut found: impl FnMut(usize, &[u8]),
) -> Option<()> {
    if leaf[0] != LEAF {
        return None;
    }
    let entries = entries_of(leaf)?;
    let keys_start = LEAF_HEAD_BYTES + VALUE_END_BYTES * entries;
    let values_start = keys_start + KEY_BYTES * entries;
    let (keys, _) = leaf.get(keys_start..values_start)?.as_chunks::<KEY_BYTES>();
    let value_end = |at: usize| u32_at(leaf, LEAF_HEAD_BYTES + VALUE_END_BYTES * at);
    let mut at = 0;
    for (place, wanted) in wanted.iter().enumerate() {
        at += keys[at..].partition_point(|key| number(key) < number(wanted));
        if keys.get(at) != Some(wanted) {
            continue;
        }
        let start = match at {
            0 => values_start,
            _ => value_end(at - 1)? as usize,
        };
        found(place, leaf.get(start..value_end(at)? as usize)?);
    }
    Some(())
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use bytes::Bytes;
    use proptest::prelude::*;

    use super::*;
    use crate::disk::os::RealDisk;
    use crate::tables::tests::step;
    use crate::tables::{Tables, WriteBatch};

    type Model = BTreeMap<Revision, Row>;

    fn scratch() -> (tempfile::TempDir, Tables) {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("db");
        let tables = Tables::open(Arc::new(RealDisk::without_sync()), &path, 1 << 20).unwrap();
        (directory, tables)
    }

    fn row(main: u64, bytes: usize) -> Row {
        Row {
            tombstone: false,
            previous: None,
            kv: Bytes::from(vec![main as u8; bytes]),
        }
    }

    fn write(tables: &Tables, rows: &Model, deletes: Vec<Revision>, durable: bool) {
        let rows = rows.iter().map(|(at, row)| (*at, Arc::new(row.clone())));
        let batch = WriteBatch {
            rows: rows.collect(),
            deletes,
            ..WriteBatch::default()
        };
        tables.write(&batch, durable).unwrap();
    }

    /// What a reader finds of `revisions`.
    fn found(reader: &BulkReader, revisions: &[Revision]) -> Model {
        let mut rows = Model::new();
        let found = |place: usize, row| assert_eq!(rows.insert(revisions[place], row), None);
        reader.rows(revisions, found).unwrap();
        rows
    }

    /// All revisions that a test of `mains` transactions can have, and some that it has not.
    fn revisions(mains: u64) -> Vec<Revision> {
        (0..mains + 3)
            .flat_map(|main| (0..3).map(move |sub| Revision::new(main, sub)))
            .collect()
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(48))]

        /// A reader finds all rows of its durable commit and no others, however the tables have changed since; and the
        /// tables find all that there are. So a redb that writes another format is noticed here.
        #[test]
        fn all_rows_of_a_durable_commit_are_found_in_bulk(steps in prop::collection::vec(step(200, 1), 1..12)) {
            let (_directory, tables) = scratch();
            let mut model = Model::new();
            let mut kept: Vec<(Arc<BulkReader>, Model)> = Vec::new();
            let mut durable = Model::new();
            let mut next = 2;
            for step in steps {
                let new = (next..).zip(step.rows).map(|(main, bytes)| (Revision::new(main, main as u32 % 3), row(main, bytes)));
                let new: Model = new.collect();
                next += new.len() as u64;
                let (first, apart, number) = step.deletes;
                let deletes = (0..number).map(|number| first + number * apart);
                let deletes: Vec<_> = deletes.map(|main| Revision::new(main, main as u32 % 3)).collect();
                write(&tables, &new, deletes.clone(), step.durable);
                model.extend(new);
                model.retain(|revision, _| !deletes.contains(revision));
                if step.durable {
                    durable.clone_from(&model);
                }
                let all = revisions(next);
                let mut rows = Model::new();
                tables.look_up(&all, |place, row| assert_eq!(rows.insert(all[place], row), None)).unwrap();
                // Of those that have been deleted since the durable commit, some may still be there.
                rows.retain(|at, row| model.contains_key(at) || durable.get(at) != Some(row));
                prop_assert_eq!(rows, model.clone());
                match tables.bulk_for(usize::MAX) {
                    Some(reader) => {
                        prop_assert_eq!(&found(&reader, &all), &durable);
                        if step.keep {
                            kept.push((reader, durable.clone()));
                        }
                    }
                    None => prop_assert!(durable.is_empty()),
                }
                for (reader, model) in &kept {
                    prop_assert_eq!(&found(reader, &all), model);
                }
                // Some of them, too: most leaves have nothing of it.
                let some: Vec<_> = all.iter().copied().filter(|at| at.main % 17 == 3).collect();
                for (reader, model) in &kept {
                    let mut model = model.clone();
                    model.retain(|at, _| at.main % 17 == 3);
                    prop_assert_eq!(found(reader, &some), model);
                }
            }
        }
    }

    #[test]
    fn a_high_tree_is_read_before_and_after_reopening() {
        let (directory, tables) = scratch();
        // A row has a page for itself, and a branch some hundred children.
        let model: Model = (2..16_002)
            .map(|main| (Revision::new(main, 0), row(main, 2_500)))
            .collect();
        write(&tables, &model, Vec::new(), true);
        let all = revisions(16_002);
        let reader = tables.bulk_for(usize::MAX).expect("a durable commit");
        assert!(reader.rows.height >= 2, "{}", reader.rows.height);
        assert!(found(&reader, &all) == model);
        drop(reader);
        tables.close().unwrap();
        let path = directory.path().join("db");
        let tables = Tables::open(Arc::new(RealDisk::without_sync()), &path, 1 << 20).unwrap();
        let reader = tables.bulk_for(usize::MAX).expect("what is on disk is durable");
        assert!(found(&reader, &all) == model);
    }

    #[test]
    fn a_reader_is_let_go_when_nobody_has_asked_for_long() {
        let (_directory, tables) = scratch();
        let write_one = |main: u64, durable| {
            let row = Model::from([(Revision::new(main, 0), row(main, 10))]);
            write(&tables, &row, Vec::new(), durable);
        };
        let is_there = || tables.bulk.lock().reader.is_some();
        write_one(2, true);
        assert!(is_there(), "it costs nothing while it is the newest commit");
        write_one(3, false);
        assert!(!is_there(), "nobody has asked");
        tables.bulk_for(usize::MAX);
        write_one(4, true);
        write_one(5, false);
        assert!(is_there());
        write_one(6, true);
        write_one(7, false);
        assert!(!is_there());
    }

    /// Where such a branch leads is anybody's guess.
    #[test]
    fn a_damaged_branch_is_not_followed() {
        let (directory, tables) = scratch();
        let model: Model = (2..300)
            .map(|main| (Revision::new(main, 0), row(main, 300)))
            .collect();
        write(&tables, &model, Vec::new(), true);
        let reader = tables.bulk_for(usize::MAX).expect("a durable commit");
        let tree = &reader.rows;
        let root = tree
            .file
            .read_range(tree.regions.blocks(tree.root))
            .unwrap()
            .unwrap();
        assert_eq!(root[0], BRANCH);
        let path = directory.path().join("db");
        let mut bytes = std::fs::read(&path).unwrap();
        let at = bytes.windows(root.len()).position(|part| part == root).unwrap();
        bytes[at + BRANCH_HEAD_BYTES] ^= 4;
        std::fs::write(&path, bytes).unwrap();
        let asked = reader.rows(&revisions(300), |_, _| panic!("it was followed"));
        assert!(matches!(asked, Err(Fault::Damaged { .. })), "{asked:?}");
    }

    /// From four million keys on, pages of 10,000 went to the engine row by row: a key took three times as long as at a million.
    #[test]
    fn many_rows_are_looked_up_in_bulk_however_large_the_table_is() {
        let (_directory, tables) = scratch();
        write(
            &tables,
            &Model::from([(Revision::new(2, 0), row(2, 10))]),
            Vec::new(),
            true,
        );
        tables.bulk.lock().leaf_bytes = 1 << 40;
        assert!(tables.bulk_for(10_000).is_some());
        assert!(tables.bulk_for(100).is_none(), "the engine's cache holds these");
    }

    #[test]
    fn damage_is_found() {
        let (directory, tables) = scratch();
        let model: Model = (2..3_000)
            .map(|main| (Revision::new(main, 0), row(main, 300)))
            .collect();
        write(&tables, &model, Vec::new(), true);
        let path = directory.path().join("db");
        let mut bytes = std::fs::read(&path).unwrap();
        let needle = vec![2_000u64 as u8; 300];
        let at = bytes
            .windows(needle.len())
            .position(|part| part == needle)
            .unwrap();
        bytes[at] ^= 4;
        std::fs::write(&path, bytes).unwrap();
        let all = revisions(3_000);
        let reader = tables.bulk_for(usize::MAX).expect("a durable commit");
        let intact = found(&reader, &all);
        assert_eq!(intact.len(), model.len() - 1);
        assert!(intact.iter().all(|(at, row)| model.get(at) == Some(row)));
        // The engine is asked for it, and finds out why it is not there.
        let asked = tables.look_up(&all, |_, _| {});
        assert!(matches!(asked, Err(Fault::Damaged { .. })), "{asked:?}");
        // The file is not read again after that.
        let asked = reader.rows(&revisions(9), |_, _| {});
        assert!(matches!(asked, Err(Fault::Damaged { .. })), "{asked:?}");
    }
}
