//! [`Allocation`]: creates the file of a spare on a thread of its own.
//!
//! A file system can take seconds to allocate a file. All members need their next file at about the same
//! entry, so a wait on the thread that appends would stall the whole cluster.
//!
//! Under a light load, the thread also zero-fills the file. Otherwise each fsync of that segment would wait
//! for a commit of the file system's journal, which triples its latency on a network volume.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, Sender, TryRecvError};
use std::thread::JoinHandle;
use std::time::Instant;

use super::segment::Spare;
use crate::disk::Disk;
use crate::error::Fault;

/// Bytes of zeros that the thread writes and syncs at a time. An append may have to wait behind them.
const FILL_STEP_BYTES: u64 = 256 * 1024;

/// The pause after each step of zeros, as a multiple of the time that the step took.
const FILL_PAUSE_FACTOR: u32 = 3;

/// The buffer from which spares are filled. Allocating one per step would leave 20 MiB resident in an
/// allocator that releases memory lazily.
static ZEROS: [u8; 64 * 1024] = [0; 64 * 1024];

/// A spare that is allocated, and may be partly zero-filled. Bytes from `filled` on have never been written.
#[derive(Debug)]
pub(super) struct Unfilled {
    pub(super) spare: Spare,
    pub(super) filled: u64,
}

/// A spare that is being allocated. Dropping it waits for the thread, so that no file changes after the log
/// is closed.
pub(super) struct Allocation {
    /// Taken by [`Allocation::wait`].
    thread: Option<JoinHandle<Result<Unfilled, Fault>>>,
    /// The thread writes zeros only while this end of a channel exists.
    fills: Option<Sender<()>>,
    pub(super) bytes: u64,
}

impl Allocation {
    /// Begins to [`allocate`] a file. With a `ready_path`, the thread also zero-fills the file, and then
    /// gives it that name. Returns `None` if no thread can be started.
    pub(super) fn start(
        disk: Arc<dyn Disk>,
        path: PathBuf,
        bytes: u64,
        ready_path: Option<PathBuf>,
    ) -> Option<Self> {
        let (sender, receiver) = mpsc::channel();
        let run = move || {
            let spare = allocate(&*disk, path, bytes)?;
            match ready_path {
                Some(ready_path) => fill(&*disk, spare, ready_path, &receiver),
                None => Ok(Unfilled { spare, filled: 0 }),
            }
        };
        let thread = std::thread::Builder::new().name("kelson-allocate".to_owned()).spawn(run);
        Some(Self { thread: Some(thread.ok()?), fills: Some(sender), bytes })
    }

    /// Whether [`Allocation::wait`] would return immediately.
    pub(super) fn is_finished(&self) -> bool {
        self.thread.as_ref().is_none_or(JoinHandle::is_finished)
    }

    /// Makes the thread finish without further zeros.
    pub(super) fn hurry(&mut self) {
        self.fills = None;
    }

    /// Returns the spare, without waiting for further zeros.
    pub(super) fn wait(mut self) -> Result<Unfilled, Fault> {
        self.hurry();
        let thread = self.thread.take().expect("only this call takes it");
        thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    }
}

impl Drop for Allocation {
    fn drop(&mut self) {
        self.hurry();
        // The next startup removes the file, whatever the result is.
        let _ = self.thread.take().map(JoinHandle::join);
    }
}

/// Zero-fills `spare` until the sender of `fills` is dropped. It leaves the disk to the log most of the time.
#[expect(
    clippy::disallowed_methods,
    reason = "the time decides only the pauses, and a simulation has no such thread"
)]
fn fill(
    disk: &dyn Disk,
    mut spare: Spare,
    ready_path: PathBuf,
    fills: &Receiver<()>,
) -> Result<Unfilled, Fault> {
    let (mut filled, mut continues) = (0, fills.try_recv() == Err(TryRecvError::Empty));
    while continues && filled < spare.bytes {
        let (began, to) = (Instant::now(), spare.bytes.min(filled + FILL_STEP_BYTES));
        if let Err(error) = write_zeros(&spare, filled, to) {
            remove(disk, &spare.path)?;
            return Err(Fault::io("fill", &spare.path, error));
        }
        filled = to;
        continues = fills.recv_timeout(began.elapsed() * FILL_PAUSE_FACTOR) == Err(RecvTimeoutError::Timeout);
    }
    if filled == spare.bytes {
        make_ready(disk, &mut spare, ready_path)?;
    }
    Ok(Unfilled { spare, filled })
}

