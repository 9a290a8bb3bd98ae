//! Configuration: turns etcd's flags, environment variables and YAML file into a validated [`Config`].
//!
//! [`Config::load`] is the entry point. [`flags`] parses and merges the three sources, and `validate.rs`
//! checks the settings against each other. [`tls`] and [`tls_policy`] hold the TLS settings; [`bootstrap`]
//! and [`ids`] derive the initial membership. Warnings wait in [`diagnostics`] until logging has started.
//!
//! No flag is ignored silently: each is served, accepted without effect and logged, or refused at startup.
//! `docs/flags.md` is the reference for operators.

pub mod archive;
pub mod auth;
pub mod bootstrap;
pub mod diagnostics;
pub mod discovery;
pub mod feature_gates;
pub mod flags;
pub mod http;
pub mod ids;
pub mod inheritance;
pub mod inline_comments;
pub mod limits;
mod log;
pub mod prefix_rules;
pub(crate) mod self_add;
pub mod srv;
mod storage;
#[cfg(test)]
mod tests;
pub mod tls;
pub mod tls_policy;
pub mod traces;
pub mod urls;
mod validate;

use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use kelson_raft::config::{LeaderPriority, RecoveryRevision};
use kelson_storage::disk::os::RealDisk;

use self::archive::ArchiveSettings;
use self::auth::AuthSettings;
use self::diagnostics::Note;
use self::discovery::Discovery;
use self::feature_gates::FeatureGates;
use self::flags::merge::Values;
use self::http::HttpSettings;
pub use self::log::LogRotation;
use self::self_add::SelfAdd;
use self::storage::{QuotaSettings, StorageSettings};
use self::tls::Security;
use self::traces::TraceSettings;
use self::urls::Url;
pub use self::validate::NEW_REVISION_MAX;
use crate::base::socket::Address;

/// The validated settings of one member.
#[derive(Clone, Debug)]
pub struct Config {
    /// `--name`.
    pub name: String,
    /// `--data-dir`, or `<name>.etcd`.
    pub data_dir: PathBuf,
    /// `--wal-dir`.
    pub wal_dir: Option<PathBuf>,
    /// What all members should agree on.
    pub cluster: ClusterSettings,
    /// How this member enters the cluster, and which membership changes it allows.
    pub membership: MembershipSettings,
    /// Where this member listens.
    pub listen: Listen,
    /// TLS.
    pub security: Security,
    /// Tokens, password hashes and the audit log.
    pub auth: AuthSettings,
    /// `--advertise-client-urls`: published to clients.
    pub advertise_client_urls: Vec<Url>,
    /// Bounds on what clients may ask.
    pub limits: Limits,
    /// HTTP/2 pings to clients.
    pub keepalive: Keepalive,
    /// The JSON gateway, CORS and the host whitelist.
    pub http: HttpSettings,
    /// `--snapshot-count`: applied entries between checkpoints.
    pub snapshot_count: u64,
    /// `--snapshot-catchup-entries`: log entries kept behind a checkpoint.
    pub snapshot_catchup_entries: u64,
    /// Files of the log that may hold entries which a checkpoint covers; 0: any number.
    pub max_wals: u64,
    /// Bytes kept in memory so as not to be read again.
    pub cache_bytes: u64,
    /// `--response-memory-bytes`: the budget for responses that clients have not read yet.
    pub response_memory_bytes: u64,
    /// `--worker-threads`: the threads that serve client connections; 0 if the main thread does.
    pub worker_threads: usize,
    /// `--auto-backup-dir` and its related flags; `None`: no scheduled backups.
    pub auto_backup: Option<AutoBackup>,
    /// `--watch-progress-notify-interval`, never zero.
    pub watch_progress_notify_interval: Duration,
    /// `--warning-apply-duration`.
    pub warning_apply_duration: Duration,
    /// `--warning-unary-request-duration`.
    pub warning_unary_request_duration: Duration,
    /// `--metrics=extensive`: how long calls take, too.
    pub extensive_metrics: bool,
    /// `--unsafe-no-fsync`.
    pub unsafe_no_fsync: bool,
    /// Where and how to log.
    pub log: LogSettings,
    /// `--enable-log-rotation` and its settings; `None`: the log file is not rotated.
    pub log_rotation: Option<LogRotation>,
    /// `--feature-gates`.
    pub feature_gates: FeatureGates,
    /// `--reclaim-space`: whether free pages of the database are returned to the file system.
    pub reclaim_space: bool,
    /// `--lease-checkpoint-interval`: the time without a renewal after which a lease gets a checkpoint.
    /// `None` if that feature gate is off.
    pub lease_checkpoint_interval: Option<Duration>,
    /// `--shadow-dir`: the copy from which an adoption starts.
    pub shadow_dir: Option<PathBuf>,
    pub storage: StorageSettings,
    pub archive: ArchiveSettings,
    pub quotas: QuotaSettings,
    /// `--leader-priority` or `--witness`.
    pub leader_priority: LeaderPriority,
    /// `--replica`.
    pub has_replica_flag: bool,
    /// `--fairness`.
    pub fairness: bool,
    /// `--client-failover`.
    pub client_failover: bool,
    /// `--client-failover-all-watches`, unless `--client-failover` is false.
    pub fails_over_all_watches: bool,
    pub discovery: Option<Discovery>,
    pub self_add: Option<SelfAdd>,
    /// `--restored`.
    pub restored: Option<String>,
    /// `--new-revision` and `--keep-revision`.
    pub recovery_revision: RecoveryRevision,
    pub traces: Option<TraceSettings>,
    /// `--auth-root-password-file`.
    pub root_password_file: Option<PathBuf>,
    /// Whether the member belongs to an embedded cluster, such as that of `kelson dev`, which deletes its
    /// data. No flag sets it.
    pub is_throwaway: bool,
    /// The settings directory of a member in kubeadm's static pod. No flag sets it.
    pub settings_directory: Option<Arc<dyn inheritance::SettingsDirectory>>,
    /// The command line without the program's name and without credentials.
    pub arguments: Vec<String>,
}

