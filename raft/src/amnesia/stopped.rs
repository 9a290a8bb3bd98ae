//! Reads the file `member/incarnations` of a member that is not running, for startup and the offline tools.
//! The file says whether a peer has shown that the directory lost state. Every call blocks.

use std::path::Path;
use std::sync::Arc;

use kelson_storage::disk::Disk;
use kelson_storage::error::Fault;

use super::file::IncarnationFile;

/// What a member has recorded about itself and its peers.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Records {
    /// Why the directory must not be used, if a peer has contradicted it.
    pub refusal: Option<String>,
    /// Whether the refused directory holds no vote and no entry from a leader, so that deleting it loses
    /// nothing.
    pub was_empty: bool,
    /// Whether the refused directory is an old copy of this member's own data, so that it holds nothing that
    /// the cluster does not have.
    pub is_old_copy: bool,
    /// The peer URLs of the other members. An old directory may record none.
    pub peer_urls: Vec<String>,
}

/// Returns the records in `data_dir`, which are empty if it has none.
///
/// # Errors
/// The records cannot be read.
pub fn records(disk: Arc<dyn Disk>, data_dir: &Path) -> Result<Records, Fault> {
    let content = IncarnationFile::of(disk, data_dir).read()?;
    Ok(Records {
        refusal: Some(content.refusal).filter(|text| !text.is_empty()),
        was_empty: content.was_empty,
        is_old_copy: content.is_old_copy,
        peer_urls: content.peer_urls,
    })
}

/// Declares that `data_dir` was restored from a copy, by deleting its records. A node that finds a log
/// without records treats the directory as restored.
///
/// # Errors
/// [`Fault::Io`].
pub fn declare_restored(disk: Arc<dyn Disk>, data_dir: &Path) -> Result<(), Fault> {
    IncarnationFile::of(disk, data_dir).file.remove()
}

/// Whether `data_dir` has the file with the records, which every node writes at its start.
///
/// # Errors
/// [`Fault::Io`].
pub fn has_records(disk: &Arc<dyn Disk>, data_dir: &Path) -> Result<bool, Fault> {
    Ok(IncarnationFile::of(disk.clone(), data_dir).file.read()?.is_some())
}

/// Whether a peer has refused the stopped member of `data_dir` while that directory was still empty. Nothing
/// is lost if such a directory is deleted.
///
/// # Errors
/// The records cannot be read.
pub fn was_refused_empty(disk: Arc<dyn Disk>, data_dir: &Path) -> Result<bool, Fault> {
    Ok(records(disk, data_dir)?.was_empty)
}

/// Returns why the stopped member of `data_dir` must not run, if a peer has contradicted it.
///
/// # Errors
/// The records cannot be read.
pub fn refusal(disk: Arc<dyn Disk>, data_dir: &Path) -> Result<Option<String>, Fault> {
    Ok(records(disk, data_dir)?.refusal)
}
