//! Tests of the store on a volume that is nearly full: no background work fails for lack of space, a
//! compaction finishes all the same, and the store can start at any moment.

use std::path::Path;
use std::sync::Arc;

use super::{CheckpointStep, Checkpointer, RewriteStep, Store, StoreOptions};
use crate::command::codec::encode_batch;
use crate::command::{Command, CommandId, DeleteRange, Proposal, Put, Txn, TxnOp};
use crate::disk::{Disk, DiskSpace, SmallFile};
use crate::error::Fault;
use crate::limits::CacheBudget;
use crate::revision::LogPosition;
use crate::testing::{DiskError, FaultyDisk, Random, Volume};

const KIB: u64 = 1 << 10;
const MIB: u64 = 1 << 20;
const INDEX_FILE: &str = "/d/db.index";

/// What a volume holds before its compaction.
#[derive(Clone, Copy, Debug)]
struct Shape {
    volume_bytes: u64,
    /// Each value has a random length between half of this and this.
    value_bytes: u64,
    rows: u64,
    /// The share of the rows that the compaction keeps. They are scattered among the others.
    surviving_percent: u64,
    /// Whether the other rows are keys that one command deletes, instead of old versions of a few keys.
    is_deletion: bool,
}

/// Leaves that each keep a row, so that a compaction copies a part of each.
const SHARED_LEAVES: Shape = Shape {
    volume_bytes: 32 * MIB,
    value_bytes: 1000,
    rows: 4000,
    surviving_percent: 25,
    is_deletion: false,
};

impl Shape {
    fn draw(random: &mut Random) -> Self {
        let value_bytes = [40, 150, 500, 1300, 2600, 6000, 50_000][random.place(7)];
        Self {
            volume_bytes: (8 * MIB) << random.below(8),
            value_bytes,
            rows: (4 * MIB / value_bytes).min(6000),
            surviving_percent: [0, 3, 12, 25, 50, 90][random.place(6)],
            is_deletion: random.chance(1, 2),
        }
    }
}

/// A store on a volume of its own.
struct Member {
    disk: FaultyDisk,
    volume: Volume,
    store: Store,
    checkpointer: Checkpointer,
}

impl Member {
    /// Opens the store, and writes a small file as each start of a member does.
    fn start(disk: FaultyDisk, volume: Volume) -> Self {
        let mounted = volume.mount(Arc::new(disk.clone()));
        let options = StoreOptions { database: "/d/db".into(), cache: CacheBudget::default() };
        let store = Store::open(Arc::clone(&mounted), options).unwrap();
        SmallFile::new(mounted, "/d/mark".into()).replace(&[1; 40 * KIB as usize]).unwrap();
        Self { disk, volume, checkpointer: store.checkpointer(), store }
    }

    /// Returns a member with the rows of `shape`, and a durable compaction that has deleted none of them.
    fn filled(shape: Shape, random: &mut Random) -> Self {
        let disk = FaultyDisk::new();
        disk.create_directory(Path::new("/d")).unwrap();
        let mut member = Self::start(disk, Volume::new(shape.volume_bytes));
        let mut put = |number| {
            let key = match (random.chance(shape.surviving_percent, 100), shape.is_deletion) {
                (true, _) => format!("kept/{number}"),
                (false, true) => format!("gone/{number}"),
                (false, false) => format!("gone/{}", number % 20),
            };
            let length = shape.value_bytes - random.below(shape.value_bytes / 2);
            let value = (0..length.div_ceil(8)).flat_map(|_| random.number().to_le_bytes()).collect();
            TxnOp::Put(Put { key: key.into(), value, ..Put::default() })
        };
        for first in (0..shape.rows).step_by(20) {
            let success = (first..first + 20).map(&mut put).collect();
            member.run(Command::Txn(Txn { success, ..Txn::default() }));
        }
        member.run(Command::DeleteRange(DeleteRange {
            key: "gone/".into(),
            range_end: "gone0".into(),
            prev_kv: false,
        }));
        member.run(super::tests::put("kept/last", ""));
        member.run(Command::Compact { revision: member.store.reader().revision().cast_signed() });
        member.checkpointer.write_index_file();
        member.checkpointer.step(true).unwrap();
        member.checkpointer.finish_index_file();
        member
    }

