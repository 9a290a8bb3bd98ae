//! [`RootReset`]: the request for a new root password that `kelson reset-root-password` leaves in a stopped
//! member's directory. The member proposes it at its next start (`startup.rs`), so all members apply it at
//! one log position.
//!
//! The file is one line of JSON and a line with the SHA-256 of the first, in hexadecimal. It is replaced
//! atomically.

use std::fs::File;
use std::io::{self, Read};
use std::os::unix::fs::{MetadataExt, lchown};
use std::path::{Path, PathBuf};

use aws_lc_rs::digest::{SHA256, digest};
use kelson_storage::auth::Secret;
use kelson_storage::disk::Disk;
use kelson_storage::disk::os::RealDisk;
use serde::{Deserialize, Serialize};

use crate::base::escape::hex;

/// Version of the file's layout.
const FORMAT: u32 = 1;

/// Most bytes of the file that are read. A valid one has less than 300.
const FILE_BYTES_MAX: u64 = 4096;

/// A request for a new root password. It has no `Debug`, so that the hash cannot reach a log.
#[derive(Deserialize, Serialize)]
pub struct RootReset {
    format: u32,
    /// The cluster that it is for.
    pub cluster_id: u64,
    /// The member that it is for.
    pub member_id: u64,
    /// Root's `valid_from` when the request was made. Every password change advances that revision, so a
    /// request applies at most once, also if it returns with a copy of the directory.
    pub valid_from: u64,
    hash: String,
}

impl RootReset {
    /// Describes a request for the password with the bcrypt hash `hash`.
    pub fn new(cluster_id: u64, member_id: u64, valid_from: u64, hash: &Secret) -> Self {
        Self {
            format: FORMAT,
            cluster_id,
            member_id,
            valid_from,
            hash: String::from_utf8_lossy(hash.expose()).into_owned(),
        }
    }

    /// The bcrypt hash of the new password.
    pub fn hash(&self) -> Secret {
        Secret::new(self.hash.as_bytes())
    }

    /// Returns the path of the request in `data_dir`.
    pub fn path(data_dir: &Path) -> PathBuf {
        data_dir.join("member").join("root-reset")
    }

    /// Durably writes the request, in place of any earlier one. The caller must hold the directory's lock.
    pub fn write(&self, data_dir: &Path) -> io::Result<()> {
        let (disk, path) = (RealDisk::new(), Self::path(data_dir));
        let (line, fresh) = (serde_json::to_string(self)?, path.with_extension("tmp"));
        remove_if_present(&disk, &fresh)?;
        let file = disk.open(&fresh, true)?;
        give_to_member(data_dir, &fresh)?;
        file.write_all_at(format!("{line}\n{}\n", checksum(&line)).as_bytes(), 0)?;
        file.sync()?;
        disk.rename(&fresh, &path)?;
        disk.sync_directory(&data_dir.join("member"))
    }

    /// Reads the request in `data_dir`; `None` if there is none.
    ///
    /// # Errors
    /// [`io::ErrorKind::InvalidData`] if it is corrupt or of another format, and the errors of reading.
    pub fn read(data_dir: &Path) -> io::Result<Option<Self>> {
        let mut text = String::new();
        match File::open(Self::path(data_dir)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            opened => opened?.take(FILE_BYTES_MAX).read_to_string(&mut text)?,
        };
        let intact = text.split_once('\n').filter(|(line, sum)| sum.trim_end() == checksum(line));
        // The parser's error is not passed on, because it can quote the hash.
        match intact.and_then(|(line, _)| serde_json::from_str::<Self>(line).ok()) {
            Some(request) if request.format == FORMAT => Ok(Some(request)),
            _ => Err(io::Error::new(
                io::ErrorKind::InvalidData,
                "the request is corrupt, or was written by a newer release",
            )),
        }
    }

    /// Durably deletes the request in `data_dir`.
    pub fn remove(data_dir: &Path) -> io::Result<()> {
        let disk = RealDisk::new();
        remove_if_present(&disk, &Self::path(data_dir))?;
        disk.sync_directory(&data_dir.join("member"))
    }
}

/// Gives `file` to the owner of the member's directory, which could not open a file that was created through
/// `sudo`.
pub fn give_to_member(data_dir: &Path, file: &Path) -> io::Result<()> {
    let directory = data_dir.join("member").metadata()?;
    if file.symlink_metadata()?.uid() == directory.uid() {
        return Ok(());
    }
    match lchown(file, Some(directory.uid()), Some(directory.gid())) {
        // The caller is not privileged, so it writes here as the member does: by the permissions of its
        // group.
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => Ok(()),
        changed => changed,
    }
}

fn remove_if_present(disk: &RealDisk, path: &Path) -> io::Result<()> {
    match disk.remove(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed,
    }
}

fn checksum(line: &str) -> String {
    hex(digest(&SHA256, line.as_bytes()).as_ref())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn format_1_is_read_and_no_changed_or_truncated_copy_is() {
        const LINE: &str = r#"{"format":1,"cluster_id":1,"member_id":2,"valid_from":3,"hash":"$2a$"}"#;
        let scratch = tempfile::tempdir().unwrap();
        let (data_dir, path) = (scratch.path(), RootReset::path(scratch.path()));
        std::fs::create_dir(data_dir.join("member")).unwrap();
        assert!(RootReset::read(data_dir).unwrap().is_none());
        // What a crash in an earlier attempt has left.
        std::fs::write(path.with_extension("tmp"), [b'x'; 1000]).unwrap();
        let hash = Secret::new(b"$2a$");
        RootReset::new(1, 2, 3, &hash).write(data_dir).unwrap();
        let written = std::fs::read(&path).unwrap();
        assert_eq!(written, format!("{LINE}\n{}\n", checksum(LINE)).as_bytes());
        assert_eq!(RootReset::read(data_dir).unwrap().unwrap().hash(), hash);
        for place in 0..written.len() - 1 {
            let mut changed = written.clone();
            changed[place] ^= 1;
            for bad in [&changed[..], &written[..place]] {
                std::fs::write(&path, bad).unwrap();
                let error = RootReset::read(data_dir).err().map(|error| error.kind());
                assert_eq!(error, Some(io::ErrorKind::InvalidData), "byte {place}");
            }
        }
    }
}
