//! Properties of the reader of Kubernetes' values, for unit tests and the fuzzer. Each function panics on a
//! violation.

use prost::encoding::{WireType, encode_key, encode_varint};
use serde_json::{Value, json};

use super::object::Secrecy;
use super::references::{Dependency, Metadata, RunningPod};
use super::value::{Form, Phase};

/// Checks any bytes as a stored value, and as the content of an object.
///
/// As a value, they must be read without a panic, and JSON must be read as a full parser reads it. As
/// content, they must change neither the form nor the phase of the object.
pub fn check_value(bytes: &[u8]) {
    for beginning in [&b""[..], b"k8s\0", b"k8s:enc:"] {
        let value = [beginning, bytes].concat();
        if let Form::Encrypted(name) = Form::of(&value) {
            assert!(value.starts_with(&[b"k8s:enc:", name, b":"].concat()));
            assert_eq!(name.iter().filter(|byte| **byte == b':').count(), 2);
            assert_eq!(Phase::of_namespace(&value), Phase::Unreadable);
        }
        Phase::of_namespace(&value);
        Metadata::of(&value);
        Dependency::of_volume(&value);
        RunningPod::of(&value);
        Secrecy::default().describe(b"", &value);
    }
    let pod = [field(1, b"v1"), field(2, b"Pod")].concat();
    Secrecy::default()
        .describe(b"", &[b"k8s\0".to_vec(), field(1, &pod), field(2, &field(2, bytes))].concat());
    if let Ok(parsed) = serde_json::from_slice::<Value>(bytes) {
        if let Form::Plain(version) = Form::of(bytes) {
            assert_eq!(parsed["apiVersion"].as_str().map(str::as_bytes), Some(&version[..]));
        }
        if let phase @ (Phase::Active | Phase::Terminating) = Phase::of(bytes)
            && parsed["metadata"].is_object()
        {
            let is_marked = !parsed["metadata"]["deletionTimestamp"].is_null();
            assert_eq!(phase == Phase::Terminating, is_marked);
        }
    }
    for (is_marked, phase) in [(false, Phase::Active), (true, Phase::Terminating)] {
        for value in [protobuf("apps/v1", is_marked, bytes), json("apps/v1", is_marked, bytes)] {
            assert_eq!(Form::of(&value), Form::Plain(b"apps/v1".to_vec()));
            assert_eq!((Phase::of(&value), Phase::of_namespace(&value)), (phase, phase));
        }
    }
}

/// Returns an object in protobuf that has `content` in its name, in an annotation, and in fields outside its
/// metadata.
pub(super) fn protobuf(version: &str, is_marked: bool, content: &[u8]) -> Vec<u8> {
    let time = b"\x08\x80\xe2\xcf\xaa\x06\x10\x00";
    let mut metadata = [field(1, content), b"\x38\x01".to_vec(), field(8, time)].concat();
    if is_marked {
        metadata.extend(field(9, time));
    }
    metadata.extend(field(12, &[field(1, content), field(2, content)].concat()));
    let object = [field(1, &metadata), field(2, content), field(9, content)].concat();
    let type_meta = [field(1, version.as_bytes()), field(2, b"Kind")].concat();
    [b"k8s\0".to_vec(), field(1, &type_meta), field(2, &object), field(3, b""), field(4, b"")].concat()
}

/// Returns an object in JSON that has `content` in an annotation, and in a template with metadata of its own.
pub(super) fn json(version: &str, is_marked: bool, content: &[u8]) -> Vec<u8> {
    let content = String::from_utf8_lossy(content);
    let object = json!({
        "apiVersion": version,
        "kind": "Kind",
        "metadata": {
            "annotations": {"deletionTimestamp": content},
            "deletionTimestamp": is_marked.then_some("2026-03-08T09:02:11Z"),
        },
        "spec": {"apiVersion": content, "metadata": {"deletionTimestamp": content}},
    });
    object.to_string().into_bytes()
}

/// Returns a length-delimited field of protobuf.
pub(crate) fn field(number: u32, content: &[u8]) -> Vec<u8> {
    let mut field = Vec::new();
    encode_key(number, WireType::LengthDelimited, &mut field);
    encode_varint(content.len() as u64, &mut field);
    field.extend_from_slice(content);
    field
}
