//! [`Resource`]: where kube-apiserver stores the objects of a kind. A reference names a kind, and a key does
//! not.

use serde::Deserialize;

use super::keys::Root;
use super::references::Reference;
use super::value::json_object;

/// The built-in kinds that can be owners: the API group, the kind, the part of the key after the root, and
/// whether the kind has namespaces. Source of the irregular parts: `SpecialDefaultResourcePrefixes` in
/// Kubernetes' `pkg/kubeapiserver/default_storage_factory_builder.go`.
#[rustfmt::skip]
const BUILT_IN: [(&str, &str, &str, bool); 34] = [
    ("", "ConfigMap", "configmaps", true),
    ("", "Endpoints", "services/endpoints", true),
    ("", "Namespace", "namespaces", false),
    ("", "Node", "minions", false),
    ("", "PersistentVolume", "persistentvolumes", false),
    ("", "PersistentVolumeClaim", "persistentvolumeclaims", true),
    ("", "Pod", "pods", true),
    ("", "ReplicationController", "controllers", true),
    ("", "Secret", "secrets", true),
    ("", "Service", "services/specs", true),
    ("", "ServiceAccount", "serviceaccounts", true),
    ("admissionregistration.k8s.io", "MutatingWebhookConfiguration", "mutatingwebhookconfigurations", false),
    ("admissionregistration.k8s.io", "ValidatingWebhookConfiguration", "validatingwebhookconfigurations", false),
    ("apiextensions.k8s.io", "CustomResourceDefinition", "apiextensions.k8s.io/customresourcedefinitions", false),
    ("apiregistration.k8s.io", "APIService", "apiregistration.k8s.io/apiservices", false),
    ("apps", "ControllerRevision", "controllerrevisions", true),
    ("apps", "DaemonSet", "daemonsets", true),
    ("apps", "Deployment", "deployments", true),
    ("apps", "ReplicaSet", "replicasets", true),
    ("apps", "StatefulSet", "statefulsets", true),
    ("autoscaling", "HorizontalPodAutoscaler", "horizontalpodautoscalers", true),
    ("batch", "CronJob", "cronjobs", true),
    ("batch", "Job", "jobs", true),
    ("coordination.k8s.io", "Lease", "leases", true),
    ("networking.k8s.io", "Ingress", "ingress", true),
    ("networking.k8s.io", "IngressClass", "ingressclasses", false),
    ("networking.k8s.io", "NetworkPolicy", "networkpolicies", true),
    ("policy", "PodDisruptionBudget", "poddisruptionbudgets", true),
    ("rbac.authorization.k8s.io", "ClusterRole", "clusterroles", false),
    ("rbac.authorization.k8s.io", "ClusterRoleBinding", "clusterrolebindings", false),
    ("rbac.authorization.k8s.io", "Role", "roles", true),
    ("rbac.authorization.k8s.io", "RoleBinding", "rolebindings", true),
    ("storage.k8s.io", "CSIDriver", "csidrivers", false),
    ("storage.k8s.io", "StorageClass", "storageclasses", false),
];

/// The objects of one kind.
pub(crate) struct Resource {
    pub kind: String,
    /// What their keys begin with. It ends with a slash.
    prefix: Vec<u8>,
    has_namespaces: bool,
}

impl Resource {
    /// Returns the resource of the object that `reference` names, if its kind is a known built-in one.
    pub(crate) fn built_in(root: &Root, reference: &Reference) -> Option<Self> {
        let wanted = (reference.group(), reference.kind.as_str());
        let &(_, kind, part, has_namespaces) =
            BUILT_IN.iter().find(|(group, kind, ..)| (*group, *kind) == wanted)?;
        Some(Self {
            kind: kind.to_owned(),
            prefix: [root.prefix(), part.as_bytes(), b"/"].concat(),
            has_namespaces,
        })
    }

    /// Returns the resource that the CustomResourceDefinition at `key` defines, if `value` can be read.
    pub(crate) fn defined_by(root: &Root, key: &[u8], value: &[u8]) -> Option<Self> {
        #[derive(Deserialize)]
        struct Definition {
            spec: Spec,
        }
        #[derive(Deserialize)]
        struct Spec {
            names: Names,
            scope: String,
        }
        #[derive(Deserialize)]
        struct Names {
            kind: String,
        }
        let spec = json_object::<Definition>(value)?.spec;
        Some(Self {
            kind: spec.names.kind,
            prefix: root.objects_defined_by(key)?,
            has_namespaces: spec.scope == "Namespaced",
        })
    }

    /// Returns the key of the object that `reference` names; `None` if the reference lacks the namespace.
    pub(crate) fn key_of(&self, reference: &Reference) -> Option<Vec<u8>> {
        let name = reference.name.as_bytes();
        match (self.has_namespaces, reference.namespace.as_bytes()) {
            (false, _) => Some([&self.prefix, name].concat()),
            (true, []) => None,
            (true, namespace) => Some([&self.prefix, namespace, b"/", name].concat()),
        }
    }
}
