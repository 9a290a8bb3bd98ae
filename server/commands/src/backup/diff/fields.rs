//! The difference between two objects of Kubernetes, with one line for each field.

use std::collections::{BTreeSet, HashMap};

use kelson_shared::base::key_text::printable;
use serde_json::{Map, Value};

use super::text;
use crate::backup::kubernetes::object::{HIDDEN, HIDDEN_AND_CHANGED};

/// The fields that can name the items of a list, in the order of preference.
const ITEM_NAMES: [&str; 6] = ["name", "type", "mountPath", "containerPort", "port", "key"];

/// The longest string that is shown beside its other version, in bytes. Longer ones get a diff of their own.
const INLINE_BYTES_MAX: usize = 100;

/// Most characters that are shown of a path or a value.
const CHARACTERS_MAX: usize = 400;

/// Returns the lines that lead from `old` to `new`, of which `None` is an object that does not exist.
pub(super) fn lines(old: Option<&Value>, new: Option<&Value>) -> Vec<String> {
    let mut lines = Vec::new();
    match (old, new) {
        (Some(old), Some(new)) if old == new => {
            lines.push("(no field differs, apart from managedFields)".to_owned())
        }
        (Some(old), Some(new)) => compare("", old, new, &mut lines),
        (Some(old), None) => list('-', "", old, &mut lines),
        (None, new) => new.iter().for_each(|new| list('+', "", new, &mut lines)),
    }
    lines
}

/// Adds a line for each field within `value`.
fn list(sign: char, path: &str, value: &Value, lines: &mut Vec<String>) {
    match value {
        Value::Object(fields) => {
            fields.iter().for_each(|(name, value)| list(sign, &field_path(path, name), value, lines));
        }
        Value::Array(items) if items.iter().any(Value::is_object) => {
            for (label, item) in labeled(items, item_name(items, &[])) {
                list(sign, &item_path(path, &label), item, lines);
            }
        }
        _ => lines.push(format!("{sign} {path}: {}", shown(value))),
    }
}

/// Adds a line for each field that differs. `Null` stands for one that is absent.
fn compare(path: &str, old: &Value, new: &Value, lines: &mut Vec<String>) {
    match (old, new) {
        _ if old == new => {}
        (Value::Object(_), Value::Object(_) | Value::Null) | (Value::Null, Value::Object(_))
            if !names(old, new).is_empty() =>
        {
            for name in names(old, new) {
                compare(&field_path(path, name), &old[name], &new[name], lines);
            }
        }
        (Value::Array(old), Value::Array(new)) if old.iter().chain(new).any(Value::is_object) => {
            compare_items(path, old, new, lines);
        }
        (Value::String(old), Value::String(new)) if [old, new].iter().any(|text| is_long(text)) => {
            compare_texts(path, old, new, lines);
        }
        (Value::Array(_), Value::Array(_)) if [old, new].iter().any(|list| is_long(&list.to_string())) => {
            compare_texts(path, &format!("{old:#}"), &format!("{new:#}"), lines);
        }
        _ => lines.push(format!("{path}: {} -> {}", shown(old), shown(new))),
    }
}

fn is_long(text: &str) -> bool {
    text.len() > INLINE_BYTES_MAX || text.contains('\n')
}

fn compare_texts(path: &str, old: &str, new: &str, lines: &mut Vec<String>) {
    lines.push(format!("{path}:"));
    lines.extend(text::changed_lines(old, new).iter().map(|line| format!("  {line}")));
}

fn names<'a>(old: &'a Value, new: &'a Value) -> BTreeSet<&'a String> {
    [old, new].into_iter().filter_map(Value::as_object).flat_map(Map::keys).collect()
}

fn compare_items(path: &str, old: &[Value], new: &[Value], lines: &mut Vec<String>) {
    let name = item_name(old, new);
    let (old, new) = (labeled(old, name), labeled(new, name));
    let [old_items, new_items] =
        [&old, &new].map(|items| items.iter().map(|(label, item)| (label, *item)).collect::<HashMap<_, _>>());
    for (label, item) in &old {
        compare(&item_path(path, label), item, new_items.get(label).unwrap_or(&&Value::Null), lines);
    }
    for (label, item) in new.iter().filter(|(label, _)| !old_items.contains_key(label)) {
        compare(&item_path(path, label), &Value::Null, item, lines);
    }
    // The order of some lists matters, such as that of init containers.
    let [old_order, new_order] = [(&old, &new_items), (&new, &old_items)].map(|(items, others)| {
        let kept = items.iter().map(|(label, _)| label).filter(|label| others.contains_key(label));
        kept.map(String::as_str).collect::<Value>()
    });
    if old_order != new_order {
        lines.push(format!("{path} (order): {} -> {}", shown(&old_order), shown(&new_order)));
    }
}

/// Returns the field that tells the items apart in both lists, if there is one.
fn item_name(old: &[Value], new: &[Value]) -> Option<&'static str> {
    let tells_apart = |name: &str, items: &[Value]| {
        let labels = items.iter().filter_map(|item| item.get(name)).map(label_of);
        labels.collect::<BTreeSet<_>>().len() == items.len()
    };
    ITEM_NAMES.into_iter().find(|name| tells_apart(name, old) && tells_apart(name, new))
}

/// Returns each item with the value of its field `name`, or else with its index.
fn labeled<'a>(items: &'a [Value], name: Option<&str>) -> Vec<(String, &'a Value)> {
    let label =
        |index: usize, item: &Value| name.map_or_else(|| index.to_string(), |name| label_of(&item[name]));
    items.iter().enumerate().map(|(index, item)| (label(index, item), item)).collect()
}

fn label_of(value: &Value) -> String {
    value.as_str().map_or_else(|| value.to_string(), str::to_owned)
}

fn field_path(path: &str, name: &str) -> String {
    let is_plain = !name.is_empty()
        && name.chars().all(|letter| letter.is_ascii_alphanumeric() || "#-_".contains(letter));
    cut(&match path {
        _ if !is_plain => format!("{path}[{}]", Value::from(name)),
        "" => name.to_owned(),
        _ => format!("{path}.{name}"),
    })
}

fn item_path(path: &str, label: &str) -> String {
    cut(&format!("{path}[{label}]"))
}

fn shown(value: &Value) -> String {
    match value {
        Value::Null => "(none)".to_owned(),
        Value::String(text) if text == HIDDEN || text == HIDDEN_AND_CHANGED => text.clone(),
        _ => cut(&value.to_string()),
    }
}

/// Returns the beginning of `text`, made safe for a terminal.
fn cut(text: &str) -> String {
    match text.char_indices().nth(CHARACTERS_MAX) {
        Some((end, _)) => printable(&text[..end]) + "...",
        None => printable(text),
    }
}