/// Durably renames a zero-filled `spare` to `path`, under which it outlasts a restart. Returns `false` if
/// something else has deleted the file.
pub(super) fn make_ready(disk: &dyn Disk, spare: &mut Spare, path: PathBuf) -> Result<bool, Fault> {
    match disk.rename(&spare.path, &path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(false),
        renamed => renamed.map_err(|error| Fault::io("rename", &spare.path, error))?,
    }
    spare.path = path;
    let directory = spare.path.parent().expect("a spare is in the log's directory");
    disk.sync_directory(directory).map_err(|error| Fault::io("sync", directory, error))?;
    Ok(true)
}

/// Writes zeros from `from` to `to` and makes them durable.
pub(super) fn write_zeros(spare: &Spare, from: u64, to: u64) -> io::Result<()> {
    let mut at = from;
    while at < to {
        let part = ZEROS.len().min(usize::try_from(to - at).unwrap_or(usize::MAX));
        spare.file.write_all_at(&ZEROS[..part], at)?;
        at += part as u64;
    }
    spare.file.sync()
}

/// Creates a file at `path`, allocates `bytes` for it, and makes its length durable.
pub(super) fn allocate(disk: &dyn Disk, path: PathBuf, bytes: u64) -> Result<Spare, Fault> {
    let file = disk.open(&path, true).map_err(|error| Fault::io("create", &path, error))?;
    if let Err(error) = file.allocate(bytes).and_then(|()| file.sync()) {
        remove(disk, &path)?;
        return Err(Fault::io("allocate space for", &path, error));
    }
    Ok(Spare { file, path, bytes })
}

/// Removes the file at `path`, unless something else has done so.
pub(super) fn remove(disk: &dyn Disk, path: &Path) -> Result<(), Fault> {
    match disk.remove(path) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(()),
        removed => removed.map_err(|error| Fault::io("remove", path, error)),
    }
}

#[cfg(test)]
mod tests {
    use std::io;
    use std::path::Path;
    use std::sync::Arc;

    use parking_lot::ReentrantMutex;

    use crate::disk::os::RealDisk;
    use crate::disk::{Disk, DiskFile};
    use crate::testing::FaultyDisk;
    use crate::wal::Wal;
    use crate::wal::spares::SPARES_KEPT;
    use crate::wal::tests::{append, options};

    /// A disk on which other threads can open no file while the test holds `gate`.
    #[derive(Default)]
    struct GatedDisk<D = FaultyDisk> {
        disk: D,
        gate: ReentrantMutex<()>,
        /// Whether each file that is allocated in the background is deleted meanwhile.
        deletes_spares: bool,
    }

