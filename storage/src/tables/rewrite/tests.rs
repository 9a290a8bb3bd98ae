//! Tests of how much work one step of a rewrite does. They count bytes and rows instead of measuring time.

use std::io;
use std::ops::Range;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};

use super::*;
use crate::disk::{Disk, DiskFile, DiskSpace, SpaceReport};
use crate::tables::{LeaseRow, Row};
use crate::testing::{FaultyDisk, Random};

const ROWS: u64 = 2000;
const ROW_BYTES: usize = 1000;

/// Free space that is too little for a copy of [`ROWS`] rows, and enough for a copy of half of them.
const SCARCE_BYTES: u64 = 2600 * 1024;

/// Free space that is enough for the copy, which only a measurement can show.
const TIGHT_BYTES: u64 = 4 * 1024 * 1024;

/// A disk that reports the free space which the test has chosen, and keeps no reserve.
struct Volume {
    disk: Arc<dyn Disk>,
    free_bytes: AtomicU64,
    /// 1 by default, because the reserve is a share of the size.
    total_bytes: AtomicU64,
}

impl Disk for Volume {
    fn open(&self, path: &Path, create: bool) -> io::Result<Arc<dyn DiskFile>> {
        self.disk.open(path, create)
    }
    fn list(&self, directory: &Path) -> io::Result<Vec<String>> {
        self.disk.list(directory)
    }
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.disk.rename(from, to)
    }
    fn remove(&self, path: &Path) -> io::Result<()> {
        self.disk.remove(path)
    }
    fn create_directory(&self, path: &Path) -> io::Result<()> {
        self.disk.create_directory(path)
    }
    fn sync_directory(&self, directory: &Path) -> io::Result<()> {
        self.disk.sync_directory(directory)
    }
    fn exists(&self, path: &Path) -> bool {
        self.disk.exists(path)
    }
    fn space(&self, _path: &Path) -> io::Result<SpaceReport> {
        let free_bytes = self.free_bytes.load(Ordering::Relaxed);
        Ok(DiskSpace::new(free_bytes, self.total_bytes.load(Ordering::Relaxed)).into())
    }
}

/// Returns a database of [`ROWS`] rows in `directory`, with a cache that holds few of them.
fn filled(disk: impl Disk, directory: &Path, free_bytes: u64) -> (Arc<Volume>, Arc<Tables>) {
    disk.create_directory(directory).unwrap();
    let volume =
        Arc::new(Volume { disk: Arc::new(disk), free_bytes: free_bytes.into(), total_bytes: 1.into() });
    let tables = Tables::open(volume.clone(), &directory.join("db"), 64 * 1024).unwrap();
    tables.write(&rows(0..ROWS), true).unwrap();
    (volume, Arc::new(tables))
}

fn revision(number: u64) -> Revision {
    Revision::new(number + 2, 0)
}

fn rows(numbers: Range<u64>) -> WriteBatch {
    let row = Arc::new(Row { kv: vec![7; ROW_BYTES].into(), ..Row::default() });
    WriteBatch {
        rows: numbers.map(|number| (revision(number), Arc::clone(&row))).collect(),
        ..WriteBatch::default()
    }
}

fn deletions(numbers: Range<u64>) -> WriteBatch {
    WriteBatch { deletes: numbers.map(revision).collect(), ..WriteBatch::default() }
}

/// Runs a whole rewrite. Returns why it was refused or abandoned, if it was.
fn attempt(tables: &Arc<Tables>) -> Result<(), Fault> {
    let mut rewrite = Rewrite::begin(Arc::clone(tables))?;
    loop {
        match rewrite.step() {
            Ok(Some(_)) => return Ok(()),
            Ok(None) => {}
            Err(RewriteError::Abandoned(fault)) => return Err(fault),
            Err(RewriteError::Fatal(fault)) => panic!("{fault}"),
        }
    }
}

#[test]
fn a_file_system_that_reports_no_size_is_not_full() {
    let (volume, tables) = filled(FaultyDisk::new(), Path::new("/d"), 0);
    attempt(&tables).unwrap_err();
    volume.total_bytes.store(0, Ordering::Relaxed);
    attempt(&tables).unwrap();
}

