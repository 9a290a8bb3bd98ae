//! Tests of the redb behaviour that [`BlockFile`] and hole punching rely on, run against real redb.
//! `docs/internals/formats.md` lists these assumptions.

use std::collections::BTreeSet;
use std::ops::Range;
use std::thread::JoinHandle;

use bytes::Bytes;

use super::*;
use crate::disk::Disk;
use crate::revision::Revision;
use crate::tables::{ReadTxn, Row, Tables, WriteBatch};
use crate::testing::{DiskError, DiskOperation, FaultyDisk, Recording};

const DATABASE: &str = "/d/db";
const CACHE_BYTES: usize = 4 << 20;
const ROW_BYTES: usize = 3_000;
/// Rows that are on disk and, together, larger than the cache.
const COLD: Range<u64> = 2..2_000;
/// Rows that are deleted to make free pages.
const DELETED: Range<u64> = 2_000..3_500;
/// Rows of a non-durable commit that fits into redb's write buffer.
const BUFFERED: Range<u64> = 4_000..4_300;

/// A call that reaches the database file.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Call {
    Write(Range<u64>),
    Punch(Range<u64>),
    WriteBack,
    SetLength(u64),
    Sync,
}

type Hook = Arc<dyn Fn(Call) -> io::Result<()> + Send + Sync>;

/// A [`FaultyDisk`] that runs a hook before each call that changes a file.
#[derive(Clone, Default)]
struct HookedDisk {
    disk: FaultyDisk,
    hook: Arc<Mutex<Option<Hook>>>,
}

impl HookedDisk {
    fn new() -> Self {
        let hooked = Self::default();
        hooked.create_directory(Path::new("/d")).unwrap();
        hooked
    }

    fn set_hook(&self, hook: impl Fn(Call) -> io::Result<()> + Send + Sync + 'static) {
        *self.hook.lock() = Some(Arc::new(hook));
    }

    /// The calls that `work` makes.
    fn calls_of(&self, work: impl FnOnce()) -> Vec<Call> {
        let calls = Arc::new(Mutex::new(Vec::new()));
        let recorded = calls.clone();
        self.set_hook(move |call| {
            recorded.lock().push(call);
            Ok(())
        });
        work();
        *self.hook.lock() = None;
        std::mem::take(&mut *calls.lock())
    }
}

impl std::fmt::Debug for HookedDisk {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.disk.fmt(f)
    }
}

impl Disk for HookedDisk {
    fn open(&self, path: &Path, create: bool) -> io::Result<Arc<dyn DiskFile>> {
        let file = self.disk.open(path, create)?;
        Ok(Arc::new(HookedFile { file, disk: self.clone() }))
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
}

#[derive(Debug)]
struct HookedFile {
    file: Arc<dyn DiskFile>,
    disk: HookedDisk,
}

impl HookedFile {
    fn before(&self, call: Call) -> io::Result<()> {
        let hook = self.disk.hook.lock().clone();
        hook.map_or(Ok(()), |hook| hook(call))
    }
}

impl DiskFile for HookedFile {
    fn read_exact_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        self.file.read_exact_at(buffer, offset)
    }
    fn write_all_at(&self, data: &[u8], offset: u64) -> io::Result<()> {
        self.before(Call::Write(offset..offset + data.len() as u64))?;
        self.file.write_all_at(data, offset)
    }
    fn length(&self) -> io::Result<u64> {
        self.file.length()
    }
    fn set_length(&self, length: u64) -> io::Result<()> {
        self.before(Call::SetLength(length))?;
        self.file.set_length(length)
    }
    fn sync(&self) -> io::Result<()> {
        self.before(Call::Sync)?;
        self.file.sync()
    }
    fn write_back_in_parts(&self, _parts: &[Range<u64>], _rests_max: Duration) -> io::Result<()> {
        self.before(Call::WriteBack)
    }
    fn make_hole(&self, offset: u64, bytes: u64) -> io::Result<()> {
        self.before(Call::Punch(offset..offset + bytes))?;
        self.file.make_hole(offset, bytes)
    }
    fn next_data(&self, from: u64) -> io::Result<Option<Range<u64>>> {
        self.file.next_data(from)
    }
    fn try_lock(&self) -> io::Result<()> {
        self.file.try_lock()
    }
}

fn open(disk: &(impl Disk + Clone)) -> Result<Tables, Fault> {
    Tables::open(Arc::new(disk.clone()), Path::new(DATABASE), CACHE_BYTES)
}

fn value(main: u64) -> Bytes {
    vec![main as u8 | 1; ROW_BYTES].into()
}

fn insert(tables: &Tables, mains: Range<u64>, durable: bool) -> Result<(), Fault> {
    let row = |main| Row { tombstone: false, previous: None, kv: value(main) };
    let batch = WriteBatch {
        rows: mains.map(|main| (Revision::new(main, 0), Arc::new(row(main)))).collect(),
        ..WriteBatch::default()
    };
    tables.write(&batch, durable)
}

