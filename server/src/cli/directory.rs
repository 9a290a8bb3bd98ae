//! Loads `cluster.env` for a command that runs in a cluster directory, if the user's shell has not.

use std::os::unix::process::CommandExt;
use std::process::Command;

use kelson_commands::common::cluster_directory::{self, ARCHIVE_VARIABLE, VARIABLES_FILE};
use kelson_commands::common::output::CommandError;

/// Starts this command line again in place of this process, with the variables of the cluster directory.
/// Returns if there is no such directory, or if the environment names an archive or a cluster already, which
/// the file must not override.
pub(super) fn load_variables() -> Result<(), CommandError> {
    let is_set = |name| std::env::var_os(name).is_some();
    if is_set(ARCHIVE_VARIABLE) || is_set("ETCDCTL_ENDPOINTS") || cluster_directory::current().is_none() {
        return Ok(());
    }
    let script = format!(r#". ./{VARIABLES_FILE} >&2 && exec "$0" "$@""#);
    let mut shell = Command::new("sh");
    shell.args(["-c", &script]).arg(std::env::current_exe()?).args(std::env::args_os().skip(1));
    // The empty variable keeps the new process from doing the same, if the file names no archive.
    Err(CommandError::Failed(format!(
        "cannot load {VARIABLES_FILE}: {}",
        shell.env(ARCHIVE_VARIABLE, "").exec()
    )))
}
