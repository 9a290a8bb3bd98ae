//! [`ShadowDir`]: the directory in which `kelson shadow` keeps its copy, and from which an adoption takes it.
//!
//! `copy/` is the store, and `state` says whose copy it is. A store without that file is worthless, so
//! removing the file gives up the copy in one step. `docs/internals/formats.md` specifies it.

use std::fs::{self, File, TryLockError};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use aws_lc_rs::digest::{SHA256, digest};
use kelson_storage::disk::SmallFile;
use kelson_storage::disk::os::RealDisk;
use kelson_storage::error::Fault;
use kelson_storage::etcd::wal::Payload;
use kelson_storage::revision::LogPosition;
use kelson_storage::store::ContentDigest;
use serde::{Deserialize, Serialize};

use super::staging::create_directory;
use super::{exists, unusable};

/// The only place within etcd's data directory that a shadow may use. If the data has a disk of its own, the
/// adoption can rename the copy from nowhere else.
pub const BESIDE_MEMBER: &str = "shadow.copy";

const FORMAT_VERSION: u32 = 1;

/// What is known about a copy.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct State {
    version: u32,
    /// The ids of the etcd cluster and of the member.
    pub ids: (u64, u64),
    /// The last request that the copy reflects. It ties the copy to one log, since a restore can repeat ids
    /// and positions.
    pub anchor: Option<Anchor>,
    /// The compact revision, revision and sum of a [`ContentDigest`] of the store.
    digest: Option<(u64, u64, u64)>,
    /// Whether the copy has been found equal to etcd since it was made.
    pub is_compared: bool,
    /// Whether it has met an entry that etcd may or may not have executed, and no comparison has decided that
    /// yet.
    pub is_in_doubt: bool,
    /// How it differs from etcd, if it does.
    pub difference: Option<String>,
    /// The database file's inode, size and change time when a shadow last stopped gracefully.
    pub seal: Option<[u64; 4]>,
}

/// The identity of a log entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Anchor {
    pub index: u64,
    pub term: u64,
    /// Each request has a unique id, so this differs between two histories.
    checksum: u64,
}

impl Anchor {
    /// Returns the identity of the entry at `position`, if it is a request. Other entries repeat in another
    /// history.
    pub fn of(LogPosition { term, index }: LogPosition, payload: &Payload) -> Option<Self> {
        match payload {
            Payload::Request(bytes) if !bytes.is_empty() => {
                Some(Self { index, term, checksum: checksum(bytes) })
            }
            _ => None,
        }
    }

    /// Whether a log whose last request is this one can have `payload` at `position`, which is not before it.
    pub fn admits(self, position: LogPosition, payload: &Payload) -> bool {
        Self::of(position, payload) == (position.index == self.index).then_some(self)
    }
}

fn checksum(bytes: &[u8]) -> u64 {
    u64::from_be_bytes(*digest(&SHA256, bytes).as_ref().first_chunk().expect("SHA-256 has 32 bytes"))
}

impl State {
    /// Returns the state of a new copy of the member with these `ids`.
    pub fn new(ids: (u64, u64)) -> Self {
        Self { version: FORMAT_VERSION, ids, ..Self::default() }
    }

    pub fn digest(&self) -> Option<ContentDigest> {
        self.digest.map(|(compacted, revision, sum)| ContentDigest::new(compacted, revision, sum))
    }

    pub fn set_digest(&mut self, digest: ContentDigest) {
        self.digest = Some((digest.compacted, digest.revision, digest.sum));
    }

    /// Returns why the copy cannot stand in for the data of the member with these `ids`.
    pub fn objection(&self, ids: (u64, u64)) -> Option<String> {
        let (cluster, member) = self.ids;
        if self.ids != ids {
            return Some(format!("it is a copy of member {member:x} of cluster {cluster:x}"));
        }
        let difference = self.difference.as_ref().map(|what| format!("it differs from etcd: {what}"));
        let is_ready = self.is_compared && self.anchor.is_some();
        difference.or_else(|| (!is_ready).then(|| "it has not been compared with etcd yet".to_owned()))
    }

    fn encode(&self) -> String {
        let json = serde_json::to_string(self).expect("it has only numbers and text");
        format!("{json}\n{:016x}\n", checksum(json.as_bytes()))
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        let (json, sum) = str::from_utf8(bytes).ok()?.split_once('\n')?;
        (u64::from_str_radix(sum.trim_end(), 16) == Ok(checksum(json.as_bytes()))).then_some(())?;
        serde_json::from_str(json).ok().filter(|state: &Self| state.version == FORMAT_VERSION)
    }
}

