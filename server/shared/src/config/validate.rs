//! Builds a [`Config`] from flag values and checks the rules that relate settings to each other. Error texts
//! are etcd's where etcd has the same rule.

use std::net::IpAddr;
use std::path::PathBuf;
use std::time::Duration;

use kelson_raft::config::{LeaderPriority, RecoveryRevision};
use kelson_storage::limits::CACHE_BYTES_DEFAULT;

use super::archive::ArchiveSettings;
use super::auth::AuthSettings;
use super::diagnostics::Note;
use super::discovery::Discovery;
use super::flags::merge::Values;
use super::flags::quantity;
use super::http::HttpSettings;
use super::self_add::SelfAdd;
use super::storage::{QuotaSettings, StorageSettings};
use super::tls::Security;
use super::traces::TraceSettings;
use super::urls::Url;
use super::{AutoCompaction, ClusterSettings, Config, Keepalive, Limits, Listen, MembershipSettings, log};
use crate::base::encryption::KeySource;
use crate::base::workers::WORKERS_MAX;
use crate::config::limits::{RESPONSE_MEMORY_BYTES_DEFAULT, RESPONSE_MEMORY_BYTES_MIN};

/// Longest election timeout, in milliseconds. Source: etcd `maxElectionMs`.
const ELECTION_TIMEOUT_MS_MAX: u64 = 50_000;
/// Heartbeats that must fit into an election timeout. Source: etcd's validation.
const HEARTBEATS_PER_ELECTION_MIN: u64 = 5;
/// Quota when the flag is 0, in bytes. Source: etcd `DefaultQuotaBytes`.
const QUOTA_BYTES_DEFAULT: u64 = 2 * 1024 * 1024 * 1024;
/// Progress notifications when the flag is 0. Source: etcd `WatchProgressReportInterval`.
const WATCH_PROGRESS_INTERVAL_DEFAULT: Duration = Duration::from_secs(600);
/// Shortest time between progress notifications. Source: etcd `minWatchProgressInterval`.
const WATCH_PROGRESS_INTERVAL_MIN: Duration = Duration::from_millis(100);
/// `--warning-unary-request-duration` when set to 0. Source: etcd `DefaultWarningUnaryRequestDuration`.
const WARNING_UNARY_DURATION_DEFAULT: Duration = Duration::from_millis(300);
/// `--snapshot-count` and `--snapshot-catchup-entries` when set to 0. Source: etcd's defaults.
const SNAPSHOT_COUNT_DEFAULT: u64 = 10_000;
const SNAPSHOT_CATCHUP_ENTRIES_DEFAULT: u64 = 5_000;
/// Highest `--new-revision`. Clients that read JSON numbers as doubles would round a higher revision.
pub const NEW_REVISION_MAX: u64 = 1 << 53;
/// Longest `--restored`, in bytes.
const TOKEN_BYTES_MAX: usize = 256;

