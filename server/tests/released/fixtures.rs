//! The committed fixtures, unpacked into a scratch directory.

use std::path::{Path, PathBuf};
use std::process::Command;

use bytes::{Buf, Bytes};
use tempfile::TempDir;

const ARCHIVE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/released/0.1.0/data.tar.gz");

/// What the release served just before it was stopped with SIGTERM.
pub const STOPPED_REPORT: &str = include_str!("0.1.0/stopped.txt");
/// What the release served just before it was killed with SIGKILL.
pub const KILLED_REPORT: &str = include_str!("0.1.0/killed.txt");

/// A private copy of the fixtures, removed when dropped.
pub struct Fixtures(TempDir);

impl Fixtures {
    /// Unpacks the single member of release 0.1.0. Its files are sparse, so the preallocated WAL segments
    /// take no space.
    pub fn unpack() -> Self {
        Self::unpack_from(ARCHIVE)
    }

    /// Unpacks the archive `name` of `release`.
    pub fn unpack_release(release: &str, name: &str) -> Self {
        let root = env!("CARGO_MANIFEST_DIR");
        Self::unpack_from(&format!("{root}/tests/released/{release}/{name}.tar.gz"))
    }

    /// Unpacks the gzipped tar file `archive`.
    pub fn unpack_from(archive: &str) -> Self {
        let scratch = TempDir::with_prefix("kelson-released-").expect("scratch space is writable");
        let status = Command::new("tar").args(["-xzf", archive, "-C"]).arg(scratch.path()).status();
        assert!(status.expect("tar is installed").success());
        Self(scratch)
    }

    /// The path of the archive's entry `name`.
    pub fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    /// The frames of the peer snapshot of the directory `stopped`.
    pub fn snapshot_frames(&self) -> Vec<Bytes> {
        let mut rest = Bytes::from(std::fs::read(self.path("snapshot")).expect("the archive has a snapshot"));
        let mut frames = Vec::new();
        while !rest.is_empty() {
            let length = rest.get_u32() as usize;
            frames.push(rest.split_to(length));
        }
        frames
    }
}

/// The database file of a data directory.
pub fn database(data_dir: &Path) -> PathBuf {
    data_dir.join("member/snap/db")
}

/// The index file of a data directory.
pub fn index_file(data_dir: &Path) -> PathBuf {
    data_dir.join("member/snap/db.index")
}
