//! [`Options`]: the flags of `kelson shadow`.

use std::path::PathBuf;
use std::time::Duration;

use crate::cli::connection_flags::{self, ConnectionFlags, invalid, variable_of};
use crate::config::flags::go_value;
use crate::config::flags::parse::GrammarError;
use crate::config::urls::Url;

/// The text of `--help`.
pub(super) const USAGE: &str = "Usage: kelson shadow --etcd-data-dir DIR --data-dir DIR [flags]
  Follow a running etcd member, replay its log into a Kelson store, and compare the two. It only reads from etcd.
  Exit 1 at a difference. With auth enabled, this needs the root role.

  --etcd-data-dir ''                  The member's data directory.
  --etcd-wal-dir ''                   The member's --wal-dir, if it has one.
  --data-dir ''                       Directory for the copy. Put it on the file system of the member's.
  --endpoints '127.0.0.1:2379'        Client URLs, separated by commas. That of the member is used.
  --listen-metrics-urls ''            http URLs that serve /metrics, separated by commas.
  --scan-interval '1h'                Longest time between two hash comparisons. One that follows no compaction makes
                                      etcd scan its database, which delays the member's writes.
  --cacert ''                         CA bundle that verifies the member; by default the system's.
  --cert '', --key ''                 Client certificate and its key.
  --insecure-skip-tls-verify 'false'  Accept any certificate from the member.
  --user ''                           NAME or NAME:PASSWORD. A missing password is read from standard input.
  --password ''                       Password; --user is then only a name.
  --command-timeout '10s'             Time limit for each call, apart from snapshots and scans.

  A connection flag that is not given is read from etcdctl's variable for it, such as ETCDCTL_CACERT.
";

const OWN: [&str; 5] = [
    "etcd-data-dir",
    "etcd-wal-dir",
    "data-dir",
    "listen-metrics-urls",
    "scan-interval",
];

/// A parsed command line.
pub(super) struct Options {
    pub etcd_data_dir: PathBuf,
    pub etcd_wal_dir: PathBuf,
    pub data_dir: PathBuf,
    pub metrics_urls: Vec<Url>,
    pub scan_interval: Duration,
    pub connection: ConnectionFlags,
}

impl Options {
    /// Parses `arguments`. `variable` looks up the environment.
    pub(super) fn parse(
        arguments: &[String],
        variable: impl Fn(&str) -> Option<String>,
    ) -> Result<Self, GrammarError> {
        let flags = connection_flags::parse(arguments, &OWN)?;
        let text = |name: &str| {
            let given = flags
                .iter()
                .rfind(|given| given.name == name)
                .map(|given| given.value.clone());
            let inherited = || variable(&variable_of(name)).filter(|_| !OWN.contains(&name));
            given.or_else(inherited).filter(|text| !text.is_empty())
        };
        Self::from_texts(text).map_err(GrammarError::Value)
    }

    fn from_texts(text: impl Fn(&str) -> Option<String>) -> Result<Self, String> {
        let path = |name| {
            text(name)
                .map(PathBuf::from)
                .ok_or_else(|| format!("--{name} is required"))
        };
        let etcd_data_dir = path("etcd-data-dir")?;
        let plain = |text: &str| match Url::parse(text)? {
            url if url.is_tcp() && !url.is_tls() => Ok(url),
            _ => Err("only http URLs are served".to_owned()),
        };
        let urls = text("listen-metrics-urls");
        let urls: Result<_, _> = urls.iter().flat_map(|urls| urls.split(',')).map(plain).collect();
        let interval = go_value::parse_duration(text("scan-interval").as_deref().unwrap_or("1h"));
        let interval = interval.and_then(|interval| match interval.length() {
            length if length >= Duration::from_secs(1) => Ok(length),
            _ => Err("it must be at least 1s".to_owned()),
        });
        Ok(Self {
            etcd_wal_dir: path("etcd-wal-dir").unwrap_or_else(|_| etcd_data_dir.join("member/wal")),
            etcd_data_dir,
            data_dir: path("data-dir")?,
            metrics_urls: urls.map_err(invalid("listen-metrics-urls"))?,
            scan_interval: interval.map_err(invalid("scan-interval"))?,
            connection: ConnectionFlags::new(text)?,
        })
    }

    /// The path of etcd's database.
    pub(super) fn etcd_database(&self) -> PathBuf {
        self.etcd_data_dir.join("member/snap/db")
    }
}
