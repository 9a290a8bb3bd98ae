//! The index file across compactions and crashes.

use kelson_storage::command::{AlarmAction, AlarmKind};
use kelson_storage::testing::{DiskError, DiskOperation, Recording};

use super::*;
use crate::crash::{images, seeds};

#[test]
fn every_crash_during_compactions_leaves_a_usable_index_file_and_leaks_no_row() {
    let mut kept = 0;
    for seed in seeds(images() / 400) {
        let (mut random, mut member) = (Random::new(seed), Member::new());
        member.put(0..12, 10);
        member.write_index_file();
        member.disk.record(Recording::Syncs);
        for _ in 0..100 {
            member.change(&mut random);
            if random.chance(1, 25) {
                member.checkpointer.write_index_file();
            }
            member.checkpointer.step(random.chance(1, 10)).unwrap();
            kept += u32::from(member.checkpointer.awaits_index_file());
        }
        for moment in member.disk.take_recorded() {
            let disk = moment.crash(random.below(u64::MAX));
            let mut with = Member::start(disk.restart());
            assert!(with.store.opening().from_index_file, "seed {seed}: {:?}", with.store.opening());
            disk.remove(Path::new(INDEX_FILE)).unwrap();
            let mut without = Member::start(disk);
            assert_eq!(with.contents(), without.contents(), "seed {seed}");
            assert_eq!(with.store.opening().keys, without.store.opening().keys, "seed {seed}");
            let back = random.below(8);
            for member in [&mut with, &mut without] {
                member.compact(back);
                member.settle();
                member.write_index_file();
                member.settle();
            }
            assert_eq!(with.rows(), without.rows(), "seed {seed}");
            with.put([0], 10);
            with.compact(0);
            with.write_index_file();
            with.settle();
            assert_eq!(with.rows().len() as u64, with.store.reader().view().key_count(), "seed {seed}");
        }
    }
    assert!(kept > 0);
}

/// Returns a member that has deleted `deleted` of 1,000 keys after its index file, and compacted them away.
fn after_deleting(deleted: u64, keeps: KeepTombstones) -> Member {
    let mut member = Member::new();
    member.checkpointer.keep_tombstones(keeps);
    member.put(0..1000, 10);
    member.write_index_file();
    member.delete(0..deleted);
    member.put([999], 10);
    member.compact(0);
    member.settle();
    member
}

#[test]
fn tombstones_wait_for_the_next_index_file_only_as_far_as_allowed() {
    use KeepTombstones::{All, Few, Never};
    for (keeps, deleted, kept, is_finished) in
        [(All, 500, 500, false), (Few, 10, 10, true), (Few, 500, 0, true), (Never, 10, 0, true)]
    {
        let mut member = after_deleting(deleted, keeps);
        let reader = member.store.reader();
        assert_eq!(member.rows().len() as u64, 1000 - deleted + kept);
        assert_eq!(reader.compaction_finished(reader.revision()), is_finished);
        let restarted = member.killed();
        assert_eq!(restarted.store.opening().from_index_file, kept > 0);
        assert_eq!(restarted.contents(), member.contents());

        member.write_index_file();
        member.settle();
        assert_eq!(member.rows().len() as u64, 1000 - deleted);
        assert!(reader.compaction_finished(reader.revision()));
        assert_eq!(member.killed().store.opening().rows, 0);
    }
}

#[test]
fn no_tombstone_is_kept_during_a_nospace_alarm() {
    let mut member = after_deleting(10, KeepTombstones::All);
    member.run(Command::Alarm { action: AlarmAction::Activate, member: 1, alarm: AlarmKind::NoSpace });
    member.settle();
    assert_eq!(member.rows().len(), 990);
}

#[test]
fn no_tombstone_waits_for_an_index_file_that_cannot_be_written() {
    let mut member = after_deleting(500, KeepTombstones::All);
    member.disk.fail_nth(1, Some(DiskOperation::Create), DiskError::Full);
    member.write_index_file();
    assert!(member.checkpointer.take_index_file_failure().is_some());
    member.settle();
    assert_eq!(member.rows().len(), 500);
}

#[test]
fn a_first_index_file_survives_a_compaction_that_overtakes_it() {
    let mut member = Member::new();
    // Long keys that share little, so that the file takes more steps than the compaction.
    for number in 0..300 {
        let key = [&key(number)[..], &[0; 10_000]].concat().into();
        member.run(Command::Put(Put { key, ..Put::default() }));
    }
    member.checkpointer.write_index_file();
    member.checkpointer.step(true).unwrap();
    member.delete(0..3);
    member.put([1000], 10);
    member.compact(0);
    while member.checkpointer.step(false).unwrap().compaction_pending {}
    assert!(member.checkpointer.advance_index_file());
    member.checkpointer.finish_index_file();
    assert_eq!(member.killed().store.opening().rows, 0, "the compaction is undone");
    member.settle();
    assert_eq!(member.killed().store.opening().rows, 4);
}
