//! Checks custom objects against their CustomResourceDefinition (CRD), as both will be once the plan has been
//! written.
//!
//! kube-apiserver cannot read an object whose API version its CRD lacks. One such object fails every list of
//! its resource, and with that the garbage collector and the deletion of every namespace. An encrypted object
//! does not show its version, so it is assumed to have any of the stored versions of the CRD under which it
//! was written.

use std::collections::{BTreeMap, BTreeSet};

use kelson_shared::base::key_text::escape;

use super::cluster::{CallError, Cluster};
use super::findings::Findings;
use super::plan::{Action, Step, Values, value_of};
use crate::backup::kubernetes::keys::Root;
use crate::backup::kubernetes::value::{Form, Phase, defined_versions, stored_versions};
use crate::common::output::CommandError;

/// Checks the custom objects that `steps` write, and the objects in the cluster whose CRD they replace.
pub(super) fn check(
    values: &dyn Values,
    steps: &[Step],
    root: &Root,
    cluster: &mut Cluster,
    findings: &mut Findings,
) -> Result<(), CommandError> {
    let keep = findings.keep;
    let written_keys: BTreeSet<_> =
        steps.iter().filter(|step| step.writes()).map(|step| &step.key[..]).collect();
    for (definition, versions) in written_versions(values, &written_keys, root)? {
        let value = match written_keys.contains(&definition[..]) {
            true => Some(value_of(values, &definition)?),
            false => match cluster.value(&definition) {
                // `terminating::check_containers` reports a CRD that is missing.
                Ok(value) => value,
                Err(error) => {
                    report_unread(&definition, &error, findings);
                    continue;
                }
            },
        };
        if let Some(crd_versions) = value.as_deref().and_then(defined_versions)
            && let Some(version) = versions.difference(&crd_versions).next()
        {
            findings.hazards.push(format!(
                "{} lacks the version {} of objects that would be written, so every list of them would fail; add that version \
                 to the CRD, and {keep}",
                escape(&definition),
                escape(version)
            ));
        }
    }
    for step in steps.iter().filter(|step| step.action == Action::Replace) {
        if let Some(objects_prefix) = root.objects_defined_by(&step.key) {
            let crd_versions = defined_versions(&value_of(values, &step.key)?);
            let hazard =
                hazard_of_replacement(step, crd_versions, &objects_prefix, &written_keys, keep, cluster);
            findings.hazards.extend(hazard.unwrap_or_else(|error| {
                Some(format!("cannot check the objects under {}: {error}", escape(&objects_prefix)))
            }));
        }
    }
    Ok(())
}

/// Reports that the CRD with the key `definition` could not be read from the cluster.
fn report_unread(definition: &[u8], error: &CallError, findings: &mut Findings) {
    let finding = format!("cannot check the versions that {} defines: {error}", escape(definition));
    match error {
        // A user who may write some objects need not be allowed to read their CRD.
        CallError::Denied(_) => findings.warnings.push(finding),
        CallError::Full(_) | CallError::Failed(_) => findings.hazards.push(finding),
    }
}

/// Returns the versions of the custom objects among `written_keys`, by the key of their CRD.
fn written_versions(
    values: &dyn Values,
    written_keys: &BTreeSet<&[u8]>,
    root: &Root,
) -> Result<BTreeMap<Vec<u8>, BTreeSet<Vec<u8>>>, CommandError> {
    let mut versions = BTreeMap::<_, BTreeSet<_>>::new();
    let mut crds_of_unreadable_objects = BTreeSet::new();
    for key in written_keys {
        let Some(definition) = root.definition_of(key) else {
            continue;
        };
        match version_of(&value_of(values, key)?) {
            Some(version) => versions.entry(definition).or_default().insert(version),
            None => crds_of_unreadable_objects.insert(definition),
        };
    }
    for definition in crds_of_unreadable_objects {
        let possible_versions = stored_versions(&value_of(values, &definition)?);
        versions.entry(definition).or_default().extend(possible_versions);
    }
    Ok(versions)
}

/// Returns the hazard of replacing the CRD of `step` by one that has the versions `crd_versions`. The keys of
/// its objects begin with `objects_prefix`.
fn hazard_of_replacement(
    step: &Step,
    crd_versions: Option<BTreeSet<Vec<u8>>>,
    objects_prefix: &[u8],
    written_keys: &BTreeSet<&[u8]>,
    keep: &str,
    cluster: &mut Cluster,
) -> Result<Option<String>, CommandError> {
    let definition = escape(&step.key);
    // kube-apiserver deletes a terminating CRD's objects in one pass, and does not read the CRD again
    // meanwhile. Once only marked objects are left, that pass has ended.
    let is_unmarked = |value: &[u8]| Phase::of(value) != Phase::Terminating;
    if step.present_phase == Some(Phase::Terminating) && cluster.has_value(objects_prefix, is_unmarked)? {
        return Ok(Some(format!(
            "{definition} is terminating, and kube-apiserver may go on deleting its objects; repeat the command once their \
             number has stopped falling, or stop every kube-apiserver and add --force; if they are encrypted, add --force once \
             kubectl shows a deletionTimestamp on each"
        )));
    }
    let Some(crd_versions) = crd_versions else {
        return Ok(None);
    };
    let possible_versions = stored_versions(&cluster.value(&step.key)?.unwrap_or_default());
    let loses_its_version = |key: &[u8], value: &[u8]| match version_of(value) {
        _ if written_keys.contains(key) => false,
        Some(version) => !crd_versions.contains(&version),
        None => !possible_versions.is_subset(&crd_versions),
    };
    Ok(cluster.has_pair(objects_prefix, loses_its_version)?.then(|| {
        format!(
            "the cluster has objects in a version that the old {definition} lacks, so every list of them would fail; add the old \
             versions to the present CRD, and {keep}"
        )
    }))
}

/// Returns the version of a custom object without its group, such as `v1`.
fn version_of(value: &[u8]) -> Option<Vec<u8>> {
    let Form::Plain(api_version) = Form::of(value) else {
        return None;
    };
    api_version.rsplit(|byte| *byte == b'/').next().map(<[u8]>::to_vec)
}