#[test]
fn no_step_of_the_room_check_reads_much_of_the_database() {
    // A deletion that is not durable makes the check read through redb instead of in bulk.
    for is_durable in [true, false] {
        let disk = FaultyDisk::new();
        let (_, tables) = filled(disk.clone(), Path::new("/d"), TIGHT_BYTES);
        tables.write(&deletions(0..1), is_durable).unwrap();
        let (before, mut reads) = (disk.bytes_read(), Vec::new());
        let mut rewrite = Rewrite::begin(Arc::clone(&tables)).unwrap();
        reads.push(disk.bytes_read() - before);
        while !rewrite.has_copy() {
            let before = disk.bytes_read();
            assert!(rewrite.step().ok().unwrap().is_none());
            reads.push(disk.bytes_read() - before);
        }
        let row_bytes = tables.contents().row_bytes;
        assert!(reads.iter().sum::<u64>() > row_bytes / 2, "{reads:?}");
        assert!(reads.iter().all(|bytes| *bytes < row_bytes / 10), "{reads:?}");
        while rewrite.step().ok().unwrap().is_none() {}
        assert_eq!(tables.contents().rows, ROWS - 1);
    }
}

#[test]
fn the_headroom_takes_no_scan_and_grows_when_space_is_freed_or_rows_are_deleted() {
    for deletes in [false, true] {
        let disk = FaultyDisk::new();
        let (volume, tables) = filled(disk.clone(), Path::new("/d"), SCARCE_BYTES);
        let refusal = attempt(&tables).unwrap_err().to_string();
        assert!(refusal.contains("a rewrite needs 4 MiB"), "{refusal}");
        tables.write(&rows(ROWS..ROWS + 10), true).unwrap();
        tables.write(&deletions(0..10), true).unwrap();
        let before = disk.bytes_read();
        assert_eq!(tables.rewrite_headroom().unwrap(), 0);
        assert!(disk.bytes_read() - before < 32 * 1024);

        if deletes {
            tables.write(&deletions(0..ROWS / 2), true).unwrap();
        } else {
            volume.free_bytes.store(TIGHT_BYTES, Ordering::Relaxed);
        }
        assert!(tables.rewrite_headroom().unwrap() > 0);
        attempt(&tables).unwrap();
    }
}

#[test]
fn rows_that_are_deleted_after_they_were_measured_make_room() {
    let (_, tables) = filled(FaultyDisk::new(), Path::new("/d"), SCARCE_BYTES);
    let mut rewrite = Rewrite::begin(Arc::clone(&tables)).unwrap();
    for _ in 0..ROWS as usize / 2 * ROW_BYTES / STEP_BYTES + 1 {
        assert!(rewrite.step().ok().unwrap().is_none());
    }
    tables.write(&deletions(0..ROWS / 2), true).unwrap();
    while let Ok(replaced) = rewrite.step() {
        assert!(replaced.is_none(), "the measurement includes the deleted rows");
    }
    attempt(&tables).unwrap();
}

#[test]
fn large_rows_that_were_measured_in_the_place_of_deleted_ones_count_once_in_a_retry() {
    const LARGE_BYTES: usize = 1_000_000;
    let (volume, tables) = filled(FaultyDisk::new(), Path::new("/d"), SCARCE_BYTES);
    let mut rewrite = Rewrite::begin(Arc::clone(&tables)).unwrap();
    let mut batch = deletions(ROWS - 4..ROWS);
    let row = Arc::new(Row { kv: vec![7; LARGE_BYTES].into(), ..Row::default() });
    batch.rows = (ROWS..ROWS + 4).map(|number| (revision(number), Arc::clone(&row))).collect();
    tables.write(&batch, true).unwrap();
    while let Ok(replaced) = rewrite.step() {
        assert!(replaced.is_none());
    }
    volume.free_bytes.store(TIGHT_BYTES + 5 * LARGE_BYTES as u64, Ordering::Relaxed);
    attempt(&tables).unwrap();
}

