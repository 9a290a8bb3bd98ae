//! Finds what the cluster would lose if `--replace` gave a recreated object its old uid back, or if `undo`
//! deleted an object. This file calls both *recreated*.
//!
//! To Kubernetes, a new uid deletes the present object and creates another. That is a hazard only if
//! something depends on the present object, so this check reads the objects that can: those in the same
//! namespace and the volumes, or all objects if the recreated one has no namespace.

use std::collections::{BTreeMap, HashMap, HashSet};

use bytes::Bytes;
use kelson_shared::base::key_text::escape;

use super::cluster::{Record, is_denied};
use super::findings::{Findings, abridged};
use super::outlook::{Fate, Outlook};
use super::plan::{Step, Successor};
use crate::backup::kubernetes::keys::{
    ACCOUNTS, CLAIMS, CONFIG_MAPS, DEFINITIONS, ENDPOINT_SLICES, PODS, Root, SECRETS, VOLUMES,
};
use crate::backup::kubernetes::references::{Bond, Dependency, Metadata, Reference, RunningPod};
use crate::backup::kubernetes::value::Phase;

/// The resources whose objects rarely own others. Only a dependent that can be read makes their replacement a
/// hazard.
const PASSIVE: [&[u8]; 3] = [CONFIG_MAPS, SECRETS, DEFINITIONS];

/// The objects whose uid changes or that are deleted, by their keys.
type Recreated<'a> = BTreeMap<&'a [u8], &'a Successor>;

/// What the change of a uid costs, the worst first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Cost {
    DeletedVolume,
    ReleasedVolume,
    DeletedObject,
    StoppedPod,
    InvalidToken,
    /// An encrypted object may depend on the uid.
    Unchecked,
}

impl Cost {
    /// Returns the words that follow "its old uid" or "its deletion". `victim` is the key of the object that
    /// is affected.
    fn describe(self, victim: &[u8]) -> String {
        let victim = escape(victim);
        match self {
            Self::DeletedVolume => format!("would make Kubernetes delete the volume {victim} with its files"),
            Self::ReleasedVolume => format!("would cost it the volume {victim}"),
            Self::DeletedObject => format!("would make Kubernetes delete {victim}"),
            Self::StoppedPod => "would make its node stop it, and delete its temporary volumes".to_owned(),
            Self::InvalidToken => format!("would invalidate the token of the running {victim}"),
            Self::Unchecked => {
                format!(
                    "may make Kubernetes delete {victim}, which is encrypted and cannot be checked (kubectl shows its ownerReferences)"
                )
            }
        }
    }
}

/// Checks the objects that `steps` delete, or replace by one with another uid.
pub(super) fn check(steps: &[Step], outlook: &mut Outlook<'_>, findings: &mut Findings) {
    let root = outlook.root;
    let recreated: Recreated<'_> =
        steps.iter().filter_map(|step| Some((&step.key[..], step.successor.as_ref()?))).collect();
    if recreated.is_empty() {
        return;
    }
    let keep = findings.keep;
    let is_account = |key: &&&[u8]| root.belongs_to(key, ACCOUNTS) && !outlook.is_deleted(key);
    let accounts: Vec<_> = recreated.keys().filter(is_account).collect();
    if let Some(first) = accounts.first() {
        findings.warnings.push(format!(
            "recreated service accounts, whose present tokens become invalid unless you {keep}: {}, such as {}",
            accounts.len(),
            escape(first)
        ));
    }
    match find_costs(&recreated, outlook) {
        Ok(costs) => findings.hazards.extend(describe(costs, outlook, keep)),
        Err(error) => findings.add(
            !is_denied(&error) || !recreated.keys().all(|key| is_passive(root, key)),
            format!("cannot check what depends on the objects that would be replaced or deleted: {error:#}; {keep} to keep them"),
        ),
    }
}

pub(super) fn is_passive(root: &Root, key: &[u8]) -> bool {
    PASSIVE.iter().any(|resource| root.belongs_to(key, resource))
}

/// For the key of each recreated object, the costs and the keys of the objects that bear them.
type Costs = BTreeMap<Bytes, Vec<(Cost, Bytes)>>;

