//! [`Staging`]: a member directory under a temporary name, and its installation.
//!
//! The member is built in `<data-dir>/member.<suffix>`, and renamed to `member` when it is durable. A
//! separate WAL directory can be a mount point, which cannot be renamed. Its files are built in
//! `<wal-dir>/wal.<suffix>` and moved up one by one before that rename.

use std::fs::{self, File, TryLockError};
use std::io;
use std::path::{Component, Path, PathBuf};
use std::sync::Arc;

use kelson_raft::import::{LogStart, create_log};
use kelson_shared::data::data_dir;
use kelson_shared::data::data_dir::Identity;
use kelson_storage::disk::os::RealDisk;
use kelson_storage::disk::{Disk, EncodedDisk};
use kelson_storage::encoding::Encoding;
use kelson_storage::error::Fault;
use kelson_storage::fail_point;

use super::{exists, unusable};

/// The suffix of the staging directories of a restore.
pub(super) const RESTORING: &str = "restoring";

/// The suffix of the staging directories of a leave.
pub(super) const LEAVING: &str = "leaving";

/// The paths of a member that is being built.
#[derive(Clone, Debug)]
pub(super) struct Staging {
    pub data_dir: PathBuf,
    /// `--wal-dir`, if it is outside `<data-dir>/member`.
    pub separate_wal: Option<PathBuf>,
    /// The temporary name of `<data-dir>/member`.
    pub member: PathBuf,
    /// The directory in which the WAL is built.
    pub wal: PathBuf,
    /// The encoding of the files that are built.
    pub encoding: Encoding,
}

impl Staging {
    /// Computes the paths. Nothing is created.
    pub(crate) fn new(data_dir: &Path, wal_dir: Option<&Path>, suffix: &str) -> Result<Self, Fault> {
        let data_dir = resolve(data_dir)?;
        let (target, member) = (data_dir.join("member"), data_dir.join(format!("member.{suffix}")));
        let wal_dir = wal_dir.map(resolve).transpose()?;
        let (wal, separate_wal) = match wal_dir {
            None => (member.join("wal"), None),
            Some(wal_dir) => match wal_dir.strip_prefix(&target) {
                Ok(inside) => (member.join(inside), None),
                Err(_) => (wal_dir.join(format!("wal.{suffix}")), Some(wal_dir)),
            },
        };
        Ok(Self { data_dir, separate_wal, member, wal, encoding: Encoding::default() })
    }

    /// Returns the paths of the directories `member.<suffix>` and `wal.<suffix>` of the same member.
    pub(crate) fn with_suffix(&self, suffix: &str) -> Self {
        self.renamed(&format!("member.{suffix}"), |wal_dir| wal_dir.join(format!("wal.{suffix}")))
    }

    /// Returns the paths that the member has once it is installed.
    pub(crate) fn installed(&self) -> Self {
        self.renamed("member", Path::to_owned)
    }

    fn renamed(&self, name: &str, separate: impl Fn(&Path) -> PathBuf) -> Self {
        let member = self.data_dir.join(name);
        let wal = match &self.separate_wal {
            Some(wal_dir) => separate(wal_dir),
            None => member.join(self.wal.strip_prefix(&self.member).expect("the WAL is inside")),
        };
        Self { member, wal, ..self.clone() }
    }

    /// Returns the disk on which the files are built.
    pub(crate) fn disk(&self) -> Arc<dyn Disk> {
        EncodedDisk::over(RealDisk::new(), self.encoding.clone())
    }

    /// The path of the staged database.
    pub(crate) fn database(&self) -> PathBuf {
        self.member.join("snap").join("db")
    }

    /// Locks the data directory against other imports, until the returned file is closed.
    pub(crate) fn lock(&self) -> Result<File, Fault> {
        let directory =
            File::open(&self.data_dir).map_err(|error| Fault::io("open", &self.data_dir, error))?;
        match directory.try_lock() {
            Ok(()) => Ok(directory),
            Err(TryLockError::WouldBlock) => {
                Err(unusable(&self.data_dir, "another process is importing data here"))
            }
            Err(TryLockError::Error(error)) => Err(Fault::io("lock", &self.data_dir, error)),
        }
    }