#[test]
fn a_repeated_refusal_names_enough_space() {
    let (volume, tables) = filled(FaultyDisk::new(), Path::new("/d"), 0);
    attempt(&tables).unwrap_err();
    tables.write(&deletions(0..ROWS / 20), true).unwrap();
    let refusal = attempt(&tables).unwrap_err().to_string();
    let (_, rest) = refusal.split_once("a rewrite needs ").unwrap();
    let mebibytes: u64 = rest.split_once(' ').unwrap().0.parse().unwrap();
    volume.free_bytes.store(mebibytes << 20, Ordering::Relaxed);
    attempt(&tables).unwrap();
}

#[test]
fn small_rows_that_had_a_page_each_make_room_when_they_are_deleted() {
    const PAIRS: u64 = 500;
    let (_, tables) = filled(FaultyDisk::new(), Path::new("/d"), TIGHT_BYTES);
    let mut batch = deletions(0..ROWS);
    // No two adjacent rows fit into one page.
    for (number, bytes) in (ROWS..ROWS + 2 * PAIRS).zip([400, 3700].into_iter().cycle()) {
        let row = Row { kv: vec![7; bytes].into(), ..Row::default() };
        batch.rows.push((revision(number), Arc::new(row)));
    }
    tables.write(&batch, true).unwrap();
    attempt(&tables).unwrap_err();
    let small_rows = WriteBatch {
        deletes: (0..PAIRS).map(|pair| revision(ROWS + 2 * pair)).collect(),
        ..WriteBatch::default()
    };
    tables.write(&small_rows, true).unwrap();
    attempt(&tables).unwrap();
}

#[test]
fn leases_that_are_revoked_after_a_refusal_make_room() {
    let (_, tables) = filled(FaultyDisk::new(), Path::new("/d"), TIGHT_BYTES);
    let (mut grants, mut revocations) = (WriteBatch::default(), WriteBatch::default());
    grants.leases_put = (1..20_000).map(|id| LeaseRow { id, ttl: 60 }).collect();
    revocations.leases_removed = (1..20_000).collect();
    tables.write(&grants, true).unwrap();
    attempt(&tables).unwrap_err();
    tables.write(&revocations, true).unwrap();
    attempt(&tables).unwrap();
}

#[test]
#[should_panic(expected = "a row was written behind the copy")]
fn a_row_that_the_copy_would_miss_stops_the_rewrite() {
    let (_, tables) = filled(FaultyDisk::new(), Path::new("/d"), u64::MAX);
    let mut rewrite = Rewrite::begin(tables).unwrap();
    assert!(rewrite.step().ok().unwrap().is_none());
    rewrite.follow(&rows(0..1));
}

#[test]
fn leases_are_copied_in_steps_and_follow_their_changes() {
    const LEASES: i64 = 400;
    let (_, tables) = filled(FaultyDisk::new(), Path::new("/d"), u64::MAX);
    let mut batch = deletions(1..ROWS);
    let ids = (-LEASES / 2..LEASES / 2).chain([i64::MIN, i64::MAX]);
    batch.leases_put = ids.map(|id| LeaseRow { id, ttl: 60 }).collect();
    tables.write_with(&batch, &[(-1, 5)].into(), true).unwrap();
    let (mut rewrite, mut random) = (Rewrite::begin(Arc::clone(&tables)).unwrap(), Random::new(1));
    let (mut copied, mut expected) = (0, tables.leases_and_checkpoints().unwrap());
    for step in 0.. {
        if rewrite.step().ok().unwrap().is_some() {
            assert!(step >= LEASES as u64 / STEP_LEASES as u64 - 5, "{step} steps");
            break;
        }
        let before = std::mem::replace(&mut copied, rewrite.copy().unwrap().tables.contents().leases);
        assert!(copied <= before + STEP_LEASES as u64 + 2);
        // The rows are complete long before the leases, and must still follow the source.
        let mut batch = rows(ROWS + step..ROWS + step + 1);
        batch.deletes = vec![revision(ROWS + step - 1)];
        let [granted, renewed, revoked] = [(); 3].map(|()| random.below(2 * LEASES as u64) as i64 - LEASES);
        batch.leases_put = [granted, renewed].map(|id| LeaseRow { id, ttl: 90 }).into();
        batch.leases_removed = vec![revoked];
        tables.write_with(&batch, &[(renewed, 7)].into(), false).unwrap();
        rewrite.follow(&batch);
        expected = tables.leases_and_checkpoints().unwrap();
    }
    assert_eq!(tables.leases_and_checkpoints().unwrap(), expected);
    assert_eq!(tables.contents().rows, 2);
}

