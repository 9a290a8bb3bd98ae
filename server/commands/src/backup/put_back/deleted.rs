//! Finds the objects that `undo` must not delete, because Kubernetes would first clean up after them.
//!
//! A deletion of the key bypasses an object's finalizers, and leaves the contents of a namespace or a CRD
//! behind. An object that cannot be read is a hazard too, unless it is a Secret, a ConfigMap or a CRD.
//! `recreated.rs` finds the objects that a deleted one owns.

use std::collections::HashSet;

use bytes::Bytes;
use kelson_shared::base::key_text::escape;

use super::findings::{Findings, abridged};
use super::outlook::Outlook;
use super::plan::{Action, Step};
use super::recreated::is_passive;
use crate::backup::kubernetes::keys::EVENTS;
use crate::backup::kubernetes::references::Metadata;
use crate::backup::kubernetes::value::Phase;

const ADVICE: &str = "delete it with kubectl first, or narrow the selection";

/// Checks the objects that `steps` delete.
pub(super) fn check(steps: &[Step], outlook: &mut Outlook<'_>, findings: &mut Findings) {
    let is_checked = |step: &&Step| step.action == Action::Delete && outlook.root.contains(&step.key);
    let keys: Vec<_> = steps.iter().filter(is_checked).map(|step| step.key.clone()).collect();
    let mut found = Findings::new(findings.keep);
    let checked = check_finalizers(&keys, outlook, &mut found)
        .and_then(|()| check_contents(&keys, steps, outlook, &mut found));
    if let Err(error) = checked {
        (findings.hazards).push(format!("cannot check the objects that would be deleted: {error:#}"));
    }
    let rest = "objects that may need a cleanup";
    findings.warnings.extend(abridged(found.warnings, rest));
    findings.hazards.extend(abridged(found.hazards, rest));
}

fn check_finalizers(
    keys: &[Bytes],
    outlook: &mut Outlook<'_>,
    findings: &mut Findings,
) -> anyhow::Result<()> {
    let root = outlook.root;
    Ok(outlook.cluster.visit(keys, |key, record| {
        let value = record.map(|record| record.value).unwrap_or_default();
        if Phase::of(&value) == Phase::Unreadable {
            // Refusing each encrypted Secret would teach users --force.
            findings.add(
                !is_passive(root, key),
                format!(
                    "{} cannot be read, as if it is encrypted; if it has a finalizer, {ADVICE}",
                    escape(key)
                ),
            );
        } else if let Some(finalizer) = Metadata::of(&value).unwrap_or_default().finalizers.first() {
            findings.hazards.push(format!(
                "{} has the finalizer {}, whose cleanup would be skipped; {ADVICE}",
                escape(key),
                escape(finalizer.as_bytes())
            ));
        }
    })?)
}

/// Reports each namespace and CRD among `keys` that will still have an object.
fn check_contents(
    keys: &[Bytes],
    steps: &[Step],
    outlook: &mut Outlook<'_>,
    findings: &mut Findings,
) -> anyhow::Result<()> {
    let root = outlook.root;
    let mut containers: HashSet<_> =
        keys.iter().filter(|key| root.is_container(key)).map(|key| &key[..]).collect();
    if containers.is_empty() {
        return Ok(());
    }
    // Events expire by themselves.
    let is_contained = |key: &[u8]| {
        !root.belongs_to(key, EVENTS)
            && root.containers_of(key).any(|container| containers.contains(&container[..]))
    };
    let mut objects: Vec<_> =
        steps.iter().filter(|step| step.writes()).map(|step| step.key.clone()).collect();
    for prefix in root.prefixes() {
        objects.extend(outlook.cluster.keys(prefix, is_contained)?);
    }
    for object in objects.iter().filter(|key| !outlook.is_deleted(key)) {
        for container in root.containers_of(object).filter(|container| containers.remove(&container[..])) {
            let [container, object] = [&container[..], object].map(escape);
            (findings.hazards)
                .push(format!("{container} has objects that would stay behind, such as {object}; {ADVICE}"));
        }
    }
    Ok(())
}
