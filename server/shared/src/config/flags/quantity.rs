//! Parsers for the values of settings. They accept all that [`go_value`] does, and units where Go has none.
//! Each error begins with Go's text, on which scripts rely, and goes on with a valid example.

use super::go_value::{self, GoDuration};

const KIB: u128 = 1 << 10;

pub fn boolean(text: &str) -> Result<bool, String> {
    go_value::parse_bool(text).map_err(expected("true or false"))
}

pub fn integer(text: &str) -> Result<i64, String> {
    go_value::parse_int(text).map_err(expected("a whole number, such as 10"))
}

pub fn unsigned(text: &str) -> Result<u64, String> {
    go_value::parse_uint(text).map_err(expected("a whole number that is not negative, such as 10"))
}

pub fn duration(text: &str) -> Result<GoDuration, String> {
    go_value::parse_duration(text).map_err(expected("a duration such as 500ms, 30s, 1h30m or 7d"))
}

/// Parses a number of bytes, or a size with a unit. A negative size stands for no limit.
pub fn signed_size(text: &str) -> Result<i64, String> {
    let with_unit = || match text.strip_prefix('-') {
        Some(rest) => i64::try_from(bytes_with_unit(rest)?).ok().map(|bytes| -bytes),
        None => i64::try_from(bytes_with_unit(text)?).ok(),
    };
    go_value::parse_int(text).or_else(|cause| with_unit().ok_or(cause).map_err(expected(SIZE)))
}

/// Parses a number of bytes, or a size with a unit.
pub fn size(text: &str) -> Result<u64, String> {
    go_value::parse_uint(text).or_else(|cause| bytes_with_unit(text).ok_or(cause).map_err(expected(SIZE)))
}

/// Parses a number of MiB, or a size with a unit, which is rounded up to MiB.
pub(super) fn mebibytes(text: &str) -> Result<u64, String> {
    go_value::parse_uint(text).or_else(|_| Ok(size(text)?.div_ceil(1 << 20)))
}

/// Parses a number of `unit`, such as `ms`, or a duration that is a whole number of that unit.
pub fn ticks(text: &str, unit: &str) -> Result<u64, String> {
    let with_unit = || {
        let nanoseconds = |text: &str| u64::try_from(go_value::parse_duration(text).ok()?.0).ok();
        let (all, one) = (nanoseconds(text)?, nanoseconds(&format!("1{unit}"))?);
        all.is_multiple_of(one).then_some(all / one)
    };
    let example = format!("a whole number of {unit}, such as 300, or a duration such as 2s");
    go_value::parse_uint(text).or_else(|cause| with_unit().ok_or(cause).map_err(expected(&example)))
}

/// Returns the function that adds `what` to the cause of an error.
pub fn expected(what: &str) -> impl Fn(String) -> String {
    move |cause| format!("{cause}; expected {what}")
}

const SIZE: &str = "a size such as 8GiB, 500MB or 1048576";

/// Parses a decimal number and a unit. As in Kubernetes, a unit with `i` is a power of 1,024, and any other a
/// power of 1,000. A fraction of a byte is rounded up, so that no size becomes 0, which stands for a default.
fn bytes_with_unit(text: &str) -> Option<u64> {
    let (number, unit) =
        text.split_at(text.find(|character: char| !character.is_ascii_digit() && character != '.')?);
    let unit = unit.strip_prefix(' ').unwrap_or(unit).to_ascii_lowercase();
    let scale = match unit.strip_suffix('b').unwrap_or(&unit).as_bytes() {
        [] if !unit.is_empty() => 1,
        [prefix, rest @ ..] if rest.is_empty() || rest == b"i" => {
            let power = b"kmgt".iter().position(|known| known == prefix)? as u32 + 1;
            if rest.is_empty() { 1000 } else { KIB }.pow(power)
        }
        _ => return None,
    };
    let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
    let digits: u128 = format!("{whole}{fraction}").parse().ok()?;
    let divisor = 10_u128.checked_pow(u32::try_from(fraction.len()).ok()?)?;
    u64::try_from(digits.checked_mul(scale)?.div_ceil(divisor)).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_size_has_a_binary_or_a_decimal_unit_or_none() {
        for (text, bytes) in [
            ("8GiB", 8 << 30),
            ("8Gi", 8 << 30),
            ("8 gib", 8 << 30),
            ("1.5KiB", 1536),
            ("2TiB", 2 << 40),
            ("500MB", 500_000_000),
            ("8G", 8_000_000_000),
            ("0.0001kB", 1),
            ("10B", 10),
            ("0x1B", 27),
            ("1_000", 1000),
        ] {
            assert_eq!((size(text), signed_size(text)), (Ok(bytes), Ok(bytes as i64)), "{text}");
        }
        assert_eq!(signed_size("-1GiB"), Ok(-1 << 30));
        for text in
            ["", "GiB", ".GiB", "1.5", "1 ", "1.2.3MB", "8GiBs", "8iB", "8é", "--1MB", "99999999999TiB"]
        {
            assert!(signed_size(text).unwrap_err().contains("such as 8GiB"), "{text}");
        }
        assert!(size("-1MB").is_err());
    }

    #[test]
    fn a_count_of_milliseconds_may_be_a_duration() {
        assert_eq!(["100", "100ms", "1.5s"].map(|text| ticks(text, "ms")), [Ok(100), Ok(100), Ok(1500)]);
        assert_eq!(ticks("1d", "s"), Ok(86_400));
        assert!(ticks("1500ms", "s").is_err() && ticks("-1s", "s").is_err());
    }
}
