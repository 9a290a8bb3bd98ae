//! Finds the objects that Kubernetes would delete again after they have been put back.
//!
//! A *container* is a namespace or a CustomResourceDefinition (CRD).
//!
//! An object is deleted again if it is marked for deletion, or if its namespace or its
//! CustomResourceDefinition is. That is a hazard if it undoes what the user has asked for. Otherwise it is a
//! warning, because most clusters are deleting some object at any moment.

use std::collections::BTreeMap;

use bytes::Bytes;
use kelson_shared::base::key_text::escape;

use super::cluster::Cluster;
use super::findings::{Findings, Origin};
use super::plan::{Action, Step};
use super::selection::Selection;
use crate::backup::kubernetes::keys::{CLAIMS, Root};
use crate::backup::kubernetes::value::Phase;
use crate::common::output::CommandError;

/// Checks the objects of `steps` themselves.
pub(super) fn check_objects(
    steps: &[Step],
    root: &Root,
    selection: &Selection,
    origin: Origin,
    findings: &mut Findings,
) {
    let (is_exact, keep) = (matches!(selection, Selection::Exact(_)), findings.keep);
    let written_containers = written_objects(steps, root);
    let mut terminating_keys = Vec::new();
    for step in steps {
        let is_container = root.is_container(&step.key);
        // A prefix may include a CRD that is stuck in its deletion, and that the command has nothing to do
        // with.
        let is_unrelated_crd = matches!(selection, Selection::Prefix(_))
            && is_container
            && !root.is_namespace(&step.key)
            && !step.writes()
            && !written_containers.contains_key(&step.key);
        if is_unrelated_crd {
            continue;
        }
        let outlives_backup = matches!(step.present_phase, Some(Phase::Active | Phase::Unreadable));
        if step.action == Action::Replace && step.phase == Phase::Terminating && outlives_backup {
            findings.hazards.push(format!(
                "{} was terminating then, so Kubernetes would delete the present object; {keep} to keep it, or \
                 choose an earlier moment, which `history --deletions` shows",
                escape(&step.key)
            ));
            continue;
        }
        // An ordinary object that the user has not named only counts toward one common warning.
        // A claim that stays terminating takes its volume along, as soon as no Pod uses it.
        let is_doomed_claim = root.belongs_to(&step.key, CLAIMS)
            && !step.writes()
            && step.phase == Phase::Active
            && step.present_phase == Some(Phase::Terminating);
        let needs_own_finding = is_container || is_exact || is_doomed_claim;
        if !needs_own_finding {
            if step.writes() && step.phase == Phase::Terminating {
                terminating_keys.push(&step.key);
            }
            continue;
        }
        let key = escape(&step.key);
        // The value that counts is the one that the cluster will hold afterwards.
        let (phase, place, advice) = match step.writes() {
            true => (Some(step.phase), origin.name(), "check with `history` that its deletion began later"),
            false => (step.present_phase, "cluster", "check with kubectl that it is not terminating"),
        };
        match phase {
            Some(Phase::Terminating) if step.writes() => findings.hazards.push(format!(
                "{key} was terminating then, and would be deleted again; choose an earlier moment, which `history --deletions` shows"
            )),
            Some(Phase::Terminating) if is_doomed_claim => findings.hazards.push(format!(
                "{key} would stay terminating, and Kubernetes may then delete its volume with its files; give --replace to end its deletion"
            )),
            Some(Phase::Terminating) => findings.hazards.push(format!(
                "{key} would stay terminating, and be deleted{}; choose a moment before its deletion, and --replace",
                if is_container { " with its objects" } else { "" }
            )),
            Some(Phase::Unreadable) => {
                // Refusing each encrypted Secret would teach users --force, which also overrides the check of
                // its key.
                let list = if is_container { &mut findings.hazards } else { &mut findings.warnings };
                list.push(format!("{key} in the {place} cannot be read, as if it is encrypted; {advice}"));
            }
            Some(Phase::Active | Phase::Unknown) | None => {}
        }
    }
    if let Some(first) = terminating_keys.first() {
        findings.warnings.push(format!(
            "objects that were terminating then, and will be deleted again: {}, such as {}",
            terminating_keys.len(),
            escape(first)
        ));
    }
}

/// Checks the namespaces and CRDs in the cluster that the written objects belong to, unless `steps` have them
/// too.
pub(super) fn check_containers(
    steps: &[Step],
    root: &Root,
    selection: &Selection,
    cluster: &mut Cluster,
    findings: &mut Findings,
) {
    let mut containers = written_objects(steps, root);
    for step in steps.iter().filter(|step| step.action != Action::Leased) {
        containers.remove(&step.key);
    }
    let keys: Vec<_> = containers.keys().cloned().collect();
    let phases = match read_phases(&keys, cluster) {
        Ok(phases) => phases,
        // A user who may write some objects need not be allowed to read their namespace.
        Err(error) => {
            let warning = format!("cannot check the namespaces and CRDs of the objects: {error}");
            return findings.warnings.push(warning);
        }
    };
    let written_count = steps.iter().filter(|step| step.writes()).count();
    for ((key, object_count), phase) in containers.iter().zip(phases) {
        let flag = if root.is_namespace(key) { "--namespace" } else { "--crd" };
        let key = escape(key);
        match phase {
            None => findings.warnings.push(format!(
                "{key} is not in the cluster, but {object_count} of the objects belong to it; {flag} puts it back"
            )),
            Some(Phase::Terminating) => {
                let undoes_request = *object_count == written_count || matches!(selection, Selection::Exact(_));
                let list = if undoes_request {
                    &mut findings.hazards
                } else {
                    &mut findings.warnings
                };
                list.push(format!(
                    "{key} is terminating in the cluster, so {object_count} of the objects would be deleted again; put it back \
                     first, with {flag} and --replace"
                ));
            }
            Some(_) => {}
        }
    }
}

/// Returns the number of written objects in each namespace and CRD, by that container's key.
fn written_objects(steps: &[Step], root: &Root) -> BTreeMap<Bytes, usize> {
    let mut containers = BTreeMap::new();
    for step in steps.iter().filter(|step| step.writes() && step.phase != Phase::Unknown) {
        for container in root.containers_of(&step.key) {
            *containers.entry(container.into()).or_default() += 1;
        }
    }
    containers
}

/// Returns the phase of each of `keys` in the cluster, or `None` for a key that does not exist.
fn read_phases(keys: &[Bytes], cluster: &mut Cluster) -> Result<Vec<Option<Phase>>, CommandError> {
    let mut phases = Vec::new();
    cluster.visit(keys, |_, record| phases.push(record.map(|record| Phase::of(&record.value))))?;
    Ok(phases)
}
