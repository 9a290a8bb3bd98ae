//! Keys as printable text, which is safe in a page, a log and a terminal whatever bytes they hold.
//!
//! Logs and metrics get ASCII. What is shown to a person also keeps the printable characters of other
//! scripts.

use unicode_properties::GeneralCategoryGroup::{Other, Separator};
use unicode_properties::UnicodeGeneralCategory;

use crate::base::escape::{from_hex, push_hex_escapes};

/// Most bytes that [`bounded`] shows.
const SHOWN_BYTES_MAX: usize = 256;

/// Returns `bytes` with `\\` for a backslash, and `\xNN` for each byte that is not printable ASCII.
pub fn escape(bytes: &[u8]) -> String {
    let mut text = String::with_capacity(bytes.len());
    for &byte in bytes {
        match byte {
            b'\\' => text.push_str("\\\\"),
            b' '..=b'~' => text.push(char::from(byte)),
            _ => push_hex_escapes(&mut text, &[byte]),
        }
    }
    text
}

/// Escapes the first 256 bytes. A longer text ends in `\...`, which is no escape sequence.
pub fn bounded(bytes: impl AsRef<[u8]>) -> String {
    let bytes = bytes.as_ref();
    match bytes.split_at_checked(SHOWN_BYTES_MAX) {
        Some((start, [_, ..])) => escape(start) + "\\...",
        _ => escape(bytes),
    }
}

/// Whether `character` is a letter, mark, number, punctuation, symbol or the ASCII space, as for Go's
/// `unicode.IsPrint`. Control characters, other spaces and format characters, such as those that reverse the
/// direction of text, are not.
pub fn is_printable(character: char) -> bool {
    match character.is_ascii() {
        true => !character.is_ascii_control(),
        false => !matches!(character.general_category_group(), Other | Separator),
    }
}

/// Turns the `\xNN` in the result of [`escape`] back into characters, where they are printable UTF-8 beyond
/// ASCII. [`unescape`] returns the same bytes for both texts.
pub fn readable(escaped: &str) -> String {
    let (mut text, mut rest) = (String::with_capacity(escaped.len()), escaped);
    while let Some(start) = rest.find('\\') {
        text += &rest[..start];
        rest = &rest[start..];
        // A character has 2 to 4 bytes, of which each is written with 4.
        let character = [8, 12, 16].into_iter().find_map(|length| {
            let bytes = unescape(rest.get(..length)?).filter(|bytes| bytes.len() * 4 == length)?;
            let character: char = str::from_utf8(&bytes).ok()?.parse().ok()?;
            is_printable(character).then(|| (character.to_string(), length))
        });
        let backslashes = if rest.starts_with(r"\\") { 2 } else { 1 };
        let (shown, length) = character.unwrap_or_else(|| (rest[..backslashes].to_owned(), backslashes));
        text += &shown;
        rest = &rest[length..];
    }
    text + rest
}

/// Escapes all that is not printable, so that a server's text cannot control the terminal.
pub fn printable(text: &str) -> String {
    escape_unless(is_printable, text)
}

/// Escapes all that is not printable ASCII, for the log.
pub fn ascii(text: &str) -> String {
    escape_unless(|character| (' '..='~').contains(&character), text)
}

fn escape_unless(is_kept: fn(char) -> bool, text: &str) -> String {
    let escape = |character: char| match is_kept(character) {
        true => character.to_string(),
        false => character.escape_default().to_string(),
    };
    text.chars().map(escape).collect()
}

/// Reverses [`escape`], and also [`slice::escape_ascii`], with which the histories print keys. Other
/// characters stand for their UTF-8. Returns `None` for an unknown escape sequence.
pub fn unescape(text: &str) -> Option<Vec<u8>> {
    let (mut bytes, mut rest) = (Vec::with_capacity(text.len()), text.bytes());
    while let Some(byte) = rest.next() {
        if byte != b'\\' {
            bytes.push(byte);
            continue;
        }
        bytes.push(match rest.next()? {
            byte @ (b'\\' | b'\'' | b'"') => byte,
            b't' => b'\t',
            b'r' => b'\r',
            b'n' => b'\n',
            b'x' => from_hex(&[rest.next()?, rest.next()?])?[0],
            _ => return None,
        });
    }
    Some(bytes)
}

/// Describes a request's `key` and `range_end` with bounded texts, such as `key:"a" range_end:"b"`.
pub fn range(key: &[u8], range_end: &[u8]) -> String {
    let quoted = |bytes| bounded(bytes).replace('"', "\\x22");
    match range_end {
        [] => format!("key:\"{}\"", quoted(key)),
        _ => format!("key:\"{}\" range_end:\"{}\"", quoted(key), quoted(range_end)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_byte_becomes_printable_and_comes_back() {
        let bytes: Vec<u8> = (0..=u8::MAX).collect();
        let text = escape(&bytes);
        assert!(text.bytes().all(|byte| (b' '..=b'~').contains(&byte)));
        assert_eq!(unescape(&bytes.escape_ascii().to_string()).as_ref(), Some(&bytes));
        assert_eq!(unescape(&text), Some(bytes));
        assert_eq!(unescape("é"), Some("é".into()));
        assert_eq!(["\\", "\\q", "\\x4", "\\xzz"].map(unescape), [const { None }; 4]);
    }

    #[test]
    fn only_printable_utf8_is_shown_as_text_and_it_comes_back() {
        for (bytes, shown) in [
            ("café/日本/🦀/e\u{301}".as_bytes(), "café/日本/🦀/e\u{301}"),
            (br"\xc3\xa9", r"\\xc3\\xa9"),
            (b"\\\xc3\xa9\xc3", r"\\é\xc3"),
            ("\u{85}\u{202e}\u{a0}\n".as_bytes(), r"\xc2\x85\xe2\x80\xae\xc2\xa0\x0a"),
        ] {
            assert_eq!(readable(&escape(bytes)), shown);
            assert_eq!(unescape(shown).as_deref(), Some(bytes));
        }
        assert_eq!(printable("é\u{202e}\x1b"), r"é\u{202e}\u{1b}");
    }

    #[test]
    fn a_long_key_is_cut_and_a_quote_cannot_end_a_key() {
        assert_eq!(bounded([b'k'; 256]), "k".repeat(256));
        assert_eq!(bounded([b'k'; 257]), "k".repeat(256) + "\\...");
        assert_eq!(range(b"a\"", b"\0"), r#"key:"a\x22" range_end:"\x00""#);
    }
}
