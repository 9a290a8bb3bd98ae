//! Decodes a built-in object from protobuf into the JSON that kubectl shows.
//!
//! `fields.txt` is generated from `k8s.io/api`, and `e2e/kubernetes/fields/main.go` says how. After a comment
//! it has one line with the built-in resources, and then one for each message: `API_VERSION.NAME`, and a word
//! `NUMBER:NAME:TYPE` for each field. A name that ends with `?` is left out if its value is zero. A field
//! without a name is inlined. `[]` before a type means a list, and `{}` a map.
//!
//! A field that the table lacks, or that does not fit its type, is named `#NUMBER`. Any bytes are accepted.

use std::collections::{BTreeMap, HashMap};
use std::sync::LazyLock;
use std::time::Duration;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use jiff::Timestamp;
use prost::encoding::{WireType, decode_key, decode_varint};
use serde_json::{Map, Value};

use crate::common::render::text::go_duration;

const TABLE: &str = include_str!("fields.txt");

/// The fields that every kind has.
const COMMON_FIELDS: &str = "1:metadata:meta.k8s.io/v1.ObjectMeta";

/// The deepest message that is decoded, which bounds the stack. Built-in kinds have up to 15 levels.
const DEPTH_MAX: usize = 40;

/// A field of a message in the table.
struct Field {
    name: &'static str,
    omits_zero: bool,
    kind: &'static str,
}

type Fields = HashMap<u32, Field>;

static MESSAGES: LazyLock<HashMap<&str, Fields>> = LazyLock::new(|| {
    let lines = TABLE.lines().skip(2).map(|line| line.split_once(' ').unwrap_or((line, "")));
    lines.map(|(name, words)| (name, fields_of(words))).collect()
});

/// One value in protobuf's encoding.
#[derive(Clone, Copy)]
enum Wire<'a> {
    Number(u64),
    Bytes(&'a [u8]),
}

/// Returns the name of a built-in resource with its API group, such as `deployments.apps` for `deployments`.
pub(super) fn qualified(plural: &str) -> Option<&'static str> {
    TABLE.lines().nth(1)?.split(' ').find(|name| name.split('.').next() == Some(plural))
}

/// Decodes the `runtime.Unknown` in which kube-apiserver wraps an object. Returns `None` if it is malformed.
pub(super) fn decode(envelope: &[u8]) -> Option<Map<String, Value>> {
    let envelope = split(envelope)?;
    let type_meta = split(bytes_at(&envelope, 1))?;
    let [api_version, kind] = [1, 2].map(|number| String::from_utf8_lossy(bytes_at(&type_meta, number)));
    let common = fields_of(COMMON_FIELDS);
    let fields = MESSAGES.get(&*format!("{api_version}.{kind}")).unwrap_or(&common);
    let mut object = message(fields, bytes_at(&envelope, 2), 0)?;
    object.insert("apiVersion".to_owned(), api_version.into());
    object.insert("kind".to_owned(), kind.into());
    Some(object)
}

fn fields_of(words: &'static str) -> Fields {
    let field = |word: &'static str| {
        let (number, rest) = word.split_once(':')?;
        let (name, kind) = rest.split_once(':')?;
        Some((
            number.parse().ok()?,
            Field { name: name.trim_end_matches('?'), omits_zero: name.ends_with('?'), kind },
        ))
    };
    words.split_whitespace().map(|word| field(word).expect("the table is well-formed")).collect()
}

/// The values of a message, by the number of their field.
type Parts<'a> = BTreeMap<u32, Vec<Wire<'a>>>;

fn split(mut rest: &[u8]) -> Option<Parts<'_>> {
    let mut parts = Parts::new();
    while !rest.is_empty() {
        let (number, wire_type) = decode_key(&mut rest).ok()?;
        let value = match wire_type {
            WireType::Varint => Wire::Number(decode_varint(&mut rest).ok()?),
            WireType::LengthDelimited => {
                let length = usize::try_from(decode_varint(&mut rest).ok()?).ok()?;
                Wire::Bytes(rest.split_off(..length)?)
            }
            WireType::SixtyFourBit => Wire::Number(u64::from_le_bytes(rest.split_off(..8)?.try_into().ok()?)),
            WireType::ThirtyTwoBit => {
                Wire::Number(u32::from_le_bytes(rest.split_off(..4)?.try_into().ok()?).into())
            }
            WireType::StartGroup | WireType::EndGroup => return None,
        };
        parts.entry(number).or_default().push(value);
    }
    Some(parts)
}

fn bytes_at<'a>(parts: &Parts<'a>, number: u32) -> &'a [u8] {
    match parts.get(&number).and_then(|values| values.last()) {
        Some(Wire::Bytes(bytes)) => bytes,
        _ => &[],
    }
}

fn number_at(parts: &Parts<'_>, number: u32) -> i64 {
    match parts.get(&number).and_then(|values| values.last()) {
        Some(Wire::Number(value)) => value.cast_signed(),
        _ => 0,
    }
}

