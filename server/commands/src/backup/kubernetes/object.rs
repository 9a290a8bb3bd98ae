//! [`Object`]: a stored object of Kubernetes as JSON, for people to read.

use std::collections::BTreeSet;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use clap::Args;
use jiff::Timestamp;
use kelson_shared::base::escape::json_for_terminal;
use serde_json::Value;

use super::compression::inflated;
use super::schema;
use super::value::{Form, PROTOBUF, kind};

/// What stands for a part of a Secret, and for one that differs from its earlier value.
pub(crate) const HIDDEN: &str = "(hidden)";
pub(crate) const HIDDEN_AND_CHANGED: &str = "(hidden, changed)";

/// The largest object that is decoded, in bytes. kube-apiserver accepts requests of 3 MiB.
const OBJECT_BYTES_MAX: usize = 8 * 1024 * 1024;

/// The most seconds between a creation and the time that its field manager has recorded.
const CREATION_SECONDS_MAX: u64 = 10;

/// The flag that lets a command print Secrets.
#[derive(Args, Clone, Copy, Default)]
pub(crate) struct Secrecy {
    /// Print the data and the annotations of Kubernetes' Secrets, which are otherwise hidden.
    #[arg(long)]
    pub show_secrets: bool,
}

impl Secrecy {
    /// Whether the bytes of `value` must not be printed.
    pub(crate) fn hides(self, key: &[u8], value: &[u8]) -> bool {
        if self.show_secrets {
            return false;
        }
        let is_among_secrets = key.windows(9).any(|part| part == b"/secrets/");
        match Form::of(value) {
            Form::Encrypted(_) | Form::Other => false,
            Form::Unreadable => is_among_secrets,
            Form::Plain(version) => {
                version == b"v1" && kind(value).map_or(is_among_secrets, |kind| kind == "Secret")
            }
        }
    }

    /// Returns `value` in base64, unless it is hidden.
    pub(crate) fn base64(self, key: &[u8], value: &[u8]) -> Option<String> {
        (!self.hides(key, value)).then(|| BASE64_STANDARD.encode(value))
    }

    /// Returns the object in `value` as indented JSON, or the size of one that cannot be decoded. Returns
    /// `None` if `value` is no object.
    pub(crate) fn describe(self, key: &[u8], value: &[u8]) -> Option<String> {
        let Some(mut object) = Object::of(value) else {
            return match Form::of(value) {
                Form::Other => None,
                Form::Encrypted(_) => Some(format!("({} bytes, encrypted)", value.len())),
                _ => Some(format!("({} bytes, cannot be decoded)", value.len())),
            };
        };
        if self.hides(key, value) {
            object.conceal(None);
        }
        Some(json_for_terminal(&format!("{:#}", object.json)).into_owned())
    }
}

/// A decoded object.
#[derive(Clone)]
pub(crate) struct Object {
    /// All fields but `metadata.managedFields`.
    pub json: Value,
    managed_fields: Vec<Value>,
}

impl Object {
    /// Returns `None` if `value` is encrypted, is malformed, or is no object.
    pub(crate) fn of(value: &[u8]) -> Option<Self> {
        let value = &*inflated(value);
        if value.len() > OBJECT_BYTES_MAX || !matches!(Form::of(value), Form::Plain(_)) {
            return None;
        }
        let mut json = match value.strip_prefix(PROTOBUF) {
            Some(envelope) => Value::Object(schema::decode(envelope)?),
            None => serde_json::from_slice(value).ok()?,
        };
        let metadata = json.get_mut("metadata").and_then(Value::as_object_mut);
        let managed_fields = match metadata.and_then(|metadata| metadata.remove("managedFields")) {
            Some(Value::Array(entries)) => entries,
            _ => Vec::new(),
        };
        Some(Self { json, managed_fields })
    }

    /// Replaces all that may be a Secret's data, and marks what differs from `earlier`, which is not
    /// concealed. That includes all annotations, because kubectl is not the only tool that keeps a copy of
    /// the object in one, and the fields that the table lacks.
    pub(crate) fn conceal(&mut self, earlier: Option<&Self>) {
        let earlier = earlier.map_or(&Value::Null, |object| &object.json);
        for (name, value) in self.json.as_object_mut().into_iter().flatten() {
            match (name.as_str(), value) {
                ("apiVersion" | "kind" | "type" | "immutable", _) => {}
                ("metadata", Value::Object(metadata)) => {
                    for (field, value) in metadata {
                        if field == "annotations" || field.starts_with('#') {
                            hide(value, &earlier[name][field]);
                        }
                    }
                }
                (_, value) => hide(value, &earlier[name]),
            }
        }
    }

    /// Returns the field manager that has changed `earlier` into this object, if that is certain.
    ///
    /// kube-apiserver stamps the entry of a manager that sets a field. One that only removes fields leaves no
    /// trace, and an entry that has only lost fields is that of the former owner.
    pub(crate) fn manager_since(&self, earlier: &Self) -> Option<&str> {
        let newest = earlier.managed_fields.iter().filter_map(time_of).max();
        let is_stamped = |entry: &&Value| {
            let is_same = |old: &Value| {
                ["manager", "operation", "subresource", "time"].iter().all(|field| old[field] == entry[field])
            };
            // An undo brings back older entries.
            time_of(entry) >= newest && !earlier.managed_fields.iter().any(is_same)
        };
        sole_manager(self.managed_fields.iter().filter(is_stamped))
    }

    /// Returns the field manager that has created this object at the Unix millisecond `time_ms`, if that is
    /// certain. An object that was put back has the manager of its first creation.
    pub(crate) fn creator(&self, time_ms: u64) -> Option<&str> {
        let is_recent = |entry: &Value| {
            time_of(entry).is_some_and(|time| {
                time.as_second().abs_diff((time_ms / 1000).cast_signed()) <= CREATION_SECONDS_MAX
            })
        };
        sole_manager(self.managed_fields.iter()).filter(|_| self.managed_fields.iter().all(is_recent))
    }
}

fn time_of(entry: &Value) -> Option<Timestamp> {
    entry["time"].as_str()?.parse().ok()
}

fn sole_manager<'a>(entries: impl Iterator<Item = &'a Value>) -> Option<&'a str> {
    let mut managers: BTreeSet<_> = entries.map(|entry| entry["manager"].as_str()).collect();
    managers.pop_first().filter(|_| managers.is_empty())?
}

/// Replaces each value of a map, or any other `value` as a whole.
fn hide(value: &mut Value, earlier: &Value) {
    let replace = |value: &mut Value, earlier: &Value| {
        *value = if earlier.is_null() || earlier == value { HIDDEN } else { HIDDEN_AND_CHANGED }.into();
    };
    match value {
        Value::Object(map) => map.iter_mut().for_each(|(name, value)| replace(value, &earlier[name])),
        _ => replace(value, earlier),
    }
}