    /// Returns a member whose file has free pages in short runs, and that has another compaction to do.
    fn with_free_pages() -> Self {
        let shape = Shape { value_bytes: 3000, rows: 2000, surviving_percent: 50, ..SHARED_LEAVES };
        let mut member = Self::filled(shape, &mut Random::new(1));
        member.compact().unwrap();
        member.settle();
        (0..100).for_each(|_| member.run(super::tests::put("kept/last", "")));
        member.run(Command::Compact { revision: member.store.reader().revision().cast_signed() });
        member.checkpointer.step(true).unwrap();
        member
    }

    fn run(&mut self, command: Command) {
        let index = self.store.applied().map_or(0, |at| at.index + 1);
        let id = CommandId { origin: 1, session: 1, seq: index + 1 };
        let batch = encode_batch(&[Proposal { id, low: id.seq, command }]);
        self.store.apply_batch(LogPosition { term: 1, index }, &batch, &mut ()).unwrap();
    }

    /// Kills the process, and starts another one.
    fn restart(self) -> Self {
        let disk = self.disk.restart();
        // Closing a database writes to it, which a killed process does not.
        self.disk.fail_nth(1, None, DiskError::Broken);
        let volume = self.volume.clone();
        drop(self);
        Self::start(disk, volume)
    }

    fn space(&self) -> DiskSpace {
        self.store.reader().tables().space().unwrap()
    }

    /// Runs a step of a compaction that must not wait for long. Returns whether the compaction goes on.
    fn advance(&mut self) -> bool {
        let mut steps = (0..10).map(|_| self.checkpointer.step(false).unwrap());
        steps.find(|step| !step.compaction_waits).expect("the compaction is stuck").compaction_pending
    }

    /// Runs steps of which none is asked to be durable until the compaction has finished, and then a durable
    /// one. Returns how many steps that took.
    fn compact(&mut self) -> Result<u64, Fault> {
        for steps in 1..20_000 {
            if !self.checkpointer.step(false)?.compaction_pending {
                return self.checkpointer.step(true).map(|_| steps);
            }
        }
        panic!("the compaction has not finished");
    }

    /// Runs steps until the compaction waits.
    fn compact_until_it_waits(&mut self) -> CheckpointStep {
        let mut steps = (0..20_000).map(|_| self.checkpointer.step(false).unwrap());
        steps.find(|step| step.compaction_waits || !step.compaction_pending).unwrap()
    }

    /// Checks that only the live rows remain. Returns the bytes that puts can use, once all pages are freed.
    fn settle(&mut self) -> u64 {
        while self.checkpointer.step(true).unwrap().space_pending {}
        let (reader, tables) = (self.store.reader(), self.store.reader().tables());
        assert_eq!(tables.contents().rows, reader.view().key_count());
        self.space().free_bytes + tables.file_usage().reusable_bytes
    }
}

fn check_compaction(seed: u64) {
    let mut random = Random::new(seed);
    let shape = Shape::draw(&mut random);
    let mut member = Member::filled(shape, &mut random);
    let space = member.space();
    let free_bytes = [space.reserve_bytes(), space.last_reserve_bytes(), 0][random.place(3)];
    let free_bytes = free_bytes.clamp(400 * KIB, space.free_bytes);
    println!("seed {seed}: {shape:?}, {free_bytes} bytes free");
    member.volume.leave_free(free_bytes);
    let used_bytes = member.store.reader().tables().file_usage().used_bytes;
    for _ in 0..3 {
        let mut batches = 1 + random.below(40);
        while batches > 0 && member.advance() {
            batches -= u64::from(member.checkpointer.deleted_rows() > 0);
            assert!(member.space().free_bytes >= 128 * KIB, "{:?}", member.space());
        }
        member = member.restart();
    }
    member.compact().unwrap();
    let room_bytes = member.settle();
    // Leaves that stay half full are not merged.
    let freed_percent = 90_u64.saturating_sub(3 * shape.surviving_percent);
    assert!(room_bytes + 256 * KIB >= free_bytes + used_bytes * freed_percent / 100, "{room_bytes} bytes");
}

#[test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow: run cargo test-all")]
fn a_compaction_fits_whatever_the_rows_the_survivors_and_the_volume() {
    (0..24).for_each(check_compaction);
}

