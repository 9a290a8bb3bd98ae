//! Times as the archive's commands print and read them. All are Unix milliseconds.

use std::time::Duration;

use kelson_shared::base::calendar::timestamp;
use kelson_shared::config::archive::parse_period;
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

/// Formats a time as RFC 3339 in UTC, with milliseconds.
pub fn format(time_ms: u64) -> String {
    format!("{:.3}", timestamp(Duration::from_millis(time_ms)))
}

/// Whether [`parse`] takes `text` for a time that is relative to the clock.
pub fn is_relative(text: &str) -> bool {
    text.trim_end().ends_with("ago")
}

/// Parses an RFC 3339 time, or one that is relative to `now_ms`, such as `10m ago`.
pub fn parse(text: &str, now_ms: u64) -> Result<u64, String> {
    let text = text.trim();
    if let Some(period) = text.strip_suffix("ago") {
        let period_ms = u64::try_from(parse_period(period.trim_end())?.as_millis()).unwrap_or(u64::MAX);
        return Ok(now_ms.saturating_sub(period_ms));
    }
    let absolute = |text: &str| OffsetDateTime::parse(text, &Rfc3339).ok();
    if let Some(time) = absolute(text) {
        return u64::try_from(time.unix_timestamp_nanos() / 1_000_000)
            .map_err(|_| "it is before 1970".to_owned());
    }
    let completed = ["Z", ":00Z", "T00:00:00Z"].map(|rest| format!("{text}{rest}"));
    Err(match completed.iter().find(|completed| absolute(completed).is_some()) {
        Some(utc) => {
            format!("it is ambiguous without a time zone; for UTC write '{utc}', or else give the offset")
        }
        None if parse_period(text).is_ok() => {
            format!("it is ambiguous; for a time in the past write '{text} ago'")
        }
        None => {
            "expected a time such as 2026-03-08T09:02:10Z, 2026-03-08T10:02:10+01:00 or '10m ago'".to_owned()
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_absolute_with_a_zone_or_relative() {
        let now = 1_772_960_530_204;
        assert_eq!(format(now), "2026-03-08T09:02:10.204Z");
        assert_eq!(format(0), "1970-01-01T00:00:00.000Z");
        assert!(format(u64::MAX).starts_with("9999-"));
        for text in ["2026-03-08T09:02:10.204Z", "2026-03-08 10:02:10.2049+01:00", "0s ago"] {
            assert_eq!(parse(text, now), Ok(now), "{text}");
        }
        assert_eq!(parse("1d10m ago", now), Ok(now - 87_000_000));
        for text in ["2026-03-08T09:02:10", "2026-03-08 09:02", "2026-03-08", "10m"] {
            assert!(parse(text, now).unwrap_err().contains("ambiguous"), "{text}");
        }
        for text in ["", "yesterday", "-10m ago", "ago", "1772960530", "1969-01-01T00:00:00Z"] {
            assert!(parse(text, now).is_err(), "{text}");
        }
    }
}
