//! [`Options`]: the flags of `kelson shadow`.

use std::path::PathBuf;
use std::time::Duration;

use kelson_shared::config::flags::quantity;
use kelson_shared::config::urls::Url;
use kelson_shared::rpc::client::Access;

use crate::common::arguments::{Arguments, plain};
use crate::common::connection;
use crate::common::flag::Flag;
use crate::common::output::CommandError;

#[rustfmt::skip]
pub(super) const FLAGS: &[Flag] = &[
    Flag::value("etcd-data-dir", "", "The member's data directory."),
    Flag::value("etcd-wal-dir", "", "The member's --wal-dir, if it has one."),
    Flag::value("data-dir", "", "Directory for the copy. Put it on the file system of the member's."),
    Flag::value("listen-metrics-urls", "", "http URLs that serve /metrics, separated by commas."),
    Flag::value("scan-interval", "1h", "Longest time between two hash comparisons. One that follows no compaction \
        makes etcd scan its database, which delays the member's writes."),
];

/// A parsed command line.
pub(super) struct Options {
    pub etcd_data_dir: PathBuf,
    pub etcd_wal_dir: PathBuf,
    pub data_dir: PathBuf,
    pub metrics_urls: Vec<Url>,
    pub scan_interval: Duration,
    pub access: Access,
}

impl Options {
    pub(super) fn of(arguments: &Arguments) -> Result<Self, CommandError> {
        let etcd_data_dir: PathBuf = arguments.required("etcd-data-dir", plain)?;
        Ok(Self {
            etcd_wal_dir: arguments.path("etcd-wal-dir").unwrap_or_else(|| etcd_data_dir.join("member/wal")),
            etcd_data_dir,
            data_dir: arguments.required("data-dir", plain)?,
            metrics_urls: arguments.list("listen-metrics-urls", |text| match Url::parse(text)? {
                url if url.is_tcp() && !url.is_tls() => Ok(url),
                _ => Err("only http URLs are served".to_owned()),
            })?,
            scan_interval: arguments.required("scan-interval", |text| {
                match quantity::duration(text)?.length() {
                    length if length >= Duration::from_secs(1) => Ok(length),
                    _ => Err("it must be at least 1s".to_owned()),
                }
            })?,
            access: connection::access(arguments)?,
        })
    }

    /// The path of etcd's database.
    pub(super) fn etcd_database(&self) -> PathBuf {
        self.etcd_data_dir.join("member/snap/db")
    }
}
