//! Recognizes a stored Kubernetes object that is being deleted, by its `metadata.deletionTimestamp`.

use prost::Message;

/// What precedes a built-in object, which is stored as protobuf. A custom resource is stored as JSON.
const PROTOBUF_MAGIC: &[u8] = b"k8s\0";
const JSON_FIELD: &[u8] = br#""deletionTimestamp":""#;

/// Kubernetes' `runtime.Unknown`, which wraps the object.
#[derive(Message)]
struct Envelope {
    #[prost(message, tag = "2")]
    object: Option<Object>,
}

#[derive(Message)]
struct Object {
    #[prost(message, tag = "1")]
    metadata: Option<Metadata>,
}

#[derive(Message)]
struct Metadata {
    #[prost(bytes = "vec", optional, tag = "9")]
    deletion_timestamp: Option<Vec<u8>>,
}

/// Whether `value` is an object that is being deleted. An encrypted one is not recognized.
pub(super) fn has_deletion_mark(value: &[u8]) -> bool {
    match value.strip_prefix(PROTOBUF_MAGIC) {
        Some(wire) => Envelope::decode(wire)
            .ok()
            .and_then(|envelope| envelope.object?.metadata?.deletion_timestamp)
            .is_some(),
        None => value.windows(JSON_FIELD.len()).any(|window| window == JSON_FIELD),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_mark_is_found_in_both_encodings() {
        for (value, is_marked) in [
            (&b"k8s\0\x0a\x00\x12\x09\x0a\x07\x0a\x01a\x4a\x02\x08\x01"[..], true),
            (b"k8s\0\x0a\x00\x12\x09\x0a\x07\x0a\x01a\x42\x02\x08\x01", false),
            (b"k8s\0\xff", false),
            (br#"{"metadata":{"deletionTimestamp":"2027-01-01T00:00:00Z"}}"#, true),
            (br#"{"metadata":{"deletionTimestamp":null}}"#, false),
            (b"k8s:enc:aescbc:v1:key:", false),
        ] {
            assert_eq!(has_deletion_mark(value), is_marked, "{}", value.escape_ascii());
        }
    }
}