impl Config {
    /// Reads a command line without the program's name, an environment, and the file that they name. Returns
    /// the settings, and notes to log once logging has started.
    ///
    /// `default_host` is called at most once, for the address to advertise in place of an unspecified one.
    ///
    /// # Errors
    /// The reason why no server is to be started, which includes `--help` and `--version`.
    pub fn load(
        arguments: &[String],
        environment: &[(String, String)],
        default_host: impl FnOnce() -> Option<IpAddr>,
    ) -> Result<(Self, Vec<Note>), Ending> {
        if let Some(command @ ("gateway" | "grpc-proxy")) = arguments.first().map(String::as_str) {
            return Err(Ending::Invalid(format!("the command {command} is not served by this server")));
        }
        let mut values = Values::read(arguments, environment)?;
        let mut notes = values.take_notes();
        let mut config = validate::config(&values, &mut notes, default_host).map_err(Ending::Invalid)?;
        config.arguments = flags::redacted(arguments);
        Ok((config, notes))
    }

    /// Returns the descriptors that the settings add to the reserve for the member's own files.
    pub fn extra_descriptors(&self) -> u64 {
        self.max_wals.saturating_add((self.worker_threads * crate::base::workers::DESCRIPTORS_EACH) as u64)
    }

    /// The disk that `--unsafe-no-fsync` and `--reclaim-space` select.
    pub fn disk(&self) -> RealDisk {
        let disk = if self.unsafe_no_fsync { RealDisk::without_sync() } else { RealDisk::new() };
        disk.with_hole_punching(self.reclaim_space)
    }
}

/// Settings that should be the same on every member.
#[derive(Clone, Debug)]
pub struct ClusterSettings {
    /// `--initial-cluster` as given, or this member alone. Read only when there is no data yet: see
    /// [`bootstrap`].
    pub initial_cluster: String,
    /// `--initial-cluster-token`.
    pub token: String,
    /// `--initial-cluster-state=existing`.
    pub joins_existing: bool,
    /// `--initial-advertise-peer-urls`. Local, but part of the bootstrap.
    pub advertise_peer_urls: Vec<Url>,
    /// `--heartbeat-interval`. Longer: fewer messages, failures are noticed later.
    pub heartbeat: Duration,
    /// `--election-timeout`. Shorter: failures are noticed earlier, slow networks lose leaders for nothing.
    pub election_timeout: Duration,
    /// `--pre-vote`.
    pub pre_vote: bool,
    /// `--auto-compaction-mode` and `--auto-compaction-retention`; none: off.
    pub auto_compaction: Option<AutoCompaction>,
    /// `--quota-backend-bytes`; none: no quota.
    pub quota_backend_bytes: Option<u64>,
}

