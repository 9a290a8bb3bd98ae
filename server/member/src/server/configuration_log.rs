//! The lines with which a member logs its configuration at startup.

use kelson_archive::member::SHORT_RETENTION;
use kelson_shared::base::encryption::KeySource;
use kelson_shared::base::version::{KELSON_VERSION, SERVER_VERSION};
use kelson_shared::config::{Config, urls};
use tracing::{info, warn};

/// Logs the main settings in etcd's words, and warns of risky ones.
pub(super) fn log_configuration(config: &Config) {
    info!(
        "etcd-version" = SERVER_VERSION,
        "kelson-version" = KELSON_VERSION,
        name = config.name,
        "data-dir" = %config.data_dir.display(),
        "wal-dir" = %config.wal_dir.clone().unwrap_or_default().display(),
        "snapshot-count" = config.snapshot_count,
        "snapshot-catchup-entries" = config.snapshot_catchup_entries,
        "max-wals" = config.max_wals,
        "cache-bytes" = config.cache_bytes,
        "worker-threads" = config.worker_threads,
        "reclaim-space" = config.reclaim_space,
        "heartbeat-interval" = ?config.cluster.heartbeat,
        "election-timeout" = ?config.cluster.election_timeout,
        "leader-priority" = config.leader_priority.number(),
        "pre-vote" = config.cluster.pre_vote,
        "initial-cluster" = config.cluster.initial_cluster,
        "initial-cluster-token" = config.cluster.token,
        "quota-backend-bytes" = config.cluster.quota_backend_bytes.unwrap_or(0),
        "quota-prefix-bytes" = %config.quotas.prefix_rules,
        "compact-near-quota" = config.quotas.compacts_near_quota,
        "max-request-bytes" = config.limits.max_request_bytes,
        "max-txn-ops" = config.limits.max_txn_ops,
        "max-concurrent-streams" = config.limits.max_concurrent_streams,
        "unsafe-no-fsync" = config.unsafe_no_fsync,
        compression = config.storage.compresses,
        "encryption-keys" = config.storage.keys != KeySource::None,
        fairness = config.fairness,
        "archive-url" = config.archive.location.as_ref().map(tracing::field::display),
        "starting an etcd server"
    );
    if config.quotas.prefix_rules.limits_of(b"compact_rev_key").next().is_some() {
        warn!(
            "a rule of --quota-prefix-bytes covers compact_rev_key; kube-apiserver cannot compact while that key is refused"
        );
    }
    for flaw in &config.quotas.flawed_rules {
        warn!(rule = flaw.rule, "a rule of --quota-prefix-bytes {}", flaw.cause);
    }
    if config.archive.retention < SHORT_RETENTION {
        warn!(
            "--archive-retention is only {} (m means minutes; three months are 90d); unless another member has a longer \
             one, this member begins to delete all older history from the archive in 5 minutes",
            kelson_shared::status::units::seconds(config.archive.retention.as_secs())
        );
    }
    let kept = config.data_dir.join("member").join("unarchived");
    if (config.archive.location.is_none() || config.storage.keys != KeySource::None) && kept.exists() {
        warn!(
            path = %kept.display(),
            "these changes stay on disk until their archive takes them, and are not converted to a new encryption key"
        );
    }
    if config.unsafe_no_fsync {
        warn!("fsync is disabled (--unsafe-no-fsync): a crash of this machine can lose data");
    }
    info!(
        "initial-advertise-peer-urls" = urls::join(&config.cluster.advertise_peer_urls),
        "listen-peer-urls" = urls::join(&config.listen.peer),
        "advertise-client-urls" = urls::join(&config.advertise_client_urls),
        "listen-client-urls" = urls::join(&config.listen.client),
        "listen-client-http-urls" = urls::join(&config.listen.client_http),
        "listen-metrics-urls" = urls::join(&config.listen.metrics),
        "now serving peer/client/metrics"
    );
}
