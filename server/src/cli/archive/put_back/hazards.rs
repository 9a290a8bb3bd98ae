//! What would make the writes of a plan useless or harmful to a Kubernetes cluster. A check that cannot read what it needs is a
//! hazard too.

use std::collections::BTreeSet;

use kelson_storage::etcd::Merge;

use super::cluster::Cluster;
use super::kubernetes::{self, Phase};
use super::plan::{Step, value_of};
use crate::base::key_text::escape;
use crate::cli::output::{CommandError, say};

/// Returns the hazards of `steps` for a cluster whose keys begin with `root`.
pub(super) fn find(
    merge: &Merge,
    steps: &[Step],
    cluster: &mut Cluster,
    root: &[u8],
) -> Result<Vec<String>, CommandError> {
    let mut hazards = Vec::new();
    // Each resource, with the encryption keys of its values; `None` stands for a plain value.
    let (mut forms, mut stray) = (BTreeSet::new(), None);
    for step in steps {
        let resource = kubernetes::resource_of(&step.key, root);
        let is_namespace = resource.strip_prefix(root) == Some(b"namespaces/");
        if !step.writes() {
            if is_namespace && let Some(phase) = step.phase {
                hazards.extend(of_kept_namespace(step, phase));
            }
            continue;
        }
        let value = value_of(merge, &step.key)?;
        if is_namespace {
            hazards.extend(of_written_namespace(step, Phase::of(&value)));
        }
        if step.key.starts_with(root) {
            forms.insert((resource, kubernetes::encryption_key(&value).map(<[u8]>::to_vec)));
        } else if kubernetes::is_object(&value) {
            stray = stray.or(Some(&step.key));
        }
    }
    for (resource, encryption_key) in forms {
        let hazard = match encryption_key {
            Some(name) => of_encrypted(cluster, resource, &name),
            None => of_plain(cluster, resource, root),
        };
        let unchecked = |error| {
            Some(format!(
                "cannot check how the values under {} are encrypted: {error}",
                escape(resource)
            ))
        };
        hazards.extend(hazard.unwrap_or_else(unchecked));
    }
    hazards.extend(stray.map(|key| {
        format!(
            "{} is an object of Kubernetes outside {}, so it cannot be checked; give kube-apiserver's --etcd-prefix",
            escape(key),
            escape(root)
        )
    }));
    Ok(hazards)
}

fn of_kept_namespace(step: &Step, phase: Phase) -> Option<String> {
    let key = escape(&step.key);
    match phase {
        Phase::Active => None,
        Phase::Terminating => Some(format!(
            "{key} would stay terminating, and its objects be deleted again; choose a time before its deletion, and --replace"
        )),
        Phase::Unreadable => Some(format!(
            "{key} in the cluster cannot be read, as if it is encrypted; check with kubectl that it is not terminating"
        )),
    }
}

fn of_written_namespace(step: &Step, phase: Phase) -> Option<String> {
    let key = escape(&step.key);
    match phase {
        Phase::Active => None,
        Phase::Terminating => Some(format!(
            "{key} was terminating then, and would be deleted again; choose an earlier time"
        )),
        Phase::Unreadable => Some(format!(
            "{key} in the archive cannot be read, as if it is encrypted; check with `history` that its deletion began later"
        )),
    }
}

fn of_encrypted(cluster: &mut Cluster, resource: &[u8], name: &[u8]) -> Result<Option<String>, CommandError> {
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

fn of_plain(cluster: &mut Cluster, resource: &[u8], root: &[u8]) -> Result<Option<String>, CommandError> {
    const RISK: &str = "unless kube-apiserver's encryption configuration still has the identity provider, every list of \
                        the resource would fail";
    let (shown, mut has_any) = (escape(resource), false);
    let is_plain = |value: &[u8]| {
        has_any = true;
        kubernetes::encryption_key(value).is_none()
    };
    if cluster.has_value(resource, is_plain)? {
        return Ok(None);
    }
    if !has_any && resource.strip_prefix(root) == Some(b"secrets/") {
        say(&format!(
            "warning: the cluster has no value under {shown} that shows whether plain ones are accepted\n"
        ));
    }
    Ok(has_any.then(|| {
        format!("all values under {shown} in the cluster are encrypted, and an archived one is not; {RISK}")
    }))
}