/// How a member enters its cluster, and which membership changes it allows its clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MembershipSettings {
    /// `--strict-reconfig-check`.
    pub strict_reconfig_check: bool,
    /// `--max-learners`.
    pub max_learners: u64,
    /// `--force-new-cluster`.
    pub force_new_cluster: bool,
    /// `--self-heal`.
    pub self_heal: bool,
    /// `--strict-bootstrap`, which `--self-add` implies.
    pub strict_bootstrap: bool,
}

/// Where this member listens.
#[derive(Clone, Debug)]
pub struct Listen {
    /// `--listen-peer-urls`.
    pub peer: Vec<Url>,
    /// `--listen-client-urls`.
    pub client: Vec<Url>,
    /// `--listen-client-http-urls`; when not empty, `client` speaks gRPC alone.
    pub client_http: Vec<Url>,
    /// `--listen-metrics-urls`.
    pub metrics: Vec<Url>,
    /// `--socket-reuse-port`.
    pub reuse_port: bool,
}

impl Listen {
    /// The addresses for the peer transport to listen on, in the order in which to bind them.
    pub fn peer_addresses(&self) -> Result<Vec<String>, String> {
        let addresses = self.peer.iter().map(Url::listen_address);
        let mut addresses = addresses.collect::<Result<Vec<_>, _>>()?;
        addresses.sort_by_key(Address::is_wildcard);
        Ok(addresses.iter().map(Address::to_string).collect())
    }
}

/// The settings of scheduled backups.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AutoBackup {
    /// `--auto-backup-dir`.
    pub directory: PathBuf,
    /// `--auto-backup-interval`, at least 1 s. Shorter: a restore loses less, and the database is read more
    /// often.
    pub interval: Duration,
    /// `--auto-backup-retention`: the number of backups to keep, at least 1.
    pub retention: u64,
}

/// What history is kept when nobody compacts by hand.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AutoCompaction {
    /// That of this time. Longer: more history for watchers that come back, more space.
    Periodic(Duration),
    /// So many revisions.
    Revisions(u64),
}

/// Bounds on what clients may ask.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// `--max-txn-ops`.
    pub max_txn_ops: usize,
    /// `--max-request-bytes`.
    pub max_request_bytes: usize,
    /// `--max-concurrent-streams`, per client connection.
    pub max_concurrent_streams: u32,
}

/// HTTP/2 pings to clients that say nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Keepalive {
    /// `--grpc-keepalive-interval`; none: no pings.
    pub interval: Option<Duration>,
    /// `--grpc-keepalive-timeout`; none: an answer is never missed.
    pub timeout: Option<Duration>,
}

/// Where and how to log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogSettings {
    /// `--log-level`.
    pub level: LogLevel,
    /// `--log-format`.
    pub format: LogFormat,
    /// `--log-outputs`.
    pub outputs: Vec<LogOutput>,
}

impl Default for LogSettings {
    fn default() -> Self {
        Self { level: LogLevel::Info, format: LogFormat::Json, outputs: vec![LogOutput::Stderr] }
    }
}

/// The least important line that is written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogLevel {
    /// Everything.
    Debug,
    /// Changes of state.
    Info,
    /// Odd, but coping.
    Warn,
    /// A person should look.
    Error,
    /// Only what ends the process (zap's `dpanic`, `panic` and `fatal`).
    Fatal,
}

/// The shape of a line.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogFormat {
    /// One JSON object.
    Json,
    /// Tab-separated, fields as JSON.
    Console,
}

/// Where lines go.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LogOutput {
    /// Standard error.
    Stderr,
    /// Standard output.
    Stdout,
    /// A file, appended to.
    File(PathBuf),
}

/// Why no server is to be started.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Ending {
    /// Print the version, exit 0.
    Version,
    /// Print the usage, exit 0.
    Help,
    /// The command line cannot be read: the text on standard error, exit 2.
    Syntax(String),
    /// A variable and its flag were both given; exit 1.
    Shadowed {
        /// The variable.
        variable: String,
    },
    /// A setting is refused; exit 1.
    Invalid(String),
}

/// The address of the interface that the default route leaves by. Asks the kernel's routing table; sends
/// nothing.
pub fn default_route_address() -> Option<IpAddr> {
    // 192.0.2.0/24 is reserved for documentation: connecting a datagram socket only looks the route up.
    let socket = std::net::UdpSocket::bind(("0.0.0.0", 0)).ok()?;
    socket.connect(("192.0.2.1", 9)).ok()?;
    let address = socket.local_addr().ok()?.ip();
    (!address.is_unspecified() && !address.is_loopback()).then_some(address)
}