/// Returns one finding for each recreated object, the worst first.
fn describe(costs: Costs, outlook: &Outlook<'_>, keep: &str) -> Vec<String> {
    let worst_of = |(key, costs): (Bytes, Vec<(Cost, Bytes)>)| {
        let (cost, victim) = costs.iter().min()?;
        let others = match costs.len() - 1 {
            0 => String::new(),
            count => format!(" (further objects that depend on it: {count})"),
        };
        let cause = match outlook.is_deleted(&key) {
            true => "has dependents, and its deletion",
            false => "was recreated, and its old uid",
        };
        let finding = format!(
            "{} {cause} {}{others}; {keep} to keep the present object",
            escape(&key),
            cost.describe(victim)
        );
        Some((*cost, finding))
    };
    let mut findings: Vec<_> = costs.into_iter().filter_map(worst_of).collect();
    findings.sort();
    let findings = findings.into_iter().map(|(_, finding)| finding);
    abridged(findings.collect(), "objects that others depend on")
}

fn find_costs(recreated: &Recreated<'_>, outlook: &mut Outlook<'_>) -> anyhow::Result<Costs> {
    let root = outlook.root;
    let survey = Survey::take(recreated, outlook)?;
    let mut costs = Costs::new();
    let mut add = |key: &[u8], cost, victim: &Bytes| {
        let of_key = costs.entry(Bytes::copy_from_slice(key)).or_default();
        of_key.push((cost, victim.clone()));
    };
    let keys_by_uid: HashMap<_, _> =
        recreated.iter().filter_map(|(key, successor)| Some((successor.uid.as_deref()?, *key))).collect();
    for (victim, dependency) in &survey.dependents {
        let mut lost_target = None;
        let mut has_other_target = false;
        for target in &dependency.targets {
            match keys_by_uid.get(target.uid.as_str()) {
                Some(key) => lost_target = Some(*key),
                None => match encrypted_target(target, recreated, outlook)? {
                    Some(key) => lost_target = Some(key),
                    None => has_other_target |= outlook.fate(target)? == Fate::Stays,
                },
            }
        }
        let cost = match dependency.bond {
            Bond::Claim { is_retained: false } => Cost::DeletedVolume,
            Bond::Claim { is_retained: true } => Cost::ReleasedVolume,
            Bond::Owners | Bond::Account => Cost::DeletedObject,
        };
        if let Some(key) = lost_target
            && !has_other_target
        {
            add(key, cost, victim);
        }
    }
    for (pod, account) in &survey.running_pods {
        if recreated.contains_key(&pod[..]) {
            add(pod, Cost::StoppedPod, pod);
        } else if recreated.contains_key(&account[..]) {
            add(account, Cost::InvalidToken, pod);
        }
    }
    for (key, successor) in recreated {
        if let Some(victim) = survey.possible_dependent(root, key, successor) {
            add(key, Cost::Unchecked, victim);
        }
    }
    Ok(costs)
}

/// Returns the key of the recreated object that `target` names, if that object's present uid cannot be read.
fn encrypted_target<'a>(
    target: &Reference,
    recreated: &Recreated<'a>,
    outlook: &mut Outlook<'_>,
) -> anyhow::Result<Option<&'a [u8]>> {
    let key = outlook.key_of(target)?.unwrap_or_default();
    let entry = recreated.get_key_value(&key[..]);
    let entry = entry.filter(|(_, successor)| successor.uid.is_none() && !target.uid.is_empty());
    Ok(entry.map(|(key, _)| *key))
}

/// The mod revision and the key of an object.
type Change = (i64, Bytes);

/// What the objects in the cluster show that may depend on a recreated one.
#[derive(Default)]
struct Survey {
    /// The objects with a reference to the name of a recreated object.
    dependents: Vec<(Bytes, Dependency)>,
    /// The key of each running Pod, and that of its service account.
    running_pods: Vec<(Bytes, Vec<u8>)>,
    /// The encrypted object that was written last in each namespace, and outside of all namespaces.
    encrypted_objects: HashMap<Option<Vec<u8>>, Change>,
    /// The encrypted volume that was written last.
    encrypted_volume: Option<Change>,
}

