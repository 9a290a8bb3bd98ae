//! WAL tests: what is written reads back, both in the running process and after reopening.

use std::path::Path;

use super::segment::Name;
use super::*;
use crate::disk::os::RealDisk;
use crate::testing::FaultyDisk;

pub(super) fn options(directory: &Path) -> WalOptions {
    WalOptions { directory: directory.join("wal"), cluster_id: 0xc1, member_id: 0xa1, segment_bytes: 4096 }
}

pub(super) fn open(directory: &Path, create: bool) -> Result<(Wal, Recovered), Fault> {
    Wal::open(Arc::new(RealDisk::new()), options(directory), create)
}

pub(super) fn at(term: u64, index: u64) -> LogPosition {
    LogPosition { term, index }
}

pub(super) fn entry(term: u64, index: u64, bytes: usize) -> WalEntry {
    WalEntry { position: at(term, index), payload: Bytes::from(vec![index as u8; bytes]) }
}

pub(super) fn append(wal: &mut Wal, term: u64, indexes: std::ops::Range<u64>, bytes: usize) {
    for index in indexes {
        wal.append(&entry(term, index, bytes)).unwrap();
    }
    wal.flush(true).unwrap();
}

pub(super) fn segments(directory: &Path) -> Vec<u64> {
    recovery::segment_numbers(&RealDisk::new().list(&options(directory).directory).unwrap())
}

#[test]
fn everything_saved_survives_a_reopen() {
    let scratch = tempfile::tempdir().unwrap();
    let (mut wal, recovered) = open(scratch.path(), true).unwrap();
    assert_eq!(recovered, Recovered::default());
    wal.save_vote(Bytes::from_static(b"vote"));
    wal.save_incarnation(7);
    append(&mut wal, 1, 0..3, 100);
    append(&mut wal, 1, 3..50, 700);
    wal.save_incarnation(3);
    wal.save_committed(at(1, 40));
    wal.truncate_after(Some(at(1, 44))).unwrap();
    wal.purge(at(1, 9)).unwrap();
    append(&mut wal, 2, 45..47, 0);
    drop(wal);

    let (wal, recovered) = open(scratch.path(), false).unwrap();
    let expected = Recovered {
        vote: Some(Bytes::from_static(b"vote")),
        committed: Some(at(1, 40)),
        purged: Some(at(1, 9)),
        last: Some(at(2, 46)),
        incarnation: 7,
        tail_cut: None,
    };
    assert_eq!(recovered, expected);
    let reader = wal.reader();
    let entries = reader.read(10, 100, usize::MAX).unwrap();
    let expected: Vec<_> = (10..45).map(|index| entry(1, index, 700)).collect();
    assert_eq!(entries[..35], expected);
    assert_eq!(entries[35..], [entry(2, 45, 0), entry(2, 46, 0)]);
    assert_eq!(reader.position_of(9), None);
    assert_eq!(reader.position_of(46), Some(at(2, 46)));
    assert_eq!(reader.position_of(47), None);
}

#[test]
fn a_read_stops_at_its_bounds_but_returns_one_entry() {
    let scratch = tempfile::tempdir().unwrap();
    let (mut wal, _) = open(scratch.path(), true).unwrap();
    append(&mut wal, 1, 0..10, 1000);
    let reader = wal.reader();
    let lengths = |from, to, bytes| reader.read(from, to, bytes).unwrap().len();
    assert_eq!(lengths(0, 10, 1), 1);
    assert_eq!(lengths(0, 10, 2000), 2);
    assert_eq!(lengths(2, 5, usize::MAX), 3);
    assert_eq!(lengths(10, 20, usize::MAX), 0);
    assert_eq!(lengths(5, 5, usize::MAX), 0);
}

#[test]
fn nothing_is_readable_before_the_flush() {
    let scratch = tempfile::tempdir().unwrap();
    let (mut wal, _) = open(scratch.path(), true).unwrap();
    wal.append(&entry(1, 0, 5000)).unwrap();
    wal.append(&entry(1, 1, 5000)).unwrap();
    assert!(wal.buffered_bytes() >= 10_000);
    let reader = wal.reader();
    assert_eq!(reader.position_of(0), None);
    wal.flush(false).unwrap();
    assert_eq!(wal.buffered_bytes(), 0);
    assert_eq!(reader.read(0, 2, usize::MAX).unwrap().len(), 2);
}

#[test]
fn an_entry_larger_than_a_segment_is_kept() {
    let scratch = tempfile::tempdir().unwrap();
    let (mut wal, _) = open(scratch.path(), true).unwrap();
    append(&mut wal, 1, 0..1, 10);
    append(&mut wal, 1, 1..2, 9 << 20);
    append(&mut wal, 1, 2..3, 10);
    drop(wal);
    let (wal, _) = open(scratch.path(), false).unwrap();
    let entries = wal.reader().read(0, 3, usize::MAX).unwrap();
    assert_eq!(entries[1], entry(1, 1, 9 << 20));
    assert_eq!(entries.len(), 3);
}

