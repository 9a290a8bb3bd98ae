//! Finds a kube-controller-manager that runs during a write of several transactions. Between two of them, it
//! would delete or duplicate the objects whose companions are not back yet.
//!
//! A dry run and `--force` skip the check. It does not find operators, or a controller manager that runs
//! without leader election.

use std::time::Duration;

use super::cluster::{CallError, Cluster};
use super::findings::Findings;
use super::plan::Step;
use crate::backup::kubernetes::keys::Root;

/// The time between two reads of the Lease.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// The reads after which an unchanged Lease has no holder. They take 10 s. Source: the default of
/// `--leader-elect-renew-deadline`, after which a controller manager that has not renewed its Lease exits.
const POLLS: u32 = 40;

/// Checks the cluster in which `changes` are about to be made, in several transactions.
pub(super) fn check(changes: &[&Step], root: &Root, cluster: &mut Cluster, findings: &mut Findings) {
    if !changes.iter().any(|step| root.contains(&step.key)) {
        return;
    }
    match is_renewed(&root.controller_manager_lease(), cluster) {
        Ok(false) => {}
        Ok(true) => findings.hazards.push(
            "kube-controller-manager is renewing its lease, and would delete or duplicate objects between the transactions of \
             this write; stop it on every node, and repeat the command"
                .to_owned(),
        ),
        // A user who may write some objects need not be allowed to read that Lease.
        Err(error) => findings.add(
            !matches!(error, CallError::Denied(_)),
            format!("cannot check that kube-controller-manager has stopped: {error}"),
        ),
    }
}

/// Whether the value of `key` changes. That needs no clock, and works for an encrypted Lease too.
fn is_renewed(key: &[u8], cluster: &mut Cluster) -> Result<bool, CallError> {
    let Some(first) = cluster.value(key)? else {
        return Ok(false);
    };
    for _ in 0..POLLS {
        #[expect(
            clippy::disallowed_methods,
            reason = "only a second look shows whether the lease is renewed"
        )]
        std::thread::sleep(POLL_INTERVAL);
        if cluster.value(key)?.as_ref() != Some(&first) {
            return Ok(true);
        }
    }
    Ok(false)
}
