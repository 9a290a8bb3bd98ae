//! `--set`, which `apply` and `adopt` share.

use kelson_commands::common::output::CommandError;

use crate::cluster::desired::mistakes;
use crate::setup::env_file;

/// Splits a value of `--set` into its name and its value, and refuses the likely mistakes.
pub(super) fn parse_setting(assignment: &str) -> Result<(&str, &str), CommandError> {
    // The error does not repeat the text, because it may be a secret.
    let (name, value) =
        assignment.split_once('=').filter(|(name, _)| env_file::is_name(name)).ok_or_else(|| {
            CommandError::syntax("--set takes NAME=VALUE, such as ETCD_QUOTA_BACKEND_BYTES=8GiB")
        })?;
    // With `new`, members that have lost their disks would bootstrap an empty cluster.
    if name == "ETCD_INITIAL_CLUSTER_STATE" {
        return Err(CommandError::syntax(
            "ETCD_INITIAL_CLUSTER_STATE records whether the cluster is bootstrapped, and cannot be set",
        ));
    }
    mistakes::in_variable(name, value).map_or(Ok((name, value)), |cause| Err(CommandError::Syntax(cause)))
}
