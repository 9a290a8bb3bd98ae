//! Finds the written objects that Kubernetes would delete because what they depend on is gone.
//!
//! Such an *orphan* is a hazard if the user has asked for that very object, or if its deletion costs more
//! than the restored copy. Otherwise it is a warning: a namespace that was applied again always lacks the
//! owners of its old Pods, and `--skip-existing` must work there.
//!
//! In detail, an orphan is a hazard if it was selected with `--exact`, if it would replace a live object, if
//! it is a custom resource with a finalizer, or if `--prefix` or `--crd` would write nothing but orphans.

use std::collections::HashSet;

use kelson_shared::base::key_text::escape;

use super::cluster::is_denied;
use super::findings::{Findings, abridged};
use super::outlook::{Fate, Outlook};
use super::plan::{Action, Step, value_of};
use super::selection::Selection;
use crate::backup::kubernetes::keys::{ENDPOINT_SLICES, Root, VOLUMES};
use crate::backup::kubernetes::references::{Bond, Dependency, Metadata, Reference};
use crate::backup::kubernetes::value::Phase;

/// The resources whose objects a controller makes again. Their orphans are listed last.
const DERIVED: [&[u8]; 4] = [b"pods/", b"replicasets/", b"controllerrevisions/", ENDPOINT_SLICES];

/// A written object that can be read, and is not terminating.
struct Written<'a> {
    step: &'a Step,
    uid: String,
    has_finalizer: bool,
    dependencies: Vec<Dependency>,
}

/// A dependency of a written object, none of whose targets is known to stay.
struct Loss<'a> {
    object: &'a Written<'a>,
    bond: Bond,
    target: &'a Reference,
    fate: Fate,
}

impl Loss<'_> {
    /// Whether Kubernetes is known to delete the object.
    fn is_fatal(&self) -> bool {
        self.fate != Fate::Unknown && self.bond != Bond::Claim { is_retained: true }
    }
}

/// Checks the owners, claims and service accounts of the objects that `steps` write.
pub(super) fn check(
    steps: &[Step],
    selection: &Selection,
    outlook: &mut Outlook<'_>,
    findings: &mut Findings,
) {
    let root = outlook.root;
    check_unreadable(steps, root, selection, findings);
    if let Err(error) = check_readable(steps, selection, outlook, findings) {
        let writes_volume = (steps.iter()).any(|step| step.writes() && root.belongs_to(&step.key, VOLUMES));
        // A user who may write some objects need not be allowed to read their owners.
        findings.add(
            writes_volume || !is_denied(&error),
            format!("cannot check that the owners and claims of the objects exist: {error:#}"),
        );
    }
}

/// Reports the written objects whose references are hidden.
fn check_unreadable(steps: &[Step], root: &Root, selection: &Selection, findings: &mut Findings) {
    let (volumes, others): (Vec<_>, Vec<_>) = steps
        .iter()
        .filter(|step| step.writes() && step.phase == Phase::Unreadable && root.contains(&step.key))
        .partition(|step| root.belongs_to(&step.key, VOLUMES));
    if let Some(volume) = volumes.first() {
        findings.hazards.push(format!(
            "{} cannot be read, as if it is encrypted; check that the claim of each volume exists with its old uid, or \
             Kubernetes may delete the volume with its files",
            escape(&volume.key)
        ));
    }
    let brings_owners = matches!(selection, Selection::Namespace { .. })
        && steps.iter().all(|step| step.action != Action::Skip);
    if let Some(first) = others.first()
        && !brings_owners
    {
        findings.warnings.push(format!(
            "encrypted objects, whose owners cannot be checked: {}, such as {}; read their ownerReferences with kubectl before \
             the controllers start, because Kubernetes deletes an object whose owner is gone or has another uid",
            others.len(),
            escape(&first.key)
        ));
    }
}

fn check_readable(
    steps: &[Step],
    selection: &Selection,
    outlook: &mut Outlook<'_>,
    findings: &mut Findings,
) -> anyhow::Result<()> {
    let root = outlook.root;
    let objects = read_written(steps, outlook)?;
    let mut losses = find_losses(&objects, outlook)?;
    losses.sort_by_key(|loss| DERIVED.iter().any(|part| root.belongs_to(&loss.object.step.key, part)));
    let orphan_keys: HashSet<_> =
        (losses.iter().filter(|loss| loss.is_fatal())).map(|loss| &loss.object.step.key).collect();
    let undoes_request = match selection {
        Selection::Exact(_) => true,
        Selection::Namespace { .. } => false,
        _ => orphan_keys.len() == steps.iter().filter(|step| step.writes()).count(),
    };
    let keep = findings.keep;
    let mut found = Findings::new(keep);
    for loss in &losses {
        if let Bond::Claim { is_retained } = loss.bond {
            found.hazards.extend(hazard_of_volume(loss, is_retained, keep, outlook)?);
            continue;
        }
        let Written { step, has_finalizer, .. } = loss.object;
        // An operator's finalizer deletes what the object stands for, which a newer object may be using.
        let has_cleanup = *has_finalizer && root.definition_of(&step.key).is_some();
        let is_costly = undoes_request || step.action == Action::Replace || has_cleanup;
        let mut finding = describe(loss, keep);
        if has_cleanup && loss.is_fatal() && !undoes_request {
            finding += "; to leave it out, select only the other keys with --exact";
        }
        found.add(loss.is_fatal() && is_costly, finding);
    }
    let rest = "objects that lack their owner or claim";
    findings.warnings.extend(abridged(found.warnings, rest));
    findings.hazards.extend(abridged(found.hazards, rest));
    Ok(())
}

