//! Reads the [`Form`] and the [`Phase`] of a value that kube-apiserver has stored, without the schema of its
//! kind.
//!
//! Built-in objects are in protobuf: [`PROTOBUF`], and then an envelope with the API version and the object.
//! Source: `Unknown` in `k8s.io/apimachinery/pkg/runtime/generated.proto`. CRDs and their objects are in
//! JSON. Either may be compressed. Any bytes are accepted.

use std::collections::BTreeSet;

use prost::Message;
use serde::Deserialize;
use serde::de::{DeserializeOwned, IgnoredAny};

use super::compression::{COMPRESSED, inflated};

/// How a value begins that kube-apiserver has encrypted. `PROVIDER:VERSION:KEY_NAME:` follows.
const ENCRYPTED: &[u8] = b"k8s:enc:";

/// Most bytes after [`ENCRYPTED`] that are searched for the end of the key's name.
const KEY_NAME_BYTES_MAX: usize = 256;

/// How its values begin in protobuf, and in self-described CBOR (RFC 8949).
pub(super) const PROTOBUF: &[u8] = b"k8s\0";
const CBOR: &[u8] = b"\xd9\xd9\xf7";

/// How its values begin in JSON: custom objects have sorted fields, and the others begin with their kind.
const JSON: [&[u8]; 2] = [br#"{"apiVersion":"#, br#"{"kind":"#];

/// How a value is stored.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Form<'a> {
    /// An object that is not encrypted, with its API version, such as `apps/v1`.
    Plain(Vec<u8>),
    /// An encrypted object, with the provider and the name of the key, such as `aescbc:v1:key1`.
    Encrypted(&'a [u8]),
    /// CBOR, or a value that begins like an object and cannot be decoded.
    Unreadable,
    /// No object of Kubernetes.
    Other,
}

impl<'a> Form<'a> {
    pub(crate) fn of(value: &'a [u8]) -> Self {
        if let Some(name) = encryption_key(value) {
            return Self::Encrypted(&name[ENCRYPTED.len()..name.len() - 1]);
        }
        let value = &*inflated(value);
        let version = match value.strip_prefix(PROTOBUF) {
            Some(envelope) => protobuf_version(envelope),
            None => json_version(value),
        };
        let mut beginnings = [ENCRYPTED, PROTOBUF, CBOR, COMPRESSED].into_iter();
        match version {
            Some(version) if !version.is_empty() => Self::Plain(version),
            _ if beginnings.any(|beginning| value.starts_with(beginning)) => Self::Unreadable,
            None if JSON.iter().any(|beginning| value.starts_with(beginning)) => Self::Unreadable,
            _ => Self::Other,
        }
    }
}

/// What a value says about the deletion of its object.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Phase {
    Active,
    /// The object is marked for deletion: it has a `metadata.deletionTimestamp`.
    Terminating,
    /// The value is encrypted, in CBOR, or cannot be inflated.
    Unreadable,
    /// The value has no metadata that can be decoded.
    Unknown,
}

impl Phase {
    pub(crate) fn of(value: &[u8]) -> Self {
        let value = &*inflated(value);
        if [ENCRYPTED, CBOR, COMPRESSED].iter().any(|beginning| value.starts_with(beginning)) {
            return Self::Unreadable;
        }
        let is_marked = match value.strip_prefix(PROTOBUF) {
            Some(envelope) => {
                protobuf_metadata(envelope).map(|metadata| metadata.deletion_timestamp.is_some())
            }
            None => json_is_marked(value),
        };
        match is_marked {
            Some(true) => Self::Terminating,
            Some(false) => Self::Active,
            None => Self::Unknown,
        }
    }

    /// As [`Phase::of`], for a namespace. If its metadata cannot be decoded, the text of its `status.phase`
    /// decides.
    pub(crate) fn of_namespace(value: &[u8]) -> Self {
        let value = &*inflated(value);
        let has = |part: &[u8]| value.windows(part.len()).any(|window| window == part);
        match Self::of(value) {
            Self::Unknown if has(b"\x0a\x0bTerminating") || has(br#""phase":"Terminating""#) => {
                Self::Terminating
            }
            phase => phase,
        }
    }
}

/// Whether only kube-apiserver would write `value`.
pub(crate) fn is_object(value: &[u8]) -> bool {
    [PROTOBUF, ENCRYPTED, COMPRESSED].iter().any(|beginning| value.starts_with(beginning))
}

/// Returns the beginning of `value` that names the key with which kube-apiserver has encrypted it.
pub(crate) fn encryption_key(value: &[u8]) -> Option<&[u8]> {
    let rest = value.strip_prefix(ENCRYPTED)?;
    let (end, _) =
        rest.iter().enumerate().take(KEY_NAME_BYTES_MAX).filter(|(_, byte)| **byte == b':').nth(2)?;
    Some(&value[..=ENCRYPTED.len() + end])
}

// Each decoder below declares only the fields on the path to the one that it reads. The others are skipped
// without a copy.

