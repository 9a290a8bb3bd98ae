//! [`Left`]: the record of a conversion, and whether etcd has used its result. All calls block.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fs, io};

use kelson_shared::data::data_dir::{Identity, replace_file};
use kelson_storage::disk::os::RealDisk;
use kelson_storage::disk::read_only::ReadOnlyDisk;
use kelson_storage::error::Fault;
use kelson_storage::etcd::Database;
use kelson_storage::etcd::wal::{Summary, Wal};
use serde::{Deserialize, Serialize};

use crate::staging::{LEAVING, Staging};

/// The name of the record in `member`, where etcd ignores it.
const LEFT: &str = "left";

/// What a leave has written for etcd.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct Left {
    pub member_id: u64,
    /// The id of the etcd cluster, which is a digest of the data and the members.
    pub cluster_id: u64,
    pub revision: u64,
    /// The term and the index of the last entry of Kelson's log that the data includes.
    pub position: (u64, u64),
    /// The size of etcd's database.
    pub bytes: u64,
    /// The number of learners among the members.
    pub learners: usize,
    /// The index at which etcd's log begins.
    pub(super) etcd_index: u64,
    /// The suffix of the directories that keep Kelson's files.
    pub(super) kept: String,
}

impl Left {
    /// Durably writes the record to the directory `member`.
    pub(super) fn write(&self, member: &Path) -> Result<(), Fault> {
        let text = serde_json::to_string(self).expect("the record is JSON") + "\n";
        replace_file(&RealDisk::new(), member, LEFT, &text)
            .map_err(|error| Fault::io("write", &member.join(LEFT), error))
    }

    /// Returns the record of the member at `own`, unless it has none or etcd has logged an entry since.
    pub(super) fn read_if_unused(own: &Staging) -> Result<Option<Self>, Fault> {
        let path = own.member.join(LEFT);
        let left: Self = match fs::read(&path).map(|bytes| serde_json::from_slice(&bytes)) {
            Ok(Ok(left)) => left,
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                return Err(Fault::io("read", &path, error));
            }
            // Without the record, the directory counts as used, and nothing in it is changed.
            _ => return Ok(None),
        };
        let summary = etcd_summary(own)?;
        Ok((summary.cluster_id == left.cluster_id && summary.end.index == left.etcd_index).then_some(left))
    }
}

/// Returns the record of the leave that has written etcd's files in `data_dir`, if there was one.
pub fn record_in(data_dir: &Path) -> Option<Left> {
    serde_json::from_slice(&fs::read(data_dir.join("member").join(LEFT)).ok()?).ok()
}

/// Returns the `member` and WAL directories in which a leave has kept Kelson's files, if etcd has logged no
/// entry since.
pub fn kept_copy(data_dir: &Path, wal_dir: Option<&Path>) -> Result<Option<(PathBuf, PathBuf)>, Fault> {
    let own = Staging::new(data_dir, wal_dir, LEAVING)?.installed();
    let kept = Left::read_if_unused(&own)?.map(|left| own.with_suffix(&left.kept));
    Ok(kept.map(|kept| (kept.member, kept.wal)))
}

/// Returns the ids of the etcd member at `files`; `None` if they cannot be read.
pub(super) fn etcd_identity(files: &Staging) -> Option<Identity> {
    let Summary { member_id, cluster_id, .. } = etcd_summary(files).ok()?;
    Some(Identity { member_id, cluster_id })
}

fn etcd_summary(files: &Staging) -> Result<Summary, Fault> {
    let disk = Arc::new(ReadOnlyDisk::new());
    let database = Database::open(&*disk, &files.database())?;
    let header = database.header();
    let wal = Wal::open_from(disk, &files.wal, header.consistent_index, header.term, u64::MAX, false)?;
    Ok(wal.summary().clone())
}