#[test]
fn purged_segments_are_recycled() {
    let scratch = tempfile::tempdir().unwrap();
    let (mut wal, _) = open(scratch.path(), true).unwrap();
    for index in 0..300 {
        append(&mut wal, 1, index..index + 1, 900);
        if index >= 5 {
            wal.purge(at(1, index - 5)).unwrap();
        }
    }
    wal.flush(true).unwrap();
    let files = RealDisk::new().list(&options(scratch.path()).directory).unwrap().len();
    assert!(files <= 8, "{files} files");
    assert!(segments(scratch.path())[0] > 50);
    while wal.tidy().unwrap() {}
    assert_eq!(wal.spare_segments(), spares::SPARES_KEPT);
    drop(wal);
    let (wal, recovered) = open(scratch.path(), false).unwrap();
    assert_eq!(recovered.purged, Some(at(1, 294)));
    assert_eq!(wal.reader().read(295, 300, usize::MAX).unwrap().len(), 5);
}

/// Removing a file of 64 MiB in one call blocks every fsync on the device for up to 60 ms.
#[test]
fn surplus_segments_are_deleted_in_steps() {
    const PART: u64 = 1024 * 1024;
    let disk = Arc::new(FaultyDisk::new());
    let options = WalOptions { segment_bytes: 3 * PART, ..options(Path::new("/member")) };
    let (mut wal, _) = Wal::open(disk.clone(), options, true).unwrap();
    append(&mut wal, 1, 0..20, 1024 * 1024);
    wal.purge(at(1, 18)).unwrap();
    wal.flush(true).unwrap();
    let taken = || disk.files().iter().map(|(_, bytes)| bytes).sum::<u64>();
    let first = taken();
    let mut before = first;
    while wal.tidy().unwrap() {
        let now = taken();
        assert!(now + PART >= before, "{before} bytes, then {now}");
        before = now;
    }
    let left = taken();
    let kept = (spares::SPARES_KEPT as u64 + 2) * 3 * PART;
    assert!(left <= kept && kept < first, "{left} of {first} bytes are left");
}

#[test]
fn the_purge_index_for_a_file_limit_keeps_the_newest_entry() {
    let scratch = tempfile::tempdir().unwrap();
    let (mut wal, _) = open(scratch.path(), true).unwrap();
    let reader = wal.reader();
    assert_eq!(reader.newest_beyond_files(1), None, "there is nothing");
    for index in 0..40 {
        append(&mut wal, 1, index..index + 1, 900);
    }
    let newest = *segments(scratch.path()).last().unwrap();
    let in_file = |number: u64| {
        let table = reader.table.lock();
        let all = 0..40;
        let inside = all.filter(|index| table.entry(*index).is_some_and(|entry| entry.segment == number));
        inside.max()
    };
    for files in 1..newest {
        assert_eq!(reader.newest_beyond_files(files), in_file(newest - files), "{files} files");
    }
    assert_eq!(reader.newest_beyond_files(newest), None, "there are no more");
    assert_eq!(reader.newest_beyond_files(0), Some(38), "one stays");
    wal.purge(at(1, 38)).unwrap();
    wal.flush(true).unwrap();
    assert_eq!(reader.newest_beyond_files(1), None, "they are gone");
}

/// Returns the lengths of the log's spare files.
fn spares_on(disk: &FaultyDisk) -> Vec<u64> {
    let files = disk.files().into_iter();
    let spares = files.filter(|(path, _)| path.to_string_lossy().contains("spare-"));
    spares.map(|(_, bytes)| bytes).collect()
}

/// Zero-filling takes as much disk bandwidth as the entries do, which costs a new member 17% of its
/// throughput with puts of 16 KiB.
#[test]
fn under_load_spares_are_allocated_but_not_zero_filled() {
    let disk = FaultyDisk::new();
    let directory = Path::new("/member");
    disk.create_directory(&options(directory).directory).unwrap();
    let (mut wal, _) = Wal::open(Arc::new(disk.clone()), options(directory), true).unwrap();
    wal.append(&entry(1, 0, 2000)).unwrap();
    wal.flush_in_steps(true, |_| ()).unwrap();
    assert!(spares_on(&disk).is_empty(), "a flush allocates no spare");
    for spares in [1, 2, 2] {
        wal.keep_up().unwrap();
        assert_eq!(spares_on(&disk), vec![4096; spares]);
    }
    assert_eq!(wal.spare_segments(), 0, "none has been filled");
    // Spares that are only allocated work as segments too.
    for index in 1..20 {
        wal.append(&entry(1, index, 2000)).unwrap();
        wal.flush_in_steps(true, |_| ()).unwrap();
        wal.keep_up().unwrap();
    }
    while wal.tidy().unwrap() {}
    assert_eq!(wal.spare_segments(), spares::SPARES_KEPT, "an idle log fills them");
    drop(wal);
    let (wal, _) = Wal::open(Arc::new(disk.crash(1)), options(directory), false).unwrap();
    assert_eq!(wal.reader().read(0, 20, usize::MAX).unwrap().len(), 20);
}

