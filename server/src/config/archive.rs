//! [`ArchiveSettings`]: the flags of the continuous archive.

use std::fmt;
use std::path::PathBuf;
use std::time::Duration;

use super::flags::go_value;
use super::flags::merge::Values;
use crate::base::envelope::Recipients;

const DAY: Duration = Duration::from_secs(24 * 3600);

/// Shortest retention. It is also the time between two bases.
const RETENTION_MIN: Duration = Duration::from_secs(60);

/// Longest retention. Its 1.6 million segments take about 200 MiB while they are listed.
const RETENTION_MAX: Duration = Duration::from_secs(90 * DAY.as_secs());

/// What a member archives, and where.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ArchiveSettings {
    /// `--archive-url`.
    pub location: Option<Location>,
    /// `--archive-retention`.
    pub retention: Duration,
    /// `--archive-recipient`, which also applies to scheduled backups.
    pub recipients: Recipients,
}

impl Default for ArchiveSettings {
    fn default() -> Self {
        Self {
            location: None,
            retention: 7 * DAY,
            recipients: Recipients::default(),
        }
    }
}

impl ArchiveSettings {
    pub(super) fn of(values: &Values) -> Result<Self, String> {
        let invalid = |name: &'static str| move |why: String| format!("invalid value for --{name}: {why}");
        let url = Some(values.text("archive-url")).filter(|url| !url.is_empty());
        let location = url.map(|url| Location::parse(&url)).transpose();
        let settings = Self {
            location: location.map_err(invalid("archive-url"))?,
            retention: parse_period(&values.text("archive-retention"))
                .map_err(invalid("archive-retention"))?,
            recipients: Recipients::parse(&values.text("archive-recipient"))
                .map_err(invalid("archive-recipient"))?,
        };
        if !(RETENTION_MIN..=RETENTION_MAX).contains(&settings.retention) {
            return Err("--archive-retention must be between 1m and 90d".to_owned());
        }
        if settings.location.is_none() && settings.retention != Self::default().retention {
            return Err("--archive-retention needs --archive-url".to_owned());
        }
        if settings.location.is_none()
            && settings.recipients.encrypts()
            && values.text("auto-backup-dir").is_empty()
        {
            return Err("--archive-recipient needs --archive-url or --auto-backup-dir".to_owned());
        }
        Ok(settings)
    }
}

/// Parses a duration as Go does, which may begin with whole days: `7d`, `1d12h` or `90m`.
pub(crate) fn parse_period(text: &str) -> Result<Duration, String> {
    let (days, rest) = text.split_once('d').unwrap_or(("0", text));
    let rest = match rest {
        "" if !text.is_empty() => Some(Duration::ZERO),
        rest if rest.starts_with(['-', '+']) => None,
        rest => go_value::parse_duration(rest).ok().map(|rest| rest.length()),
    };
    let period = days
        .parse::<u32>()
        .ok()
        .zip(rest)
        .map(|(days, rest)| days * DAY + rest);
    // Such as `1.5d`.
    let fractional = || {
        go_value::parse_duration(text)
            .ok()
            .filter(|_| !text.starts_with(['-', '+']))
    };
    let period = period.or_else(|| Some(fractional()?.length()));
    period.ok_or_else(|| "expected a duration such as 7d, 36h or 10m".to_owned())
}

/// Where an archive is.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Location {
    /// A path in a bucket, without a slash at either end. It may be empty.
    S3 { bucket: String, path: String },
    /// An absolute path.
    Directory(PathBuf),
}

impl Location {
    /// Parses `s3://bucket/path` or `file:///path`. The path is taken literally. The error never quotes the URL, because
    /// it may have credentials.
    pub(crate) fn parse(url: &str) -> Result<Self, String> {
        let refuse = |why: &str| Err(why.to_owned());
        let (scheme, rest) = url.split_once("://").unwrap_or_default();
        let (host, path) = rest.split_once('/').unwrap_or((rest, ""));
        let path = path.trim_end_matches('/');
        let is_name = |byte: u8| byte.is_ascii_alphanumeric() || b"-._".contains(&byte);
        let is_odd = |part: &str| ["", ".", ".."].contains(&part) || part.contains(char::is_control);
        match scheme {
            "s3" if rest.contains(['@', '?']) => refuse(
                "it cannot have credentials or options; set AWS_ACCESS_KEY_ID, AWS_ENDPOINT_URL and so on",
            ),
            "s3" if host.is_empty() || !host.bytes().all(is_name) => refuse(
                "expected a bucket's name after s3://; the server's address belongs in AWS_ENDPOINT_URL",
            ),
            "file" if !host.is_empty() || path.is_empty() => {
                refuse("expected an absolute path, as in file:///mnt/archive")
            }
            "s3" | "file" if !path.is_empty() && path.split('/').any(is_odd) => {
                refuse("its path has an empty part, a dot or a control character")
            }
            "s3" => Ok(Self::S3 {
                bucket: host.to_owned(),
                path: path.to_owned(),
            }),
            "file" => Ok(Self::Directory(format!("/{path}").into())),
            _ => refuse("expected s3://bucket/path or file:///path"),
        }
    }
}

impl fmt::Display for Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::S3 { bucket, path } => write!(f, "s3://{bucket}/{path}"),
            Self::Directory(path) => write!(f, "file://{}", path.display()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn periods_may_have_days() {
        let hours = |text| parse_period(text).map(|period| period.as_secs() / 3600);
        assert_eq!(
            ["7d", "1d12h", "1.5d", "120m"].map(hours),
            [Ok(168), Ok(36), Ok(36), Ok(2)]
        );
        for text in ["", "7", "d", "-1h", "1d-1h", "7days", "1w"] {
            assert!(hours(text).is_err(), "{text}");
        }
    }

    #[test]
    fn a_refused_url_is_not_quoted() {
        for url in ["s3://bucket/a/b", "file:///mnt/an archive"] {
            assert_eq!(Location::parse(&format!("{url}/")).unwrap().to_string(), url);
        }
        for url in [
            "s3://key:hunter2@bucket",
            "s3://key:hunter2/more@bucket",
            "s3://bucket/a?secret=hunter2",
            "s3://hunter2:9000/bucket",
            "https://key:hunter2@host/bucket",
            "file://hunter2/archive",
            "file:///a/../hunter2",
            "/hunter2",
        ] {
            assert!(!Location::parse(url).unwrap_err().contains("hunter2"), "{url}");
        }
    }
}