/// Returns the names in `spec.versions` of a CRD, if `value` is one that can be read.
pub(crate) fn defined_versions(value: &[u8]) -> Option<BTreeSet<Vec<u8>>> {
    #[derive(Deserialize)]
    struct Definition {
        spec: Spec,
    }
    #[derive(Deserialize)]
    struct Spec {
        versions: Vec<Version>,
    }
    #[derive(Deserialize)]
    struct Version {
        name: String,
    }
    let versions = json_object::<Definition>(value)?.spec.versions;
    Some(versions.into_iter().map(|version| version.name.into_bytes()).collect())
}

/// Returns `status.storedVersions` of a CRD: every version in which one of its objects may be stored. The
/// result is empty if `value` lacks that field.
pub(crate) fn stored_versions(value: &[u8]) -> BTreeSet<Vec<u8>> {
    #[derive(Deserialize)]
    struct Definition {
        status: Status,
    }
    #[derive(Deserialize)]
    struct Status {
        #[serde(rename = "storedVersions")]
        stored_versions: Vec<String>,
    }
    let definition = json_object::<Definition>(value);
    let versions = definition.into_iter().flat_map(|definition| definition.status.stored_versions);
    versions.map(String::into_bytes).collect()
}

/// Returns the kind of the object in `value`, such as `Secret`.
pub(super) fn kind(value: &[u8]) -> Option<String> {
    #[derive(Message)]
    struct Envelope {
        #[prost(message, tag = "1")]
        type_meta: Option<TypeMeta>,
    }
    #[derive(Message, Deserialize)]
    struct TypeMeta {
        #[prost(string, tag = "2")]
        kind: String,
    }
    let value = &*inflated(value);
    let type_meta = match value.strip_prefix(PROTOBUF) {
        Some(envelope) => Envelope::decode(envelope).ok()?.type_meta,
        None => json_object(value),
    };
    Some(type_meta?.kind)
}

fn protobuf_version(envelope: &[u8]) -> Option<Vec<u8>> {
    #[derive(Message)]
    struct Envelope {
        #[prost(message, tag = "1")]
        type_meta: Option<TypeMeta>,
    }
    #[derive(Message)]
    struct TypeMeta {
        #[prost(bytes = "vec", tag = "1")]
        api_version: Vec<u8>,
    }
    Some(Envelope::decode(envelope).ok()?.type_meta?.api_version)
}

#[derive(Message)]
struct ProtobufMetadata {
    #[prost(bytes = "vec", optional, tag = "9")]
    deletion_timestamp: Option<Vec<u8>>,
}

fn protobuf_metadata(envelope: &[u8]) -> Option<ProtobufMetadata> {
    #[derive(Message)]
    struct Envelope {
        #[prost(message, tag = "2")]
        object: Option<Object>,
    }
    #[derive(Message)]
    struct Object {
        #[prost(message, tag = "1")]
        metadata: Option<ProtobufMetadata>,
    }
    Envelope::decode(envelope).ok()?.object?.metadata
}

/// Returns an empty version for a JSON object without one.
fn json_version(value: &[u8]) -> Option<Vec<u8>> {
    #[derive(Deserialize)]
    struct Object {
        #[serde(rename = "apiVersion", default)]
        api_version: String,
    }
    Some(json_object::<Object>(value)?.api_version.into_bytes())
}

fn json_is_marked(value: &[u8]) -> Option<bool> {
    #[derive(Deserialize)]
    struct Object {
        metadata: Metadata,
    }
    #[derive(Deserialize)]
    struct Metadata {
        #[serde(rename = "deletionTimestamp")]
        deletion_timestamp: Option<IgnoredAny>,
    }
    Some(json_object::<Object>(value)?.metadata.deletion_timestamp.is_some())
}

/// Returns when the object in `value` was marked for deletion, in Unix seconds by kube-apiserver's clock. It
/// reads only protobuf, in which namespaces are stored.
pub(crate) fn deletion_time(value: &[u8]) -> Option<u64> {
    #[derive(Message)]
    struct Time {
        #[prost(uint64, tag = "1")]
        seconds: u64,
    }
    let metadata = protobuf_metadata(inflated(value).strip_prefix(PROTOBUF)?)?;
    Some(Time::decode(&metadata.deletion_timestamp?[..]).ok()?.seconds)
}

/// Decodes the object in `value`, whether it is stored in protobuf or in JSON.
pub(super) fn decode<T: Message + Default + DeserializeOwned>(value: &[u8]) -> Option<T> {
    #[derive(Message)]
    struct Envelope {
        #[prost(bytes = "vec", tag = "2")]
        object: Vec<u8>,
    }
    let value = &*inflated(value);
    match value.strip_prefix(PROTOBUF) {
        Some(envelope) => T::decode(&Envelope::decode(envelope).ok()?.object[..]).ok(),
        None => json_object(value),
    }
}

pub(super) fn json_object<T: DeserializeOwned>(value: &[u8]) -> Option<T> {
    let value = &*inflated(value);
    // serde would also take an array for a struct.
    let is_object = value.trim_ascii_start().starts_with(b"{");
    is_object.then(|| serde_json::from_slice(value).ok())?
}
