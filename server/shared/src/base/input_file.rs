//! [`InputFile`]: a backup that is being read, which is encrypted if it is a temporary copy that must be.

use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::path::Path;

use kelson_storage::disk::Keystream;
use kelson_storage::disk::read_only::ReadOnlyDisk;
use kelson_storage::error::Fault;

/// A file, and its key if it has one. Writes may only append.
pub struct InputFile {
    file: File,
    keystream: Option<Keystream>,
}

impl InputFile {
    /// Wraps a file that is not encrypted.
    pub fn plain(file: File) -> Self {
        Self { file, keystream: None }
    }

    /// Creates a file without a name in `directory`.
    pub fn temporary(directory: &Path, is_encrypted: bool) -> io::Result<Self> {
        Ok(Self { file: tempfile::tempfile_in(directory)?, keystream: is_encrypted.then(Keystream::random) })
    }

    /// Returns a disk on which `name` has the plain content.
    pub fn into_disk(self, name: &Path) -> Result<ReadOnlyDisk, Fault> {
        ReadOnlyDisk::with_hidden_file(name, self.file, self.keystream)
            .map_err(|error| Fault::io("read", name, error))
    }
}

impl Write for InputFile {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let Some(keystream) = &self.keystream else {
            return self.file.write(bytes);
        };
        let mut hidden = bytes.to_vec();
        keystream.apply(&mut hidden, self.file.stream_position()?);
        self.file.write(&hidden)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Read for InputFile {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let offset = self.file.stream_position()?;
        let bytes = self.file.read(buffer)?;
        if let Some(keystream) = &self.keystream {
            keystream.apply(&mut buffer[..bytes], offset);
        }
        Ok(bytes)
    }
}

impl Seek for InputFile {
    fn seek(&mut self, position: SeekFrom) -> io::Result<u64> {
        self.file.seek(position)
    }
}
