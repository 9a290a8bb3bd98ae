//! Bulk reads against a model of the rows. A redb that writes another format is noticed here.

use std::collections::BTreeMap;

use bytes::Bytes;
use proptest::prelude::*;

use super::*;
use crate::disk::os::RealDisk;
use crate::tables::engine::format::{BRANCH, BRANCH_HEAD_BYTES};
use crate::tables::tests::step;
use crate::tables::{ReadTxn, Tables, WriteBatch};

type Model = BTreeMap<Revision, Row>;

fn scratch() -> (tempfile::TempDir, Tables) {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("db");
    let tables = Tables::open(Arc::new(RealDisk::without_sync()), &path, 1 << 20).unwrap();
    (directory, tables)
}

fn row(main: u64, bytes: usize) -> Row {
    Row { tombstone: false, previous: None, kv: Bytes::from(vec![main as u8; bytes]) }
}

fn write(tables: &Tables, rows: &Model, deletes: Vec<Revision>, durable: bool) {
    let rows = rows.iter().map(|(at, row)| (*at, Arc::new(row.clone())));
    let batch = WriteBatch { rows: rows.collect(), deletes, ..WriteBatch::default() };
    tables.write(&batch, durable).unwrap();
}

/// What a reader finds of `revisions`.
fn found(reader: &ReadTxn, revisions: &[Revision]) -> Model {
    let mut rows = Model::new();
    let found = |place: usize, row| assert_eq!(rows.insert(revisions[place], row), None);
    reader.look_up_in_bulk(revisions, found).unwrap();
    rows
}

/// What a scan of the durable commit yields from `from` on, without redb's help.
fn scanned(reader: &ReadTxn, from: Revision) -> Model {
    let mut scan = BulkScan::new(reader.bulk.as_ref().unwrap(), from);
    let mut rows = Model::new();
    while let Some((revision, stored)) = scan.next().unwrap() {
        assert!(rows.last_key_value().is_none_or(|(last, _)| *last < revision));
        rows.insert(revision, reader.decoder.row(revision, stored, None).unwrap());
    }
    rows
}