/// Checks `values` and makes the configuration of them.
pub(super) fn config(
    values: &Values,
    notes: &mut Vec<Note>,
    default_host: impl FnOnce() -> Option<IpAddr>,
) -> Result<Config, String> {
    let log = log::settings(values, notes)?;
    let log_rotation = log::rotation(values, &log.outputs, notes)?;
    let name = values.text("name");
    if name == "default" {
        notes.push(Note::NameIsDefault);
    }
    let listen = listen(values)?;
    let security = Security::new(values, notes)?;
    security.fit(
        &[
            ("listen-peer-urls", &listen.peer),
            ("listen-client-urls", &listen.client),
            ("listen-client-http-urls", &listen.client_http),
            ("listen-metrics-urls", &listen.metrics),
        ],
        notes,
    )?;
    let mut advertise = Advertise::new(values)?;
    advertise.replace_unspecified(&listen, notes, default_host);
    let feature_gates = values.feature_gates();
    feature_gates.validate()?;
    for (gate, value) in feature_gates.iter() {
        if let Some(reason) = gate.without_effect
            && value != gate.default
        {
            notes
                .push(Note::WithoutEffect { setting: format!("feature gate {}={value}", gate.name), reason });
        }
    }
    let data_dir = data_dir(values, &name, notes);
    let http = HttpSettings::new(values, advertise.client.iter().chain(&advertise.peer), notes);
    let cluster = cluster(values, &name, advertise.peer)?;
    let mut config = Config {
        data_dir,
        wal_dir: path(values, "wal-dir"),
        membership: MembershipSettings {
            strict_reconfig_check: values.bool("strict-reconfig-check"),
            // As in etcd, a negative limit allows no learner.
            max_learners: u64::try_from(values.int("max-learners")).unwrap_or(0),
            force_new_cluster: values.bool("force-new-cluster"),
            self_heal: values.bool("self-heal"),
            strict_bootstrap: values.bool("strict-bootstrap") || values.bool("self-add"),
        },
        listen,
        security,
        auth: AuthSettings::new(values)?,
        advertise_client_urls: if values.bool("witness") { Vec::new() } else { advertise.client },
        limits: limits(values)?,
        keepalive: Keepalive {
            interval: non_zero(values.duration("grpc-keepalive-interval").length()),
            timeout: non_zero(values.duration("grpc-keepalive-timeout").length()),
        },
        http,
        snapshot_count: or_default(values.uint("snapshot-count"), SNAPSHOT_COUNT_DEFAULT),
        snapshot_catchup_entries: or_default(
            values.uint("snapshot-catchup-entries"),
            SNAPSHOT_CATCHUP_ENTRIES_DEFAULT,
        ),
        max_wals: values.uint("max-wals"),
        cache_bytes: or_default(values.uint("cache-bytes"), CACHE_BYTES_DEFAULT),
        response_memory_bytes: response_memory_bytes(values)?,
        worker_threads: worker_threads(values)?,
        auto_backup: auto_backup(values)?,
        watch_progress_notify_interval: non_zero(values.duration("watch-progress-notify-interval").length())
            .unwrap_or(WATCH_PROGRESS_INTERVAL_DEFAULT)
            .max(WATCH_PROGRESS_INTERVAL_MIN),
        warning_apply_duration: values.duration("warning-apply-duration").length(),
        warning_unary_request_duration: non_zero(values.duration("warning-unary-request-duration").length())
            .unwrap_or(WARNING_UNARY_DURATION_DEFAULT),
        extensive_metrics: extensive_metrics(values, notes),
        unsafe_no_fsync: values.bool("unsafe-no-fsync"),
        log,
        log_rotation,
        reclaim_space: values.bool("reclaim-space"),
        lease_checkpoint_interval: feature_gates
            .enabled("LeaseCheckpoint")
            .then_some(lease_checkpoint_interval(values)?),
        restored: restored(values)?,
        recovery_revision: recovery_revision(values, notes)?,
        storage: StorageSettings {
            compresses: values.bool("compression"),
            keys: KeySource::of(|name| values.text(name))?,
        },
        quotas: QuotaSettings::of(values, cluster.quota_backend_bytes, notes)?,
        fairness: values.bool("fairness"),
        client_failover: values.bool("client-failover"),
        fails_over_all_watches: fails_over_all_watches(values, notes),
        has_replica_flag: replica(values)?,
        leader_priority: leader_priority(values)?,
        archive: ArchiveSettings::of(values)?,
        traces: TraceSettings::of(values, &name, notes)?,
        root_password_file: path(values, "auth-root-password-file"),
        shadow_dir: path(values, "shadow-dir"),
        is_throwaway: false,
        settings_directory: None,
        arguments: Vec::new(),
        discovery: None,
        self_add: None,
        cluster,
        feature_gates,
        name,
    };
    // These two are checked against the other settings.
    config.discovery = Discovery::of(values, &mut config, notes)?;
    config.self_add = SelfAdd::of(values, &config)?;
    Ok(config)
}

fn path(values: &Values, flag: &str) -> Option<PathBuf> {
    Some(values.text(flag)).filter(|path| !path.is_empty()).map(PathBuf::from)
}

fn restored(values: &Values) -> Result<Option<String>, String> {
    let token = values.text("restored");
    if token.len() > TOKEN_BYTES_MAX {
        return Err(format!("--restored has at most {TOKEN_BYTES_MAX} bytes"));
    }
    Ok(Some(token).filter(|token| !token.is_empty()))
}

fn recovery_revision(values: &Values, notes: &mut Vec<Note>) -> Result<RecoveryRevision, String> {
    let (flag, revision) = match (values.uint("new-revision"), values.bool("keep-revision")) {
        (0, false) => return Ok(RecoveryRevision::ByClock),
        (0, true) => ("--keep-revision", RecoveryRevision::Kept),
        (_, true) => return Err("--new-revision and --keep-revision exclude each other".to_owned()),
        (revision @ ..=NEW_REVISION_MAX, _) => ("--new-revision", RecoveryRevision::Given(revision)),
        _ => return Err(format!("--new-revision is at most {NEW_REVISION_MAX}")),
    };
    if values.text("restored").is_empty() && !values.bool("force-new-cluster") {
        notes.push(Note::WithoutEffect {
            setting: flag.to_owned(),
            reason: "neither --restored nor --force-new-cluster is set",
        });
    }
    Ok(revision)
}

