//! Formats a tracing event and its timestamp as one log line.

use std::cell::RefCell;
use std::fmt::{self, Write};
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::time::Duration;

use jiff::tz::TimeZone;
use kelson_shared::base::calendar::{LOCAL_ZONE, timestamp};
use kelson_shared::config::LogFormat;
use tracing::field::{Field, Visit};
use tracing::{Event, Level, Metadata};

use super::FATAL;
use super::repeats::Repeats;

thread_local! {
    static LINE: RefCell<Line> = RefCell::new(Line::default());
}

/// Builds the line of `event` and hands it to `write`, unless `repeats` has seen too many like it.
pub(super) fn with_line(
    format: LogFormat,
    at: Duration,
    event: &Event<'_>,
    repeats: Option<&Repeats>,
    write: impl FnOnce(&[u8]),
) {
    LINE.with(|line| {
        // Taken while a line is being built only if a field's own formatting logs; that line is dropped.
        if let Ok(mut line) = line.try_borrow_mut() {
            line.clear();
            event.record(&mut *line);
            let metadata = event.metadata();
            let content = (metadata.callsite(), &line.message, &line.fields, &line.error);
            let hash = BuildHasherDefault::<DefaultHasher>::default().hash_one(content);
            match repeats.map_or(Some(0), |repeats| repeats.admit(hash, at)) {
                None => return,
                Some(0) => {}
                Some(lines) => write!(line.fields, r#","suppressed-repeats":{lines}"#)
                    .expect("a String takes everything"),
            }
            let caller = Caller(metadata.file().unwrap_or_default(), metadata.line().unwrap_or_default());
            line.assemble(format, at, level_name(metadata), &caller);
            write(line.text.as_bytes());
        }
    });
}

/// Builds the line that reports `lines` dropped lines. It is no event, because it goes to one output only and
/// at every `--log-level`.
pub(super) fn drop_report(format: LogFormat, at: Duration, lines: u64) -> String {
    let mut line = Line {
        message: "dropped log lines because the log output was blocked or failing".to_owned(),
        fields: format!(r#","dropped-lines":{lines}"#),
        ..Line::default()
    };
    line.assemble(format, at, "warn", &Caller(file!(), line!()));
    line.text
}

/// The parts of a line. Fields are JSON already, `,"key":value` each; `error` stands apart because it comes
/// last.
#[derive(Default)]
struct Line {
    text: String,
    message: String,
    fields: String,
    error: String,
    /// Reused buffer for the `Debug` output of a field, before it is escaped.
    scratch: String,
}

impl Line {
    fn clear(&mut self) {
        self.text.clear();
        self.message.clear();
        self.fields.clear();
        self.error.clear();
    }

    fn assemble(&mut self, format: LogFormat, at: Duration, level: &str, caller: &Caller<'_>) {
        let stamp = stamp(at, &LOCAL_ZONE);
        let text = &mut self.text;
        let written = match format {
            LogFormat::Json => {
                write!(text, r#"{{"level":"{level}","ts":"{stamp}","caller":"{caller}","msg":"#)
                    .and_then(|()| push_json(text, &self.message))
                    .and_then(|()| writeln!(text, "{}{}}}", self.fields, self.error))
            }
            LogFormat::Console => {
                let fields = self.fields.strip_prefix(',').unwrap_or(&self.fields);
                let error = if fields.is_empty() {
                    self.error.strip_prefix(',').unwrap_or(&self.error)
                } else {
                    &self.error
                };
                write!(text, "{stamp}\t{level}\t{caller}\t{}", self.message).and_then(|()| {
                    if fields.is_empty() && error.is_empty() {
                        writeln!(text)
                    } else {
                        writeln!(text, "\t{{{fields}{error}}}")
                    }
                })
            }
        };
        written.expect("a String takes everything");
    }

    /// Where the value of `field` goes, its key written.
    fn value_of(&mut self, field: &Field) -> &mut String {
        let part = if field.name() == "error" { &mut self.error } else { &mut self.fields };
        part.push(',');
        push_json(part, field.name()).expect("a String takes everything");
        part.push(':');
        part
    }

    fn plain(&mut self, field: &Field, value: impl fmt::Display) {
        write!(self.value_of(field), "{value}").expect("a String takes everything");
    }
}

impl Visit for Line {
    fn record_i64(&mut self, field: &Field, value: i64) {
        self.plain(field, value);
    }

    fn record_u64(&mut self, field: &Field, value: u64) {
        self.plain(field, value);
    }

    fn record_bool(&mut self, field: &Field, value: bool) {
        self.plain(field, value);
    }

    fn record_f64(&mut self, field: &Field, value: f64) {
        if value.is_finite() {
            self.plain(field, value);
        } else {
            self.record_debug(field, &value);
        }
    }

    fn record_str(&mut self, field: &Field, value: &str) {
        if field.name() == "message" {
            self.message.push_str(value);
        } else {
            push_json(self.value_of(field), value).expect("a String takes everything");
        }
    }

    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        if field.name() == "message" {
            write!(self.message, "{value:?}").expect("a String takes everything");
            return;
        }
        let mut formatted = std::mem::take(&mut self.scratch);
        formatted.clear();
        // If the value's own formatting fails, the value is truncated there.
        let _ = write!(formatted, "{value:?}");
        self.record_str(field, &formatted);
        self.scratch = formatted;
    }
}

/// Appends `value` as a JSON string, quotes included.
fn push_json(text: &mut String, value: &str) -> fmt::Result {
    text.write_str(&serde_json::to_string(value).map_err(|_| fmt::Error)?)
}

fn level_name(metadata: &Metadata<'_>) -> &'static str {
    match *metadata.level() {
        Level::ERROR if metadata.target() == FATAL => "fatal",
        Level::ERROR => "error",
        Level::WARN => "warn",
        Level::INFO => "info",
        Level::DEBUG | Level::TRACE => "debug",
    }
}

/// `directory/file.rs:line`, where a crate's `src` counts for nothing.
struct Caller<'a>(&'a str, u32);

impl fmt::Display for Caller<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut parts = self.0.rsplit(['/', '\\']).filter(|part| *part != "src");
        let file = parts.next().unwrap_or_default();
        match parts.next() {
            Some(directory) => write!(f, "{directory}/{file}:{}", self.1),
            None => write!(f, "{file}:{}", self.1),
        }
    }
}

