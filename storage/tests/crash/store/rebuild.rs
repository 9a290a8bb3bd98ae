//! Rebuilding the index from all rows, at a start and from a snapshot.

use kelson_storage::snapshot::{self, ImageReader, ImageWriter};
use kelson_storage::store::{IndexCollector, ReceivedIndex};
use kelson_storage::tables::Tables;
use kelson_storage::testing::Recording;

use super::*;
use crate::crash::{images, seeds};

/// Installs the checkpoint of `leader`, and returns the bytes that rebuilding the state has read.
fn install(member: &mut Member, leader: &Member) -> u64 {
    let (tables, index) = receive(member, leader, |_| {});
    assert!(index.is_none());
    let before = member.disk.bytes_read();
    member.store.replace(tables).unwrap();
    member.disk.bytes_read() - before
}

/// Puts the checkpoint of `leader` in place of the member's database, with a reader that `configure` has set
/// up.
fn receive(
    member: &Member,
    leader: &Member,
    configure: impl FnOnce(&mut ImageReader),
) -> (Tables, Option<Box<ReceivedIndex>>) {
    let (disk, database) = (Arc::new(member.disk.clone()), Path::new(DATABASE));
    let received = snapshot::temporary_beside(&*disk, database);
    let mut reader = ImageReader::create(disk.clone(), &received).unwrap();
    configure(&mut reader);
    let mut writer = ImageWriter::new(&leader.store.reader().tables()).unwrap();
    while let Some(frame) = writer.next_frame().unwrap() {
        reader.feed(frame).unwrap();
    }
    let index = reader.finish().unwrap().1.map(IndexCollector::finish);
    snapshot::install(&*disk, &received, database).unwrap();
    (Tables::open(disk.clone(), database, 0).unwrap(), index)
}

/// Returns a member with `keys` keys and a random history, all in its checkpoint.
fn leader_with(keys: u64, seed: u64) -> Member {
    let (mut random, mut leader) = (Random::new(seed), Member::new());
    leader.put(0..keys, 100);
    leader.compact(1);
    for _ in 0..30 {
        leader.change(&mut random);
    }
    if seed % 2 == 1 {
        leader.settle();
    }
    leader.checkpointer.step(true).unwrap();
    leader
}

#[test]
fn a_joining_member_reads_no_row_for_its_index_and_starts_again_after_any_crash() {
    for seed in seeds(images() / 100) {
        // With that many rows, several batches are written in the background.
        let is_large = seed == 0;
        let leader = leader_with(if is_large { 17_000 } else { 100 }, seed);
        let mut member = Member::new();
        let states = [member.contents(), leader.contents()];
        member.disk.record(Recording::Syncs);
        let (tables, index) = receive(&member, &leader, |reader| {
            reader.write_in_background();
            reader.collect_index();
        });
        let before = member.disk.bytes_read();
        member.store.replace_indexed(tables, index).unwrap();
        let read = member.disk.bytes_read() - before;
        assert!(member.contents() == states[1], "seed {seed}");
        if is_large {
            let one_pass = install(&mut Member::new(), &leader);
            assert!(read < one_pass / 4, "seed {seed}: read {read} of {one_pass} bytes");
        }
        for moment in member.disk.take_recorded() {
            let restarted = Member::start(moment.crash(seed));
            assert!(states.contains(&restarted.contents()), "seed {seed}");
        }
    }
}

#[test]
fn the_index_of_another_snapshot_is_ignored() {
    let (leader, other, mut member) = (leader_with(100, 1), leader_with(90, 2), Member::new());
    let (_, wrong_index) = receive(&Member::new(), &other, ImageReader::collect_index);
    assert!(wrong_index.is_some());
    let (tables, _) = receive(&member, &leader, |_| {});
    member.store.replace_indexed(tables, wrong_index).unwrap();
    assert_eq!(member.contents(), leader.contents());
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
        let (mut member, mut leader) =
            (after(seed + u64::from(has_diverged), 40), after(seed, 41 + seed % 30));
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
        assert!(has_diverged || read == one_pass, "seed {seed}: the old index was of no use");
        for moment in member.disk.take_recorded() {
            assert!(states.contains(&Member::start(moment.crash(seed)).contents()), "seed {seed}");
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