fn fails_over_all_watches(values: &Values, notes: &mut Vec<Note>) -> bool {
    const FLAG: &str = "client-failover-all-watches";
    let fails_over = values.bool("client-failover");
    if !fails_over && values.bool(FLAG) && values.is_given(FLAG) {
        notes
            .push(Note::WithoutEffect { setting: format!("--{FLAG}"), reason: "--client-failover is false" });
    }
    fails_over && values.bool(FLAG)
}

fn or_default(value: u64, default: u64) -> u64 {
    if value == 0 { default } else { value }
}

fn non_zero(length: Duration) -> Option<Duration> {
    (!length.is_zero()).then_some(length)
}

/// As in etcd, any word but `extensive` stands for `basic`.
fn extensive_metrics(values: &Values, notes: &mut Vec<Note>) -> bool {
    let level = values.text("metrics");
    if !matches!(level.as_str(), "" | "basic" | "extensive") {
        notes.push(Note::WithoutEffect {
            setting: format!("--metrics={level}"),
            reason: "the levels are basic and extensive",
        });
    }
    level == "extensive"
}

fn data_dir(values: &Values, name: &str, notes: &mut Vec<Note>) -> PathBuf {
    let given = values.text("data-dir");
    if !given.is_empty() {
        return given.into();
    }
    let data_dir = format!("{name}.etcd");
    notes.push(Note::DataDirDefaulted { data_dir: data_dir.clone() });
    data_dir.into()
}

fn response_memory_bytes(values: &Values) -> Result<u64, String> {
    let bytes = or_default(values.uint("response-memory-bytes"), RESPONSE_MEMORY_BYTES_DEFAULT);
    if bytes < RESPONSE_MEMORY_BYTES_MIN {
        return Err(format!(
            "--response-memory-bytes must be at least {RESPONSE_MEMORY_BYTES_MIN} (set to {bytes})"
        ));
    }
    Ok(bytes)
}

fn worker_threads(values: &Values) -> Result<usize, String> {
    let text = values.text("worker-threads");
    if text == "auto" {
        return Ok(crate::base::workers::default_count());
    }
    let count = text.parse().ok().filter(|count| *count <= WORKERS_MAX);
    count.ok_or_else(|| {
        format!("--worker-threads must be auto or a number from 0 to {WORKERS_MAX} (set to {text:?})")
    })
}

fn lease_checkpoint_interval(values: &Values) -> Result<Duration, String> {
    let interval = values.duration("lease-checkpoint-interval").length();
    if interval < Duration::from_secs(1) {
        return Err("--lease-checkpoint-interval must be at least 1s".to_owned());
    }
    Ok(interval)
}

/// Returns the priority that `--leader-priority` or `--witness` sets.
fn leader_priority(values: &Values) -> Result<LeaderPriority, String> {
    if !values.bool("witness") {
        let number = values.int("leader-priority");
        let priority = u8::try_from(number).ok().and_then(LeaderPriority::new);
        return priority.ok_or_else(|| {
            format!("--leader-priority must be from 0 to {} (set to {number})", LeaderPriority::MAX)
        });
    }
    if values.is_given("leader-priority") {
        return Err(
            "--witness cannot be used with --leader-priority: a witness has the lowest priority".to_owned()
        );
    }
    if values.is_given("advertise-client-urls") {
        return Err(
            "--witness cannot be used with --advertise-client-urls: a witness advertises no client URL"
                .to_owned(),
        );
    }
    if values.bool("force-new-cluster") {
        return Err("--witness cannot be used with --force-new-cluster, because the new cluster would advertise no client URL; \
                    replace --witness by --advertise-client-urls for this start".to_owned());
    }
    Ok(LeaderPriority::WITNESS)
}

/// Returns `--replica`, unless it comes with a flag that is only for voters.
fn replica(values: &Values) -> Result<bool, String> {
    let conflict = if !values.bool("replica") {
        return Ok(false);
    } else if values.bool("witness") {
        "--witness: a witness votes, and a replica does not"
    } else if values.int("leader-priority") != 0 {
        "--leader-priority: a replica never leads"
    } else if values.bool("self-add") {
        "--self-add, which adds a voter; add the replica with `kelson member add --learner`"
    } else if !values.text("discovery-endpoints").is_empty() {
        "--discovery-endpoints, which registers a voter of a new cluster; list the members in --initial-cluster"
    } else {
        return Ok(true);
    };
    Err(format!("--replica cannot be used with {conflict}"))
}

