//! Gathers the facts of the startup decision: the flags here, the data directory in `disk.rs`, the peers in
//! `peers.rs`, and the member's backups in `backups.rs`.

pub(super) mod backups;
pub(super) mod disk;
pub(super) mod peers;

use std::time::Duration;

use kelson_shared::config::{Config, urls};

use super::decision::{Facts, Flags, Outcome, decide};

/// Returns the flags that matter to the decision.
pub(super) fn flags(config: &Config) -> Flags {
    Flags {
        joins_existing: config.cluster.joins_existing,
        self_heal: config.membership.self_heal,
        self_add: config.self_add.is_some(),
        strict_bootstrap: config.membership.strict_bootstrap,
        has_instance: (config.self_add.as_ref()).is_some_and(|self_add| !self_add.instance.is_empty()),
        replica: config.has_replica_flag,
        forces: config.membership.force_new_cluster,
        has_separate_wal: (config.wal_dir.as_ref())
            .is_some_and(|wal| !wal.starts_with(config.data_dir.join("member"))),
        name: config.name.clone(),
        peer_urls: urls::join(&config.cluster.advertise_peer_urls),
    }
}

/// Returns why a start would fail before it has claimed the directory or asked a peer. It changes nothing,
/// and blocks.
pub fn refusal_before_claim(config: &Config) -> Option<String> {
    let facts = Facts {
        disk: disk::before_claim(config)?,
        flags: flags(config),
        peers: None,
        backup: None,
        waited: Duration::ZERO,
    };
    match decide(&facts) {
        Outcome::Exit(problem) => Some(problem.text),
        _ => None,
    }
}
