//! Checks that the backup is of the same Kubernetes cluster.
//!
//! The uid of the namespace `kube-system` identifies a cluster: Kubernetes refuses to delete that namespace,
//! and a restore keeps it. The name of an encryption key identifies nothing, because distributions give every
//! cluster's key the same one.
//!
//! A different uid is a hazard if the command would write an encrypted value, or replace that namespace. The
//! uid also differs within one cluster if the key of `kube-system` was deleted, and the namespace was created
//! again.

use kelson_shared::base::key_text::escape;

use super::cluster::Cluster;
use super::findings::{Findings, Origin};
use super::plan::{Action, Step, Values, value_of};
use crate::backup::kubernetes::keys::Root;
use crate::backup::kubernetes::references::uid_of;
use crate::backup::kubernetes::value::{Phase, encryption_key};
use crate::common::output::CommandError;

/// Returns the key whose uid identifies the cluster.
pub(super) fn identity_key(root: &Root) -> Vec<u8> {
    root.namespace_key(b"kube-system")
}

/// Checks the objects that `steps` write. `values` has [`identity_key`] if the backup does.
pub(super) fn check(
    values: &dyn Values,
    steps: &[Step],
    root: &Root,
    origin: Origin,
    cluster: &mut Cluster,
    findings: &mut Findings,
) -> Result<(), CommandError> {
    let key = identity_key(root);
    let old_value = value_of(values, &key)?;
    let objects = || (steps.iter()).filter(|step| step.writes() && root.contains(&step.key));
    if old_value.is_empty() || objects().next().is_none() {
        return Ok(());
    }
    let origin = origin.name();
    let (is_foreign, cause) = match cluster.value(&key) {
        // No kube-apiserver has run yet, so `encryption.rs` finds no key in use.
        Ok(None) => return Ok(()),
        Ok(Some(value)) if value == old_value => return Ok(()),
        Ok(Some(value)) => match (uid_of(&old_value), uid_of(&value)) {
            (Some(old_uid), Some(uid)) if old_uid == uid => return Ok(()),
            (Some(_), Some(_)) => {
                (true, "is of another cluster, because kube-system has another uid".to_owned())
            }
            _ => {
                (false, "may be of another cluster, because the uid of kube-system cannot be read".to_owned())
            }
        },
        Err(error) => {
            (false, format!("may be of another cluster, because kube-system cannot be read ({error})"))
        }
    };
    if is_foreign && objects().any(|step| step.key == key && step.action == Action::Replace) {
        findings.hazards.push(format!(
            "{} would get the uid of another cluster, and no later check could tell the two apart; {} to keep it",
 escape(&key), findings.keep
        ));
    }
    for step in objects().filter(|step| step.phase == Phase::Unreadable) {
        if encryption_key(&value_of(values, &step.key)?).is_some() {
            findings.hazards.push(format!(
                "the {origin} {cause}, and {} is encrypted; use a backup of this cluster, or select only keys that are not \
                 encrypted. Unless kube-apiserver has the same key, and not only one of the same name, every list of the resource \
                 would fail, and kube-apiserver would not become ready again",
                escape(&step.key)
            ));
            return Ok(());
        }
    }
    if is_foreign {
        findings.warnings.push(format!("the {origin} {cause}"));
    }
    Ok(())
}