fn auto_backup(values: &Values) -> Result<Option<super::AutoBackup>, String> {
    let directory = values.text("auto-backup-dir");
    let interval = values.duration("auto-backup-interval").length();
    let retention = values.uint("auto-backup-retention");
    if directory.is_empty() {
        let given =
            ["auto-backup-interval", "auto-backup-retention"].into_iter().find(|name| values.is_given(name));
        return given.map_or(Ok(None), |name| Err(format!("--{name} needs --auto-backup-dir")));
    }
    if interval < Duration::from_secs(1) {
        return Err("--auto-backup-interval must be at least 1s".to_owned());
    }
    if retention == 0 {
        return Err("--auto-backup-retention must be at least 1".to_owned());
    }
    Ok(Some(super::AutoBackup { directory: directory.into(), interval, retention }))
}

fn limits(values: &Values) -> Result<Limits, String> {
    // etcd takes 0 literally too. It then refuses its own first write, and never serves.
    if values.uint("max-request-bytes") == 0 {
        return Err("--max-request-bytes=0 would refuse every write. Omit the flag, or give a size in bytes"
            .to_owned());
    }
    let size = |name| usize::try_from(values.uint(name)).unwrap_or(usize::MAX);
    Ok(Limits {
        max_txn_ops: size("max-txn-ops"),
        max_request_bytes: size("max-request-bytes"),
        // As in gRPC for Go, 0 means no limit.
        max_concurrent_streams: u32::try_from(or_default(values.uint("max-concurrent-streams"), u64::MAX))
            .unwrap_or(u32::MAX),
    })
}

fn listen(values: &Values) -> Result<Listen, String> {
    let bindable = |flag: &str| -> Result<Vec<Url>, String> {
        let urls = values.urls(flag);
        for url in &urls {
            url.listen_address()?;
        }
        Ok(urls)
    };
    let listen = Listen {
        peer: bindable("listen-peer-urls")?,
        client: bindable("listen-client-urls")?,
        client_http: bindable("listen-client-http-urls")?,
        metrics: bindable("listen-metrics-urls")?,
        reuse_port: values.bool("socket-reuse-port"),
    };
    let grpc: Vec<_> = listen.client.iter().map(Url::listen_address).collect();
    if let Some(url) = listen.client_http.iter().find(|url| grpc.contains(&url.listen_address())) {
        return Err(format!(
            "cannot bind both --listen-client-urls and --listen-client-http-urls on the same url {url}"
        ));
    }
    // etcd does not apply this rule to its file.
    let needs_advertised_urls = values.is_given_outside_file("listen-client-urls") && !values.bool("witness");
    if needs_advertised_urls && !values.is_given("advertise-client-urls") {
        return Err("--advertise-client-urls is required when --listen-client-urls is set explicitly".into());
    }
    Ok(listen)
}

/// What this member says about itself.
struct Advertise {
    peer: Vec<Url>,
    client: Vec<Url>,
    peer_is_default: bool,
    client_is_default: bool,
}