/// Deletes rows and makes the durable commits after which their pages are free, unless a reader holds them.
fn delete(tables: &Tables, mains: Range<u64>) {
    let batch =
        WriteBatch { deletes: mains.map(|main| Revision::new(main, 0)).collect(), ..WriteBatch::default() };
    tables.write(&batch, true).unwrap();
    for _ in 0..3 {
        tables.write(&WriteBatch::default(), true).unwrap();
    }
}

fn read(commit: &ReadTxn, mains: Range<u64>) -> Result<(), Fault> {
    for main in mains {
        let row = commit.row(Revision::new(main, 0))?;
        assert!(row.is_some_and(|row| row.kv == value(main)), "row {main}");
    }
    Ok(())
}

/// A database with planned holes, into which redb has allocated the pages of [`BUFFERED`] without writing
/// them.
fn with_buffered_pages_in_planned_holes() -> (HookedDisk, Tables) {
    let disk = HookedDisk::new();
    let tables = open(&disk).unwrap();
    insert(&tables, COLD.start..DELETED.end + 1, true).unwrap();
    delete(&tables, DELETED);
    assert!(tables.give_back_space().unwrap(), "more holes are planned");
    insert(&tables, BUFFERED, false).unwrap();
    (disk, tables)
}

#[test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow: run cargo test-all")]
fn a_page_that_a_reader_flushes_during_a_punch_survives() {
    // A dry run shows where the reader writes.
    let (disk, tables) = with_buffered_pages_in_planned_holes();
    let calls = disk.calls_of(|| read(&tables.newest(), COLD).unwrap());
    let offset = |call| match call {
        Call::Write(bytes) => bytes.start,
        other => panic!("a reader made the call {other:?}"),
    };
    let flushed: BTreeSet<u64> = calls.into_iter().map(offset).collect();
    assert!(!flushed.is_empty(), "redb's readers write");

    // The reader starts between the check and the punch of a range that it is going to write to.
    let (disk, tables) = with_buffered_pages_in_planned_holes();
    let reader: Arc<Mutex<Option<JoinHandle<()>>>> = Arc::default();
    let (started, file, commit) = (reader.clone(), tables.newest().engine.file.clone(), tables.newest());
    disk.set_hook(move |call| {
        let Call::Punch(bytes) = call else {
            return Ok(());
        };
        let mut started = started.lock();
        if started.is_none() && flushed.range(bytes).next().is_some() {
            let writes_are_blocked = file.space.is_locked();
            let commit = commit.clone();
            let thread = std::thread::Builder::new().spawn(move || read(&commit, COLD).unwrap())?;
            // The worst schedule: the reader gets as far as it can before the punch takes effect.
            while !writes_are_blocked && !thread.is_finished() {
                std::thread::yield_now();
            }
            *started = Some(thread);
        }
        Ok(())
    });
    while tables.give_back_space().unwrap() {}
    let reader = reader.lock().take().expect("a punch overlapped a buffered page");
    reader.join().unwrap();
    *disk.hook.lock() = None;

    tables.write(&WriteBatch::default(), true).unwrap();
    let reopened = open(&disk.disk.crash(0)).unwrap();
    read(&reopened.newest(), BUFFERED).unwrap();
    read(&reopened.newest(), COLD).unwrap();
}

/// The lock that a punch holds is the one that a write needs before it touches the file.
#[test]
fn blocks_are_marked_as_written_before_they_reach_the_file() {
    let (disk, tables) = with_buffered_pages_in_planned_holes();
    let file = tables.newest().engine.file.clone();
    let unmarked = Arc::new(Mutex::new(Vec::new()));
    let found = unmarked.clone();
    disk.set_hook(move |call| {
        if let Call::Write(bytes) = call {
            let mut blocks = BlockSet::default();
            blocks.insert(blocks_touched(&bytes));
            blocks.remove_all(&file.space.lock().uncommitted);
            found.lock().push(blocks.len());
        }
        Ok(())
    });
    read(&tables.newest(), COLD).unwrap();
    *disk.hook.lock() = None;
    let unmarked = unmarked.lock();
    assert!(!unmarked.is_empty() && unmarked.iter().all(|blocks| *blocks == 0), "{unmarked:?}");
}

/// redb discards the error of a write that a reader makes, so the file has to remember it.
#[test]
fn a_failed_write_of_a_reader_is_a_fault() {
    let (disk, tables) = with_buffered_pages_in_planned_holes();
    disk.disk.fail_nth(1, Some(DiskOperation::Write), DiskError::Broken);
    assert!(matches!(read(&tables.newest(), COLD), Err(Fault::Io { .. })));
    assert!(matches!(tables.write(&WriteBatch::default(), true), Err(Fault::Io { .. })));
}

