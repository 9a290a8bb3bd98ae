//! Keys as printable ASCII, which is safe in a page, a log and a terminal whatever bytes they hold.

use std::fmt::Write;

/// Most bytes that [`bounded`] shows.
const SHOWN_BYTES_MAX: usize = 256;

/// Returns `bytes` with `\\` for a backslash, and `\xNN` for each byte that is not printable ASCII.
pub(crate) fn escape(bytes: &[u8]) -> String {
    let mut text = String::with_capacity(bytes.len());
    for &byte in bytes {
        match byte {
            b'\\' => text.push_str("\\\\"),
            b' '..=b'~' => text.push(char::from(byte)),
            _ => write!(text, "\\x{byte:02x}").expect("writing to a string cannot fail"),
        }
    }
    text
}

/// Escapes the first 256 bytes. A longer text ends in `\...`, which is no escape sequence.
pub(crate) fn bounded(bytes: impl AsRef<[u8]>) -> String {
    let bytes = bytes.as_ref();
    match bytes.split_at_checked(SHOWN_BYTES_MAX) {
        Some((start, [_, ..])) => escape(start) + "\\...",
        _ => escape(bytes),
    }
}

/// Escapes all that is not printable ASCII, so that a server's text cannot control the terminal.
pub(crate) fn printable(text: &str) -> String {
    let escape = |character: char| match character {
        ' '..='~' => character.to_string(),
        _ => character.escape_default().to_string(),
    };
    text.chars().map(escape).collect()
}

/// Reverses [`escape`], and also [`slice::escape_ascii`], with which the histories print keys. Other characters stand for their
/// UTF-8. Returns `None` for an unknown escape sequence.
pub(crate) fn unescape(text: &str) -> Option<Vec<u8>> {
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
            b'x' => {
                let mut digit = || char::from(rest.next()?).to_digit(16);
                u8::try_from(digit()? * 16 + digit()?).ok()?
            }
            _ => return None,
        });
    }
    Some(bytes)
}

/// Describes a request's `key` and `range_end` with bounded texts, such as `key:"a" range_end:"b"`.
pub(crate) fn range(key: &[u8], range_end: &[u8]) -> String {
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
    fn a_long_key_is_cut_and_a_quote_cannot_end_a_key() {
        assert_eq!(bounded([b'k'; 256]), "k".repeat(256));
        assert_eq!(bounded([b'k'; 257]), "k".repeat(256) + "\\...");
        assert_eq!(range(b"a\"", b"\0"), r#"key:"a\x22" range_end:"\x00""#);
    }
}