fn message(fields: &Fields, bytes: &[u8], depth: usize) -> Option<Map<String, Value>> {
    if depth > DEPTH_MAX {
        return None;
    }
    let mut object = Map::new();
    for (number, values) in split(bytes)? {
        let known = fields.get(&number).and_then(|field| Some((field, typed(field.kind, &values, depth)?)));
        match known {
            Some((Field { name: "", .. }, Value::Object(inlined))) => object.extend(inlined),
            Some((field, value)) if value.is_null() || (field.omits_zero && is_zero(&value)) => {}
            Some((field, value)) => object.extend([(field.name.to_owned(), value)]),
            None => {
                let mut values: Vec<_> = values.iter().map(|value| untyped(*value, depth)).collect();
                let value = if values.len() == 1 { values.remove(0) } else { values.into() };
                object.insert(format!("#{number}"), value);
            }
        }
    }
    Some(object)
}

fn is_zero(value: &Value) -> bool {
    *value == "" || *value == 0 || *value == false || value.as_object().is_some_and(Map::is_empty)
}

/// Decodes the `values` of one field. Returns `None` if they do not fit its `kind`.
fn typed(kind: &str, values: &[Wire<'_>], depth: usize) -> Option<Value> {
    if let Some(kind) = kind.strip_prefix("[]") {
        return values.iter().map(|value| single(kind, *value, depth)).collect();
    }
    let Some(kind) = kind.strip_prefix("{}") else {
        return single(kind, *values.last()?, depth);
    };
    let entry = |entry: &Wire<'_>| {
        let Wire::Bytes(entry) = entry else { return None };
        let entry = split(entry)?;
        // The encoder leaves out a value of no bytes.
        let value = entry.get(&2).and_then(|values| values.last().copied()).unwrap_or(Wire::Bytes(&[]));
        Some((str::from_utf8(bytes_at(&entry, 1)).ok()?.to_owned(), single(kind, value, depth)?))
    };
    values.iter().map(entry).collect::<Option<_>>().map(Value::Object)
}

fn single(kind: &str, value: Wire<'_>, depth: usize) -> Option<Value> {
    let bytes = match (kind, value) {
        ("int", Wire::Number(number)) => return Some(number.cast_signed().into()),
        ("bool", Wire::Number(number)) => return Some((number != 0).into()),
        ("string", Wire::Bytes(bytes)) => return Some(str::from_utf8(bytes).ok()?.into()),
        ("bytes", Wire::Bytes(bytes)) => return Some(BASE64_STANDARD.encode(bytes).into()),
        (_, Wire::Bytes(bytes)) => bytes,
        (_, Wire::Number(_)) => return None,
    };
    if let Some(fields) = MESSAGES.get(kind) {
        return message(fields, bytes, depth + 1).map(Value::Object);
    }
    // The remaining types are messages whose JSON is not an object of their fields.
    let parts = split(bytes)?;
    let text = |number| str::from_utf8(bytes_at(&parts, number)).ok().map(Value::from);
    let time = || Timestamp::new(number_at(&parts, 1), number_at(&parts, 2).try_into().ok()?).ok();
    match kind {
        "time" | "microtime" | "json" if parts.is_empty() => Some(Value::Null),
        "time" => Some(format!("{:.0}", time()?).into()),
        "microtime" => Some(format!("{:.6}", time()?).into()),
        "json" => serde_json::from_slice(bytes_at(&parts, 1)).ok(),
        "duration" => Some(go_duration(Duration::from_nanos(number_at(&parts, 1).try_into().ok()?)).into()),
        "quantity" => text(1),
        "intorstring" if number_at(&parts, 1) == 0 => Some(number_at(&parts, 2).into()),
        "intorstring" => text(3),
        // A list in a map.
        _ if kind.starts_with("[]") => typed(kind, parts.get(&1).map_or(&[], Vec::as_slice), depth),
        _ => None,
    }
}

/// Guesses what a value of an unknown type is.
fn untyped(value: Wire<'_>, depth: usize) -> Value {
    let bytes = match value {
        Wire::Number(number) => return number.cast_signed().into(),
        Wire::Bytes(bytes) => bytes,
    };
    let text = str::from_utf8(bytes).ok();
    if let Some(text) = text.filter(|text| !text.contains(char::is_control)) {
        return text.into();
    }
    match message(&Fields::new(), bytes, depth + 1) {
        Some(fields) => fields.into(),
        None => text.map_or_else(|| BASE64_STANDARD.encode(bytes), str::to_owned).into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_type_in_the_table_has_a_rule() {
        let rules = [
            "int",
            "bool",
            "string",
            "bytes",
            "time",
            "microtime",
            "json",
            "duration",
            "quantity",
            "intorstring",
        ];
        for field in MESSAGES.values().flat_map(Fields::values) {
            let kind = field.kind.trim_start_matches("{}").trim_start_matches("[]");
            assert!(rules.contains(&kind) || MESSAGES.contains_key(kind), "{kind}");
        }
        assert_eq!((qualified("deployments"), qualified("pods")), (Some("deployments.apps"), Some("pods")));
    }
}
