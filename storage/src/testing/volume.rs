//! [`Volume`]: a file system of a limited size, on top of a member's disk.
//!
//! It counts blocks as Linux does. A hole takes none, an allocation takes them without a write, and a deleted
//! file keeps its blocks until its last handle is closed. The counts survive a kill, but they do not model a
//! power cut.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;

use crate::disk::{Disk, DiskFile, DiskSpace, SpaceReport};
use crate::encoding::Encoding;

const BLOCK_BYTES: u64 = 4096;

/// The blocks of one member's file system. Clones are the same volume.
#[derive(Clone)]
pub struct Volume {
    total_bytes: Arc<AtomicU64>,
    free_blocks: Arc<AtomicU64>,
    files: Arc<Mutex<BTreeMap<PathBuf, Arc<Blocks>>>>,
}

impl Volume {
    /// Returns an empty file system of `total_bytes`.
    pub fn new(total_bytes: u64) -> Self {
        Self {
            total_bytes: Arc::new(total_bytes.into()),
            free_blocks: Arc::new((total_bytes / BLOCK_BYTES).into()),
            files: Arc::default(),
        }
    }

    /// Adds `bytes` to the file system, as an operator would.
    pub fn enlarge(&self, bytes: u64) {
        self.total_bytes.fetch_add(bytes, Ordering::Relaxed);
        self.free_blocks.fetch_add(bytes / BLOCK_BYTES, Ordering::Relaxed);
    }

    /// Lets another program take all but `bytes` of the free space.
    pub fn leave_free(&self, bytes: u64) {
        self.free_blocks.fetch_min(bytes / BLOCK_BYTES, Ordering::Relaxed);
    }

    /// Makes the file system report a size of 0, as ramfs does. Its free blocks stay limited.
    pub fn hide_size(&self) {
        self.total_bytes.store(0, Ordering::Relaxed);
    }

    /// Returns `disk`, limited to this volume.
    pub fn mount(&self, disk: Arc<dyn Disk>) -> Arc<dyn Disk> {
        Arc::new(Mounted { disk, volume: self.clone() })
    }
}

/// The blocks that one file takes.
#[derive(Debug)]
struct Blocks {
    taken: Mutex<BTreeSet<u64>>,
    free: Arc<AtomicU64>,
}

impl Blocks {
    /// Takes the blocks that `bytes` touch, or fails with ENOSPC.
    fn take(&self, bytes: Range<u64>) -> io::Result<()> {
        let (mut taken, wanted) =
            (self.taken.lock(), bytes.start / BLOCK_BYTES..bytes.end.div_ceil(BLOCK_BYTES));
        let new = wanted.end - wanted.start - taken.range(wanted.clone()).count() as u64;
        let left = self.free.load(Ordering::Relaxed).checked_sub(new);
        self.free.store(left.ok_or(io::ErrorKind::StorageFull)?, Ordering::Relaxed);
        taken.extend(wanted);
        Ok(())
    }

    /// Frees the blocks that lie wholly within `bytes`.
    fn release(&self, bytes: Range<u64>) {
        let mut taken = self.taken.lock();
        while let Some(&block) = taken.range(bytes.start.div_ceil(BLOCK_BYTES)..).next()
            && block < bytes.end / BLOCK_BYTES
        {
            taken.remove(&block);
            self.free.fetch_add(1, Ordering::Relaxed);
        }
    }
}

impl Drop for Blocks {
    fn drop(&mut self) {
        self.release(0..u64::MAX);
    }
}

struct Mounted {
    disk: Arc<dyn Disk>,
    volume: Volume,
}

impl Disk for Mounted {
    fn open(&self, path: &Path, create: bool) -> io::Result<Arc<dyn DiskFile>> {
        let file = self.disk.open(path, create)?;
        let empty = || Arc::new(Blocks { taken: Mutex::default(), free: self.volume.free_blocks.clone() });
        let mut files = self.volume.files.lock();
        let blocks = files.entry(path.to_owned()).or_insert_with(empty).clone();
        Ok(Arc::new(CountedFile { file, blocks }))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.disk.rename(from, to)?;
        let mut files = self.volume.files.lock();
        let moved = files.remove(from);
        files.extend(moved.map(|blocks| (to.to_owned(), blocks)));
        Ok(())
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        self.disk.remove(path)?;
        self.volume.files.lock().remove(path);
        Ok(())
    }

    fn space(&self, _: &Path) -> io::Result<SpaceReport> {
        let free_blocks = self.volume.free_blocks.load(Ordering::Relaxed);
        let total_bytes = self.volume.total_bytes.load(Ordering::Relaxed);
        Ok(DiskSpace::new(free_blocks * BLOCK_BYTES, total_bytes).into())
    }

    fn list(&self, directory: &Path) -> io::Result<Vec<String>> {
        self.disk.list(directory)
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

    fn encoding(&self) -> Encoding {
        self.disk.encoding()
    }
}

#[derive(Debug)]
struct CountedFile {
    file: Arc<dyn DiskFile>,
    blocks: Arc<Blocks>,
}

impl DiskFile for CountedFile {
    fn write_all_at(&self, data: &[u8], offset: u64) -> io::Result<()> {
        self.blocks.take(offset..offset + data.len() as u64)?;
        self.file.write_all_at(data, offset)
    }

    fn allocate(&self, length: u64) -> io::Result<()> {
        self.blocks.take(0..length)?;
        self.file.allocate(length)
    }

    fn set_length(&self, length: u64) -> io::Result<()> {
        self.blocks.release(length..u64::MAX);
        self.file.set_length(length)
    }

    fn make_hole(&self, offset: u64, bytes: u64) -> io::Result<()> {
        self.blocks.release(offset..offset + bytes);
        self.file.make_hole(offset, bytes)
    }

    fn disk_bytes(&self) -> Option<u64> {
        Some(self.blocks.taken.lock().len() as u64 * BLOCK_BYTES)
    }

    fn read_exact_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        self.file.read_exact_at(buffer, offset)
    }

    fn read_cached_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<bool> {
        self.file.read_cached_at(buffer, offset)
    }

    fn length(&self) -> io::Result<u64> {
        self.file.length()
    }

    fn next_data(&self, from: u64) -> io::Result<Option<Range<u64>>> {
        self.file.next_data(from)
    }

    fn sync(&self) -> io::Result<()> {
        self.file.sync()
    }

    fn try_lock(&self) -> io::Result<()> {
        self.file.try_lock()
    }
}
