//! The content of `/metrics`: those of etcd's metrics that apply to Kelson, with etcd's names and types, and
//! Kelson's own, prefixed with `kelson_`.
//!
//! Each subsystem owns its counters; this module only reads them at a scrape and formats them with [`Text`].
//! This file writes the families for Raft status, the store, leases, alarms and watches, and each other file
//! writes one more group. `docs/monitoring.md` is the guide for operators.
//!
//! etcd's `promhttp_*`, `etcd_network_server_stream_failures_total` and
//! `etcd_debugging_mvcc_index_compaction_*` have no counterpart. `etcd_disk_wal_write_duration_seconds` has
//! one sample for each group commit, which with `O_DIRECT` includes the wait for the device.
//! `etcd_network_peer_round_trip_time_seconds` has one sample per second.

mod archive;
mod backup;
mod compaction;
pub(crate) mod descriptors;
mod fairness;
mod grpc;
pub(crate) mod health;
mod node;
pub(crate) mod process;
mod quotas;
mod replicas;
mod requests;
mod storage;

use std::sync::Arc;

use bytes::Bytes;
use kelson_archive::member::ArchiveMetrics;
use kelson_raft::node::{Node, NodeStatus};
use kelson_shared::base::metrics_text::Text;
use kelson_shared::base::version::{KELSON_COMMIT, KELSON_VERSION, SERVER_VERSION};
use kelson_shared::config::feature_gates::{FeatureGates, Stage};
use kelson_shared::tls::{Endpoint, Rejections};
use kelson_storage::command::{AlarmKind, Range};
use kelson_storage::store::StoreReader;

use crate::api::services::downgrade;
use crate::api::services::failover::Failover;
use crate::api::services::metrics::RequestMeters;
use crate::api::services::near_quota::NearQuotaCompactions;
use crate::api::services::prefix_quota::PrefixQuotas;
use crate::api::services::reserve::Reserve;
use crate::backup::schedule::BackupMetrics;
use crate::lease::LeaseKeeper;
use crate::rpc::fairness::Fairness;
use crate::rpc::grpc::metrics::GrpcMeters;
use crate::rpc::response_budget::ResponseBudget;
use crate::watch::WatchHub;

/// What the configuration contributes.
pub(crate) struct Facts {
    /// The effective quota, in bytes; 0: none.
    pub quota_backend_bytes: u64,
    /// The feature gates.
    pub feature_gates: FeatureGates,
    /// Handshakes that failed.
    pub rejections: Arc<Rejections>,
    /// Calls.
    pub grpc: Arc<GrpcMeters>,
    /// Requests.
    pub requests: Arc<RequestMeters>,
    /// Leases.
    pub leases: LeaseKeeper,
    /// `--metrics=extensive`.
    pub extensive: bool,
}

/// Writes what a running member knows.
pub(crate) fn member(text: &mut Text, node: &Node, watching: &WatchHub, facts: &Facts) {
    let (status, reader) = (&node.status(), node.reader());
    raft(text, status);
    node::write(text, node);
    health::write(text, node);
    replicas::write(text, node);
    compaction::write(text, &node.metrics().compaction);
    grpc::write(text, &facts.grpc, facts.extensive);
    requests::write(text, &facts.requests);
    leases(text, &facts.leases);
    alarms(text, reader);
    store(text, status, reader, facts);
    storage::write(text, node.storage_status());
    self::watching(text, watching);
}

/// The sources of metrics that only the services know.
pub(crate) struct Services {
    pub budget: ResponseBudget,
    pub fairness: Arc<Fairness>,
    pub failover: Arc<Failover>,
    pub backups: Arc<BackupMetrics>,
    pub archive: Arc<ArchiveMetrics>,
    pub reserve: Arc<Reserve>,
    pub near_quota: Arc<NearQuotaCompactions>,
    pub prefix_quotas: Option<Arc<PrefixQuotas>>,
    pub reader: StoreReader,
}

impl Services {
    /// Writes their metrics.
    pub(crate) fn write(&self, text: &mut Text) {
        requests::response_budget(text, self.budget.usage());
        fairness::write(text, &self.fairness.usage());
        text.counter(
            "kelson_server_turned_away_total",
            "Calls and streams that were ended because this member was unable to serve.",
            self.failover.turned_away(),
        );
        backup::write(text, &self.backups);
        archive::write(text, &self.archive);
        quotas::write(text, &self.near_quota, self.prefix_quotas.as_deref(), &self.reader);
        quotas::write_runaways(text, &self.reserve.runaways(self.prefix_quotas.as_deref()));
    }
}

/// Writes Kelson's own version. `etcd_server_version` is that of the API.
pub(crate) fn build(text: &mut Text) {
    text.gauges("kelson_build_info", "Kelson's version, and the commit that it was built from.")
        .sample(&[("version", KELSON_VERSION), ("commit", KELSON_COMMIT)], 1);
}

