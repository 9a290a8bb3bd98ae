//! The systemd drop-ins that both `systemd.sh` and the migration agent read or write.
//!
//! The script receives these values as shell variables, so that each name and each text is defined once.

use kelson_shared::base::escape::shell_word;

/// The directory of the administrator's units and drop-ins.
pub(crate) const UNITS: &str = "/etc/systemd/system";

/// The drop-in that blocks etcd's unit while Kelson owns the data.
pub(crate) const BLOCK_OF_ETCD: &str = "kelson.conf";

/// The drop-in that blocks Kelson's unit while etcd owns the data.
pub(crate) const BLOCK_OF_KELSON: &str = "etcd-in-charge.conf";

/// The drop-in that gives Kelson the user, the limits and the sandbox of etcd's unit.
pub(crate) const INHERITED: &str = "from-etcd.conf";

/// Returns the contents of the blocking drop-in at `path`. The condition names the drop-in itself, so
/// deleting the file unblocks the unit without a `daemon-reload`.
pub(crate) fn block_text(path: &str) -> String {
    format!("[Unit]\nConditionPathExists=!{path}\n")
}

/// Returns the shell assignments with which `systemd.sh` expects to be started. `BLOCK_FORMAT` is
/// [`block_text`] as a format for `printf`.
pub(crate) fn shell_variables() -> String {
    format!(
        "UNITS={UNITS} BLOCK_OF_ETCD={BLOCK_OF_ETCD} BLOCK_OF_KELSON={BLOCK_OF_KELSON} INHERITED_DROP_IN={INHERITED} BLOCK_FORMAT={}",
        shell_word(&block_text("%s"))
    )
}
