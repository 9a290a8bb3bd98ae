//! The settings of the log and of its rotation.

use std::time::Duration;

use serde_json::{Map, Value};

use super::diagnostics::Note;
use super::flags::merge::Values;
use super::{LogFormat, LogLevel, LogOutput, LogSettings};

/// `maxsize` when it is 0 or missing, in MiB. Source: lumberjack, which rotates etcd's log.
const MAX_SIZE_MIB_DEFAULT: u64 = 100;

/// When a log file is rotated, and which old files are kept: `--log-rotation-config-json`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LogRotation {
    /// `maxsize`: the size at which a file is rotated, in bytes.
    pub file_bytes_max: u64,
    /// `maxage`: how long an old file is kept; `None`: for ever.
    pub age_max: Option<Duration>,
    /// `maxbackups`: the number of old files that are kept; `None`: all.
    pub old_files_max: Option<usize>,
    /// `localtime`: whether the names of old files have the local time instead of UTC.
    pub local_time: bool,
    /// `compress`: whether old files are compressed with gzip.
    pub compress: bool,
}

impl LogRotation {
    /// Reads lumberjack's JSON object. Errors start with etcd's texts.
    pub fn parse(json: &str, notes: &mut Vec<Note>) -> Result<Self, String> {
        let object: Option<Map<String, Value>> =
            serde_json::from_str(if json.is_empty() { "{}" } else { json })
                .map_err(|error| format!("improperly formatted log rotation config: {error}"))?;
        let (mut size, mut days, mut files, mut local_time, mut compress) = (0, 0, 0, false, false);
        for (key, value) in object.unwrap_or_default() {
            let invalid = |kind| format!("invalid log rotation config: {key} must be {kind}, not {value}");
            let number = || value.as_u64().ok_or_else(|| invalid("a whole number that is not negative"));
            let switch = || value.as_bool().ok_or_else(|| invalid("true or false"));
            match key.to_ascii_lowercase().as_str() {
                _ if value.is_null() => {}
                "maxsize" => size = number()?,
                // lumberjack takes a negative limit for none.
                "maxage" | "maxbackups" if value.as_i64().is_some_and(i64::is_negative) => {}
                "maxage" => days = number()?,
                "maxbackups" => files = number()?,
                "localtime" => local_time = switch()?,
                "compress" => compress = switch()?,
                _ => notes.push(Note::WithoutEffect {
                    setting: format!("{key} in --log-rotation-config-json"),
                    reason: "the keys are maxsize, maxage, maxbackups, localtime and compress",
                }),
            }
        }
        let size = if size == 0 { MAX_SIZE_MIB_DEFAULT } else { size };
        Ok(Self {
            file_bytes_max: size.saturating_mul(1024 * 1024),
            age_max: (days > 0).then(|| Duration::from_secs(days.saturating_mul(24 * 3600))),
            old_files_max: usize::try_from(files).ok().filter(|files| *files > 0),
            local_time,
            compress,
        })
    }
}

/// The rotation of the one file among `outputs`, if `--enable-log-rotation` is set.
pub(super) fn rotation(
    values: &Values,
    outputs: &[LogOutput],
    notes: &mut Vec<Note>,
) -> Result<Option<LogRotation>, String> {
    if !values.bool("enable-log-rotation") {
        return Ok(None);
    }
    let files = outputs.iter().filter(|output| matches!(output, LogOutput::File(_)));
    match files.count() {
        1 => LogRotation::parse(&values.text("log-rotation-config-json"), notes).map(Some),
        0 if outputs.len() > 1 => {
            notes.push(Note::WithoutEffect {
                setting: "--enable-log-rotation".to_owned(),
                reason: "--log-outputs names no file",
            });
            Ok(None)
        }
        _ => {
            Err("--log-outputs requires a single file path when --log-rotate-config-json is defined"
                .to_owned())
        }
    }
}

/// The level, format and outputs of the log.
pub(super) fn settings(values: &Values, notes: &mut Vec<Note>) -> Result<LogSettings, String> {
    match values.text("logger").as_str() {
        "zap" => {}
        "capnslog" => notes.push(Note::WithoutEffect {
            setting: "--logger=capnslog".to_owned(),
            reason: "lines are in zap's format, as in etcd since 3.5",
        }),
        other => return Err(format!("unknown logger option {other:?}")),
    }
    let level = match values.text("log-level").to_ascii_lowercase().as_str() {
        "debug" => LogLevel::Debug,
        "info" | "" => LogLevel::Info,
        "warn" | "warning" => LogLevel::Warn,
        "error" => LogLevel::Error,
        "dpanic" | "panic" | "fatal" => LogLevel::Fatal,
        other => return Err(format!("unrecognized level: {other:?}")),
    };
    let format = match values.text("log-format").as_str() {
        "json" | "" => LogFormat::Json,
        "console" => LogFormat::Console,
        other => {
            return Err(format!("unknown log format: {other}, supported values json, console"));
        }
    };
    let named = values.text("log-outputs");
    let mut outputs: Vec<LogOutput> = Vec::new();
    for name in named.split(',').map(str::trim) {
        let output = match name {
            "default" if named != "default" => {
                return Err("multi logoutput for \"default\" is not supported yet".into());
            }
            "systemd/journal" => {
                notes.push(Note::WithoutEffect {
                    setting: "--log-outputs=systemd/journal".to_owned(),
                    reason: "lines go to standard error, which systemd connects to the journal",
                });
                LogOutput::Stderr
            }
            "" if !named.is_empty() => return Err("--log-outputs has an empty entry".into()),
            "" | "default" | "stderr" => LogOutput::Stderr,
            "stdout" => LogOutput::Stdout,
            path => LogOutput::File(path.strip_prefix("file://").unwrap_or(path).into()),
        };
        if !outputs.contains(&output) {
            outputs.push(output);
        }
    }
    Ok(LogSettings { level, format, outputs })
}