/// Formats a time since the Unix epoch as zap does.
fn stamp(at: Duration, zone: &TimeZone) -> String {
    let time = timestamp(at).to_zoned_datetime(zone.clone());
    let layout = if time.offset().is_zero() { "%FT%T%.6fZ" } else { "%FT%T%.6f%z" };
    time.strftime(layout).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn callers_are_a_directory_and_a_file() {
        for (file, rendered) in [
            ("server/src/main.rs", "server/main.rs:7"),
            ("storage/src/wal/segment.rs", "wal/segment.rs:7"),
            ("/home/x/h2-0.4.20/src/lib.rs", "h2-0.4.20/lib.rs:7"),
            ("main.rs", "main.rs:7"),
        ] {
            assert_eq!(Caller(file, 7).to_string(), rendered);
        }
    }

    #[test]
    fn control_characters_are_escaped() {
        let mut text = String::new();
        push_json(&mut text, "a\"b\\c\u{1}\td\u{e9}").expect("a String takes everything");
        assert_eq!(text, "\"a\\\"b\\\\c\\u0001\\td\u{e9}\"");
        let back: String = serde_json::from_str(&text).expect("valid");
        assert_eq!(back, "a\"b\\c\u{1}\td\u{e9}");
    }

    #[test]
    fn stamps_have_microseconds_and_a_zone() {
        let at = Duration::from_micros(1_700_000_000_000_042);
        assert_eq!(stamp(at, &TimeZone::UTC), "2023-11-14T22:13:20.000042Z");
        let newfoundland = TimeZone::posix("NST3:30").unwrap();
        assert_eq!(stamp(at, &newfoundland), "2023-11-14T18:43:20.000042-0330");
    }
}
