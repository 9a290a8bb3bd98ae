//! Bytes, sizes and durations as text: in Go's notations, and escaped for a terminal.

use std::time::Duration;

use kelson_shared::base::escape::{controls_terminal, push_hex_escapes};
use kelson_shared::base::key_text::is_printable;

/// Returns `\xNN` for each of `bytes`.
pub(crate) fn hex_escaped(bytes: &[u8]) -> String {
    let mut text = String::new();
    push_hex_escapes(&mut text, bytes);
    text
}

/// Returns `bytes` with `\xNN` for each byte that is not UTF-8. A character is replaced if `escape` returns
/// `Some` for it.
fn escaped(bytes: &[u8], escape: impl Fn(char) -> Option<String>) -> String {
    let mut text = String::with_capacity(bytes.len());
    for chunk in bytes.utf8_chunks() {
        for character in chunk.valid().chars() {
            match escape(character) {
                Some(sequence) => text += &sequence,
                None => text.push(character),
            }
        }
        text += &hex_escaped(chunk.invalid());
    }
    text
}

/// Escapes the control characters that are not in `kept`, and those that reverse the direction of text.
pub(crate) fn for_terminal(bytes: &[u8], kept: &[char]) -> String {
    escaped(bytes, |character| {
        let is_unsafe = controls_terminal(character) && !kept.contains(&character);
        is_unsafe.then(|| hex_escaped(character.to_string().as_bytes()))
    })
}

/// Returns `bytes` as a string literal of Go, like `%q`.
pub(crate) fn go_quoted(bytes: &[u8]) -> String {
    let text = escaped(bytes, |character| {
        Some(match (character, u32::from(character)) {
            ('"' | '\\', _) => format!("\\{character}"),
            ('\x07', _) => r"\a".to_owned(),
            ('\x08', _) => r"\b".to_owned(),
            ('\t', _) => r"\t".to_owned(),
            ('\n', _) => r"\n".to_owned(),
            ('\x0b', _) => r"\v".to_owned(),
            ('\x0c', _) => r"\f".to_owned(),
            ('\r', _) => r"\r".to_owned(),
            _ if is_printable(character) => return None,
            (_, code @ ..0x80) => hex_escaped(&[code as u8]),
            (_, code @ ..0x1_0000) => format!("\\u{code:04x}"),
            (_, code) => format!("\\U{code:08x}"),
        })
    });
    format!("\"{text}\"")
}

/// Returns a lease's `id` as Go's `%016x` does, which gives a negative one a sign.
pub(crate) fn lease_id(id: i64) -> String {
    match id < 0 {
        true => format!("-{:015x}", id.unsigned_abs()),
        false => format!("{id:016x}"),
    }
}

/// Formats a size as etcdctl and etcdutl do: in powers of 1,000, with one decimal below 10 of a unit.
pub(crate) fn si_bytes(bytes: u64) -> String {
    let power = bytes.max(1).ilog(1000);
    let value = (bytes as f64 / 1000_u64.pow(power) as f64 * 10.0).round() / 10.0;
    let unit = ["B", "kB", "MB", "GB", "TB", "PB", "EB"][power as usize];
    let decimals = match power {
        1.. if value < 10.0 => 1,
        _ => 0,
    };
    format!("{value:.decimals$} {unit}")
}

/// Formats `time` as Go does, such as `1.5ms` or `2m0.25s`.
pub(crate) fn go_duration(time: Duration) -> String {
    let minutes = time.as_secs() / 60;
    let seconds = (time - Duration::from_secs(minutes * 60)).as_nanos() as f64 / 1e9;
    match (minutes / 60, minutes % 60) {
        (0, 0) => format!("{time:?}"),
        (0, minutes) => format!("{minutes}m{seconds}s"),
        (hours, minutes) => format!("{hours}h{minutes}m{seconds}s"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_terminal_gets_text_and_no_control_sequence() {
        let bytes = ["café \\ \x1b[2J\r\n\t\u{9b}\u{202e}".as_bytes(), b"\x9b"].concat();
        assert_eq!(
            for_terminal(&bytes, &['\n']),
            "café \\ \\x1b[2J\\x0d\n\\x09\\xc2\\x9b\\xe2\\x80\\xae\\x9b"
        );
    }

    #[test]
    fn sizes_are_rounded_as_by_etcdutl() {
        let sizes = [0, 20_480, 1_048_576, 9_960_000, 1_073_741_824].map(si_bytes);
        assert_eq!(sizes, ["0 B", "20 kB", "1.0 MB", "10 MB", "1.1 GB"]);
    }

    #[test]
    fn durations_are_written_as_by_go() {
        let times = [870, 1_500, 59_000_000, 120_250_000, 3_601_000_000].map(Duration::from_micros);
        assert_eq!(times.map(go_duration), ["870µs", "1.5ms", "59s", "2m0.25s", "1h0m1s"]);
    }
}