#[test]
fn a_segment_being_read_is_not_recycled() {
    let scratch = tempfile::tempdir().unwrap();
    let (mut wal, _) = open(scratch.path(), true).unwrap();
    append(&mut wal, 1, 0..20, 900);
    let held = Arc::clone(&wal.reader().table.lock().segments[&1]);
    wal.purge(at(1, 19)).unwrap();
    wal.flush(true).unwrap();
    while wal.tidy().unwrap() {}
    assert_eq!(segments(scratch.path())[0], 1);
    drop(held);
    while wal.tidy().unwrap() {}
    assert!(segments(scratch.path())[0] > 1);
}

#[test]
fn a_purge_past_the_end_moves_the_next_entry() {
    let scratch = tempfile::tempdir().unwrap();
    let (mut wal, _) = open(scratch.path(), true).unwrap();
    append(&mut wal, 1, 0..3, 10);
    wal.purge(at(5, 99)).unwrap();
    append(&mut wal, 5, 100..101, 10);
    wal.purge(at(5, 50)).unwrap();
    wal.truncate_after(Some(at(5, 99))).unwrap();
    wal.flush(true).unwrap();
    drop(wal);
    let (mut wal, recovered) = open(scratch.path(), false).unwrap();
    assert_eq!((recovered.purged, recovered.last), (Some(at(5, 99)), Some(at(5, 99))));
    append(&mut wal, 6, 100..101, 10);
    assert_eq!(wal.reader().position_of(100), Some(at(6, 100)));
}

#[test]
fn a_truncation_reaching_into_an_older_segment_survives_that_segments_end() {
    let scratch = tempfile::tempdir().unwrap();
    let (mut wal, _) = open(scratch.path(), true).unwrap();
    append(&mut wal, 1, 0..30, 900);
    wal.truncate_after(Some(at(1, 2))).unwrap();
    append(&mut wal, 2, 3..60, 900);
    wal.purge(at(2, 40)).unwrap();
    wal.flush(true).unwrap();
    while wal.tidy().unwrap() {}
    drop(wal);
    let (wal, recovered) = open(scratch.path(), false).unwrap();
    assert_eq!((recovered.purged, recovered.last), (Some(at(2, 40)), Some(at(2, 59))));
    assert_eq!(wal.reader().read(41, 60, usize::MAX).unwrap().len(), 19);
}

#[test]
fn another_owner_a_missing_log_and_a_log_in_use_are_refused() {
    let scratch = tempfile::tempdir().unwrap();
    assert!(matches!(open(scratch.path(), false), Err(Fault::Unusable { .. })));
    assert!(!Wal::try_exists(&RealDisk::new(), &options(scratch.path()).directory).unwrap());
    let (wal, _) = open(scratch.path(), true).unwrap();
    assert!(Wal::try_exists(&RealDisk::new(), &options(scratch.path()).directory).unwrap());
    let in_use = open(scratch.path(), true).err().unwrap();
    assert!(in_use.to_string().contains("another process"), "{in_use}");
    drop(wal);
    for (cluster_id, member_id) in [(0xc2, 0xa1), (0xc1, 0xa2)] {
        let options = WalOptions { cluster_id, member_id, ..options(scratch.path()) };
        let other = Wal::open(Arc::new(RealDisk::new()), options, false).err().unwrap();
        assert!(matches!(other, Fault::Unusable { .. }), "{other}");
    }
    open(scratch.path(), false).unwrap();
}

#[test]
fn a_missing_segment_is_corruption() {
    let scratch = tempfile::tempdir().unwrap();
    let (mut wal, _) = open(scratch.path(), true).unwrap();
    append(&mut wal, 1, 0..20, 900);
    drop(wal);
    let numbers = segments(scratch.path());
    assert!(numbers.len() > 3);
    for number in [1, 2] {
        let path = Name::segment(&options(scratch.path()).directory, number);
        let aside = scratch.path().join("aside");
        std::fs::rename(&path, &aside).unwrap();
        assert!(matches!(open(scratch.path(), true), Err(Fault::Damaged { .. })), "segment {number}");
        std::fs::rename(&aside, &path).unwrap();
    }
    open(scratch.path(), false).unwrap();
}

