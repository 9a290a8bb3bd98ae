//! Reads how an object refers to other objects, whether it is stored in protobuf or in JSON.
//!
//! Each type declares only the fields that are read. Their numbers are those of the `generated.proto` files
//! in `k8s.io/apimachinery/pkg/apis/meta/v1` and `k8s.io/api/core/v1`. Any bytes are accepted.

use std::collections::BTreeMap;

use prost::Message;
use serde::Deserialize;

use super::keys::{Root, SECRETS, VOLUMES};
use super::value::decode;

/// The type of a Secret that holds a token, and the annotations that name its service account.
const TOKEN_TYPE: &str = "kubernetes.io/service-account-token";
const ACCOUNT_NAME: &str = "kubernetes.io/service-account.name";
const ACCOUNT_UID: &str = "kubernetes.io/service-account.uid";

/// The metadata that tells an object from a later one of the same name, and that decides its deletion.
#[derive(Message, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct Metadata {
    #[prost(string, tag = "5")]
    pub uid: String,
    #[prost(message, repeated, tag = "13")]
    owner_references: Vec<Reference>,
    #[prost(string, repeated, tag = "14")]
    pub finalizers: Vec<String>,
}

impl Metadata {
    /// Returns `None` if `value` is encrypted, or is no object.
    pub(crate) fn of(value: &[u8]) -> Option<Self> {
        #[derive(Message, Deserialize)]
        struct Object {
            #[prost(message, tag = "1")]
            metadata: Option<Metadata>,
        }
        decode::<Object>(value)?.metadata
    }
}

/// Returns the uid of the object in `value`, if it has one that can be read.
pub(crate) fn uid_of(value: &[u8]) -> Option<String> {
    Some(Metadata::of(value)?.uid).filter(|uid| !uid.is_empty())
}

/// Names one object. The numbers of the fields are those of `OwnerReference`.
#[derive(Clone, Message, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct Reference {
    #[prost(string, tag = "5")]
    api_version: String,
    #[prost(string, tag = "1")]
    pub kind: String,
    /// The namespace in which to look if the kind has namespaces. `OwnerReference` has no such field.
    #[prost(string, tag = "1000")]
    pub namespace: String,
    #[prost(string, tag = "3")]
    pub name: String,
    /// Empty if any object of that name will do.
    #[prost(string, tag = "4")]
    pub uid: String,
}

impl Reference {
    /// Returns the API group, which is empty for the core group.
    pub(crate) fn group(&self) -> &str {
        self.api_version.split_once('/').map_or("", |(group, _)| group)
    }
}

/// Why an object depends on others.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Bond {
    /// The garbage collector deletes an object once all of its owners are gone.
    Owners,
    /// A volume is released once its claim is gone. Unless it is retained, its files are then deleted.
    Claim { is_retained: bool },
    /// The Secret with a service account's token is deleted once the account is gone.
    Account,
}

/// Objects of which at least one must exist.
pub(crate) struct Dependency {
    pub bond: Bond,
    /// Never empty.
    pub targets: Vec<Reference>,
}

impl Dependency {
    /// Returns all that the object at `key` depends on. `metadata` is that of `value`.
    pub(crate) fn all_of(root: &Root, key: &[u8], value: &[u8], metadata: &Metadata) -> Vec<Self> {
        let namespace = String::from_utf8_lossy(root.namespace_of(key).unwrap_or_default());
        let in_namespace =
            |owner: &Reference| Reference { namespace: namespace.to_string(), ..owner.clone() };
        let owners = (!metadata.owner_references.is_empty()).then(|| Self {
            bond: Bond::Owners,
            targets: metadata.owner_references.iter().map(in_namespace).collect(),
        });
        let special = if root.belongs_to(key, VOLUMES) {
            Self::of_volume(value)
        } else if root.belongs_to(key, SECRETS) {
            Self::of_token(value, &namespace)
        } else {
            None
        };
        special.into_iter().chain(owners).collect()
    }

    /// Returns the claim that the PersistentVolume in `value` is bound to, or was until its release.
    pub(crate) fn of_volume(value: &[u8]) -> Option<Self> {
        #[derive(Message, Deserialize)]
        struct Volume {
            #[prost(message, tag = "2")]
            spec: Option<Spec>,
        }
        #[derive(Message, Deserialize)]
        #[serde(default, rename_all = "camelCase")]
        struct Spec {
            #[prost(message, tag = "4")]
            claim_ref: Option<Claim>,
            #[prost(string, tag = "5")]
            persistent_volume_reclaim_policy: String,
        }
        #[derive(Message, Deserialize)]
        #[serde(default)]
        struct Claim {
            #[prost(string, tag = "2")]
            namespace: String,
            #[prost(string, tag = "3")]
            name: String,
            #[prost(string, tag = "4")]
            uid: String,
        }
        let spec = decode::<Volume>(value)?.spec?;
        // Without a uid, the volume is only reserved for a claim.
        let claim = spec.claim_ref.filter(|claim| !claim.uid.is_empty())?;
        Some(Self {
            bond: Bond::Claim { is_retained: spec.persistent_volume_reclaim_policy == "Retain" },
            targets: vec![Reference {
                api_version: "v1".to_owned(),
                kind: "PersistentVolumeClaim".to_owned(),
                namespace: claim.namespace,
                name: claim.name,
                uid: claim.uid,
            }],
        })
    }

    fn of_token(value: &[u8], namespace: &str) -> Option<Self> {
        #[derive(Message, Deserialize)]
        #[serde(default)]
        struct Secret {
            #[prost(message, tag = "1")]
            metadata: Option<Annotated>,
            #[prost(string, tag = "3")]
            r#type: String,
        }
        #[derive(Message, Deserialize)]
        #[serde(default)]
        struct Annotated {
            #[prost(btree_map = "string, string", tag = "12")]
            annotations: BTreeMap<String, String>,
        }
        let secret = decode::<Secret>(value).filter(|secret| secret.r#type == TOKEN_TYPE)?;
        let mut annotations = secret.metadata?.annotations;
        Some(Self {
            bond: Bond::Account,
            targets: vec![Reference {
                api_version: "v1".to_owned(),
                kind: "ServiceAccount".to_owned(),
                namespace: namespace.to_owned(),
                name: annotations.remove(ACCOUNT_NAME)?,
                uid: annotations.remove(ACCOUNT_UID).unwrap_or_default(),
            }],
        })
    }
}

/// A Pod that has a node, and has not finished.
pub(crate) struct RunningPod {
    /// The name of its service account.
    pub account: String,
}

impl RunningPod {
    /// Returns `None` if the Pod in `value` does not run, or cannot be read.
    pub(crate) fn of(value: &[u8]) -> Option<Self> {
        #[derive(Message, Deserialize)]
        struct Pod {
            #[prost(message, tag = "2")]
            spec: Option<Spec>,
            #[prost(message, tag = "3")]
            status: Option<Status>,
        }
        #[derive(Message, Deserialize)]
        #[serde(default, rename_all = "camelCase")]
        struct Spec {
            #[prost(string, tag = "8")]
            service_account_name: String,
            #[prost(string, tag = "10")]
            node_name: String,
        }
        #[derive(Message, Deserialize)]
        #[serde(default)]
        struct Status {
            #[prost(string, tag = "1")]
            phase: String,
        }
        let pod = decode::<Pod>(value)?;
        let spec = pod.spec?;
        let has_finished = ["Succeeded", "Failed"].contains(&&*pod.status.unwrap_or_default().phase);
        (!spec.node_name.is_empty() && !has_finished).then_some(Self { account: spec.service_account_name })
    }
}