fn store(text: &mut Text, status: &NodeStatus, reader: &StoreReader, facts: &Facts) {
    let size = reader.size();
    text.gauge(
        "etcd_mvcc_db_total_size_in_bytes",
        "Bytes in use, or those that the file takes on the disk if that is more.",
        size.allocated,
    );
    text.gauge(
        "etcd_mvcc_db_total_size_in_use_in_bytes",
        "Bytes of the data before compression, which the quota limits.",
        size.in_use,
    );
    operations(text, reader);
    text.gauge(
        "etcd_debugging_mvcc_total_put_size_in_bytes",
        "Bytes of the keys and values that were put since the process started.",
        reader.put_bytes(),
    );
    text.gauge("etcd_debugging_mvcc_current_revision", "Current revision of the store.", reader.revision());
    text.gauge("etcd_debugging_mvcc_keys_total", "Living keys.", keys(reader));
    text.gauge(
        "etcd_debugging_mvcc_compact_revision",
        "Revision of the last compaction.",
        reader.compacted().unwrap_or(0),
    );
    text.gauge(
        "etcd_server_quota_backend_bytes",
        "Database size that raises the NOSPACE alarm.",
        facts.quota_backend_bytes,
    );
    let id = format!("{:x}", status.id);
    text.info("etcd_server_id", "This member's id.", "server_id", &id);
    text.info("etcd_server_version", "Version of the API served.", "server_version", SERVER_VERSION);
    if let Some(version) = downgrade::cluster_version(reader) {
        text.info(
            "etcd_cluster_version",
            "Version all members speak.",
            "cluster_version",
            // etcd leaves out the patch number, which is always 0.
            version.rsplit_once('.').map_or(&version, |(major_minor, _)| major_minor),
        );
    }
    let mut family = text.counters("kelson_tls_rejected_connections_total", "TLS handshakes that failed.");
    for endpoint in [Endpoint::Client, Endpoint::Peer] {
        family.sample(&[("endpoint", endpoint.name())], facts.rejections.count(endpoint));
    }
    let mut family = text.gauges("etcd_server_feature_enabled", "Whether a feature gate is on.");
    for (gate, value) in facts.feature_gates.iter() {
        let stage = match gate.stage {
            Stage::Alpha => "ALPHA",
            Stage::Beta => "BETA",
        };
        let labels = [("name", gate.name), ("stage", stage)];
        family.sample(&labels, u8::from(value));
    }
}

/// Number of living keys; read from the index's counts.
fn keys(reader: &StoreReader) -> u64 {
    let all = Range {
        key: Bytes::from_static(&[0]),
        range_end: Bytes::from_static(&[0]),
        count_only: true,
        ..Range::default()
    };
    reader.view().range(&all).map_or(0, |result| result.count)
}

fn operations(text: &mut Text, reader: &StoreReader) {
    let counts = reader.operations();
    for (name, help, count) in [
        ("etcd_mvcc_put_total", "Keys written.", counts.puts),
        ("etcd_mvcc_delete_total", "Deletions of ranges.", counts.deletes),
        ("etcd_mvcc_txn_total", "Transactions of more than one operation.", counts.txns),
        ("etcd_mvcc_range_total", "Ranges read.", counts.ranges),
    ] {
        text.counter(name, help, count);
    }
}

fn leases(text: &mut Text, leases: &LeaseKeeper) {
    text.histogram("etcd_debugging_lease_ttl_total", "TTLs of granted leases, in seconds.", leases.ttls());
    let counts = leases.counts();
    for (name, help, count) in [
        (
            "etcd_debugging_server_lease_expired_total",
            "Leases that this member ended as their time was over.",
            counts.expired,
        ),
        ("etcd_debugging_lease_granted_total", "Leases granted.", counts.granted),
        ("etcd_debugging_lease_revoked_total", "Leases ended.", counts.revoked),
        (
            "etcd_debugging_lease_renewed_total",
            "Leases renewed by this member as the leader.",
            counts.renewed,
        ),
    ] {
        text.counter(name, help, count);
    }
}

fn alarms(text: &mut Text, reader: &StoreReader) {
    let mut family = text.gauges("etcd_debugging_server_alarms", "Alarms that are raised.");
    for (member, kind) in reader.alarms() {
        let kind = match kind {
            AlarmKind::None => continue,
            AlarmKind::NoSpace => "NOSPACE",
            AlarmKind::Corrupt => "CORRUPT",
        };
        let member = format!("{member:x}");
        family.sample(&[("server_id", member.as_str()), ("alarm_type", kind)], 1);
    }
    text.gauge("etcd_debugging_auth_revision", "Revision of users and roles.", reader.auth().revision());
    text.gauge(
        "kelson_auth_enabled",
        "Whether requests need credentials.",
        u64::from(reader.is_auth_enabled()),
    );
}

fn watching(text: &mut Text, hub: &WatchHub) {
    let counts = hub.counts();
    text.gauge(
        "etcd_debugging_mvcc_pending_events_total",
        "Events that wait for their clients to read them.",
        hub.pending_events(),
    );
    for (name, help, value) in [
        ("etcd_debugging_mvcc_watch_stream_total", "Open watch streams.", counts.streams),
        ("etcd_debugging_mvcc_watcher_total", "Watchers.", counts.watchers),
        ("etcd_debugging_mvcc_slow_watcher_total", "Watchers that read history.", counts.slow_watchers),
    ] {
        text.gauge(name, help, value);
    }
    text.counter("etcd_debugging_mvcc_events_total", "Events sent to watchers.", counts.events);
}

fn raft(text: &mut Text, status: &NodeStatus) {
    text.gauge("etcd_server_has_leader", "Whether a leader is known.", u8::from(status.leader != 0));
    text.gauge("etcd_server_is_leader", "Whether this member is the leader.", u8::from(status.is_leader()));
    text.gauge("etcd_server_is_learner", "Whether this member does not vote.", u8::from(status.is_learner));
    text.counter(
        "etcd_server_leader_changes_seen_total",
        "Leaders seen since the process started.",
        status.leader_changes,
    );
    // Gauges in spite of their names, as in etcd.
    text.gauge(
        "etcd_server_proposals_committed_total",
        "Index of the last committed entry.",
        status.committed,
    );
    text.gauge("etcd_server_proposals_applied_total", "Index of the last applied entry.", status.applied);
}