#[test]
fn the_copy_gains_on_commits_that_are_larger_than_its_largest_step() {
    const COMMIT_ROWS: u64 = (3 * STEP_BYTES_MAX / ROW_BYTES) as u64;
    let (_, tables) = filled(FaultyDisk::new(), Path::new("/d"), u64::MAX);
    let mut rewrite = Rewrite::begin(Arc::clone(&tables)).unwrap();
    for commit in 0..8 {
        let batch = rows(ROWS + commit * COMMIT_ROWS..ROWS + (commit + 1) * COMMIT_ROWS);
        tables.write(&batch, false).unwrap();
        rewrite.follow(&batch);
        let mut steps = 0;
        while rewrite.lags() {
            if rewrite.step().ok().unwrap().is_some() {
                return assert_eq!(tables.contents().rows, ROWS + (commit + 1) * COMMIT_ROWS);
            }
            steps += 1;
        }
        assert_eq!(steps, 5);
    }
    panic!("the copy has not caught up");
}

#[test]
fn a_copy_that_has_paused_makes_up_for_one_commit_at_a_time() {
    const COMMIT_ROWS: u64 = (STEP_BYTES_MAX / ROW_BYTES) as u64;
    let (_, tables) = filled(FaultyDisk::new(), Path::new("/d"), u64::MAX);
    let mut rewrite = Rewrite::begin(Arc::clone(&tables)).unwrap();
    for commit in 0..10 {
        let batch = rows(ROWS + commit * COMMIT_ROWS..ROWS + (commit + 1) * COMMIT_ROWS);
        tables.write(&batch, false).unwrap();
        rewrite.follow(&batch);
    }
    for _ in 0..2 {
        assert!(rewrite.lags() && rewrite.step().ok().unwrap().is_none());
    }
    assert!(!rewrite.lags());
}

#[cfg(target_os = "linux")]
#[test]
fn an_abandoned_copy_loses_its_name_at_once_and_its_blocks_in_steps() {
    if !crate::platform::is_linux() {
        return;
    }
    let scratch = tempfile::tempdir().unwrap();
    let disk = crate::disk::os::RealDisk::without_sync();
    let (_, tables) = filled(disk, scratch.path(), u64::MAX);
    let mut rewrite = Rewrite::begin(Arc::clone(&tables)).unwrap();
    while rewrite.copy().unwrap().next < revision(ROWS / 2) {
        assert!(rewrite.step().ok().unwrap().is_none());
    }
    let mut copy = rewrite.abandon().unwrap();
    assert_eq!(scratch.path().read_dir().unwrap().count(), 1);
    let steps = std::iter::from_fn(|| copy.shrink().then_some(())).count();
    assert!(steps > 5, "{steps} steps");
    attempt(&tables).unwrap();
}

#[cfg(target_os = "linux")]
#[test]
fn a_shortage_that_does_not_end_frees_a_file_in_several_calls() {
    if !crate::platform::is_linux() {
        return;
    }
    let scratch = tempfile::tempdir().unwrap();
    let disk = crate::disk::os::RealDisk::without_sync();
    let (_, tables) = filled(disk, scratch.path(), u64::MAX);
    tables.write(&rows(ROWS..4 * ROWS), true).unwrap();
    let mut rewrite = Rewrite::begin(Arc::clone(&tables)).unwrap();
    while rewrite.copy().unwrap().next < revision(3 * ROWS) {
        assert!(rewrite.step().ok().unwrap().is_none());
    }
    let mut files = [rewrite.abandon().unwrap()];
    let calls = std::iter::from_fn(|| Replaced::shrink_any(&mut files, || true).then_some(())).count();
    assert!((2..8).contains(&calls), "{calls} calls");
}
