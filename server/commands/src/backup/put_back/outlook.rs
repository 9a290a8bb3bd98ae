//! [`Outlook`]: what becomes of the target of a reference once the plan has been written.

use std::collections::{BTreeSet, HashMap, HashSet};

use bytes::Bytes;

use super::cluster::Cluster;
use super::plan::{Action, Step, Values, value_of};
use crate::backup::kubernetes::keys::Root;
use crate::backup::kubernetes::kinds::Resource;
use crate::backup::kubernetes::references::{Reference, uid_of};
use crate::backup::kubernetes::value::Phase;

/// What becomes of the object that a reference names.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Fate {
    Stays,
    Missing,
    /// Its name belongs to an object with another uid.
    Recreated,
    Terminating,
    /// It is encrypted, or its kind is neither built in nor defined by a CRD that can be read.
    Unknown,
}

/// The object that a key will hold.
struct Occupant {
    uid: Option<String>,
    phase: Phase,
}

impl Occupant {
    fn of(value: &[u8]) -> Self {
        Self { uid: uid_of(value), phase: Phase::of(value) }
    }
}

/// The cluster as it will be: the values that the plan writes, and the present values of all other keys. It
/// reads each key of the cluster at most once.
pub(super) struct Outlook<'a> {
    pub values: &'a dyn Values,
    pub root: &'a Root,
    pub cluster: &'a mut Cluster,
    written_keys: HashSet<&'a [u8]>,
    deleted_keys: HashSet<&'a [u8]>,
    /// The keys of all CRDs, once they have been needed.
    definition_keys: Option<BTreeSet<Bytes>>,
    /// The resources that CRDs define, by their API group.
    custom_resources: HashMap<String, Vec<Resource>>,
    /// `None` stands for a key that will not exist.
    occupants: HashMap<Bytes, Option<Occupant>>,
}

impl<'a> Outlook<'a> {
    pub(super) fn new(
        values: &'a dyn Values,
        steps: &'a [Step],
        root: &'a Root,
        cluster: &'a mut Cluster,
    ) -> Self {
        let written_steps = steps.iter().filter(|step| step.writes());
        let deleted_steps = steps.iter().filter(|step| step.action == Action::Delete);
        Self {
            deleted_keys: deleted_steps.map(|step| &step.key[..]).collect(),
            values,
            root,
            cluster,
            written_keys: written_steps.map(|step| &step.key[..]).collect(),
            definition_keys: None,
            custom_resources: HashMap::new(),
            occupants: HashMap::new(),
        }
    }

    pub(super) fn is_written(&self, key: &[u8]) -> bool {
        self.written_keys.contains(key)
    }

    pub(super) fn is_deleted(&self, key: &[u8]) -> bool {
        self.deleted_keys.contains(key)
    }

    /// Reads the targets of `references` in batches, so that [`Self::fate`] needs no call for each.
    pub(super) fn prefetch<'r>(
        &mut self,
        references: impl IntoIterator<Item = &'r Reference>,
    ) -> anyhow::Result<()> {
        let mut keys = BTreeSet::new();
        for reference in references {
            keys.extend(self.key_of(reference)?);
        }
        self.load(keys)
    }

    pub(super) fn fate(&mut self, reference: &Reference) -> anyhow::Result<Fate> {
        let Some(key) = self.key_of(reference)? else {
            return Ok(Fate::Unknown);
        };
        self.load([key.clone()])?;
        let Some(occupant) = &self.occupants[&key] else {
            return Ok(Fate::Missing);
        };
        Ok(match &occupant.uid {
            Some(uid) if !reference.uid.is_empty() && *uid != reference.uid => Fate::Recreated,
            _ if occupant.phase == Phase::Terminating => Fate::Terminating,
            None if !self.is_written(&key) => Fate::Unknown,
            _ => Fate::Stays,
        })
    }

    /// Returns the key of the object that `reference` names, if its kind is known.
    pub(super) fn key_of(&mut self, reference: &Reference) -> anyhow::Result<Option<Bytes>> {
        if let Some(resource) = Resource::built_in(self.root, reference) {
            return Ok(resource.key_of(reference).map(Bytes::from));
        }
        let group = reference.group();
        if !self.custom_resources.contains_key(group) {
            let resources = self.read_group(group)?;
            self.custom_resources.insert(group.to_owned(), resources);
        }
        let mut resources = self.custom_resources[group].iter();
        let resource = resources.find(|resource| resource.kind == reference.kind);
        Ok(resource.and_then(|resource| resource.key_of(reference).map(Bytes::from)))
    }

    /// Returns the resources that CRDs define in the API group `group`.
    fn read_group(&mut self, group: &str) -> anyhow::Result<Vec<Resource>> {
        let root = self.root;
        if self.definition_keys.is_none() {
            let prefix = root.definitions();
            let written_keys = self.written_keys.iter().filter(|key| key.starts_with(&prefix));
            let mut keys: BTreeSet<_> = written_keys.map(|key| Bytes::copy_from_slice(key)).collect();
            keys.extend(self.cluster.keys(&prefix, |_| true)?);
            self.definition_keys = Some(keys);
        }
        let group_prefix = [root.prefix(), group.as_bytes(), b"/"].concat();
        let is_of_group = |key: &&Bytes| {
            root.objects_defined_by(key).is_some_and(|objects| objects.starts_with(&group_prefix))
        };
        let keys = self.definition_keys.iter().flatten().filter(is_of_group);
        let mut resources = Vec::new();
        self.visit(keys.cloned().collect(), |key, value| {
            resources.extend(value.and_then(|value| Resource::defined_by(root, key, value)));
        })?;
        Ok(resources)
    }

    fn load(&mut self, keys: impl IntoIterator<Item = Bytes>) -> anyhow::Result<()> {
        let new_keys = keys.into_iter().filter(|key| !self.occupants.contains_key(key));
        let mut occupants = Vec::new();
        self.visit(new_keys.collect(), |key, value| {
            occupants.push((key.clone(), value.map(Occupant::of)));
        })?;
        self.occupants.extend(occupants);
        Ok(())
    }

    /// Calls `visitor` with each of `keys`, and with the value that the key will have.
    fn visit(
        &mut self,
        keys: Vec<Bytes>,
        mut visitor: impl FnMut(&Bytes, Option<&[u8]>),
    ) -> anyhow::Result<()> {
        let (written_keys, other_keys): (Vec<_>, Vec<_>) =
            keys.into_iter().partition(|key| self.is_written(key));
        for key in &written_keys {
            visitor(key, Some(&value_of(self.values, key)?));
        }
        Ok(self.cluster.visit(&other_keys, |key, record| {
            let record = record.filter(|_| !self.deleted_keys.contains(&key[..]));
            visitor(key, record.as_ref().map(|record| &record.value[..]));
        })?)
    }
}
