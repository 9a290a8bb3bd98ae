//! [`RealDisk`]: the operating system's implementation of [`Disk`], with positioned reads and writes,
//! `fdatasync` and `flock`.
//!
//! Files are created with mode 0600 and directories with 0700, because they hold every key and value of the
//! cluster.
//!
//! The database uses buffered I/O. With `O_DIRECT`, the throughput of 16 KiB puts falls by 20%, because most
//! writes are short.

use std::fs::{DirBuilder, File, OpenOptions};
use std::io;
use std::ops::Range;
use std::os::unix::fs::{DirBuilderExt, FileExt, OpenOptionsExt};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use rustix::fs::FlockOperation;

use super::direct_io::Direct;
use super::owner;
use crate::disk::{Disk, DiskFile, DiskSpace, SpaceReport};
use crate::platform::platform;

/// Mode of a new directory: its owner only.
const DIRECTORY_MODE: u32 = 0o700;
/// Mode of a new file: its owner only.
const FILE_MODE: u32 = 0o600;

/// The disk of the operating system.
#[derive(Clone, Copy, Debug)]
pub struct RealDisk {
    syncs: bool,
    punches_holes: bool,
}

impl RealDisk {
    /// The disk as it should be used: a sync waits for the device.
    pub const fn new() -> Self {
        Self { syncs: true, punches_holes: true }
    }

    /// A disk whose syncs do nothing, for `--unsafe-no-fsync`: a power loss or a crash of the kernel can lose
    /// acknowledged writes, and what is left may not start.
    pub const fn without_sync() -> Self {
        Self { syncs: false, punches_holes: true }
    }

    /// Sets whether files may have holes punched in them, which is the default. If not,
    /// [`DiskFile::make_hole`] returns `Unsupported` without a system call (`--reclaim-space=false`).
    #[must_use]
    pub const fn with_hole_punching(mut self, enabled: bool) -> Self {
        self.punches_holes = enabled;
        self
    }
}

impl RealDisk {
    /// As [`Disk::create_directory`], for a directory that the user has named. It belongs to this process's
    /// user wherever it is, and never to [a member's owner](super::owner).
    ///
    /// # Errors
    /// If it cannot be created, or made durable.
    pub fn create_own_directory(&self, path: &Path) -> io::Result<()> {
        self.create_directory_with(path, |_| ())
    }

    fn create_directory_with(&self, path: &Path, prepare: fn(&Path)) -> io::Result<()> {
        let missing: Vec<&Path> =
            path.ancestors().take_while(|ancestor| !names_something(ancestor)).collect();
        prepare(path);
        DirBuilder::new().recursive(true).mode(DIRECTORY_MODE).create(path)?;
        // Each new name is an entry in its parent, which is durable only after the parent's sync.
        for made in missing {
            if let Some(parent) = made.parent() {
                self.sync_directory(if parent.as_os_str().is_empty() { Path::new(".") } else { parent })?;
            }
        }
        Ok(())
    }
}

impl Default for RealDisk {
    fn default() -> Self {
        Self::new()
    }
}

impl Disk for RealDisk {
    fn open(&self, path: &Path, create: bool) -> io::Result<Arc<dyn DiskFile>> {
        if create {
            owner::prepare_file(path);
        }
        let file = OpenOptions::new()
            .read(true)
            .write(true)
            .create(create)
            .truncate(false)
            .mode(FILE_MODE)
            .open(path)?;
        Ok(Arc::new(RealFile {
            file,
            syncs: self.syncs,
            punches_holes: self.punches_holes,
            direct: Mutex::default(),
            is_locked: AtomicBool::new(false),
        }))
    }

    fn list(&self, directory: &Path) -> io::Result<Vec<String>> {
        let mut names = Vec::new();
        for entry in std::fs::read_dir(directory)? {
            // A name that is not UTF-8 is not one of ours.
            if let Ok(name) = entry?.file_name().into_string() {
                names.push(name);
            }
        }
        names.sort_unstable();
        Ok(names)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        std::fs::rename(from, to)
    }