    /// Creates the staging directories, in place of those of an earlier attempt.
    pub(crate) fn begin(&self) -> Result<(), Fault> {
        self.discard()?;
        create_directory(&self.member.join("snap"))?;
        create_directory(&self.wal)
    }

    /// Removes the staging directories.
    pub(crate) fn discard(&self) -> Result<(), Fault> {
        for directory in [&self.wal, &self.member] {
            if exists(directory)? {
                fs::remove_dir_all(directory).map_err(|error| Fault::io("remove", directory, error))?;
            }
        }
        Ok(())
    }

    /// Adds the WAL and the identity to the staged database, and makes all of it durable. With no `start`,
    /// the member waits for a snapshot from the leader.
    pub(crate) fn complete(&self, identity: Identity, start: Option<LogStart>) -> Result<(), Fault> {
        sync_directory(&self.member.join("snap"))?;
        fail_point!("importAfterDatabase");
        create_log(self.disk(), &self.wal, identity.cluster_id, identity.member_id, start)?;
        data_dir::write_wal_id(&RealDisk::new(), &self.member, &self.wal)
            .map_err(|error| Fault::io("write the id of", &self.wal, error))?;
        data_dir::write_identity(&RealDisk::new(), &self.member, identity, true, start.is_none())
            .map_err(|error| Fault::io("write the identity in", &self.member, error))?;
        fail_point!("importAfterBuild");
        Ok(())
    }

    /// Gives a complete member its final names. It can be repeated after a crash.
    pub(crate) fn install(&self) -> Result<(), Fault> {
        if let Some(wal_dir) = &self.separate_wal {
            move_files(&self.wal, wal_dir, |_| true)?;
        }
        rename(&self.member, &self.data_dir.join("member"))?;
        sync_directory(&self.data_dir)?;
        fail_point!("importAfterInstall");
        self.discard()
    }
}

/// Makes `path` absolute and resolves the symbolic links in the part of it that exists, so that paths can be
/// compared.
pub(super) fn resolve(path: &Path) -> Result<PathBuf, Fault> {
    let absolute = std::path::absolute(path).map_err(|error| Fault::io("look up", path, error))?;
    let resolved = absolute.ancestors().find_map(|ancestor| {
        let mut resolved = ancestor.canonicalize().ok()?;
        resolved.extend(absolute.strip_prefix(ancestor).ok()?);
        Some(resolved)
    });
    let resolved = resolved.unwrap_or(absolute);
    if resolved.components().any(|part| part == Component::ParentDir) {
        return Err(unusable(path, "the path has `..` after a directory that does not exist"));
    }
    Ok(resolved)
}

/// Durably moves the files whose names `select` accepts from one directory to another.
pub(super) fn move_files(from: &Path, to: &Path, select: impl Fn(&str) -> bool) -> Result<(), Fault> {
    for name in RealDisk::new().list(from).map_err(|error| Fault::io("list", from, error))? {
        if select(&name) {
            rename(&from.join(&name), &to.join(&name))?;
            fail_point!("importAfterMoveSegment");
        }
    }
    sync_directory(to)?;
    sync_directory(from)
}

/// Returns the paths of the entries of `directory`; none if it does not exist.
pub(super) fn entries(directory: &Path) -> Result<Vec<PathBuf>, Fault> {
    let paths = fs::read_dir(directory).and_then(|entries| entries.map(|entry| Ok(entry?.path())).collect());
    match paths {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
        paths => paths.map_err(|error| Fault::io("list", directory, error)),
    }
}

/// Durably creates `path` and its missing parents.
pub(super) fn create_directory(path: &Path) -> Result<(), Fault> {
    RealDisk::new().create_directory(path).map_err(|error| Fault::io("create directory", path, error))
}

/// As [`create_directory`], for a directory that the user has named.
pub(super) fn create_own_directory(path: &Path) -> Result<(), Fault> {
    RealDisk::new().create_own_directory(path).map_err(|error| Fault::io("create directory", path, error))
}

pub(super) fn rename(from: &Path, to: &Path) -> Result<(), Fault> {
    fs::rename(from, to).map_err(|error| Fault::io("rename", from, error))
}

pub(super) fn sync_directory(path: &Path) -> Result<(), Fault> {
    RealDisk::new().sync_directory(path).map_err(|error| Fault::io("sync directory", path, error))
}