impl Survey {
    fn take(recreated: &Recreated<'_>, outlook: &mut Outlook<'_>) -> anyhow::Result<Self> {
        let root = outlook.root;
        let namespaces: HashSet<_> = recreated.keys().map(|key| root.namespace_of(key)).collect();
        let has_claim = recreated.keys().any(|key| root.belongs_to(key, CLAIMS));
        let can_depend = |key: &[u8]| match root.namespace_of(key) {
            // The controller makes a Service's slices again at once.
            _ if root.belongs_to(key, ENDPOINT_SLICES) => false,
            _ if namespaces.contains(&None) => true,
            None => has_claim && root.belongs_to(key, VOLUMES),
            namespace => namespaces.contains(&namespace),
        };
        let mut keys = Vec::new();
        for prefix in root.prefixes() {
            keys.extend(outlook.cluster.keys(prefix, can_depend)?);
        }
        // `orphans.rs` checks the values that are written. Of their present values, only a Pod's matters.
        let is_recreated_pod = |key: &[u8]| root.belongs_to(key, PODS) && recreated.contains_key(key);
        keys.retain(|key| !outlook.is_deleted(key) && (!outlook.is_written(key) || is_recreated_pod(key)));
        let names: HashSet<_> =
            (recreated.keys()).filter_map(|key| key.rsplit(|byte| *byte == b'/').next()).collect();
        let mut survey = Self::default();
        outlook.cluster.visit(&keys, |key, record| {
            // Only Events and the like have a lease.
            if let Some(record) = record.filter(|record| record.lease == 0) {
                survey.observe(root, key, &record, &names);
            }
        })?;
        survey.dependents.retain(|(key, _)| !outlook.is_written(key));
        Ok(survey)
    }

    /// Records what the object at `key` shows. `names` are those of the recreated objects.
    fn observe(&mut self, root: &Root, key: &Bytes, record: &Record, names: &HashSet<&[u8]>) {
        let namespace = root.namespace_of(key);
        match Phase::of(&record.value) {
            Phase::Active => {}
            // A volume that is marked for deletion stays for as long as it is bound.
            Phase::Terminating if root.belongs_to(key, VOLUMES) => {}
            Phase::Terminating | Phase::Unknown => return,
            Phase::Unreadable => {
                let change = (record.mod_revision, key.clone());
                if root.belongs_to(key, VOLUMES) {
                    self.encrypted_volume = self.encrypted_volume.take().max(Some(change.clone()));
                }
                let newest = self.encrypted_objects.entry(namespace.map(<[u8]>::to_vec)).or_default();
                *newest = change.max(newest.clone());
                return;
            }
        }
        if root.belongs_to(key, PODS)
            && let Some(pod) = RunningPod::of(&record.value)
        {
            let namespace = namespace.unwrap_or_default();
            let account = [root.prefix(), ACCOUNTS, namespace, b"/", pod.account.as_bytes()].concat();
            self.running_pods.push((key.clone(), account));
        }
        let metadata = Metadata::of(&record.value).unwrap_or_default();
        for dependency in Dependency::all_of(root, key, &record.value, &metadata) {
            if (dependency.targets.iter()).any(|target| names.contains(target.name.as_bytes())) {
                self.dependents.push((key.clone(), dependency));
            }
        }
    }

    /// Returns the key of an encrypted object that may depend on `successor`, the present object at `key`.
    ///
    /// Many clusters encrypt only Secrets. Those depend mostly on an operator's custom objects, and tokens on
    /// their service account. So another built-in object counts only if it is encrypted too. The account
    /// `default` does not count, because Kubernetes creates it with each namespace, before any Secret.
    fn possible_dependent(&self, root: &Root, key: &[u8], successor: &Successor) -> Option<&Bytes> {
        let may_have_token = root.belongs_to(key, ACCOUNTS) && !key.ends_with(b"/default");
        let may_own = may_have_token
            || root.definition_of(key).is_some()
            || (successor.uid.is_none() && !is_passive(root, key));
        let owned = match root.namespace_of(key) {
            _ if !may_own => None,
            Some(namespace) => self.encrypted_objects.get(&Some(namespace.to_vec())),
            None => self.encrypted_objects.values().max(),
        };
        let bound = (self.encrypted_volume.as_ref()).filter(|_| root.belongs_to(key, CLAIMS));
        // An object that is older than the successor cannot have its uid.
        let mut changes = bound.into_iter().chain(owned);
        let (_, victim) = changes.find(|(mod_revision, _)| *mod_revision > successor.create_revision)?;
        Some(victim)
    }
}