    fn space(&self, path: &Path) -> io::Result<SpaceReport> {
        let stats = rustix::fs::statvfs(path)?;
        let bytes = |blocks: u64| blocks.saturating_mul(stats.f_frsize);
        let metadata = path.metadata()?;
        let device = std::os::unix::fs::MetadataExt::dev(&metadata);
        let free_blocks = platform().writable_blocks(&metadata, &stats);
        Ok(SpaceReport::from(DiskSpace {
            unprivileged_bytes: bytes(stats.f_bavail),
            // A file system that creates inodes on demand, such as Btrfs, reports that it has none.
            free_inodes: (stats.f_files > 0).then_some(stats.f_favail),
            device: Some(device),
            ..DiskSpace::new(bytes(free_blocks), bytes(stats.f_blocks))
        }))
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        std::fs::remove_file(path)
    }

    fn create_directory(&self, path: &Path) -> io::Result<()> {
        self.create_directory_with(path, owner::prepare_directory)
    }

    fn sync_directory(&self, directory: &Path) -> io::Result<()> {
        if !self.syncs {
            return Ok(());
        }
        File::open(directory)?.sync_all()
    }

    fn exists(&self, path: &Path) -> bool {
        path.exists()
    }

    fn try_exists(&self, path: &Path) -> io::Result<bool> {
        path.try_exists()
    }
}

/// Whether a path is there already; the empty path stands for the working directory.
fn names_something(path: &Path) -> bool {
    path.as_os_str().is_empty() || path.exists()
}

/// An open file of the operating system.
#[derive(Debug)]
struct RealFile {
    file: File,
    syncs: bool,
    punches_holes: bool,
    /// None unless the last change was a write past the cache.
    direct: Mutex<Option<Direct>>,
    is_locked: AtomicBool,
}

impl Drop for RealFile {
    /// Closing the file would not always release its lock. A child process that another thread is starting
    /// shares the lock until it has executed its program.
    fn drop(&mut self) {
        if *self.is_locked.get_mut() {
            let _ = rustix::fs::flock(&self.file, FlockOperation::Unlock);
        }
    }
}

impl RealFile {
    /// The file, for any other change than a write past the cache.
    fn changing(&self) -> &File {
        *self.direct.lock() = None;
        &self.file
    }
}

impl DiskFile for RealFile {
    fn read_exact_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        self.file.read_exact_at(buffer, offset)
    }

    fn read_cached_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<bool> {
        platform().read_cached(&self.file, buffer, offset)
    }

    fn read_ahead(&self, bytes: Range<u64>) {
        platform().read_ahead(&self.file, bytes);
    }

    fn cache_room_bytes(&self) -> Option<u64> {
        platform().cache_room_bytes()
    }

    fn write_all_at(&self, data: &[u8], offset: u64) -> io::Result<()> {
        self.changing().write_all_at(data, offset)
    }

    fn write_past_cache(&self, data: &[u8], offset: u64) -> io::Result<()> {
        // Who does without syncs does not want to wait for the device.
        if !self.syncs {
            return self.write_all_at(data, offset);
        }
        let mut direct = self.direct.lock();
        if direct.is_none() {
            *direct = Direct::beside(&self.file)?;
        }
        match &mut *direct {
            Some(direct) => direct.write_all_at(&self.file, data, offset),
            None => self.file.write_all_at(data, offset),
        }
    }

    fn length(&self) -> io::Result<u64> {
        Ok(self.file.metadata()?.len())
    }

    fn disk_bytes(&self) -> Option<u64> {
        let blocks = std::os::unix::fs::MetadataExt::blocks(&self.file.metadata().ok()?);
        Some(blocks * 512)
    }

    fn is_unlinked(&self) -> bool {
        let metadata = self.file.metadata();
        metadata.is_ok_and(|metadata| std::os::unix::fs::MetadataExt::nlink(&metadata) == 0)
    }

    fn is_missing_from(&self, path: &Path) -> bool {
        use std::os::unix::fs::MetadataExt;
        let identity = |metadata: std::fs::Metadata| (metadata.dev(), metadata.ino());
        match path.metadata().map(identity) {
            Ok(named) => self.file.metadata().is_ok_and(|own| identity(own) != named),
            Err(error) => matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory),
        }
    }

    fn is_open_elsewhere(&self) -> Option<bool> {
        // The descriptor for direct I/O would count as another handle.
        platform().is_open_elsewhere(self.changing())
    }

    fn set_length(&self, length: u64) -> io::Result<()> {
        self.changing().set_len(length)
    }

    fn allocate(&self, length: u64) -> io::Result<()> {
        match platform().allocate(&self.file, length) {
            Err(error) if error.kind() == io::ErrorKind::Unsupported => self.set_length(length),
            allocated => allocated,
        }
    }

    fn sync(&self) -> io::Result<()> {
        if !self.syncs {
            return Ok(());
        }
        self.file.sync_data()
    }

    fn write_back(&self) -> io::Result<()> {
        if !self.syncs {
            return Ok(());
        }
        platform().write_back(&self.file, 0..0)
    }

    fn start_write_back(&self) {
        if self.syncs {
            platform().start_write_back(&self.file);
        }
    }

    #[expect(
        clippy::disallowed_methods,
        reason = "how long the device takes is known here alone, and decides nothing but when it is asked again"
    )]
    fn write_back_in_parts(&self, parts: &[Range<u64>], rests_max: Duration) -> io::Result<()> {
        if !self.syncs {
            return Ok(());
        }
        let mut rests_left = rests_max;
        for part in parts {
            let began = Instant::now();
            platform().write_back(&self.file, part.clone())?;
            let rest = began.elapsed().min(rests_left);
            rests_left -= rest;
            // Leave the device to the WAL's fsyncs for as long as this part has occupied it.
            std::thread::sleep(rest);
        }
        Ok(())
    }

    fn make_hole(&self, offset: u64, bytes: u64) -> io::Result<()> {
        if !self.punches_holes {
            return Err(io::ErrorKind::Unsupported.into());
        }
        platform().make_hole(self.changing(), offset, bytes)
    }

    fn next_data(&self, from: u64) -> io::Result<Option<Range<u64>>> {
        platform().next_data(&self.file, from)
    }

    fn try_lock(&self) -> io::Result<()> {
        lock_exclusively(&self.file)?;
        self.is_locked.store(true, Ordering::Relaxed);
        Ok(())
    }
}

