//! Rebuilding the index from all rows, at a start and from a snapshot.

use kelson_storage::snapshot::{self, ImageReader, ImageWriter};
use kelson_storage::tables::Tables;
use kelson_storage::testing::Recording;

use super::*;
use crate::crash::{images, seeds};

/// Installs the checkpoint of `leader`, and returns the bytes that rebuilding the state has read.
fn install(member: &mut Member, leader: &Member) -> u64 {
    let (disk, database) = (Arc::new(member.disk.clone()), Path::new(DATABASE));
    let received = snapshot::temporary_beside(&*disk, database);
    let mut reader = ImageReader::create(disk.clone(), &received).unwrap();
    let mut writer = ImageWriter::new(&leader.store.reader().tables()).unwrap();
    while let Some(frame) = writer.next_frame().unwrap() {
        reader.feed(frame).unwrap();
    }
    reader.finish().unwrap();
    snapshot::install(&*disk, &received, database).unwrap();
    let tables = Tables::open(disk.clone(), database, 0).unwrap();
    let before = disk.bytes_read();
    member.store.replace(tables).unwrap();
    disk.bytes_read() - before
}

#[test]
fn a_lagging_member_has_its_own_state_or_the_snapshots_after_any_crash() {
    for seed in seeds(images() / 100) {
        let after = |history: u64, changes: u64| {
            let (mut random, mut member) = (Random::new(history), Member::new());
            member.put(0..100, 10);
            for _ in 0..changes {
                member.change(&mut random);
            }
            member.checkpointer.step(true).unwrap();
            member
        };
        // As after a restore, some members have another history than their leader.
        let has_diverged = seed % 5 == 0;
        let (mut member, mut leader) = (
            after(seed + u64::from(has_diverged), 40),
            after(seed, 41 + seed % 30),
        );
        for (bit, either) in [(1, &mut member), (2, &mut leader)] {
            if seed & bit != 0 {
                either.settle();
            }
        }
        member.write_index_file();
        let states = [member.contents(), leader.contents()];
        member.disk.record(Recording::Syncs);
        let read = install(&mut member, &leader);
        assert_eq!(member.contents(), states[1], "seed {seed}");
        let one_pass = install(&mut Member::new(), &leader);
        assert!(
            has_diverged || read == one_pass,
            "seed {seed}: the old index was of no use"
        );
        for moment in member.disk.take_recorded() {
            assert!(
                states.contains(&Member::start(moment.crash(seed)).contents()),
                "seed {seed}"
            );
        }
    }
}

#[test]
fn a_start_without_an_index_file_merges_several_runs_of_unordered_keys() {
    const KEYS: u64 = 70_000;
    let mut member = Member::new();
    member.put((0..2 * KEYS).map(|number| number * 7919 % KEYS), 1);
    member.delete(100..200);
    member.compact(1);
    member.checkpointer.step(true).unwrap();
    let restarted = Member::start(member.disk.crash(1));
    let opening = restarted.store.opening();
    assert_eq!((opening.rows, opening.keys), (2 * KEYS + 100, KEYS));
    assert!(restarted.contents() == member.contents());
}