/// The paths of a shadow's directory.
pub struct ShadowDir {
    path: PathBuf,
    state: SmallFile,
}

impl ShadowDir {
    /// Computes the paths. Nothing is created.
    pub fn new(path: &Path) -> Self {
        Self { path: path.to_owned(), state: SmallFile::new(Arc::new(RealDisk::new()), path.join("state")) }
    }

    /// Locks the directory against shadows and adoptions until the file is closed. Returns `None` if one has
    /// it.
    pub fn try_lock(&self) -> Result<Option<File>, Fault> {
        let directory = File::open(&self.path).map_err(|error| Fault::io("open", &self.path, error))?;
        match directory.try_lock() {
            Ok(()) => Ok(Some(directory)),
            Err(TryLockError::WouldBlock) => Ok(None),
            Err(TryLockError::Error(error)) => Err(Fault::io("lock", &self.path, error)),
        }
    }

    /// Creates the directory, unless it overlaps one of `others` or holds what no shadow wrote.
    pub fn create(&self, others: &[&Path]) -> Result<(), Fault> {
        let own = super::staging::resolve(&self.path)?;
        for other in others {
            let other = super::staging::resolve(other)?;
            let is_beside_member = own == other.join(BESIDE_MEMBER) && other.join("member").is_dir();
            if (own.starts_with(&other) && !is_beside_member) || other.starts_with(&own) {
                return Err(unusable(
                    &self.path,
                    format!("it overlaps etcd's directory {}", other.display()),
                ));
            }
        }
        let is_own = |path: &PathBuf| {
            let name = path.file_name().unwrap_or_default().to_string_lossy();
            name.starts_with("state") || ["copy", "etcd.snapshot", "lost+found"].contains(&&*name)
        };
        if let Some(foreign) = super::staging::entries(&own)?.iter().find(|path| !is_own(path)) {
            return Err(unusable(foreign, "a shadow needs a directory of its own, and did not write this"));
        }
        super::staging::create_own_directory(&own)
    }

    /// The directory of the store's files.
    pub fn store(&self) -> PathBuf {
        self.path.join("copy")
    }

    /// The store's database.
    pub fn database(&self) -> PathBuf {
        self.store().join("db")
    }

    /// Where etcd's snapshot is kept while it is converted.
    pub fn download(&self) -> PathBuf {
        self.path.join("etcd.snapshot")
    }

    /// Returns the state; `None` if there is no copy.
    pub fn read(&self) -> Result<Option<State>, Fault> {
        let corrupt = || Fault::damaged(self.state.path(), 0, "it is corrupt, or of a later release");
        self.state.read()?.map(|bytes| State::decode(&bytes).ok_or_else(corrupt)).transpose()
    }

    /// Replaces the state durably. The store must be durable up to all that it says.
    pub fn write(&self, state: &State) -> Result<(), Fault> {
        self.state.replace(state.encode().as_bytes())
    }

    /// Durably marks the store as no longer a copy.
    pub fn give_up(&self) -> Result<(), Fault> {
        self.state.remove()
    }

    /// Deletes the copy, and leaves an empty directory for the next.
    pub fn clear(&self) -> Result<(), Fault> {
        self.give_up()?;
        if exists(&self.store())? {
            fs::remove_dir_all(self.store()).map_err(|error| Fault::io("remove", &self.store(), error))?;
        }
        create_directory(&self.store())
    }

    /// Returns the value for [`State::seal`]. Any write to the database changes it.
    pub fn seal(&self) -> Result<[u64; 4], Fault> {
        let file =
            fs::metadata(self.database()).map_err(|error| Fault::io("look up", &self.database(), error))?;
        Ok([file.ino(), file.size(), file.ctime().cast_unsigned(), file.ctime_nsec().cast_unsigned()])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const VERSION_1: &str = include_str!("../../tests/released/level-3/shadow-state");

    #[test]
    fn version_1_is_read_and_every_changed_bit_is_noticed() {
        let state = State::decode(VERSION_1.as_bytes()).unwrap();
        assert_eq!((state.ids, state.digest()), ((9, 7), Some(ContentDigest::new(2, 5, 77))));
        assert_eq!(state.encode(), VERSION_1);
        assert_eq!(state.objection((9, 7)), None);
        assert!(state.objection((9, 8)).is_some());
        for bit in 0..8 * VERSION_1.len() {
            let mut bytes = VERSION_1.as_bytes().to_vec();
            bytes[bit / 8] ^= 1 << (bit % 8);
            assert!(State::decode(&bytes).is_none_or(|read| read == state), "bit {bit}");
        }
    }
}