    impl<D: Disk> Disk for GatedDisk<D> {
        fn open(&self, path: &Path, create: bool) -> io::Result<Arc<dyn DiskFile>> {
            drop(self.gate.lock());
            let file = self.disk.open(path, create)?;
            if self.deletes_spares && std::thread::current().name() == Some("kelson-allocate") {
                self.disk.remove(path)?;
            }
            Ok(file)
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

    const DIRECTORY: &str = "/member";

    fn open(disk: &Arc<GatedDisk>) -> Wal {
        let options = options(Path::new(DIRECTORY));
        disk.create_directory(&options.directory).unwrap();
        let (mut wal, _) = Wal::open(disk.clone(), options, true).unwrap();
        wal.allocate_in_background();
        wal
    }

    fn spare_files(disk: &GatedDisk) -> usize {
        let names = disk.list(&options(Path::new(DIRECTORY)).directory).unwrap();
        names.iter().filter(|name| name.starts_with("spare-")).count()
    }

    #[test]
    fn appends_and_idle_steps_go_on_while_a_file_is_allocated() {
        let disk = Arc::<GatedDisk>::default();
        let mut wal = open(&disk);
        let gate = disk.gate.lock();
        for index in 0..3 {
            append(&mut wal, 1, index..index + 1, 100);
        }
        assert!(!wal.tidy().unwrap(), "an idle log has nothing to do but to wait");
        assert!(wal.is_allocating());
        assert_eq!(spare_files(&disk), 0);
        assert_eq!(wal.file_bytes(), 2 * 4096);
        drop(gate);

        while wal.tidy().unwrap() || wal.is_allocating() {
            std::thread::yield_now();
        }
        assert_eq!(wal.spare_segments(), SPARES_KEPT);
        assert_eq!(spare_files(&disk), SPARES_KEPT);
    }

    #[test]
    fn a_log_that_is_never_idle_gets_zero_filled_spares_unless_its_writes_are_large() {
        const SEGMENT_BYTES: u64 = 1024 * 1024;
        for (entry_bytes, is_filled) in [(100, true), (512 * 1024, false)] {
            let disk = Arc::<GatedDisk>::default();
            let mut options = options(Path::new(DIRECTORY));
            options.segment_bytes = SEGMENT_BYTES;
            disk.create_directory(&options.directory).unwrap();
            let (mut wal, _) = Wal::open(disk.clone(), options.clone(), true).unwrap();
            wal.allocate_in_background();
            let gate = disk.gate.lock();
            append(&mut wal, 1, 0..1, entry_bytes);
            let before = disk.disk.bytes_written();
            assert!(wal.is_allocating());
            drop(gate);
            while wal.is_allocating() {
                wal.spares.collect_allocation().unwrap();
                std::thread::yield_now();
            }
            assert_eq!(disk.disk.bytes_written() - before, u64::from(is_filled) * SEGMENT_BYTES);
            let ready = usize::from(is_filled);
            assert_eq!(wal.spare_segments(), ready);
            drop(wal);
            let (wal, _) = Wal::open(disk, options, false).unwrap();
            assert_eq!(wal.spare_segments(), ready, "after a restart");
        }
    }

    #[test]
    fn an_idle_log_on_a_full_disk_comes_to_rest_and_tries_again_later() {
        let disk = Arc::<GatedDisk>::default();
        let mut wal = open(&disk);
        for (capacity, spares) in [(Some(4096), 0), (None, SPARES_KEPT)] {
            disk.disk.set_capacity(capacity);
            while wal.tidy().unwrap() || wal.is_allocating() {
                std::thread::yield_now();
            }
            assert_eq!(wal.is_out_of_space(), capacity.is_some());
            assert_eq!((wal.spare_segments(), spare_files(&disk)), (spares, spares));
        }
    }

    #[test]
    fn an_idle_log_above_its_limit_comes_to_rest_on_a_full_disk() {
        let disk = Arc::<GatedDisk>::default();
        let mut wal = open(&disk);
        disk.disk.set_capacity(Some(4096));
        wal.tidy().unwrap();
        assert!(wal.is_allocating());
        // The writer applies the limit before each step, which collects the failed allocation.
        wal.limit_files(1).unwrap();
        assert!(wal.is_out_of_space());
        assert!(!wal.tidy().unwrap());
        assert!(!wal.is_allocating());
    }

    #[test]
    fn a_spare_that_is_deleted_during_its_allocation_is_replaced() {
        let scratch = tempfile::tempdir().unwrap();
        let disk = Arc::new(GatedDisk {
            disk: RealDisk::new(),
            gate: ReentrantMutex::default(),
            deletes_spares: true,
        });
        disk.create_directory(&options(scratch.path()).directory).unwrap();
        let (mut wal, _) = Wal::open(disk.clone(), options(scratch.path()), true).unwrap();
        wal.allocate_in_background();
        for index in 0..20 {
            append(&mut wal, 1, index..index + 1, 2000);
        }
        drop(wal);
        let (wal, _) = Wal::open(disk, options(scratch.path()), false).unwrap();
        assert_eq!(wal.reader().read(0, 20, usize::MAX).unwrap().len(), 20);
    }

    #[test]
    fn a_log_that_outruns_the_allocation_loses_nothing_in_a_crash() {
        for seed in 0..20 {
            let disk = Arc::<GatedDisk>::default();
            let mut wal = open(&disk);
            for index in 0..20 {
                append(&mut wal, 1, index..index + 1, 2000);
            }
            drop(wal);
            assert!(spare_files(&disk) <= SPARES_KEPT);
            let crashed = Arc::new(disk.disk.crash(seed));
            let (wal, _) = Wal::open(crashed, options(Path::new(DIRECTORY)), false).unwrap();
            assert_eq!(wal.reader().read(0, 20, usize::MAX).unwrap().len(), 20);
        }
    }
}
