//! `--set`, which `apply` and `adopt` share.

use kelson_commands::common::output::CommandError;
use kelson_shared::config::flags;
use kelson_shared::config::flags::quantity;

use crate::setup::env_file;

/// Splits a value of `--set` into its name and its value, and refuses the likely mistakes.
pub(super) fn parse_setting(assignment: &str) -> Result<(&str, &str), CommandError> {
    // The error does not repeat the text, because it may be a secret.
    let (name, value) =
        assignment.split_once('=').filter(|(name, _)| env_file::is_name(name)).ok_or_else(|| {
            CommandError::syntax("--set takes NAME=VALUE, such as ETCD_QUOTA_BACKEND_BYTES=8GiB")
        })?;
    if !value.is_empty()
        && let Some(intended_name) = intended_variable(name)
    {
        return Err(CommandError::Syntax(format!("{name} is not a setting; did you mean {intended_name}?")));
    }
    if name == "ETCD_QUOTA_BACKEND_BYTES" && lacks_unit(value) {
        return Err(CommandError::Syntax(format!(
            "a quota of {value} bytes would make the cluster reject writes; add a unit, as in 8GiB"
        )));
    }
    // With `new`, members that have lost their disks would bootstrap an empty cluster.
    if name == "ETCD_INITIAL_CLUSTER_STATE" {
        return Err(CommandError::syntax(
            "ETCD_INITIAL_CLUSTER_STATE records whether the cluster is bootstrapped, and cannot be set",
        ));
    }
    if name == "ETCD_ENABLE_STATUS_PAGE" && quantity::boolean(value) == Ok(false) {
        return Err(CommandError::syntax(
            "'kelson cluster' needs the members' status reports, so it does not turn ETCD_ENABLE_STATUS_PAGE off",
        ));
    }
    Ok((name, value))
}

/// Whether `quota` is a bare number below 1 MiB, which was likely meant as GiB or MiB. A member accepts it as
/// bytes, as etcd does.
fn lacks_unit(quota: &str) -> bool {
    quantity::integer(quota).is_ok_and(|bytes| (1..1 << 20).contains(&bytes))
}

/// Returns the variable of a flag if `name` is that variable in the wrong case, or with a missing or mistyped
/// prefix. A member would ignore such a name in silence, because `kelson.env` also holds variables for other
/// programs.
fn intended_variable(name: &str) -> Option<String> {
    let uppercase_name = name.to_uppercase();
    let rest = match uppercase_name.split_once('_') {
        Some((prefix, rest)) if prefix == "KELSON" || strsim::damerau_levenshtein(prefix, "ETCD") <= 1 => {
            rest
        }
        _ => &uppercase_name,
    };
    let intended_name = format!("ETCD_{rest}");
    let flag = rest.to_lowercase().replace('_', "-");
    (intended_name != name && flags::all().any(|known| known.name == flag)).then_some(intended_name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_small_bare_quota_lacks_its_unit() {
        for quota in ["8", "8192"] {
            assert!(lacks_unit(quota), "{quota}");
        }
        for quota in ["", "0", "-1", "8GiB", "64KiB", "8B", "1048576", "8589934592"] {
            assert!(!lacks_unit(quota), "{quota}");
        }
    }

    #[test]
    fn a_slip_in_the_prefix_of_a_setting_is_recognized_and_other_variables_are_not() {
        for prefix in ["", "ECTD_", "ETC_", "etcd_", "KELSON_"] {
            let intended = intended_variable(&format!("{prefix}QUOTA_BACKEND_BYTES"));
            assert_eq!(intended.as_deref(), Some("ETCD_QUOTA_BACKEND_BYTES"), "{prefix}");
        }
        for name in ["ETCD_QUOTA_BACKEND_BYTES", "AWS_REGION", "VAULT_NAME", "FLAGS", "https_proxy"] {
            assert_eq!(intended_variable(name), None, "{name}");
        }
    }
}
