//! Lists in flags and variables. Their items are separated by commas, or by the line breaks of a file or of a
//! block in YAML.

use std::borrow::Cow;

/// Returns `list` with commas in place of its line breaks, and without its empty lines.
pub fn with_commas(list: &str) -> Cow<'_, str> {
    if !list.contains(['\n', '\r']) {
        return list.into();
    }
    let is_padding = |character: char| character == ',' || character.is_whitespace();
    let lines = list.split(['\n', '\r']).map(|line| line.trim_matches(is_padding));
    lines.filter(|line| !line.is_empty()).collect::<Vec<_>>().join(",").into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn line_breaks_separate_items_with_or_without_commas() {
        for list in ["a,b,c", "a\nb\nc\n", "a,\r\n  b,c\r\n", "\n a \n\n b,c"] {
            assert_eq!(with_commas(list), "a,b,c", "{list:?}");
        }
    }
}
