//! The difference between two values that are no objects: text by its lines, and others by their sizes.

use std::time::Duration;

use kelson_shared::base::key_text::printable;
use similar::{ChangeTag, TextDiff};

/// Most characters that are shown of one line.
const CHARACTERS_MAX: usize = 400;

/// Characters that precede the first difference in a line that is too long to show.
const CONTEXT_CHARACTERS: usize = 60;

/// Unchanged lines that are shown around a changed one.
const CONTEXT_LINES: usize = 2;

/// The time after which the search for the shortest diff settles for a longer one.
const SEARCH_TIME: Duration = Duration::from_millis(200);

/// Returns the lines that lead from `old` to `new`, of which `None` is a key that does not exist.
pub(super) fn lines(old: Option<&[u8]>, new: Option<&[u8]>) -> Vec<String> {
    match (old.map(text_of), new.map(text_of)) {
        (Some(Some(old)), Some(Some(new))) => changed_lines(old, new),
        _ => [whole('-', old), whole('+', new)].concat(),
    }
}

/// Returns `value` if it is text, and not empty.
fn text_of(value: &[u8]) -> Option<&str> {
    let is_binary = |character: char| character.is_control() && !"\t\n\r".contains(character);
    (str::from_utf8(value).ok()).filter(|text| !text.is_empty() && !text.contains(is_binary))
}

fn whole(sign: char, value: Option<&[u8]>) -> Vec<String> {
    match value.map(|value| (value.len(), text_of(value))) {
        None => Vec::new(),
        Some((0, _)) => vec![format!("{sign} (empty)")],
        Some((bytes, None)) => vec![format!("{sign} ({bytes} bytes, not text)")],
        Some((_, Some(text))) => text.split_inclusive('\n').map(|text| line(sign, text, 0)).collect(),
    }
}

pub(super) fn changed_lines(old: &str, new: &str) -> Vec<String> {
    let diff = TextDiff::configure().timeout(SEARCH_TIME).diff_lines(old, new);
    let mut lines = Vec::new();
    for group in diff.grouped_ops(CONTEXT_LINES) {
        lines.extend((!lines.is_empty()).then(|| "  ...".to_owned()));
        for operation in &group {
            let olds: Vec<_> = operation.old_range().filter_map(|at| diff.old_slice(at)).collect();
            let news: Vec<_> = operation.new_range().filter_map(|at| diff.new_slice(at)).collect();
            let same = match (&olds[..], &news[..]) {
                ([old], [new]) if old != new => {
                    old.chars().zip(new.chars()).take_while(|(a, b)| a == b).count()
                }
                _ => 0,
            };
            lines.extend(diff.iter_changes(operation).map(|change| {
                let sign = match change.tag() {
                    ChangeTag::Equal => ' ',
                    ChangeTag::Delete => '-',
                    ChangeTag::Insert => '+',
                };
                line(sign, change.value(), same)
            }));
        }
    }
    if old.ends_with('\n') != new.ends_with('\n') {
        lines.push("  (only one of the two ends with a line break)".to_owned());
    }
    lines
}

/// Returns one line of the diff. If `text` is too long, the part after its first `same` characters is shown.
fn line(sign: char, text: &str, same: usize) -> String {
    let text = text.strip_suffix('\n').unwrap_or(text);
    let is_visible = same + CONTEXT_CHARACTERS <= CHARACTERS_MAX;
    let skipped = if is_visible { 0 } else { same - CONTEXT_CHARACTERS };
    let mut characters = text.chars().skip(skipped);
    let shown: String = characters.by_ref().take(CHARACTERS_MAX).collect();
    let dots = |is_cut| if is_cut { "..." } else { "" };
    let (before, after) = (dots(skipped > 0), dots(characters.next().is_some()));
    format!("{sign} {before}{}{after}", printable(&shown))
}
