//! Checks the path to which a command writes a snapshot.
//!
//! A snapshot gets its name by a rename, which would replace a pipe, a device or a link such as `/dev/stdout`
//! instead of writing to it. A link to an ordinary file is replaced, as etcdctl does, because its target may
//! be an older backup.

use std::fs;
use std::path::Path;

use crate::common::output::CommandError;

/// Most symbolic links in a row. Source: Linux's `MAXSYMLINKS`.
const LINKS_MAX: usize = 40;

/// The directories in which the names of open file descriptors lie, on Linux and on macOS.
const DESCRIPTOR_DIRECTORIES: [&str; 2] = ["/proc", "/dev/fd"];

/// Checks that `path`, and each symbolic link that it leads through, names a regular file or nothing.
pub(super) fn check_replaceable(path: &Path) -> Result<(), CommandError> {
    let mut target = path.to_owned();
    for _ in 0..LINKS_MAX {
        refuse_stream(&target)?;
        match fs::read_link(&target) {
            Ok(next) => target = directory_of(&target).join(next),
            Err(_) if target.metadata().is_ok_and(|file| !file.is_file()) => return Err(not_regular()),
            // The creation of the file reports any other error.
            Err(_) => return Ok(()),
        }
    }
    Err(format!("{} has too many levels of symbolic links", path.display()).into())
}

/// Checks that `path` names a file that does not exist yet.
pub(super) fn check_new(path: &Path) -> Result<(), CommandError> {
    refuse_stream(path)?;
    match path.symlink_metadata() {
        Ok(_) => Err(format!("{} already exists", path.display()).into()),
        Err(_) => Ok(()),
    }
}

/// Refuses `-` and the name of a file descriptor, even if that descriptor is open on a regular file.
fn refuse_stream(path: &Path) -> Result<(), CommandError> {
    let directory = directory_of(path).canonicalize().unwrap_or_default();
    let is_descriptor = (DESCRIPTOR_DIRECTORIES.iter()).any(|prefix| directory.starts_with(prefix));
    match is_descriptor || path.as_os_str() == "-" {
        true => Err(not_regular()),
        false => Ok(()),
    }
}

fn directory_of(path: &Path) -> &Path {
    let parent = path.parent().filter(|parent| *parent != Path::new(""));
    parent.unwrap_or(Path::new("."))
}

fn not_regular() -> CommandError {
    CommandError::syntax(
        "FILE must be a regular file, and not standard output, a pipe, a device or a directory",
    )
}
