//! [`SmallFile`]: a file that is read and replaced as a whole, for the records and marks of a data directory.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::Disk;
use crate::error::Fault;

/// Most bytes that [`SmallFile::read`] returns.
const BYTES_MAX: u64 = 64 * 1024;

/// A file whose changes are atomic and durable. Every call blocks.
#[derive(Clone)]
pub struct SmallFile {
    disk: Arc<dyn Disk>,
    path: PathBuf,
}

impl SmallFile {
    /// Names the file at `path`, which need not exist.
    pub fn new(disk: Arc<dyn Disk>, path: PathBuf) -> Self {
        Self { disk, path }
    }

    /// Returns the file's path.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Returns the first 64 KiB of the content, or `None` if the file does not exist.
    ///
    /// # Errors
    /// [`Fault::Io`], also for a lookup that fails without proving that the file is missing.
    pub fn read(&self) -> Result<Option<Vec<u8>>, Fault> {
        let read = || {
            let file = self.disk.open(&self.path, false)?;
            let mut bytes = vec![0; file.length()?.min(BYTES_MAX) as usize];
            file.read_exact_at(&mut bytes, 0).map(|()| bytes)
        };
        match read() {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            read => read.map(Some).map_err(|source| Fault::io("read", &self.path, source)),
        }
    }

    /// Replaces the content by way of a rename, so that a crash leaves the old or the new one.
    ///
    /// # Errors
    /// [`Fault::Io`].
    pub fn replace(&self, bytes: &[u8]) -> Result<(), Fault> {
        let temporary = self.path.with_extension("tmp");
        let write = || {
            let file = self.disk.open(&temporary, true)?;
            file.set_length(0)?;
            file.write_all_at(bytes, 0)?;
            file.sync()?;
            self.disk.rename(&temporary, &self.path)?;
            self.sync_directory()
        };
        write().map_err(|source| Fault::io("write", &self.path, source))
    }

    /// Removes the file if it exists.
    ///
    /// # Errors
    /// [`Fault::Io`].
    pub fn remove(&self) -> Result<(), Fault> {
        let remove = || {
            if self.disk.try_exists(&self.path)? {
                self.disk.remove(&self.path)?;
                self.sync_directory()?;
            }
            Ok(())
        };
        remove().map_err(|source| Fault::io("remove", &self.path, source))
    }

    fn sync_directory(&self) -> io::Result<()> {
        self.disk.sync_directory(self.path.parent().unwrap_or(&self.path))
    }
}
