//! What a command learns from running in a cluster directory, which `kelson init` writes.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use kelson_shared::config::urls::Url;

/// The shell script with the directory's variables.
pub const VARIABLES_FILE: &str = "cluster.env";

/// The variable in which that script names the archive.
pub const ARCHIVE_VARIABLE: &str = "ARCHIVE";

/// The file with the private key of the backups.
pub const ARCHIVE_KEY: &str = "archive.key";

/// Stops kube-controller-manager on the nodes of a cluster directory. Returns `None` if the directory does
/// not manage such nodes, or if the endpoint is none of its members'.
pub type Pause = fn(directory: &Path, endpoint: &Url) -> anyhow::Result<Option<Box<dyn Paused>>>;

/// Controller managers that a [`Pause`] has stopped. They also start again if this process ends.
pub trait Paused {
    fn resume(self: Box<Self>) -> anyhow::Result<()>;
}

/// Returns the working directory if it is a cluster directory. Its script gets evaluated, so one that belongs
/// to another user than this one or root does not count.
pub fn current() -> Option<PathBuf> {
    let owner = std::fs::metadata(VARIABLES_FILE).ok()?.uid();
    [0, rustix::process::geteuid().as_raw()].contains(&owner).then(|| PathBuf::from("."))
}