/// All revisions that a test of `mains` transactions can have, and some that it has not.
fn revisions(mains: u64) -> Vec<Revision> {
    (0..mains + 3).flat_map(|main| (0..3).map(move |sub| Revision::new(main, sub))).collect()
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    /// A reader finds all rows of its durable commit and no others, however the tables have changed since;
    /// and the tables find all that there are. So a redb that writes another format is noticed here.
    #[test]
    #[cfg_attr(not(feature = "slow-tests"), ignore = "slow: run cargo test-all")]
    fn all_rows_of_a_durable_commit_are_found_in_bulk(steps in prop::collection::vec(step(200, 1), 1..12)) {
        let (_directory, tables) = scratch();
        let mut model = Model::new();
        let mut kept: Vec<(Arc<ReadTxn>, Model)> = Vec::new();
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
            let descending = Vec::from_iter(all.iter().rev().copied());
            let mut sizes = vec![None; all.len()];
            tables.newest().fill_row_sizes(&descending, &mut sizes, true).unwrap();
            prop_assert_eq!(sizes, Vec::from_iter(descending.iter().map(|at| model.get(at).map(row::RowSize::of))));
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
            let from = Revision::new(first, 1);
            for (reader, model) in &kept {
                prop_assert_eq!(scanned(reader, from), model.clone().split_off(&from));
            }
            let read = tables.read_from(from, usize::MAX).unwrap();
            prop_assert_eq!(read, Vec::from_iter(model.clone().split_off(&from)));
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
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow: run cargo test-all")]
fn a_high_tree_is_read_before_and_after_reopening() {
    let (directory, tables) = scratch();
    // A row has a page for itself, and a branch some hundred children.
    let model: Model = (2..16_002).map(|main| (Revision::new(main, 0), row(main, 2_500))).collect();
    write(&tables, &model, Vec::new(), true);
    let all = revisions(16_002);
    let reader = tables.bulk_for(usize::MAX).expect("a durable commit");
    assert!(reader.bulk.as_ref().unwrap().rows.height() >= 2);
    assert!(found(&reader, &all) == model);
    assert!(scanned(&reader, Revision::default()) == model);
    drop(reader);
    tables.close().unwrap();
    let path = directory.path().join("db");
    let tables = Tables::open(Arc::new(RealDisk::without_sync()), &path, 1 << 20).unwrap();
    let reader = tables.bulk_for(usize::MAX).expect("what is on disk is durable");
    assert!(found(&reader, &all) == model);
}

/// The reader does not hold the durable commit, whose replaced pages the later commits use again.
#[test]
fn a_reader_outlasts_appends_and_later_durable_commits() {
    let (_directory, tables) = scratch();
    let rows = |mains: std::ops::Range<u64>| -> Model {
        let size = |main| [300, 2_500, 9_000][main as usize % 3];
        mains.map(|main| (Revision::new(main, 0), row(main, size(main)))).collect()
    };
    let durable = rows(2..1_000);
    write(&tables, &durable, Vec::new(), true);
    write(&tables, &rows(1_000..1_100), Vec::new(), false);
    let reader = tables.newest();
    for first in (1_100..2_100).step_by(100) {
        let deletes = (first - 1_098..first - 998).map(|main| Revision::new(main, 0));
        write(&tables, &rows(first..first + 100), deletes.collect(), true);
        while tables.give_back_space().unwrap() {}
        assert!(found(&reader, &revisions(2_100)) == durable);
        assert!(scanned(&reader, Revision::default()) == durable);
    }
}

#[test]
fn a_scan_does_not_see_the_durable_commit_after_a_delete_or_an_overwrite() {
    let first = Revision::new(2, 0);
    let overwrite = (Model::from([(first, row(7, 10))]), Vec::new());
    for (rows, deletes) in [(Model::new(), vec![first]), overwrite] {
        let (_directory, tables) = scratch();
        write(&tables, &Model::from([(first, row(2, 10))]), Vec::new(), true);
        write(&tables, &rows, deletes, false);
        write(&tables, &Model::new(), Vec::new(), false);
        assert_eq!(tables.read_from(first, 100).unwrap(), Vec::from_iter(rows));
    }
}

#[test]
fn a_reader_is_let_go_when_nobody_has_asked_for_long() {
    let (_directory, tables) = scratch();
    let write_one = |main: u64, durable| {
        let row = Model::from([(Revision::new(main, 0), row(main, 10))]);
        write(&tables, &row, Vec::new(), durable);
    };
    let is_there = || tables.bulk.lock().durable.is_some();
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
    let model: Model = (2..600).map(|main| (Revision::new(main, 0), row(main, 2_500))).collect();
    write(&tables, &model, Vec::new(), true);
    let reader = tables.bulk_for(usize::MAX).expect("a durable commit");
    let tree = &reader.bulk.as_ref().unwrap().rows;
    let root = tree::Branch::<{ Revision::ENCODED_BYTES }>::of(&tree.right_edge[0].1).unwrap();
    let first = tree.file.read_range(tree.regions.blocks(root.child(0)));
    let first = first.unwrap().unwrap();
    assert_eq!(first[0], BRANCH);
    let path = directory.path().join("db");
    let mut bytes = std::fs::read(&path).unwrap();
    let at = bytes.windows(first.len()).position(|part| part == first).unwrap();
    bytes[at + BRANCH_HEAD_BYTES] ^= 4;
    std::fs::write(&path, bytes).unwrap();
    let asked = reader.look_up_in_bulk(&revisions(600), |_, _| panic!("it was followed"));
    assert!(matches!(asked, Err(Fault::Damaged { .. })), "{asked:?}");
}

/// From four million keys on, pages of 10,000 went to the engine row by row: a key took three times as long
/// as at a million.
#[test]
fn many_rows_are_looked_up_in_bulk_however_large_the_table_is() {
    let (_directory, tables) = scratch();
    write(&tables, &Model::from([(Revision::new(2, 0), row(2, 10))]), Vec::new(), true);
    tables.bulk.lock().leaf_bytes = 1 << 40;
    assert!(tables.bulk_for(10_000).is_some());
    assert!(tables.bulk_for(100).is_none(), "the engine's cache holds these");
}

#[test]
fn damage_is_found() {
    let (directory, tables) = scratch();
    let model: Model = (2..3_000).map(|main| (Revision::new(main, 0), row(main, 300))).collect();
    write(&tables, &model, Vec::new(), true);
    let path = directory.path().join("db");
    let mut bytes = std::fs::read(&path).unwrap();
    let needle = vec![2_000u64 as u8; 300];
    let at = bytes.windows(needle.len()).position(|part| part == needle).unwrap();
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
    let asked = reader.look_up_in_bulk(&revisions(9), |_, _| {});
    assert!(matches!(asked, Err(Fault::Damaged { .. })), "{asked:?}");
}

/// The file's content is gone for the second lookup, so only redb's cache can serve it.
#[test]
fn a_short_lookup_in_a_small_database_reads_no_cached_page_again() {
    let (directory, tables) = scratch();
    let model = Model::from_iter((2..402).map(|main| (Revision::new(main, 0), row(main, 200))));
    write(&tables, &model, Vec::new(), true);
    let wanted = Vec::from_iter(model.keys().copied().step_by(20));
    tables.look_up(&wanted, |_, _| ()).unwrap();

    std::fs::write(directory.path().join("db"), b"").unwrap();
    let mut rows = Model::new();
    let found = |place: usize, row| drop(rows.insert(wanted[place], row));
    tables.look_up(&wanted, found).unwrap();
    assert_eq!(rows, Model::from_iter(model.into_iter().step_by(20)));
}

#[test]
fn a_short_list_that_is_repeated_stops_reading_the_file() {
    let disk = crate::testing::FaultyDisk::new();
    crate::disk::Disk::create_directory(&disk, "/snap".as_ref()).unwrap();
    // The tree keeps 256 leaves, and each row has a leaf for itself.
    let tables = Tables::open(Arc::new(disk.clone()), "/snap/db".as_ref(), 4 << 20).unwrap();
    let model: Model = (2..2_002).map(|main| (Revision::new(main, 0), row(main, 2_500))).collect();
    write(&tables, &model, Vec::new(), true);
    let reads_file = |list: u64, rows: u64| {
        let revisions =
            Vec::from_iter((0..rows).map(|place| Revision::new(2 + list + place * (2_000 / rows), 0)));
        let before = disk.bytes_read();
        assert_eq!(found(&tables.newest(), &revisions).len(), revisions.len());
        disk.bytes_read() > before
    };
    assert!(reads_file(0, 2_000), "a long list displaces nothing");
    for is_first in [true, false] {
        assert!((0..6).all(|list| reads_file(list, 40) == is_first));
    }
    assert!((0..200).any(|_| !reads_file(7, 40)), "a full cache follows the reads");
}

#[test]
fn a_read_that_must_not_wait_returns_its_row_or_gives_up() {
    let disk = crate::testing::FaultyDisk::new();
    disk.simulate_page_cache(1);
    crate::disk::Disk::create_directory(&disk, "/snap".as_ref()).unwrap();
    let tables = Tables::open(Arc::new(disk), "/snap/db".as_ref(), 1 << 20).unwrap();
    let size = |main| [300, 2_500, 9_000][main as usize % 3];
    let model: Model = (2..100).map(|main| (Revision::new(main, 0), row(main, size(main)))).collect();
    write(&tables, &model, Vec::new(), true);
    let mut hits = 0;
    for (revision, row) in &model {
        if let Ok(read) = crate::sys::budget::without_waiting(|| tables.read(*revision)) {
            assert_eq!(read.unwrap().as_ref(), Some(row));
            hits += 1;
        }
    }
    assert!((1..model.len()).contains(&hits), "{hits} reads were cached");
}

#[test]
fn a_prefetch_keeps_the_reader_beyond_a_deletion_only_after_a_miss() {
    // The reader has a copy of the last leaf, so the last row cannot miss.
    for (first, misses) in [(2, true), (199, false)] {
        let disk = crate::testing::FaultyDisk::new();
        disk.simulate_page_cache(1);
        crate::disk::Disk::create_directory(&disk, "/snap".as_ref()).unwrap();
        let tables = Tables::open(Arc::new(disk.clone()), "/snap/db".as_ref(), 1 << 20).unwrap();
        let model: Model = (2..200).map(|main| (Revision::new(main, 0), row(main, 2_500))).collect();
        write(&tables, &model, Vec::new(), true);
        let deletes = Vec::from_iter((first..200).step_by(8).map(|main| Revision::new(main, 0)));
        tables.prefetch(&deletes).unwrap();
        assert_eq!(disk.reads_announced() > 0, misses);
        write(&tables, &Model::new(), deletes, false);
        assert_eq!(tables.bulk.lock().durable.is_some(), misses);
    }
}
