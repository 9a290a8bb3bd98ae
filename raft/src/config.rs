//! Node settings.

use std::path::PathBuf;
use std::time::Duration;

use kelson_storage::limits::CacheBudget;

/// One member of the static bootstrap configuration.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BootstrapMember {
    /// Derived as etcd derives it.
    pub id: u64,
    /// Where peers reach it, e.g. `http://10.0.0.1:2380`.
    pub peer_urls: Vec<String>,
}

/// What a node must know at start. Times are durations; sizes are bytes or entries as named.
#[derive(Clone, Debug)]
pub struct NodeConfig {
    /// This member.
    pub id: u64,
    /// The cluster; other clusters' peers are refused.
    pub cluster_id: u64,
    /// Where everything is kept: `<data_dir>/member/...`.
    pub data_dir: std::path::PathBuf,
    /// The log's directory when it is not below `data_dir`.
    pub wal_dir: Option<std::path::PathBuf>,
    /// Founding members; used only when there is no data yet.
    pub bootstrap: Vec<BootstrapMember>,
    /// `host:port` addresses to listen on for peers.
    pub listen_peer: Vec<String>,
    /// Leader's heartbeat period.
    pub heartbeat: Duration,
    /// Shortest election timeout.
    pub election_timeout: Duration,
    /// Entries applied between checkpoints that allow the log to be purged.
    pub snapshot_count: u64,
    /// Entries kept behind a checkpoint for slow followers.
    pub snapshot_catchup_entries: u64,
    /// Files of the log (64 MiB each) that may hold entries which a checkpoint covers; 0: any number. Fewer: a follower
    /// that was away comes back by a snapshot sooner. More: disk.
    pub max_wals: u64,
    /// Bytes kept in memory so as not to be read again: pages, records, events, log entries.
    pub cache_bytes: u64,
    /// Largest encoded command.
    pub max_request_bytes: usize,
    /// Whether elections start with a pre-vote round.
    pub pre_vote: bool,
    /// Applying one log entry for longer than this is worth a line in the log.
    pub warning_apply_duration: Duration,
    /// Never sync (tests only).
    pub unsafe_no_fsync: bool,
}

impl NodeConfig {
    /// How the cache is divided.
    pub fn cache(&self) -> CacheBudget {
        CacheBudget::of(self.cache_bytes)
    }

    /// The database file.
    pub fn database(&self) -> PathBuf {
        self.data_dir.join("member").join("snap").join("db")
    }

    /// The directory of the log's segments.
    pub fn log_directory(&self) -> PathBuf {
        self.wal_dir
            .clone()
            .unwrap_or_else(|| self.data_dir.join("member").join("wal"))
    }

    /// The deadline of proposals and reads. Source: etcd's `ReqTimeout`.
    pub fn request_timeout(&self) -> Duration {
        Duration::from_secs(5) + 2 * self.election_timeout
    }
}