#[test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow: run cargo test-all")]
fn a_compaction_that_would_fill_the_volume_at_its_usual_pace_finishes_in_smaller_steps() {
    for knows_space in [false, true] {
        let mut member = Member::filled(SHARED_LEAVES, &mut Random::new(1));
        member.volume.leave_free(400 * KIB);
        if knows_space {
            member.compact().unwrap();
            assert!(member.settle() > 2 * MIB);
        } else {
            member.volume.hide_size();
            assert!(matches!(member.compact(), Err(Fault::Io { .. })));
        }
    }
}

/// Without a measurement, no rule about space applies.
#[test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow: run cargo test-all")]
fn a_compaction_on_a_roomy_volume_does_the_same_work_as_without_a_measurement() {
    let work = [false, true].map(|knows_space| {
        let shape = Shape { volume_bytes: 1024 * MIB, ..SHARED_LEAVES };
        let mut member = Member::filled(shape, &mut Random::new(1));
        member.volume.leave_free(member.space().reserve_bytes());
        if !knows_space {
            member.volume.hide_size();
        }
        let steps = member.compact().unwrap();
        (steps, member.disk.operations(), member.disk.bytes_written())
    });
    assert_eq!(work[0], work[1]);
}

#[test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow: run cargo test-all")]
fn a_compaction_waits_without_space_and_goes_on_when_there_is_some() {
    let mut member = Member::filled(SHARED_LEAVES, &mut Random::new(1));
    member.volume.leave_free(100 * KIB);
    assert!(member.compact_until_it_waits().compaction_waits);
    let operations = member.disk.operations();
    assert!(member.checkpointer.step(false).unwrap().compaction_waits);
    assert_eq!(member.disk.operations(), operations, "the wait writes to the disk");
    member.volume.enlarge(300 * KIB);
    member.compact().unwrap();
    member.settle();
}

#[test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow: run cargo test-all")]
fn a_compaction_finishes_on_a_volume_that_another_program_has_filled_once() {
    let mut member = Member::with_free_pages();
    member.volume.leave_free(0);
    member.compact().unwrap();
    member.settle();
}

#[test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow: run cargo test-all")]
fn a_compaction_finishes_in_the_free_pages_while_another_program_takes_all_space() {
    for free_bytes in [0, 200 * KIB] {
        let mut member = Member::with_free_pages();
        member.volume.leave_free(free_bytes);
        while member.advance() {
            assert!(member.space().free_bytes <= free_bytes, "free pages were given to the other program");
            member.volume.leave_free(0);
        }
        member.settle();
    }
}

/// Compacts a file that has both free pages and holes, while another program takes all space. Returns whether
/// the compaction has finished.
fn compact_beside_holes(seed: u64) -> bool {
    let mut random = Random::new(seed);
    let shape = Shape::draw(&mut random);
    let surviving_percent = 20 + random.below(60);
    let shape = Shape { volume_bytes: 1024 * MIB, rows: shape.rows * 3, surviving_percent, ..shape };
    let mut member = Member::filled(shape, &mut random);
    let delete = |key: String, range_end: String| {
        Command::DeleteRange(DeleteRange { key: key.into(), range_end: range_end.into(), prev_kv: false })
    };
    let compact = |member: &mut Member| {
        member.run(super::tests::put("kept/last", ""));
        member.run(Command::Compact { revision: member.store.reader().revision().cast_signed() });
    };
    // Neighboring rows leave runs that are long enough for holes.
    let digit = 1 + random.below(8);
    member.run(delete(format!("kept/{digit}"), format!("kept/{}", digit + 1)));
    compact(&mut member);
    member.compact().unwrap();
    member.settle();
    for _ in 0..shape.rows / 10 {
        member.run(delete(format!("kept/{}", random.below(shape.rows)), String::new()));
    }
    compact(&mut member);
    member.checkpointer.step(true).unwrap();
    (0..500).any(|_| {
        member.volume.leave_free(0);
        !member.checkpointer.step(false).unwrap().compaction_pending
    })
}

#[test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow: run cargo test-all")]
fn a_compaction_without_free_space_writes_into_no_hole() {
    // Every seed must run, because a write into a hole panics. Only some compactions can finish.
    assert!((0..12).filter(|seed| compact_beside_holes(*seed)).count() > 0);
}

