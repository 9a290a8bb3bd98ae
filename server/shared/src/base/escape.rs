//! Shell quoting, hexadecimal text, percent escapes and JSON's escapes. The rest of the server uses these
//! functions, so that each notation has one implementation.

use std::borrow::Cow;

use data_encoding::HEXLOWER_PERMISSIVE;
pub use kelson_raft::error::shell_word;
use percent_encoding::{AsciiSet, CONTROLS, NON_ALPHANUMERIC, percent_decode, utf8_percent_encode};

/// The ASCII characters that are escaped in the value of a URL's query parameter.
pub const QUERY_VALUE_ESCAPES: &AsciiSet = NON_ALPHANUMERIC;

/// The ASCII characters that are escaped in a gRPC status message. Source: gRPC's `PROTOCOL-HTTP2.md`.
pub const GRPC_MESSAGE_ESCAPES: &AsciiSet = &CONTROLS.add(b'%');

/// Returns `bytes` as lowercase hexadecimal digits.
pub fn hex(bytes: &[u8]) -> String {
    HEXLOWER_PERMISSIVE.encode(bytes)
}

/// Appends `\xNN` to `text` for each of `bytes`.
pub fn push_hex_escapes(text: &mut String, bytes: &[u8]) {
    for &byte in bytes {
        text.push_str("\\x");
        HEXLOWER_PERMISSIVE.encode_append(&[byte], text);
    }
}

/// Whether `character` is a control character, or reverses the direction of the text that a terminal shows.
pub fn controls_terminal(character: char) -> bool {
    character.is_control() || matches!(character, '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

/// Returns `json` with `\uXXXX` for each character that [controls a terminal](controls_terminal), apart from
/// line breaks and tabs. JSON requires that only below U+0020, and its meaning stays the same.
pub fn json_for_terminal(json: &str) -> Cow<'_, str> {
    let is_unsafe = |character| controls_terminal(character) && !matches!(character, '\n' | '\t');
    if !json.contains(is_unsafe) {
        return json.into();
    }
    let mut escaped = String::with_capacity(json.len());
    for character in json.chars() {
        match is_unsafe(character) {
            true => escaped.extend(["\\u", &hex(&(character as u16).to_be_bytes())]),
            false => escaped.push(character),
        }
    }
    escaped.into()
}

/// Decodes pairs of hexadecimal `digits` in either case. Returns `None` for any other input.
pub(crate) fn from_hex(digits: &[u8]) -> Option<Vec<u8>> {
    HEXLOWER_PERMISSIVE.decode(digits).ok()
}

/// Returns `text` with `%XX` for each byte that is in `escapes` or is not ASCII.
pub fn percent_encoded(text: &str, escapes: &'static AsciiSet) -> String {
    utf8_percent_encode(text, escapes).to_string()
}

/// Decodes each `%XX` in `text`. Returns `None` if a `%` begins no escape, or if the result is not UTF-8.
pub(crate) fn percent_decoded(text: &str) -> Option<String> {
    let decoded = percent_decode(text.as_bytes()).decode_utf8().ok()?;
    // The decoder keeps a malformed escape, and shortens each valid one by two bytes.
    let is_well_formed = decoded.len() + 2 * text.matches('%').count() == text.len();
    is_well_formed.then(|| decoded.into_owned())
}

/// Decodes each `%XX` in `bytes`. A malformed escape is kept, and invalid UTF-8 becomes U+FFFD.
pub fn percent_decoded_lossy(bytes: &[u8]) -> String {
    percent_decode(bytes).decode_utf8_lossy().into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ordinary_words_get_no_quotes() {
        for word in ["/var/lib/kelson", "a=https://a:2380,b=https://b:2380", "me@host", "5%"] {
            assert_eq!(shell_word(word), word);
        }
    }

    #[test]
    fn a_shell_reads_each_word_back() {
        for word in ["", "a b", "it's $HOME", "{a,b}", "a=~", "*", "\\\"\n", "#^!`", "caf\u{e9}"] {
            let script = format!("printf '<%s>' first {}", shell_word(word));
            let output = std::process::Command::new("sh").args(["-c", &script]).output().unwrap();
            assert_eq!(String::from_utf8_lossy(&output.stdout), format!("<first><{word}>"));
        }
        assert_eq!(shell_word("a\0b"), "ab");
    }

    #[test]
    fn hex_is_written_in_lowercase_and_read_in_either_case() {
        assert_eq!(hex(&[0x0a, 0xff]), "0aff");
        assert_eq!(from_hex(b"0aFF"), Some(vec![0x0a, 0xff]));
        for malformed in ["a", "+a", "0g"] {
            assert_eq!(from_hex(malformed.as_bytes()), None);
        }
    }

    #[test]
    fn only_the_lossy_decoder_accepts_a_malformed_escape() {
        assert_eq!(percent_decoded("%2541%c3%A9").as_deref(), Some("%41\u{e9}"));
        for malformed in ["%", "%4", "%+1", "%%41", "%ff"] {
            assert_eq!(percent_decoded(malformed), None);
        }
        assert_eq!(percent_decoded_lossy(b"%%41%ff"), "%A\u{fffd}");
    }

    #[test]
    fn json_for_a_terminal_has_no_control_character_and_the_same_meaning() {
        let text = "é日🦀\\\u{7f}\u{9b}\u{202e}\u{2066}";
        let json = serde_json::to_string(text).unwrap() + "\n";
        let escaped = json_for_terminal(&json);
        assert_eq!(escaped, "\"é日🦀\\\\\\u007f\\u009b\\u202e\\u2066\"\n");
        assert_eq!(serde_json::from_str::<String>(&escaped).unwrap(), text);
    }
}
