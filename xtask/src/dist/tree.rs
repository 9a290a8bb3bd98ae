//! [`Tree`]: the files of a package in memory, and their encoding as a tar archive.

use std::collections::BTreeMap;
use std::fs;
use std::io::Write;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use flate2::Compression;
use flate2::write::GzEncoder;
use tar::{EntryType, Header};

enum Entry {
    File { mode: u32, contents: Vec<u8> },
    Directory { mode: u32, owner: u64 },
    Symlink { target: String },
}

/// Files, directories and links by their relative path. They belong to root unless stated otherwise, and
/// missing parent directories are added.
pub struct Tree {
    entries: BTreeMap<PathBuf, Entry>,
    modified: u64,
}

impl Tree {
    /// Returns an empty tree whose entries get the modification time `modified`, in Unix seconds.
    pub fn new(modified: u64) -> Self {
        Self { entries: BTreeMap::new(), modified }
    }

    pub fn file(&mut self, path: &str, mode: u32, contents: impl AsRef<[u8]>) {
        let contents = contents.as_ref().to_vec();
        self.insert(path, Entry::File { mode, contents });
    }

    pub fn directory(&mut self, path: &str, mode: u32, owner: u64) {
        self.insert(path, Entry::Directory { mode, owner });
    }

    pub fn symlink(&mut self, path: &str, target: &str) {
        let target = target.to_owned();
        self.insert(path, Entry::Symlink { target });
    }

    /// Adds the files below `source` under `path`, without execute permission.
    pub fn copy_directory(&mut self, path: &str, source: &Path) -> Result<()> {
        for entry in fs::read_dir(source).with_context(|| format!("cannot list {}", source.display()))? {
            let entry = entry?;
            let path = format!("{path}/{}", entry.file_name().display());
            if entry.file_type()?.is_dir() {
                self.copy_directory(&path, &entry.path())?;
            } else {
                self.file(&path, 0o644, read(&entry.path())?);
            }
        }
        Ok(())
    }

    fn insert(&mut self, path: &str, entry: Entry) {
        let path = Path::new(path.trim_start_matches('/'));
        for parent in path.ancestors().skip(1).filter(|parent| *parent != Path::new("")) {
            let directory = Entry::Directory { mode: 0o755, owner: 0 };
            self.entries.entry(parent.to_owned()).or_insert(directory);
        }
        self.entries.insert(path.to_owned(), entry);
    }

    /// Returns the tree as a tar archive, in which each directory precedes its contents.
    pub fn tar(&self) -> Result<Vec<u8>> {
        let mut archive = tar::Builder::new(Vec::new());
        for (path, entry) in &self.entries {
            let (kind, mode, owner, contents) = match entry {
                Entry::File { mode, contents } => (EntryType::Regular, *mode, 0, contents.as_slice()),
                Entry::Directory { mode, owner } => (EntryType::Directory, *mode, *owner, &[][..]),
                Entry::Symlink { .. } => (EntryType::Symlink, 0o777, 0, &[][..]),
            };
            let mut header = Header::new_gnu();
            header.set_entry_type(kind);
            header.set_mode(mode);
            header.set_uid(owner);
            header.set_gid(0);
            header.set_mtime(self.modified);
            header.set_size(u64::try_from(contents.len())?);
            if let Entry::Symlink { target } = entry {
                header.set_link_name(target)?;
            }
            archive.append_data(&mut header, path, contents)?;
        }
        Ok(archive.into_inner()?)
    }
}

/// Reads a file; the error names it.
pub fn read(path: &Path) -> Result<Vec<u8>> {
    fs::read(path).with_context(|| format!("cannot read {}", path.display()))
}

pub fn gzip(bytes: &[u8]) -> Result<Vec<u8>> {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::default());
    encoder.write_all(bytes)?;
    Ok(encoder.finish()?)
}

/// Returns the SHA-256 of `bytes` in hexadecimal.
pub fn sha256(bytes: &[u8]) -> String {
    let digest = aws_lc_rs::digest::digest(&aws_lc_rs::digest::SHA256, bytes);
    digest.as_ref().iter().map(|byte| format!("{byte:02x}")).collect()
}
