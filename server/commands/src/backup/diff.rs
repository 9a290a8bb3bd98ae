//! Shows how one value differs from another: text by its lines, and other values by their sizes.

use std::time::Duration;

use kelson_shared::base::key_text::printable;
use similar::{ChangeTag, TextDiff};

/// Most lines that are shown for one value.
const LINES_MAX: usize = 40;

/// Most characters that are shown of one line.
const CHARACTERS_MAX: usize = 400;

/// Characters that precede the first difference in a line that is too long to show.
const CONTEXT_CHARACTERS: usize = 60;

/// Unchanged lines that are shown around a changed one.
const CONTEXT_LINES: usize = 2;

/// The time after which the search for the shortest diff settles for a longer one.
const SEARCH_TIME: Duration = Duration::from_millis(200);

/// Returns the indented lines that lead from `old` to `new`, of which `None` is a key that does not exist. No
/// value can control the terminal, or forge a line that is not indented.
pub(crate) fn render(old: Option<&[u8]>, new: Option<&[u8]>) -> String {
    let mut lines = match (old.map(text_of), new.map(text_of)) {
        (Some(Some(old)), Some(Some(new))) => changed_lines(old, new),
        _ => [whole('-', old), whole('+', new)].concat(),
    };
    if lines.len() > LINES_MAX {
        let omitted = lines.split_off(LINES_MAX).len();
        lines.push(format!("  (further lines: {omitted})"));
    }
    lines.iter().flat_map(|line| ["    ", line, "\n"]).collect()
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

fn changed_lines(old: &str, new: &str) -> Vec<String> {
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

#[cfg(test)]
mod tests {
    use super::*;

    fn shown(old: impl AsRef<[u8]>, new: impl AsRef<[u8]>) -> String {
        render(Some(old.as_ref()), Some(new.as_ref())).replace("    ", "")
    }

    #[test]
    fn text_is_shown_by_its_lines_and_other_values_by_their_sizes() {
        assert_eq!(shown("a: 1\nb: 2\n", "a: 1\nb: né\n"), "  a: 1\n- b: 2\n+ b: né\n");
        assert_eq!(shown(b"k8s\0", "on"), "- (4 bytes, not text)\n+ on\n");
        assert_eq!(shown("", b"\xff"), "- (empty)\n+ (1 bytes, not text)\n");
        assert_eq!(render(None, Some(b"on")), "    + on\n");
        assert!(shown("on", "on\n").ends_with("a line break)\n"));
    }

    #[test]
    fn a_value_cannot_control_the_terminal_or_forge_a_line() {
        assert_eq!(shown("a", "\x1b[2J"), "- a\n+ (4 bytes, not text)\n");
        assert_eq!(
            render(None, Some("\u{202e}a\rb\ndelete\t/k".as_bytes())),
            "    + \\u{202e}a\\rb\n    + delete\\t/k\n"
        );
    }

    #[test]
    fn a_large_value_is_cut_and_still_shows_its_difference() {
        let long = |middle| format!("{0}{middle}{0}", "x".repeat(100_000));
        let diff = shown(long("old"), long("new"));
        assert!(diff.len() < 1000 && diff.contains("xoldx") && diff.contains("xnewx"), "{diff}");
        let diff = shown("a\n".repeat(100), "b\n".repeat(100));
        assert!(diff.ends_with("(further lines: 160)\n"), "{diff}");
    }
}