#[test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow: run cargo test-all")]
fn a_compaction_keeps_pages_from_a_program_that_goes_on_filling_the_volume() {
    // The program takes all space once the compaction has freed some.
    for free_bytes in [0, 200 * KIB] {
        let mut member = Member::with_free_pages();
        let reusable_bytes = |member: &Member| member.store.reader().tables().file_usage().reusable_bytes;
        let before = reusable_bytes(&member);
        member.volume.leave_free(free_bytes);
        for _ in 0..30 {
            member.checkpointer.step(true).unwrap();
            if member.space().free_bytes > free_bytes {
                member.volume.leave_free(0);
            }
            member.run(super::tests::put("kept/last", ""));
        }
        let after = reusable_bytes(&member);
        assert!(before > MIB && after + 600 * KIB >= before, "{before} {after}");
        member.volume.enlarge(SHARED_LEAVES.volume_bytes + MIB);
        member.compact().unwrap();
    }
}

#[test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow: run cargo test-all")]
fn a_compaction_leaves_the_last_reserve_while_a_reader_keeps_the_old_pages() {
    let mut member = Member::filled(SHARED_LEAVES, &mut Random::new(1));
    let last_reserve_bytes = member.space().last_reserve_bytes();
    member.volume.leave_free(last_reserve_bytes + 300 * KIB);
    let backup = member.store.reader().tables().newest();
    assert!(member.compact_until_it_waits().compaction_waits);
    assert!(member.space().free_bytes > last_reserve_bytes * 3 / 4);
    drop(backup);
    member.compact().unwrap();
    member.settle();
}

/// A process that ran out of space has left pages in the file that no commit uses.
#[test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow: run cargo test-all")]
fn a_store_that_has_filled_its_volume_starts_and_finishes_the_compaction() {
    let mut member = Member::filled(SHARED_LEAVES, &mut Random::new(1));
    member.volume.leave_free(600 * KIB);
    member.volume.hide_size();
    member.compact().unwrap_err();
    member.volume.enlarge(SHARED_LEAVES.volume_bytes);
    member.volume.leave_free(0);
    member = member.restart();
    assert!(member.disk.exists(Path::new(INDEX_FILE)));
    member.compact().unwrap();
    member.settle();
}

#[test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow: run cargo test-all")]
fn the_index_file_makes_room_for_a_start_only_if_nothing_else_does() {
    let shape = Shape { value_bytes: 10, rows: 6000, surviving_percent: 100, ..SHARED_LEAVES };
    let mut member = Member::filled(shape, &mut Random::new(1));
    for (free_bytes, keeps_index_file) in [(400 * KIB, true), (0, false)] {
        member.volume.leave_free(free_bytes);
        member = member.restart();
        assert!(member.store.opening().from_index_file);
        assert_eq!(member.disk.exists(Path::new(INDEX_FILE)), keeps_index_file);
    }
}

#[test]
fn no_index_file_is_begun_on_a_full_volume() {
    let mut member = Member::filled(Shape { rows: 100, ..SHARED_LEAVES }, &mut Random::new(1));
    member.volume.leave_free(MIB);
    member.checkpointer.write_index_file();
    assert!(!member.checkpointer.step(true).unwrap().index_file_pending);
    assert!(member.checkpointer.take_index_file_failure().is_some());
}

/// The copy's pages stay in redb's buffer for a while, so the free space alone does not show what it needs.
#[test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow: run cargo test-all")]
fn a_rewrite_that_loses_its_space_is_abandoned_before_the_volume_is_full() {
    let shape = Shape { volume_bytes: 8 * MIB, rows: 2000, surviving_percent: 100, ..SHARED_LEAVES };
    let mut member = Member::filled(shape, &mut Random::new(1));
    while !member.checkpointer.has_rewrite_copy() {
        member.checkpointer.rewrite_step().unwrap();
    }
    member.volume.leave_free(member.space().rewrite_reserve_bytes() + 64 * KIB);
    let fault = loop {
        match member.checkpointer.rewrite_step().unwrap() {
            RewriteStep::Continues => assert!(member.space().free_bytes >= 256 * KIB),
            RewriteStep::Done => panic!("the copy cannot fit"),
            RewriteStep::Abandoned(fault) => break fault,
        }
    };
    assert!(matches!(fault, Fault::Unusable { .. }), "{fault}");
}
