//! Turns the flags and a prepared data directory into the settings of the member's node.

use std::time::Duration;

use kelson_migration::adoption::adopted;
use kelson_raft::config::{BootstrapMember, NodeConfig};
use kelson_shared::base::blocking::spawn_blocking;
use kelson_shared::config::Config;
use kelson_shared::config::bootstrap::{Bootstrap, BootstrapError};
use kelson_shared::data::data_dir::{DataDir, Identity};
use kelson_shared::data::marks::Marks;
use tokio::time::Instant;
use tracing::warn;

use super::decision::RESOLVE_TIMEOUT;
use super::discovery;

/// Pause between two attempts to resolve a name. Source: `retryInterval` in etcd's `netutil`.
const RESOLVE_RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// The least request size that the node accepts, in bytes. `--max-request-bytes` limits clients, and must not
/// refuse the member's own commands, such as the one that publishes its name and URLs.
const OWN_REQUEST_BYTES: usize = 4096;

/// Reads or discovers `--initial-cluster`, and waits for the names of this member that do not resolve yet.
pub(super) async fn initial_cluster(config: &Config) -> Result<Bootstrap, String> {
    let cluster = match &config.discovery {
        Some(discovery) => discovery::discover(config, discovery).await?,
        None => config.cluster.clone(),
    };
    let deadline = Instant::now() + RESOLVE_TIMEOUT;
    loop {
        let (name, cluster) = (config.name.clone(), cluster.clone());
        let attempt = spawn_blocking(move || Bootstrap::attempt(&name, &cluster)).await;
        match attempt.map_err(|error| error.to_string())? {
            Err(BootstrapError::Unresolved(_, cause)) if Instant::now() < deadline => warn!(
                url = cause.url.as_str(),
                "retry-interval" = ?RESOLVE_RETRY_INTERVAL,
                error = %cause.error,
                "failed to resolve URL Host"
            ),
            outcome => return outcome.map_err(|error| error.to_string()),
        }
        tokio::time::sleep(RESOLVE_RETRY_INTERVAL).await;
    }
}

/// Returns the settings of the node with `identity`. `bootstrap` is empty unless it is a founding member.
pub(super) fn node_config(
    config: &Config,
    data_dir: &DataDir,
    identity: Identity,
    bootstrap: Vec<BootstrapMember>,
) -> Result<NodeConfig, String> {
    let adopted = adopted(&config.data_dir).map_err(|fault| fault.to_string())?;
    let token = Marks::of(config).token().map_err(|fault| fault.to_string())?;
    let listed = config.cluster.initial_cluster.split(',');
    Ok(NodeConfig {
        id: identity.member_id,
        cluster_id: identity.cluster_id,
        data_dir: config.data_dir.clone(),
        wal_dir: config.wal_dir.clone(),
        bootstrap,
        listen_peer: config.listen.peer_addresses()?,
        heartbeat: config.cluster.heartbeat,
        election_timeout: config.cluster.election_timeout,
        snapshot_count: config.snapshot_count,
        snapshot_catchup_entries: config.snapshot_catchup_entries,
        max_wals: config.max_wals,
        cache_bytes: config.cache_bytes,
        max_request_bytes: config.limits.max_request_bytes.max(OWN_REQUEST_BYTES),
        warning_apply_duration: config.warning_apply_duration,
        joined: data_dir.has_joined(),
        force_new_cluster: config.membership.force_new_cluster,
        recovery_revision: config.recovery_revision,
        strict_reconfig_check: config.membership.strict_reconfig_check,
        max_learners: config.membership.max_learners,
        advertised_urls: (config.cluster.advertise_peer_urls.iter()).map(ToString::to_string).collect(),
        adopted: adopted.as_ref().map(|adopted| adopted.end),
        adopted_state: adopted.as_ref().and_then(|adopted| adopted.state),
        adopted_log_ends: adopted.map(|adopted| adopted.log_ends).unwrap_or_default(),
        names_by_url: listed
            .filter_map(|entry| entry.split_once('='))
            .map(|(name, url)| (url.trim().to_owned(), name.trim().to_owned()))
            .collect(),
        archives: config.archive.location.is_some(),
        allows_self_heal: config.membership.self_heal,
        allows_self_add: config.self_add.is_some(),
        resumed_with: token.filter(|token| token.has_resumed).map(|token| token.value),
        leader_priority: config.leader_priority,
        has_replica_flag: config.has_replica_flag,
    })
}