/// Returns the lengths of the log's segments, in order, and the total of all its files.
fn file_sizes(directory: &Path) -> (Vec<u64>, u64) {
    let wal = options(directory).directory;
    let length = |path: std::path::PathBuf| path.metadata().unwrap().len();
    let numbers = segments(directory).into_iter();
    let files = std::fs::read_dir(&wal).unwrap();
    (
        numbers.map(|number| length(Name::segment(&wal, number))).collect(),
        files.map(|file| length(file.unwrap().path())).sum(),
    )
}

/// Filling them again would take a cloud volume from the first lists.
#[test]
fn a_restart_keeps_the_spares_of_a_log_whose_segments_have_grown() {
    let scratch = tempfile::tempdir().unwrap();
    let options = WalOptions { segment_bytes: 64 * 1024, ..options(scratch.path()) };
    let open = |create| Wal::open_growing(Arc::new(RealDisk::without_sync()), options.clone(), create);
    let (mut wal, _) = open(true).unwrap();
    for index in 0..800 {
        append(&mut wal, 1, index..index + 1, 1000);
    }
    while wal.tidy().unwrap() {}
    let file_bytes = wal.file_bytes();
    drop(wal);
    let (wal, _) = open(false).unwrap();
    assert_eq!((wal.spare_segments(), wal.file_bytes()), (spares::SPARES_KEPT, file_bytes));
}

#[test]
fn a_busy_log_grows_its_segments_and_reclaims_space_after_a_purge() {
    const LARGEST: u64 = 64 * 1024;
    let scratch = tempfile::tempdir().unwrap();
    let open = || {
        let options = WalOptions { segment_bytes: LARGEST, ..options(scratch.path()) };
        Wal::open_growing(Arc::new(RealDisk::without_sync()), options, true).unwrap().0
    };
    let mut wal = open();
    while wal.tidy().unwrap() {}
    assert_eq!(file_sizes(scratch.path()), (vec![LARGEST / 8], 3 * LARGEST / 8));
    (0..500).for_each(|index| append(&mut wal, 1, index..index + 1, 2000));
    let (sizes, _) = file_sizes(scratch.path());
    assert_eq!(sizes.last(), Some(&LARGEST), "{sizes:?}");
    drop(wal);

    let mut wal = open();
    assert_eq!(wal.reader().read(0, 500, usize::MAX).unwrap().len(), 500);
    assert_eq!(wal.reader().newest_beyond_bytes(100 * LARGEST), None);
    // The log is never idle from here on.
    for index in 500..900 {
        if let Some(upto) = wal.reader().newest_beyond_bytes(LARGEST / 2) {
            wal.purge(at(1, upto)).unwrap();
        }
        append(&mut wal, 1, index..index + 1, 2000);
    }
    let (sizes, total) = file_sizes(scratch.path());
    assert!(total <= 3 * LARGEST, "{total} bytes, segments of {sizes:?}");
}

#[test]
fn the_bytes_after_an_entry_fall_with_each_entry() {
    let scratch = tempfile::tempdir().unwrap();
    let (mut wal, _) = open(scratch.path(), true).unwrap();
    append(&mut wal, 1, 0..20, 1500);
    let reader = wal.reader();
    for index in 0..20 {
        let (entries, bytes) = (19 - index, reader.bytes_after(index));
        assert!((entries * 1500..=entries * 1600).contains(&bytes), "{index}: {bytes}");
    }
}

#[test]
fn a_limit_frees_all_but_the_unpurged_entries_and_a_crash_meanwhile_loses_none() {
    const LIMIT_BYTES: u64 = 64 * 1024;
    let open = |disk: &FaultyDisk| {
        let options = WalOptions { segment_bytes: LIMIT_BYTES, ..options(Path::new("/member")) };
        Wal::open(Arc::new(disk.clone()), options, true).unwrap().0
    };
    let disk = FaultyDisk::new();
    let mut wal = open(&disk);
    append(&mut wal, 1, 0..200, 1000);
    while wal.tidy().unwrap() {}
    let operations = disk.operations();
    wal.limit_files(wal.file_bytes()).unwrap();
    assert_eq!(disk.operations(), operations);

    disk.record(crate::testing::Recording::All);
    wal.purge(at(1, 149)).unwrap();
    wal.limit_files(LIMIT_BYTES).unwrap();
    for (seed, moment) in (0..).zip(disk.take_recorded()) {
        let entries = open(&moment.crash(seed)).reader().read(150, 200, usize::MAX);
        assert_eq!(entries.unwrap().len(), 50);
    }
    append(&mut wal, 1, 200..201, 1000);
    wal.purge(at(1, 199)).unwrap();
    wal.limit_files(LIMIT_BYTES).unwrap();
    let bytes: u64 = disk.files().iter().map(|(_, bytes)| bytes).sum();
    assert!(bytes == wal.file_bytes() && bytes < LIMIT_BYTES / 2, "{disk:?}");
}