impl Advertise {
    fn new(values: &Values) -> Result<Self, String> {
        let advertise = |flag: &str, form: &str| -> Result<Vec<Url>, String> {
            let urls = values.urls(flag);
            if let Some(url) = urls.iter().find(|url| url.is_tcp() && url.host().is_empty()) {
                let list = super::urls::join(&urls);
                return Err(format!("--{flag} {list:?} must be {form} (unexpected empty host ({url}))"));
            }
            Ok(urls)
        };
        let peer = advertise("initial-advertise-peer-urls", r#""host:port""#)?;
        let forms = r#"in the format "host:port", "unix:/path/to/socket" or "unixs:/path/to/socket""#;
        let client = advertise("advertise-client-urls", forms)?;
        Ok(Self {
            peer_is_default: super::urls::join(&peer) == "http://localhost:2380",
            client_is_default: super::urls::join(&client) == "http://localhost:2379",
            peer,
            client,
        })
    }

    /// Puts the default route's address where an unspecified address is listened on and localhost would be
    /// advertised.
    fn replace_unspecified(
        &mut self,
        listen: &Listen,
        notes: &mut Vec<Note>,
        default_host: impl FnOnce() -> Option<IpAddr>,
    ) {
        let everywhere =
            |urls: &[Url]| urls.first().filter(|url| matches!(url.host(), "0.0.0.0" | "::")).cloned();
        let peer = if self.peer_is_default { everywhere(&listen.peer) } else { None };
        let client = if self.client_is_default { everywhere(&listen.client) } else { None };
        if peer.is_none() && client.is_none() {
            return;
        }
        let Some(host) = default_host() else { return };
        if let Some(url) = peer {
            self.peer = vec![url.with_host(host)];
        }
        if let Some(url) = client {
            self.client = vec![url.with_host(host)];
        }
        notes.push(Note::HostDetected { host: host.to_string() });
    }
}

fn cluster(values: &Values, name: &str, advertise_peer_urls: Vec<Url>) -> Result<ClusterSettings, String> {
    let heartbeat_ms = values.uint("heartbeat-interval");
    let election_ms = values.uint("election-timeout");
    check_intervals(heartbeat_ms, election_ms)?;
    let auto_compaction =
        auto_compaction(&values.text("auto-compaction-mode"), &values.text("auto-compaction-retention"))?;
    let given = values.text("initial-cluster");
    let own: Vec<String> = advertise_peer_urls.iter().map(|url| format!("{name}={url}")).collect();
    let is_listed = |entry: &str| entry.split_once('=').is_some_and(|(listed, _)| listed.trim() == name);
    // The listed members are then only whom to ask, and this one never bootstraps a cluster.
    let has_only_seeds = values.bool("self-heal") && !given.is_empty() && !given.split(',').any(is_listed);
    let initial_cluster = if given.is_empty() {
        own.join(",")
    } else if has_only_seeds {
        format!("{given},{}", own.join(","))
    } else {
        given
    };
    Ok(ClusterSettings {
        initial_cluster,
        token: values.text("initial-cluster-token"),
        joins_existing: has_only_seeds
            || values.bool("replica")
            || values.text("initial-cluster-state") == "existing",
        advertise_peer_urls,
        heartbeat: Duration::from_millis(heartbeat_ms),
        election_timeout: Duration::from_millis(election_ms),
        pre_vote: values.bool("pre-vote"),
        auto_compaction,
        quota_backend_bytes: quota_bytes(values.int("quota-backend-bytes")),
    })
}

/// Returns the limit that a quota flag's value stands for: 0 is the default, and a negative value is no
/// limit.
pub(super) fn quota_bytes(value: i64) -> Option<u64> {
    match value {
        0 => Some(QUOTA_BYTES_DEFAULT),
        bytes => u64::try_from(bytes).ok(),
    }
}

/// A bare number counts hours or revisions; anything else is a duration, which for revisions counts
/// nanoseconds, as in etcd.
fn auto_compaction(mode: &str, retention: &str) -> Result<Option<AutoCompaction>, String> {
    let retention = if retention.is_empty() { "0" } else { retention };
    let number = retention.parse::<u64>().ok();
    let retention = match number {
        Some(number) => number,
        None => {
            let duration = quantity::duration(retention)
                .map_err(|cause| format!("error parsing CompactionRetention: {cause}"))?;
            u64::try_from(duration.0).unwrap_or(0)
        }
    };
    let settings = match (mode, number) {
        ("periodic", Some(hours)) => {
            AutoCompaction::Periodic(Duration::from_secs(hours.saturating_mul(3600)))
        }
        ("periodic", None) => AutoCompaction::Periodic(Duration::from_nanos(retention)),
        ("revision", _) => AutoCompaction::Revisions(retention),
        _ => return Err(format!("unknown auto-compaction-mode {mode:?}")),
    };
    Ok((retention > 0).then_some(settings))
}

fn check_intervals(heartbeat_ms: u64, election_ms: u64) -> Result<(), String> {
    if heartbeat_ms == 0 {
        return Err("--heartbeat-interval must be >0 (set to 0ms)".into());
    }
    if election_ms == 0 {
        return Err("--election-timeout must be >0 (set to 0ms)".into());
    }
    if heartbeat_ms.saturating_mul(HEARTBEATS_PER_ELECTION_MIN) > election_ms {
        return Err(format!(
            "--election-timeout[{election_ms}ms] should be at least as 5 times as --heartbeat-interval[{heartbeat_ms}ms]"
        ));
    }
    if election_ms > ELECTION_TIMEOUT_MS_MAX {
        return Err(format!(
            "--election-timeout[{election_ms}ms] is too long, and should be set less than {ELECTION_TIMEOUT_MS_MAX}ms"
        ));
    }
    Ok(())
}
