//! The layout of kube-apiserver's keys: `ROOT/RESOURCE/[NAMESPACE/]NAME`.
//!
//! A resource has one part, or two if the first is `services`, `oauth` or an API group. So a cluster-scoped
//! `GROUP/PLURAL/NAME` is in no namespace, whatever its plural.

use clap::Args;
use kelson_shared::base::key_text::escape;

use super::schema;
use crate::common::values::{self, KeyBytes};

/// The flag that names the [`Root`].
#[derive(Args)]
pub(crate) struct EtcdPrefix {
    /// kube-apiserver's --etcd-prefix; by default /registry.
    // It has no `default_value`, because an empty prefix must not stand for that.
    #[arg(long, value_name = "PREFIX", value_parser = values::key)]
    etcd_prefix: Option<KeyBytes>,
}

/// The resources that some check treats specially. `DEFINITIONS` are the CustomResourceDefinitions (CRDs).
const NAMESPACES: &[u8] = b"namespaces/";
pub(crate) const DEFINITIONS: &[u8] = b"apiextensions.k8s.io/customresourcedefinitions/";
pub(crate) const SECRETS: &[u8] = b"secrets/";
pub(crate) const CONFIG_MAPS: &[u8] = b"configmaps/";
pub(crate) const ENDPOINT_SLICES: &[u8] = b"endpointslices/";
pub(crate) const EVENTS: &[u8] = b"events/";
pub(crate) const PODS: &[u8] = b"pods/";
pub(crate) const ACCOUNTS: &[u8] = b"serviceaccounts/";
pub(crate) const CLAIMS: &[u8] = b"persistentvolumeclaims/";
pub(crate) const VOLUMES: &[u8] = b"persistentvolumes/";

/// The resources whose part of a key is not their plural.
const IRREGULAR: [(&str, &str); 5] = [
    ("controllers", "replicationcontrollers"),
    ("ingress", "ingresses"),
    ("minions", "nodes"),
    ("services/endpoints", "endpoints"),
    ("services/specs", "services"),
];

/// The two prefixes of an OpenShift cluster: kube-apiserver's, and that of OpenShift's own API servers, whose
/// objects lie in the same namespaces.
const OPENSHIFT: [&[u8]; 2] = [b"/kubernetes.io/", b"/openshift.io/"];

/// The API groups that kube-apiserver itself stores under their names. No CRD defines their resources.
const BUILT_IN_GROUPS: [&[u8]; 2] = [b"apiextensions.k8s.io", b"apiregistration.k8s.io"];

/// The prefix of all keys of one kube-apiserver. It ends with a slash. On OpenShift, it stands for both of
/// [`OPENSHIFT`].
#[derive(Clone)]
pub(crate) struct Root(Vec<u8>);

impl Root {
    pub(crate) fn of(flag: &EtcdPrefix) -> Self {
        Self::new(flag.etcd_prefix.clone().unwrap_or_else(|| b"/registry".to_vec()))
    }

    pub(crate) fn new(mut prefix: Vec<u8>) -> Self {
        if !prefix.ends_with(b"/") {
            prefix.push(b'/');
        }
        match OPENSHIFT.contains(&&prefix[..]) {
            true => Self(OPENSHIFT[0].to_vec()),
            false => Self(prefix),
        }
    }

    pub(crate) fn prefix(&self) -> &[u8] {
        &self.0
    }

    /// Returns all prefixes under which the cluster has objects.
    pub(crate) fn prefixes(&self) -> impl Iterator<Item = &[u8]> {
        let second = (self.0 == OPENSHIFT[0]).then_some(OPENSHIFT[1]);
        std::iter::once(self.prefix()).chain(second)
    }

    pub(crate) fn contains(&self, key: &[u8]) -> bool {
        self.strip(key).is_some()
    }

