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

/// Longest bucket and path on Azure and Google Cloud, in bytes. Both limit the whole name of a file to this.
const URL_BYTES_MAX: usize = 1024;

/// What a member archives, and where.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ArchiveSettings {
    /// `--archive-url`.
    pub location: Option<Location>,
    /// `--archive-retention`.
    pub retention: Duration,
    /// `--archive-recipient`, which also applies to scheduled backups.
    pub recipients: Recipients,
    /// `--allow-plaintext-backups`.
    pub allows_plaintext: bool,
}

impl Default for ArchiveSettings {
    fn default() -> Self {
        Self {
            location: None,
            retention: 7 * DAY,
            recipients: Recipients::default(),
            allows_plaintext: false,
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
            allows_plaintext: values.bool("allow-plaintext-backups"),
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
pub fn parse_period(text: &str) -> Result<Duration, String> {
    let period = go_value::parse_duration(text).ok().filter(|_| !text.starts_with(['-', '+']));
    period
        .map(|period| period.length())
        .ok_or_else(|| "expected a duration such as 7d, 36h or 10m".to_owned())
}

/// The kind of service that has a bucket.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Provider {
    /// Amazon S3, or any server with its API.
    S3,
    /// Azure Blob Storage, which calls a bucket a container.
    Azure,
    /// Google Cloud Storage.
    Google,
}

impl Provider {
    pub const ALL: [Self; 3] = [Self::S3, Self::Azure, Self::Google];

    /// Returns its name in messages.
    pub fn name(self) -> &'static str {
        match self {
            Self::S3 => "S3",
            Self::Azure => "Azure",
            Self::Google => "Google Cloud",
        }
    }

    /// Returns what the names of the variables begin with that configure its client.
    pub fn variable_prefix(self) -> &'static str {
        match self {
            Self::S3 => "AWS_",
            Self::Azure => "AZURE_",
            Self::Google => "GOOGLE_",
        }
    }

    fn scheme(self) -> &'static str {
        match self {
            Self::S3 => "s3",
            Self::Azure => "az",
            Self::Google => "gs",
        }
    }

    /// Checks the name of a bucket, and the `rest` of its URL.
    fn check(self, bucket: &str, rest: &str) -> Result<(), String> {
        let (variables, expectation) = match self {
            Self::S3 => (
                "AWS_ACCESS_KEY_ID, AWS_ENDPOINT_URL",
                "a bucket's name after s3://; the server's address belongs in AWS_ENDPOINT_URL",
            ),
            Self::Azure => (
                "AZURE_STORAGE_ACCOUNT_NAME, AZURE_STORAGE_SAS_TOKEN",
                "a container's name after az://; the account belongs in AZURE_STORAGE_ACCOUNT_NAME",
            ),
            Self::Google => (
                "GOOGLE_APPLICATION_CREDENTIALS",
                "a bucket's name after gs://; the server's address belongs in GOOGLE_BASE_URL",
            ),
        };
        if bucket.contains(['@', '?']) || rest.contains(['@', '?']) {
            return Err(format!("it cannot have credentials or options; set {variables} and so on"));
        }
        // No container has a dot in its name, so that is the host name of an account.
        let signs: &[u8] = if self == Self::Azure { b"-" } else { b"-._" };
        if bucket.is_empty()
            || !bucket.bytes().all(|byte| byte.is_ascii_alphanumeric() || signs.contains(&byte))
        {
            return Err(format!("expected {expectation}"));
        }
        if self != Self::S3 && bucket.len() + rest.len() > URL_BYTES_MAX {
            return Err(format!("it is longer than {URL_BYTES_MAX} bytes"));
        }
        Ok(())
    }
}

/// Where an archive is.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Location {
    /// A path in a bucket, without a slash at either end. It may be empty.
    Bucket { provider: Provider, bucket: String, path: String },
    /// An absolute path.
    Directory(PathBuf),
}

impl Location {
    /// Parses `s3://bucket/path`, `az://container/path`, `gs://bucket/path` or `file:///path`. The path is
    /// taken literally. The error never quotes the URL, because it may have credentials.
    pub fn parse(url: &str) -> Result<Self, String> {
        let refuse = |why: &str| Err(why.to_owned());
        let (scheme, rest) = url.split_once("://").unwrap_or_default();
        let (host, path) = rest.split_once('/').unwrap_or((rest, ""));
        let path = path.trim_end_matches('/');
        let location = match Provider::ALL.into_iter().find(|provider| provider.scheme() == scheme) {
            Some(provider) => {
                provider.check(host, path)?;
                let (bucket, path) = (host.to_owned(), path.to_owned());
                Self::Bucket { provider, bucket, path }
            }
            None if scheme != "file" => {
                return refuse(
                    "expected s3://bucket/path, az://container/path, gs://bucket/path or file:///path",
                );
            }
            None if !host.is_empty() || path.is_empty() => {
                return refuse("expected an absolute path, as in file:///mnt/archive");
            }
            None => Self::Directory(format!("/{path}").into()),
        };
        let is_odd = |part: &str| ["", ".", ".."].contains(&part) || part.contains(char::is_control);
        if !path.is_empty() && path.split('/').any(is_odd) {
            return refuse("its path has an empty part, a dot or a control character");
        }
        Ok(location)
    }

    /// Returns the provider of its bucket; `None` for a directory.
    pub fn provider(&self) -> Option<Provider> {
        match self {
            Self::Bucket { provider, .. } => Some(*provider),
            Self::Directory(_) => None,
        }
    }
}

impl fmt::Display for Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Bucket { provider, bucket, path } => write!(f, "{}://{bucket}/{path}", provider.scheme()),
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
        assert_eq!(["7d", "1d12h", "1.5d", "120m"].map(hours), [Ok(168), Ok(36), Ok(36), Ok(2)]);
        for text in ["", "7", "d", "-1h", "1d-1h", "7days", "1w"] {
            assert!(hours(text).is_err(), "{text}");
        }
    }

    #[test]
    fn a_refused_url_is_not_quoted() {
        for url in ["s3://bucket/a/b", "az://container/a", "gs://a.example/b", "file:///mnt/an archive"] {
            assert_eq!(Location::parse(&format!("{url}/")).unwrap().to_string(), url);
        }
        for url in [
            "s3://key:hunter2@bucket",
            "s3://key:hunter2/more@bucket",
            "s3://bucket/a?secret=hunter2",
            "s3://hunter2:9000/bucket",
            "az://container@hunter2.dfs.core.windows.net/a",
            "az://hunter2.blob.core.windows.net/container",
            "az://container/a?sig=hunter2",
            "gs://key:hunter2@bucket",
            "gs://bucket/hunter2//a",
            &format!("gs://bucket/{}", "hunter2".repeat(10_000)),
            "https://key:hunter2@host/bucket",
            "file://hunter2/archive",
            "file:///a/../hunter2",
            "/hunter2",
        ] {
            assert!(!Location::parse(url).unwrap_err().contains("hunter2"), "{url}");
        }
    }
}
