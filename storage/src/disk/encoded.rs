//! [`EncodedDisk`]: a disk on which the crate writes its files in a chosen [`Encoding`].

use std::io;
use std::path::Path;
use std::sync::Arc;

use super::{Disk, DiskFile, SpaceReport};
use crate::encoding::Encoding;

/// Another disk with an [`Encoding`]. The database, the WAL and the index file take theirs from the disk that
/// they are opened on; the bytes that pass through it are not changed.
pub struct EncodedDisk {
    disk: Arc<dyn Disk>,
    encoding: Encoding,
}

impl EncodedDisk {
    /// Returns `disk` with `encoding`.
    pub fn over(disk: impl Disk, encoding: Encoding) -> Arc<dyn Disk> {
        let disk = Arc::new(disk);
        Arc::new(Self { disk, encoding })
    }
}

impl Disk for EncodedDisk {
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

    fn try_exists(&self, path: &Path) -> io::Result<bool> {
        self.disk.try_exists(path)
    }

    fn space(&self, path: &Path) -> io::Result<SpaceReport> {
        self.disk.space(path)
    }

    fn encoding(&self) -> Encoding {
        self.encoding.clone()
    }
}
