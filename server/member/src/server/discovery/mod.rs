//! Finds the value of `--initial-cluster` for a member without data: in DNS (`srv.rs`), or through etcd's v3
//! discovery protocol (`service.rs`).

mod service;
mod srv;

use kelson_shared::config::discovery::Discovery;
use kelson_shared::config::{ClusterSettings, Config};

/// Returns the settings of `config` with the discovered members, this one among them. The future may be
/// dropped.
pub(super) async fn discover(config: &Config, discovery: &Discovery) -> Result<ClusterSettings, String> {
    let mut cluster = config.cluster.clone();
    let members = match discovery {
        Discovery::Srv { domain, suffix } => srv::members(config, domain, suffix).await,
        Discovery::Service(service) => {
            cluster.token.clone_from(&service.token);
            service::members(config, service).await
        }
    };
    let members = members.map_err(|cause| format!("discovery failed: {cause}"))?;
    tracing::info!(cluster = members, "discovery joined cluster successfully");
    cluster.initial_cluster = members;
    Ok(cluster)
}
