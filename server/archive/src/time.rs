//! Times as the archive's commands print and read them. All are Unix milliseconds.

use std::time::Duration;

use jiff::fmt::friendly::SpanParser;
use jiff::tz::Offset;
use jiff::{SignedDuration, SpanRelativeTo, Timestamp};
use kelson_shared::base::calendar::timestamp;
use kelson_shared::config::archive::parse_period;

/// Formats a time as RFC 3339 in UTC, with milliseconds.
pub fn format(time_ms: u64) -> String {
    format!("{:.3}", timestamp(Duration::from_millis(time_ms)))
}

/// Whether the meaning of `text`, which [`parse`] accepts, depends on the clock.
pub fn is_relative(text: &str) -> bool {
    absolute(text.trim()).is_none()
}

/// Parses a time with a date and a zone, as in RFC 3339, ISO 8601 or a log. `now`, `10 minutes ago` and a
/// time of day with a zone, which means its last occurrence, are relative to `now_ms`.
pub fn parse(text: &str, now_ms: u64) -> Result<u64, String> {
    let text = text.trim();
    if text == "now" {
        return Ok(now_ms);
    }
    if let Some(length) = text.strip_suffix("ago") {
        let length = period(length.trim_end()).ok_or("expected a duration such as 7d, 36h or 10 minutes")?;
        return Ok(now_ms.saturating_sub(u64::try_from(length.as_millis()).unwrap_or(u64::MAX)));
    }
    let now = timestamp(Duration::from_millis(now_ms));
    let read = |text: &str| absolute(text).or_else(|| time_of_day(text, now));
    if let Some(time) = read(text) {
        return u64::try_from(time.as_millisecond()).map_err(|_| "it is before 1970".to_owned());
    }
    let completed = ["Z", "T00:00:00Z"].map(|rest| format!("{text}{rest}"));
    Err(match completed.iter().find(|completed| read(completed).is_some()) {
        Some(utc) => {
            format!("it is ambiguous without a time zone; for UTC write '{utc}', or else give the offset")
        }
        None if period(text).is_some() => {
            format!("it is ambiguous; for a time in the past write '{text} ago'")
        }
        None => "expected a time such as 2026-03-08T09:02:10Z, '2026-03-08 10:02 +0100', 09:02Z or '10m ago'"
            .to_owned(),
    })
}

/// Parses a duration as a flag has it, or with words for its units.
fn period(text: &str) -> Option<Duration> {
    parse_period(text).ok().or_else(|| {
        let span = SpanParser::new().parse_span(text).ok()?;
        span.to_duration(SpanRelativeTo::days_are_24_hours()).ok()?.try_into().ok()
    })
}

fn absolute(text: &str) -> Option<Timestamp> {
    // Logs set the zone off by a space, and Go's have both its offset and its name.
    let words: Vec<_> = text.split_whitespace().collect();
    let is_offset = |word: &str| word.starts_with(['+', '-']);
    let joined = match words[..] {
        [ref start @ .., offset, name] if is_offset(offset) && name.chars().all(char::is_alphabetic) => {
            start.join(" ") + offset
        }
        [ref start @ .., offset] if is_offset(offset) => start.join(" ") + offset,
        [ref start @ .., "UTC" | "GMT" | "Z"] => start.join(" ") + "Z",
        _ => text.to_owned(),
    };
    joined.parse().ok()
}

/// Returns the last moment up to `now` that has the time and the zone in `text`.
fn time_of_day(text: &str, now: Timestamp) -> Option<Timestamp> {
    const DAY: SignedDuration = SignedDuration::from_hours(24);
    let today = absolute(&format!("{} {text}", Offset::UTC.to_datetime(now).date()))
        .filter(|_| text.contains(':'))?;
    let days = [1, 0, -1, -2].into_iter();
    days.filter_map(|days| today.checked_add(DAY * days).ok()).find(|time| *time <= now)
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
        for (text, seconds_ago, moves) in [
            ("2026-03-08 09:02:10 UTC", 0, false),
            ("2026-03-08 10:02:10 +0100", 0, false),
            ("2026-03-08T10:02:10+0100", 0, false),
            ("2026-03-08 04:02:10.000 -0500 EST", 0, false),
            ("20260308T090210Z", 0, false),
            ("2026-03-08T09:02Z", 10, false),
            ("09:02Z", 10, true),
            ("10:02 +01:00", 10, true),
            ("09:03Z", 86_400 - 50, true),
        ] {
            assert_eq!(
                (parse(text, now), is_relative(text)),
                (Ok(now - 204 - seconds_ago * 1000), moves),
                "{text}"
            );
        }
        for (text, minutes) in [("now", 0), ("10 minutes ago", 10), ("1 day, 2 hours ago", 1560)] {
            assert_eq!((parse(text, now), is_relative(text)), (Ok(now - minutes * 60_000), true), "{text}");
        }
        assert_eq!(parse("1d10m ago", now), Ok(now - 87_000_000));
        for text in ["2026-03-08T09:02:10", "2026-03-08 09:02", "2026-03-08", "09:02", "10m"] {
            assert!(parse(text, now).unwrap_err().contains("ambiguous"), "{text}");
        }
        for text in [
            "",
            "yesterday",
            "-10m ago",
            "2026-03-08 09:02:10 CET",
            "ago",
            "1772960530",
            "1969-01-01T00:00:00Z",
        ] {
            assert!(parse(text, now).is_err(), "{text}");
        }
    }
}
