//! Writes files and directories durably, and with exactly the given permissions.

use std::fs::{self, DirBuilder, File, Permissions};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, PermissionsExt};
use std::path::Path;

/// Replaces the file at `path`. The temporary name begins with a dot, so that the kubelet ignores it.
pub(crate) fn replace(path: &Path, mode: u32, contents: &[u8]) -> io::Result<()> {
    let path = std::path::absolute(path)?;
    let directory = path.parent().ok_or(io::ErrorKind::InvalidInput)?;
    let mut file = tempfile::Builder::new().prefix(".kelson-").tempfile_in(directory)?;
    file.write_all(contents)?;
    file.as_file().set_permissions(Permissions::from_mode(mode))?;
    file.as_file().sync_all()?;
    file.persist(&path)?;
    sync(directory)
}

/// Creates the directory `path` with `mode` and its parents with `parent_mode`, whatever the umask is.
pub(crate) fn create_directory(path: &Path, mode: u32, parent_mode: u32) -> io::Result<()> {
    let Some(parent) = path.parent().filter(|_| !path.is_dir()) else {
        return Ok(());
    };
    create_directory(parent, parent_mode, parent_mode)?;
    DirBuilder::new().mode(mode).create(path)?;
    fs::set_permissions(path, Permissions::from_mode(mode))?;
    sync(parent)
}

pub(crate) fn sync(directory: &Path) -> io::Result<()> {
    File::open(directory)?.sync_all()
}

/// Returns a temporary directory that no other user can enter.
pub(crate) fn private_directory() -> io::Result<tempfile::TempDir> {
    tempfile::Builder::new().prefix("kelson-").permissions(Permissions::from_mode(0o700)).tempdir()
}