/// Locks a file that is open only for reading, without waiting, so that no server can start on it.
///
/// NFS grants an exclusive lock only on a file that is open for writing (flock(2), "NFS details"). A shared
/// lock keeps a server out just as well, because that asks for an exclusive one.
///
/// # Errors
/// [`io::ErrorKind::WouldBlock`] if another process holds the lock.
pub fn lock_for_reading(file: &File) -> io::Result<()> {
    lock_with(|operation| rustix::fs::flock(file, operation))
}

fn lock_with(flock: impl Fn(FlockOperation) -> rustix::io::Result<()>) -> io::Result<()> {
    match flock(FlockOperation::NonBlockingLockExclusive) {
        Err(rustix::io::Errno::BADF) => Ok(flock(FlockOperation::NonBlockingLockShared)?),
        locked => Ok(locked?),
    }
}

/// Locks a file that is open for writing, without waiting. The kernel releases the lock however the process
/// ends.
fn lock_exclusively(file: &File) -> io::Result<()> {
    Ok(rustix::fs::flock(file, FlockOperation::NonBlockingLockExclusive)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reader_on_nfs_takes_a_lock_that_keeps_a_server_out() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let as_on_nfs = |reader: &File| {
            lock_with(|operation| match operation {
                FlockOperation::NonBlockingLockExclusive => Err(rustix::io::Errno::BADF),
                shared => rustix::fs::flock(reader, shared),
            })
        };
        let reader = File::open(&file).unwrap();
        as_on_nfs(&reader).unwrap();
        assert_eq!(lock_exclusively(file.as_file()).unwrap_err().kind(), io::ErrorKind::WouldBlock);
        reader.unlock().unwrap();
        lock_exclusively(file.as_file()).unwrap();
        assert_eq!(as_on_nfs(&reader).unwrap_err().kind(), io::ErrorKind::WouldBlock);
    }

    #[test]
    fn a_lock_ends_with_its_file_although_a_child_has_inherited_the_descriptor() {
        let path = tempfile::NamedTempFile::new().unwrap();
        let locked = RealFile {
            file: path.reopen().unwrap(),
            syncs: false,
            punches_holes: false,
            direct: Mutex::default(),
            is_locked: AtomicBool::new(false),
        };
        locked.try_lock().unwrap();
        let _inherited = locked.file.try_clone().unwrap();
        lock_exclusively(path.as_file()).unwrap_err();
        drop(locked);
        lock_exclusively(path.as_file()).unwrap();
    }

    #[test]
    fn what_went_to_the_device_in_parts_is_still_read() {
        let scratch = tempfile::tempdir().unwrap();
        let file = RealDisk::new().open(&scratch.path().join("file"), true).unwrap();
        file.write_all_at(&[7; 10_000], 0).unwrap();
        file.write_back_in_parts(&[0..4096, 4096..8192], Duration::from_millis(1)).unwrap();
        file.write_all_at(&[8; 4096], 4096).unwrap();
        file.sync().unwrap();
        let mut bytes = [0; 10_000];
        file.read_exact_at(&mut bytes, 0).unwrap();
        assert!(bytes[..4096].iter().all(|&byte| byte == 7));
        assert!(bytes[4096..8192].iter().all(|&byte| byte == 8));
        if !crate::platform::is_linux() {
            return;
        }
        // No place that a file can have.
        let error = file.write_back_in_parts(&[0..1, u64::MAX - 1..u64::MAX], Duration::ZERO).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::InvalidInput);
    }

    #[test]
    fn allocated_space_reads_as_zeros_and_keeps_what_is_there() {
        use std::os::unix::fs::MetadataExt;
        let scratch = tempfile::tempdir().unwrap();
        let path = scratch.path().join("file");
        let file = RealDisk::new().open(&path, true).unwrap();
        file.write_all_at(&[7; 10], 0).unwrap();
        file.allocate(1 << 20).unwrap();
        assert_eq!(file.length().unwrap(), 1 << 20);
        let mut bytes = vec![1; 1 << 20];
        file.read_exact_at(&mut bytes, 0).unwrap();
        assert!(bytes[..10].iter().all(|&byte| byte == 7));
        assert!(bytes[10..].iter().all(|&byte| byte == 0));
        assert!(
            std::fs::metadata(&path).unwrap().blocks() * 512 >= 1 << 20 || !crate::platform::is_linux(),
            "the space is taken"
        );
    }

    #[test]
    fn what_is_written_is_read_and_files_keep_their_modes() {
        use std::os::unix::fs::PermissionsExt;
        let scratch = tempfile::tempdir().unwrap();
        let disk = RealDisk::new();
        let directory = scratch.path().join("a/b");
        disk.create_directory(&directory).unwrap();
        let path = directory.join("file");
        assert!(!disk.exists(&path));
        assert_eq!(disk.open(&path, false).unwrap_err().kind(), io::ErrorKind::NotFound);

        let file = disk.open(&path, true).unwrap();
        file.write_all_at(b"after a gap", 10).unwrap();
        file.sync().unwrap();
        disk.sync_directory(&directory).unwrap();
        assert_eq!(file.length().unwrap(), 21);
        let mut bytes = [1; 12];
        file.read_exact_at(&mut bytes, 8).unwrap();
        assert_eq!(&bytes, b"\0\0after a ga");
        let past = file.read_exact_at(&mut bytes, 10).unwrap_err();
        assert_eq!(past.kind(), io::ErrorKind::UnexpectedEof);

        let mode = |path: &Path| std::fs::metadata(path).unwrap().permissions().mode() & 0o777;
        assert_eq!((mode(&path), mode(&directory)), (0o600, 0o700));
        disk.rename(&path, &directory.join("renamed")).unwrap();
        assert_eq!(disk.list(&directory).unwrap(), ["renamed"]);
        disk.remove(&directory.join("renamed")).unwrap();
        assert!(disk.list(&directory).unwrap().is_empty());
    }

    #[test]
    fn a_hole_reads_as_zeros_and_takes_no_space() {
        use std::os::unix::fs::MetadataExt;
        const MIB: u64 = 1 << 20;
        let scratch = tempfile::tempdir().unwrap();
        let path = scratch.path().join("file");
        let file = RealDisk::new().open(&path, true).unwrap();
        file.write_all_at(&vec![7; 4 * MIB as usize], 0).unwrap();
        file.sync().unwrap();
        let taken = || std::fs::metadata(&path).unwrap().blocks() * 512;
        let before = taken();
        match file.make_hole(MIB, 2 * MIB) {
            Ok(()) => {}
            // Some file systems cannot.
            Err(error) => return assert_eq!(error.kind(), io::ErrorKind::Unsupported),
        }
        file.sync().unwrap();
        assert!(taken() + 2 * MIB <= before, "{before} bytes, then {}", taken());
        assert_eq!(file.length().unwrap(), 4 * MIB);
        for (offset, byte) in [(0, 7), (MIB - 1, 7), (MIB, 0), (3 * MIB - 1, 0), (3 * MIB, 7)] {
            let mut read = [1];
            file.read_exact_at(&mut read, offset).unwrap();
            assert_eq!(read, [byte], "at {offset}");
        }
        let data = [0, MIB, 3 * MIB, 4 * MIB].map(|from| file.next_data(from).unwrap());
        let end = Some(3 * MIB..4 * MIB);
        assert_eq!(data, [Some(0..MIB), end.clone(), end, None]);
    }

    #[test]
    fn a_disk_without_hole_punching_leaves_the_data_in_place() {
        let scratch = tempfile::tempdir().unwrap();
        let path = scratch.path().join("file");
        let disk = RealDisk::new().with_hole_punching(false);
        let file = disk.open(&path, true).unwrap();
        file.write_all_at(&[7; 8192], 0).unwrap();
        assert_eq!(file.make_hole(0, 4096).unwrap_err().kind(), io::ErrorKind::Unsupported);
        assert_eq!(std::fs::read(&path).unwrap(), [7; 8192]);
    }

    /// A symbolic link to itself makes every lookup fail with `ELOOP`.
    #[test]
    fn a_failed_lookup_is_an_error_and_nothing_is_created_in_its_place() {
        use crate::disk::read_only::ReadOnlyDisk;
        use crate::error::Fault;
        use crate::tables::Tables;
        use crate::wal::Wal;
        let scratch = tempfile::tempdir().unwrap();
        let (path, missing) = (scratch.path().join("db"), scratch.path().join("missing"));
        std::os::unix::fs::symlink(&path, &path).unwrap();
        let disks: [Arc<dyn Disk>; 2] = [Arc::new(RealDisk::new()), Arc::new(ReadOnlyDisk::default())];
        for disk in disks {
            let opened = Tables::open(disk.clone(), &path, 0);
            assert!(matches!(opened, Err(Fault::Io { .. })));
            assert!(path.is_symlink());
            assert!(matches!(Wal::try_exists(&*disk, &path), Err(Fault::Io { .. })));
            assert!(!Tables::try_exists(&*disk, &missing).unwrap());
            assert!(!Wal::try_exists(&*disk, &missing).unwrap());
        }
    }

    #[test]
    fn a_file_is_missing_only_if_its_path_leads_to_nothing_or_to_another_file() {
        let scratch = tempfile::tempdir().unwrap();
        let (path, moved) = (scratch.path().join("db"), scratch.path().join("moved"));
        let file = RealDisk::new().open(&path, true).unwrap();
        assert!(!file.is_missing_from(&path));
        std::fs::rename(&path, &moved).unwrap();
        assert!(file.is_missing_from(&path));
        std::fs::copy(&moved, &path).unwrap();
        assert!(file.is_missing_from(&path));
        // A link to itself makes the lookup fail, and a link to the file leads there.
        for target in [&path, &moved] {
            std::fs::remove_file(&path).unwrap();
            std::os::unix::fs::symlink(target, &path).unwrap();
            assert!(!file.is_missing_from(&path));
        }
    }

    #[test]
    fn a_second_lock_is_refused_until_the_first_file_closes() {
        let scratch = tempfile::tempdir().unwrap();
        let path = scratch.path().join("lock");
        let first = RealDisk::new().open(&path, true).unwrap();
        first.try_lock().unwrap();
        let second = RealDisk::new().open(&path, true).unwrap();
        assert_eq!(second.try_lock().unwrap_err().kind(), io::ErrorKind::WouldBlock);
        drop(first);
        second.try_lock().unwrap();
    }
}