#[test]
fn a_failed_write_back_fails_its_commit_and_all_later_ones() {
    let disk = HookedDisk::new();
    let tables = open(&disk).unwrap();
    disk.set_hook(|call| match call {
        Call::WriteBack => Err(io::Error::from_raw_os_error(libc::ENODATA)),
        _ => Ok(()),
    });
    for mains in [2..10, 10..20] {
        let fault = insert(&tables, mains, true).unwrap_err();
        let is_reported =
            matches!(&fault, Fault::Io { source, .. } if source.raw_os_error() == Some(libc::ENODATA));
        assert!(is_reported, "{fault}");
        *disk.hook.lock() = None;
    }
}

#[test]
fn only_durable_commits_write_the_header_and_it_never_exceeds_the_durable_length() {
    let disk = HookedDisk::new();
    let tables = open(&disk).unwrap();
    let header = Call::Write(SUPERBLOCK_BYTES..SUPERBLOCK_BYTES + HEADER_BYTES as u64);
    let outline = |work: &dyn Fn()| -> String {
        let mut length = file_length(tables.newest().engine.file.length() / BLOCK_BYTES as u64);
        let letters = disk.calls_of(work).into_iter().filter_map(|call| match call {
            Call::SetLength(new) if new > std::mem::replace(&mut length, new) => Some('+'),
            Call::SetLength(_) => Some('-'),
            Call::Sync => Some('S'),
            Call::Write(bytes) if bytes.start == SECTOR_BYTES as u64 => Some('C'),
            call => (call == header).then_some('H'),
        });
        letters.collect()
    };
    // `+` extends the file, `-` truncates it, `H` writes the header, `C` its copy, `S` syncs.
    let non_durable = outline(&|| insert(&tables, COLD, false).unwrap());
    assert!(!non_durable.is_empty() && non_durable.replace("+S", "").is_empty(), "{non_durable}");
    let durable = outline(&|| insert(&tables, DELETED, true).unwrap());
    assert_eq!(durable.replace("+S", ""), "HSHSCS");
    let shrinking = outline(&|| delete(&tables, COLD.start..DELETED.end));
    assert!(shrinking.contains('-'), "{shrinking}");
    assert_eq!(shrinking.replace("+S", "").replace("CS-", "CS"), "HSHSCS".repeat(4));
}

/// The process dies between extending the file and syncing it, and the power fails while the next one
/// recovers.
#[test]
fn a_length_that_is_not_durable_never_reaches_the_header() {
    let disk = HookedDisk::new();
    let tables = open(&disk).unwrap();
    insert(&tables, 2..10, true).unwrap();
    let length = disk.disk.files();
    disk.disk.record(Recording::Syncs);
    insert(&tables, 10..COLD.end, false).unwrap();
    let killed = disk.disk.take_recorded().remove(0).restart();
    assert_ne!(killed.files(), length, "the first sync follows an extension");

    killed.record(Recording::Syncs);
    let _recovered = open(&killed).unwrap();
    for moment in killed.take_recorded() {
        for seed in 0..16 {
            let reopened = open(&moment.crash(seed)).unwrap();
            read(&reopened.newest(), 2..10).unwrap();
        }
    }
}

#[test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow: run cargo test-all")]
fn pages_that_an_old_reader_needs_are_not_free_in_the_allocator_state() {
    let disk = HookedDisk::new();
    let tables = open(&disk).unwrap();
    let punch_all = || while tables.give_back_space().unwrap() {};
    let taken = || disk.disk.bytes_taken(Path::new(DATABASE)).unwrap();
    for durable in [true, false] {
        insert(&tables, COLD.start..DELETED.end + 1, durable).unwrap();
        let old = tables.newest();
        delete(&tables, COLD.start..DELETED.end);
        punch_all();
        read(&old, COLD.start..DELETED.end).unwrap();
        let held = taken();
        drop(old);
        delete(&tables, 0..0);
        punch_all();
        assert!(taken() < held / 4, "{} of {held} bytes", taken());
    }
}

#[test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow: run cargo test-all")]
fn a_disk_without_hole_punching_is_asked_once_and_its_free_pages_are_reused() {
    let disk = HookedDisk::new();
    let tables = open(&disk).unwrap();
    let punches = Arc::new(AtomicU64::new(0));
    let counted = punches.clone();
    disk.set_hook(move |call| match call {
        Call::Punch(_) => {
            counted.fetch_add(1, Ordering::Relaxed);
            Err(io::ErrorKind::Unsupported.into())
        }
        _ => Ok(()),
    });
    let mut taken = Vec::new();
    for round in 1..4 {
        let mains = round * 2_000..(round + 1) * 2_000;
        insert(&tables, mains.clone(), true).unwrap();
        taken.push(disk.disk.bytes_taken(Path::new(DATABASE)).unwrap());
        delete(&tables, mains.start..mains.end - 1);
        assert!(!tables.give_back_space().unwrap());
    }
    assert_eq!(punches.load(Ordering::Relaxed), 1);
    assert!(taken[2] < taken[0] * 5 / 4, "{taken:?}");
    assert!(tables.unsynced_bytes().is_some(), "checkpoints keep their pacing");
}
