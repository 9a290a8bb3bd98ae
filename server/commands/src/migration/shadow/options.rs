//! [`Options`]: the flags of `kelson shadow`.

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use kelson_shared::config::urls::Url;
use kelson_shared::rpc::client::Access;

use crate::common::connection::Connection;
use crate::common::output::CommandError;
use crate::common::values::{duration, invalid, items};

/// Follow a running etcd member, replay its log into a Kelson store, and compare the two.
///
/// It only reads from etcd, at the endpoint that is this member's. With auth enabled, this needs the root
/// role.
///
/// Exits with 0 after SIGTERM or SIGINT, and with 1 at a difference or an error.
///
/// The shadow resumes after a restart, and takes a new snapshot if it cannot follow the log. To start over,
/// delete its directory. The metrics kelson_shadow_* include its lag.
#[derive(Args)]
pub struct Shadow {
    /// The member's data directory.
    #[arg(long, value_name = "PATH")]
    etcd_data_dir: PathBuf,
    /// The member's --wal-dir, if it has one.
    #[arg(long, value_name = "PATH")]
    etcd_wal_dir: Option<PathBuf>,
    /// Directory for the copy. Put it on the same file system as the member's data directory.
    #[arg(long, value_name = "PATH")]
    data_dir: PathBuf,
    /// http URLs that serve /metrics, separated by commas.
    #[arg(long, value_name = "URLS")]
    listen_metrics_urls: Vec<String>,
    /// Longest time between two hash comparisons. One that follows no compaction makes etcd scan its
    /// database, which delays the member's writes.
    #[arg(long, value_name = "DURATION", default_value = "1h", value_parser = scan_interval)]
    scan_interval: Duration,
    #[command(flatten)]
    connection: Connection,
}

/// The checked flags, with their defaults.
pub(super) struct Options {
    pub etcd_data_dir: PathBuf,
    pub etcd_wal_dir: PathBuf,
    pub data_dir: PathBuf,
    pub metrics_urls: Vec<Url>,
    pub scan_interval: Duration,
    pub access: Access,
}

impl Options {
    pub(super) fn of(arguments: &Shadow) -> Result<Self, CommandError> {
        let etcd_data_dir = arguments.etcd_data_dir.clone();
        let metrics_urls = items(&arguments.listen_metrics_urls)
            .into_iter()
            .map(|text| metrics_url(&text).map_err(|cause| invalid("--listen-metrics-urls", &text, &cause)));
        Ok(Self {
            etcd_wal_dir: arguments.etcd_wal_dir.clone().unwrap_or_else(|| etcd_data_dir.join("member/wal")),
            etcd_data_dir,
            data_dir: arguments.data_dir.clone(),
            metrics_urls: metrics_urls.collect::<Result<_, _>>()?,
            scan_interval: arguments.scan_interval,
            access: arguments.connection.access()?,
        })
    }

    /// The path of etcd's database.
    pub(super) fn etcd_database(&self) -> PathBuf {
        self.etcd_data_dir.join("member/snap/db")
    }
}

fn metrics_url(text: &str) -> Result<Url, String> {
    match Url::parse(text)? {
        url if url.is_tcp() && !url.is_tls() => Ok(url),
        _ => Err("only http URLs are served".to_owned()),
    }
}

fn scan_interval(text: &str) -> Result<Duration, String> {
    match duration(text)? {
        length if length >= Duration::from_secs(1) => Ok(length),
        _ => Err("it must be at least 1s".to_owned()),
    }
}
