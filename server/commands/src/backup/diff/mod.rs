//! Shows how one value differs from another: an object of Kubernetes by its fields, text by its lines, and
//! other values by their sizes. No line can control a terminal.

mod fields;
#[cfg(test)]
mod tests;
mod text;

use crate::backup::kubernetes::object::{Object, Secrecy};

/// Most lines that a history shows for one change.
pub(crate) const LINES_MAX: usize = 40;

/// Returns the lines that lead from `old` to `new`, of which `None` means that `key` does not exist.
pub(crate) fn lines(key: &[u8], old: Option<&[u8]>, new: Option<&[u8]>, secrecy: Secrecy) -> Vec<String> {
    let is_hidden = |value: Option<&[u8]>| value.is_some_and(|value| secrecy.hides(key, value));
    let has_secret = is_hidden(old) || is_hidden(new);
    match (old.map(Object::of), new.map(Object::of)) {
        (Some(None), _) | (_, Some(None)) if has_secret => {
            let sizes = [('-', old), ('+', new)].into_iter();
            sizes
                .filter_map(|(sign, value)| Some(format!("{sign} ({} bytes, hidden)", value?.len())))
                .collect()
        }
        (Some(None), _) | (_, Some(None)) => text::lines(old, new),
        (old, new) => {
            let (mut old, mut new) = (old.flatten(), new.flatten());
            if has_secret {
                new.iter_mut().for_each(|new| new.conceal(old.as_ref()));
                old.iter_mut().for_each(|old| old.conceal(None));
            }
            fields::lines(old.as_ref().map(|old| &old.json), new.as_ref().map(|new| &new.json))
        }
    }
}

/// Returns the first `lines_max` of `lines`, indented so that none can pass for the line of a key.
pub(crate) fn indented(lines: &[String], lines_max: usize) -> String {
    let shown = lines.iter().take(lines_max).flat_map(|line| ["    ", line, "\n"]).collect();
    match lines.len().saturating_sub(lines_max) {
        0 => shown,
        omitted => format!("{shown}      (further lines: {omitted})\n"),
    }
}
