//! Compares the users of a backup with those of the running cluster, before a restore stops any member.
//! Members reveal no password hashes, so `cluster/passwords.rs` compares those later.

use kelson_commands::backup::snapshot::access::{AUTH_TURNED_OFF, Access, check_gains};
use kelson_shared::status::report::Report;

use crate::cluster::act::Cluster;

const PASSWORDS_NOTICE: &str =
    "Users keep their present passwords, which are read from the hosts' data once the members have stopped.";

/// Fails if the `backup` gives clients rights that the members of `cluster` deny them, unless that
/// `is_allowed`. Returns sentences for the plan.
pub(super) fn check(backup: &Access, cluster: &Cluster, is_allowed: bool) -> anyhow::Result<Vec<String>> {
    // A member without a quorum may have missed the change that turned auth on.
    let reports = cluster.sites.iter().filter_map(|site| site.report());
    let is_enabled = reports.max_by_key(|report| applied_index(report)).map(|report| report.auth_enabled);
    let has_quorum = cluster.sites.iter().any(|site| site.is_serving());
    Ok(match (is_enabled, backup.is_enabled()) {
        (Some(true), false) => Vec::from_iter(check_gains(&[AUTH_TURNED_OFF.to_owned()], is_allowed)?),
        (Some(false), _) if has_quorum => Vec::new(),
        (_, false) => vec![
            "The snapshot has AUTH TURNED OFF, so every client that can connect will have full access until 'kelson auth enable'."
                .to_owned(),
        ],
        (_, true) => match cluster.ask_serving_member(Access::of_member) {
            Some(present) => {
                let warning = check_gains(&backup.gains_over(&present), is_allowed)?;
                warning.into_iter().chain([PASSWORDS_NOTICE.to_owned()]).collect()
            }
            None => vec![format!(
                "No member can list its users. Unless a host's data can be read, the snapshot brings back these, with their \
                 roles and passwords of that time: {}.",
                backup.user_list()
            )],
        },
    })
}

fn applied_index(report: &Report) -> Option<u64> {
    report.members.iter().find(|member| member.id == report.member_id)?.applied_index
}