fn read_written<'a>(steps: &'a [Step], outlook: &Outlook<'_>) -> anyhow::Result<Vec<Written<'a>>> {
    let root = outlook.root;
    let is_checked = |step: &&Step| step.writes() && step.phase == Phase::Active && root.contains(&step.key);
    let mut objects = Vec::new();
    for step in steps.iter().filter(is_checked) {
        let value = value_of(outlook.values, &step.key)?;
        objects.extend(Metadata::of(&value).map(|metadata| Written {
            step,
            dependencies: Dependency::all_of(root, &step.key, &value, &metadata),
            has_finalizer: !metadata.finalizers.is_empty(),
            uid: metadata.uid,
        }));
    }
    Ok(objects)
}

/// Returns the dependencies of `objects` that do not hold, including those on an orphan.
fn find_losses<'a>(objects: &'a [Written<'a>], outlook: &mut Outlook<'_>) -> anyhow::Result<Vec<Loss<'a>>> {
    let uids = objects.iter().map(|object| object.uid.as_str());
    let written_uids: HashSet<_> = uids.filter(|uid| !uid.is_empty()).collect();
    let mut unbroken: Vec<_> = objects
        .iter()
        .flat_map(|object| (object.dependencies.iter()).map(move |dependency| (object, dependency)))
        .collect();
    let targets = unbroken.iter().flat_map(|(_, dependency)| &dependency.targets);
    outlook.prefetch(targets.filter(|target| !written_uids.contains(target.uid.as_str())))?;
    let mut orphan_uids = HashSet::new();
    let mut losses = Vec::new();
    // Owners mostly precede what they own, so the second round rarely finds another orphan.
    loop {
        let known_orphans = orphan_uids.len();
        for (object, dependency) in std::mem::take(&mut unbroken) {
            let mut fates = Vec::new();
            for target in &dependency.targets {
                fates.push(match target.uid.as_str() {
                    uid if orphan_uids.contains(uid) => Fate::Terminating,
                    uid if written_uids.contains(uid) => Fate::Stays,
                    _ => outlook.fate(target)?,
                });
            }
            if fates.contains(&Fate::Stays) {
                unbroken.push((object, dependency));
                continue;
            }
            // One target that may exist may keep the object.
            let place = fates.iter().position(|fate| *fate == Fate::Unknown).unwrap_or(0);
            let loss = Loss {
                object,
                bond: dependency.bond,
                target: &dependency.targets[place],
                fate: fates[place],
            };
            if loss.is_fatal() && !object.uid.is_empty() {
                orphan_uids.insert(object.uid.as_str());
            }
            losses.push(loss);
        }
        if orphan_uids.len() == known_orphans {
            return Ok(losses);
        }
    }
}

/// Returns the finding for an object that lacks its owner or its service account.
fn describe(loss: &Loss<'_>, keep: &str) -> String {
    let Loss { object, target, fate, .. } = loss;
    let key = escape(&object.step.key);
    let owner = escape(format!("{} {}", target.kind, target.name).as_bytes());
    let advice = match (fate, object.step.action) {
        (Fate::Unknown, _) => {
            return format!(
                "cannot check {owner}, the owner of {key}; make sure that it exists with the uid {} before the controllers \
                 start, or Kubernetes deletes the object again",
                escape(target.uid.as_bytes())
            );
        }
        (_, Action::Replace) => &format!("{keep} to keep the present object"),
        (Fate::Missing, _) => "put the owner back first, or in the same command",
        _ if loss.bond == Bond::Account => "create a new token instead",
        _ => {
            "to keep it, remove its ownerReferences with kubectl after the write and before the controllers start"
        }
    };
    format!("Kubernetes would delete {key}, because its owner {owner} {}; {advice}", state(*fate))
}

/// Returns the hazard of writing a volume that lacks its claim. A retained volume is only released, which
/// harms nothing unless another claim is using it.
fn hazard_of_volume(
    loss: &Loss<'_>,
    is_retained: bool,
    keep: &str,
    outlook: &mut Outlook<'_>,
) -> anyhow::Result<Option<String>> {
    let step = loss.object.step;
    let key = escape(&step.key);
    let name_of = |claim: &Reference| escape(format!("{}/{}", claim.namespace, claim.name).as_bytes());
    if !is_retained {
        let advice = match (step.action, loss.fate) {
            (Action::Replace, _) => &format!("{keep} to keep the present volume"),
            (_, Fate::Missing) => "put the claim back first, or in the same command",
            _ => {
                "leave the volume out, or set its reclaim policy to Retain after the write and before the controllers start"
            }
        };
        return Ok(Some(format!(
            "Kubernetes may delete {key} with its files, because its claim {} {}; {advice}",
            name_of(loss.target),
            state(loss.fate)
        )));
    }
    if step.action != Action::Replace {
        return Ok(None);
    }
    let present_value = outlook.cluster.value(&step.key)?.unwrap_or_default();
    let present_claim = Dependency::of_volume(&present_value).and_then(|mut bound| bound.targets.pop());
    let Some(claim) = present_claim.filter(|claim| claim.uid != loss.target.uid) else {
        return Ok(None);
    };
    let is_in_use = matches!(outlook.fate(&claim)?, Fate::Stays | Fate::Unknown);
    Ok(is_in_use.then(|| {
        format!(
            "the claim {} would lose {key}, which belonged to another claim then; {keep} to keep the present volume",
            name_of(&claim)
        )
    }))
}

/// Returns the words that follow the name of a target with this `fate`.
fn state(fate: Fate) -> &'static str {
    match fate {
        Fate::Stays => "exists",
        Fate::Missing => "is gone",
        Fate::Recreated => "was recreated with another uid",
        Fate::Terminating => "is about to be deleted",
        Fate::Unknown => "cannot be checked",
    }
}
