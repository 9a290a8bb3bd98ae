//! Finds the values that kube-apiserver may be unable to decrypt. One such value fails every list of its
//! resource. A check that cannot read what it needs is a hazard too.

use std::collections::BTreeSet;

use kelson_shared::base::key_text::escape;

use super::cluster::Cluster;
use super::findings::{Findings, Origin};
use super::plan::{Action, Step, Values, value_of};
use crate::backup::kubernetes::keys::Root;
use crate::backup::kubernetes::value::{encryption_key, is_object};
use crate::common::output::CommandError;

/// Compares the encryption of the values that `steps` write with that of the cluster's values. kube-apiserver
/// chooses encryption keys by resource.
pub(super) fn check(
    values: &dyn Values,
    steps: &[Step],
    root: &Root,
    origin: Origin,
    cluster: &mut Cluster,
    findings: &mut Findings,
) -> Result<(), CommandError> {
    // Each resource, with the encryption keys of its values; `None` stands for a plain value.
    let mut forms = BTreeSet::new();
    let mut first_key_outside_root = None;
    for step in steps.iter().filter(|step| step.writes()) {
        let value = value_of(values, &step.key)?;
        if root.contains(&step.key) {
            forms.insert((root.resource_of(&step.key), encryption_key(&value).map(<[u8]>::to_vec)));
        } else if is_object(&value) {
            first_key_outside_root = first_key_outside_root.or(Some(&step.key));
        }
    }
    let is_unchecked =
        |step: &&Step| step.action == Action::Delete && step.is_object && !root.contains(&step.key);
    let first_key_outside_root =
        first_key_outside_root.or(steps.iter().find(is_unchecked).map(|step| &step.key));
    for (resource, key_name) in forms {
        let hazard = match key_name {
            Some(name) => hazard_of_encrypted(cluster, resource, &name),
            None => hazard_of_plain(cluster, resource, root, origin, &mut findings.warnings),
        };
        let hazard_of_failed_check = |error| {
            Some(format!("cannot check how the values under {} are encrypted: {error}", escape(resource)))
        };
        findings.hazards.extend(hazard.unwrap_or_else(hazard_of_failed_check));
    }
    findings.hazards.extend(first_key_outside_root.map(|key| {
        format!(
            "{} is an object of Kubernetes outside {}, so it cannot be checked; give kube-apiserver's --etcd-prefix",
            escape(key),
            escape(root.prefix())
        )
    }));
    Ok(())
}

/// Returns the hazard of writing a value of `resource` that is encrypted with the key `name`.
fn hazard_of_encrypted(
    cluster: &mut Cluster,
    resource: &[u8],
    name: &[u8],
) -> Result<Option<String>, CommandError> {
    if cluster.has_value(resource, |value| value.starts_with(name))? {
        return Ok(None);
    }
    Ok(Some(format!(
        "no value under {} in the cluster is encrypted with {}; unless kube-apiserver's encryption configuration still has \
         that key, every list of the resource would fail",
        escape(resource),
        escape(name)
    )))
}

/// Returns the hazard of writing a value of `resource` that is not encrypted.
fn hazard_of_plain(
    cluster: &mut Cluster,
    resource: &[u8],
    root: &Root,
    origin: Origin,
    warnings: &mut Vec<String>,
) -> Result<Option<String>, CommandError> {
    const RISK: &str = "unless kube-apiserver's encryption configuration still has the identity provider, every list of \
                        the resource would fail";
    let resource_text = escape(resource);
    let mut has_any_value = false;
    let is_plain = |value: &[u8]| {
        has_any_value = true;
        encryption_key(value).is_none()
    };
    if cluster.has_value(resource, is_plain)? {
        return Ok(None);
    }
    if !has_any_value && root.is_secret(resource) {
        warnings.push(format!(
            "the cluster has no value under {resource_text} that shows whether plain ones are accepted"
        ));
    }
    let backup_value = match origin {
        Origin::Archive => "an archived one",
        Origin::Snapshot => "one in the snapshot",
    };
    Ok(has_any_value.then(|| {
        format!(
            "all values under {resource_text} in the cluster are encrypted, and {backup_value} is not; {RISK}"
        )
    }))
}