    /// Returns the prefix of all keys of the resource that `key` belongs to.
    pub(crate) fn resource_of<'a>(&self, key: &'a [u8]) -> &'a [u8] {
        let start = self.strip(key).map_or(0, |rest| key.len() - rest.len());
        let first = after_part(key, start);
        match key[start..first].strip_suffix(b"/").is_some_and(is_pair) {
            true => &key[..after_part(key, first)],
            false => &key[..first],
        }
    }

    /// Returns kubectl's name for the resource of `key`, such as `deployments.apps`, if it has one.
    pub(crate) fn resource_name(&self, key: &[u8]) -> Option<String> {
        let part = escape(self.strip(self.resource_of(key))?.strip_suffix(b"/")?);
        let irregular = IRREGULAR.iter().find(|(stored, _)| *stored == part);
        let plural = irregular.map_or(&*part, |(_, plural)| plural);
        Some(match plural.split_once('/') {
            Some((group, plural)) => format!("{plural}.{group}"),
            None => schema::qualified(plural).unwrap_or(plural).to_owned(),
        })
    }

    /// Returns kubectl's name for the object at `key`, such as `deployments.apps shop/web`.
    pub(crate) fn object_name(&self, key: &[u8]) -> Option<String> {
        Some(format!("{} {}", self.resource_name(key)?, escape(&key[self.resource_of(key).len()..])))
    }

    /// Whether `key` is one of those that kube-apiserver writes with a lease, and needs only for a while.
    pub(crate) fn is_transient(&self, key: &[u8]) -> bool {
        [EVENTS, b"masterleases/", b"peerserverleases/"].iter().any(|resource| self.belongs_to(key, resource))
    }

    pub(crate) fn is_namespace(&self, key: &[u8]) -> bool {
        self.belongs_to(key, NAMESPACES)
    }

    pub(crate) fn is_secret(&self, key: &[u8]) -> bool {
        self.belongs_to(key, SECRETS)
    }

    /// Whether `key` is that of a namespace or a CRD. Kubernetes deletes all objects of such a container with
    /// it.
    pub(crate) fn is_container(&self, key: &[u8]) -> bool {
        self.is_namespace(key) || self.belongs_to(key, DEFINITIONS)
    }

    /// Returns the keys of the namespace and of the CRD that the object at `key` belongs to, as far as it has
    /// them.
    pub(crate) fn containers_of(&self, key: &[u8]) -> impl Iterator<Item = Vec<u8>> + use<> {
        let namespace = self.namespace_of(key).map(|name| self.namespace_key(name));
        namespace.into_iter().chain(self.definition_of(key))
    }

    /// Returns the key of the CRD that defines the object at `key`, if that is a custom object.
    pub(crate) fn definition_of(&self, key: &[u8]) -> Option<Vec<u8>> {
        let mut parts = self.parts(key);
        match (parts.next(), parts.next(), parts.next()) {
            (Some(group), Some(plural), Some(_))
                if group.contains(&b'.') && !BUILT_IN_GROUPS.contains(&group) =>
            {
                Some(self.definition_key(plural, group))
            }
            _ => None,
        }
    }

    /// Returns the prefix of the objects that the CRD at `key` defines; `None` if `key` is no CRD's.
    pub(crate) fn objects_defined_by(&self, key: &[u8]) -> Option<Vec<u8>> {
        let name = key.strip_prefix(&self.0[..])?.strip_prefix(DEFINITIONS)?;
        let dot = name.iter().position(|byte| *byte == b'.')?;
        Some(self.custom_resource(&name[..dot], &name[dot + 1..]))
    }

    /// Returns the name of the namespace that the object at `key` is in.
    pub(crate) fn namespace_of<'a>(&self, key: &'a [u8]) -> Option<&'a [u8]> {
        let mut parts = self.parts(key);
        match std::array::from_fn(|_| parts.next()) {
            [Some(resource), namespace, Some(_), None, _] if !is_pair(resource) => namespace,
            [_, _, namespace, Some(_), None] => namespace,
            _ => None,
        }
    }

    pub(crate) fn namespace_key(&self, name: &[u8]) -> Vec<u8> {
        [&self.0, NAMESPACES, name].concat()
    }

    /// Returns the key of the Lease that the active kube-controller-manager renews.
    pub(crate) fn controller_manager_lease(&self) -> Vec<u8> {
        [&self.0, &b"leases/kube-system/kube-controller-manager"[..]].concat()
    }

    /// Returns the prefix of the keys of all CRDs.
    pub(crate) fn definitions(&self) -> Vec<u8> {
        [&self.0, DEFINITIONS].concat()
    }

    /// Returns the key of the CRD named `PLURAL.GROUP`.
    pub(crate) fn definition_key(&self, plural: &[u8], group: &[u8]) -> Vec<u8> {
        [&self.0, DEFINITIONS, plural, b".", group].concat()
    }

    /// Returns the prefix of the objects of the CRD named `PLURAL.GROUP`.
    pub(crate) fn custom_resource(&self, plural: &[u8], group: &[u8]) -> Vec<u8> {
        [&self.0, group, b"/", plural, b"/"].concat()
    }

    /// Whether `key` is that of an object of `resource`, such as [`SECRETS`].
    pub(crate) fn belongs_to(&self, key: &[u8], resource: &[u8]) -> bool {
        key.strip_prefix(&self.0[..]).is_some_and(|rest| rest.starts_with(resource))
    }

    /// Returns the parts of `key` after the root. A key outside the root has no parts.
    fn parts<'a>(&self, key: &'a [u8]) -> impl Iterator<Item = &'a [u8]> + use<'a> {
        let rest = self.strip(key);
        rest.into_iter().flat_map(|rest| rest.split(|byte| *byte == b'/'))
    }

    /// Returns what follows the root in `key`; `None` if the key is outside the root.
    fn strip<'a>(&self, key: &'a [u8]) -> Option<&'a [u8]> {
        self.prefixes().find_map(|prefix| key.strip_prefix(prefix))
    }
}

/// Returns the offset after the first slash at or after `start`, or `start` if `key` has no such slash.
pub(crate) fn after_part(key: &[u8], start: usize) -> usize {
    let length = key[start..].iter().position(|byte| *byte == b'/');
    length.map_or(start, |length| start + length + 1)
}

/// Whether `name` is a DNS label, as the name of a namespace and each part of a CRD's name must be.
pub(crate) fn is_label(name: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-';
    (1..=63).contains(&name.len()) && name.bytes().all(is_allowed)
}

/// Whether a resource whose first part is `first` has a second one.
fn is_pair(first: &[u8]) -> bool {
    first == b"services" || first == b"oauth" || first.contains(&b'.')
}
