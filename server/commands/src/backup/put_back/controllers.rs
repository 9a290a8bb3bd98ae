//! Finds a kube-controller-manager that runs during a write of several transactions. Between two of them, it
//! would delete or duplicate the objects whose companions are not back yet. In the directory of a kubeadm
//! cluster, it is stopped for the write.
//!
//! A dry run skips the check, and so does `--force` outside a cluster directory. It does not find operators,
//! or a controller manager that runs without leader election.

use std::time::Duration;

use super::cluster::{CallError, Cluster};
use super::findings::Findings;
use super::plan::Step;
use crate::backup::kubernetes::keys::Root;
use crate::common::cluster_directory::{self, Pause, Paused};
use crate::common::output::say;
use crate::common::progress;

/// The time between two reads of the Lease.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// The reads after which an unchanged Lease has no holder. They take 10 s. Source: the default of
/// `--leader-elect-renew-deadline`, after which a controller manager that has not renewed its Lease exits.
const POLLS: u32 = 40;

/// Checks the cluster in which `changes` are about to be made, in several transactions. Returns the
/// controller managers that `pause` has stopped.
pub(super) fn check(
    changes: &[&Step],
    root: &Root,
    pause: Pause,
    cluster: &mut Cluster,
    findings: &mut Findings,
) -> Option<Box<dyn Paused>> {
    if !changes.iter().any(|step| root.contains(&step.key)) {
        return None;
    }
    let lease = root.controller_manager_lease();
    let (mut is_running, mut paused) = (is_renewed(&lease, cluster), None);
    if let (Ok(true), Some(directory)) = (&is_running, cluster_directory::current()) {
        match pause(&directory, cluster.url()) {
            Ok(None) => {}
            Ok(stopped) => {
                say("stopped kube-controller-manager until the write has ended\n");
                // A node may be missing from the directory.
                (is_running, paused) = (is_renewed(&lease, cluster), stopped);
            }
            Err(error) => findings.warnings.push(format!("cannot stop kube-controller-manager: {error:#}")),
        }
    }
    match is_running {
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
    paused
}

/// Whether the value of `key` changes. That needs no clock, and works for an encrypted Lease too.
fn is_renewed(key: &[u8], cluster: &mut Cluster) -> Result<bool, CallError> {
    let _spinner = progress::spinner("checking that kube-controller-manager has stopped");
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
