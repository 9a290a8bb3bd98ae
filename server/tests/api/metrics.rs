//! `/metrics`, as dashboards and alert rules of etcd read it.

use std::collections::BTreeMap;

use kelson_launcher::client::put;
use kelson_launcher::http::{get, request};
use kelson_launcher::soon;
use kelson_proto::etcdserverpb::{self as pb, LeaseKeepAliveRequest, RangeRequest};
use tokio_stream::StreamExt;

use crate::api::harness::Cluster;

/// Whether the metric `name` exists on this system. Only Linux reports the memory and the times of a process.
fn is_measured(name: &str) -> bool {
    let is_linux = cfg!(target_os = "linux") && std::env::var_os("KELSON_PORTABLE").is_none();
    is_linux || !name.starts_with("process_") || name.ends_with("_fds")
}

/// Families that the official dashboard, the alert rules and common charts read: name, type.
const FAMILIES: [(&str, &str); 72] = [
    ("etcd_server_has_leader", "gauge"),
    ("etcd_server_leader_changes_seen_total", "counter"),
    ("etcd_server_proposals_committed_total", "gauge"),
    ("etcd_server_proposals_applied_total", "gauge"),
    ("etcd_server_proposals_pending", "gauge"),
    ("etcd_server_proposals_failed_total", "counter"),
    ("etcd_server_quota_backend_bytes", "gauge"),
    ("etcd_mvcc_db_total_size_in_bytes", "gauge"),
    ("etcd_mvcc_db_total_size_in_use_in_bytes", "gauge"),
    ("etcd_disk_wal_fsync_duration_seconds", "histogram"),
    ("etcd_disk_backend_commit_duration_seconds", "histogram"),
    ("etcd_network_client_grpc_received_bytes_total", "counter"),
    ("etcd_network_client_grpc_sent_bytes_total", "counter"),
    ("grpc_server_started_total", "counter"),
    ("grpc_server_handled_total", "counter"),
    ("grpc_server_msg_received_total", "counter"),
    ("grpc_server_msg_sent_total", "counter"),
    ("process_resident_memory_bytes", "gauge"),
    ("process_virtual_memory_bytes", "gauge"),
    ("process_start_time_seconds", "gauge"),
    ("process_cpu_seconds_total", "counter"),
    ("process_open_fds", "gauge"),
    ("process_max_fds", "gauge"),
    ("os_fd_used", "gauge"),
    ("os_fd_limit", "gauge"),
    ("etcd_server_is_leader", "gauge"),
    ("etcd_server_is_learner", "gauge"),
    ("etcd_server_snapshot_apply_in_progress_total", "gauge"),
    ("etcd_server_id", "gauge"),
    ("etcd_server_version", "gauge"),
    ("etcd_cluster_version", "gauge"),
    ("etcd_server_feature_enabled", "gauge"),
    ("etcd_server_slow_apply_total", "counter"),
    ("etcd_server_read_indexes_failed_total", "counter"),
    ("etcd_server_heartbeat_send_failures_total", "counter"),
    ("etcd_server_health_success", "counter"),
    ("etcd_server_health_failures", "counter"),
    ("etcd_server_healthcheck", "gauge"),
    ("etcd_server_healthchecks_total", "counter"),
    ("etcd_server_client_requests_total", "counter"),
    ("etcd_network_active_peers", "gauge"),
    ("etcd_network_known_peers", "gauge"),
    ("etcd_network_peer_received_bytes_total", "counter"),
    ("etcd_network_peer_sent_bytes_total", "counter"),
    ("etcd_debugging_mvcc_keys_total", "gauge"),
    ("etcd_debugging_mvcc_current_revision", "gauge"),
    ("etcd_debugging_mvcc_compact_revision", "gauge"),
    ("etcd_debugging_mvcc_watcher_total", "gauge"),
    ("etcd_debugging_mvcc_watch_stream_total", "gauge"),
    ("etcd_debugging_mvcc_slow_watcher_total", "gauge"),
    ("etcd_server_slow_read_indexes_total", "counter"),
    ("etcd_server_request_duration_seconds", "histogram"),
    ("etcd_server_range_duration_seconds", "histogram"),
    ("etcd_server_apply_duration_seconds", "histogram"),
    ("etcd_disk_wal_write_bytes_total", "gauge"),
    ("etcd_disk_wal_write_duration_seconds", "histogram"),
    ("etcd_snap_fsync_duration_seconds", "histogram"),
    ("etcd_snap_db_fsync_duration_seconds", "histogram"),
    ("etcd_snap_db_save_total_duration_seconds", "histogram"),
    ("etcd_debugging_snap_save_total_duration_seconds", "histogram"),
    ("etcd_debugging_snap_save_marshalling_duration_seconds", "histogram"),
    ("etcd_mvcc_put_total", "counter"),
    ("etcd_mvcc_delete_total", "counter"),
    ("etcd_mvcc_txn_total", "counter"),
    ("etcd_mvcc_range_total", "counter"),
    ("etcd_mvcc_hash_duration_seconds", "histogram"),
    ("etcd_mvcc_hash_rev_duration_seconds", "histogram"),
    ("etcd_debugging_server_lease_expired_total", "counter"),
    ("etcd_debugging_lease_granted_total", "counter"),
    ("etcd_debugging_lease_revoked_total", "counter"),
    ("etcd_debugging_lease_renewed_total", "counter"),
    ("etcd_debugging_auth_revision", "gauge"),
];

/// One scrape: the type of each family and the value of each series, the series as it is written.
pub struct Scrape {
    types: BTreeMap<String, String>,
    series: BTreeMap<String, f64>,
}

impl Scrape {
    pub async fn of(cluster: &Cluster, member: usize) -> Self {
        let (code, body) = get(cluster.endpoint(member), "/metrics").await;
        assert_eq!(code, 200);
        let mut scrape = Self { types: BTreeMap::new(), series: BTreeMap::new() };
        for line in body.lines() {
            if let Some(described) = line.strip_prefix("# TYPE ") {
                let (name, kind) = described.split_once(' ').expect("a name and a type");
                let former = scrape.types.insert(name.to_owned(), kind.to_owned());
                assert_eq!(former, None, "{name} twice");
            } else if !line.starts_with('#') && !line.is_empty() {
                let (series, value) = line.rsplit_once(' ').expect("a series and a value");
                let value = value.parse().unwrap_or_else(|_| panic!("a number: {line}"));
                let former = scrape.series.insert(series.to_owned(), value);
                assert_eq!(former, None, "{series} twice");
            }
        }
        scrape
    }

    pub fn value(&self, series: &str) -> f64 {
        *self.series.get(series).unwrap_or_else(|| panic!("no {series} among {:#?}", self.series.keys()))
    }

    fn handled(&self, kind: &str, service: &str, method: &str, code: &str) -> f64 {
        let labels =
            [("grpc_code", code), ("grpc_method", method), ("grpc_service", service), ("grpc_type", kind)];
        let found = self.series.iter().find(|(series, _)| {
            series.starts_with("grpc_server_handled_total{")
                && labels.iter().all(|(label, value)| series.contains(&format!("{label}=\"{value}\"")))
        });
        *found.unwrap_or_else(|| panic!("no {service}/{method} with {code}")).1
    }
}

#[tokio::test]
async fn what_dashboards_and_alerts_read_is_there_from_the_start() {
    let cluster = Cluster::fresh(3, &[]).await;
    // A call and a probe make the families whose labels come with them.
    cluster.client(0).get("nothing").await;
    request(cluster.endpoint(0), "GET", "/readyz", "").await;
    // Members serve before they have agreed on the cluster's version; on a busy machine the first scrape came
    // between.
    let scrape = kelson_launcher::in_time("the cluster's version", async {
        loop {
            let scrape = Scrape::of(&cluster, 0).await;
            if scrape.types.contains_key("etcd_cluster_version") {
                break scrape;
            }
            tokio::task::yield_now().await;
        }
    })
    .await;
    for (name, kind) in FAMILIES.into_iter().filter(|(name, _)| is_measured(name)) {
        assert_eq!(scrape.types.get(name).map(String::as_str), Some(kind), "{name}");
    }
    for (kind, service, method) in [
        ("unary", "etcdserverpb.KV", "Put"),
        ("unary", "etcdserverpb.KV", "Compact"),
        ("bidi_stream", "etcdserverpb.Watch", "Watch"),
        ("bidi_stream", "etcdserverpb.Lease", "LeaseKeepAlive"),
        ("server_stream", "etcdserverpb.Maintenance", "Snapshot"),
        ("unary", "etcdserverpb.Auth", "UserAdd"),
    ] {
        for code in ["OK", "Unavailable", "DeadlineExceeded", "Unauthenticated"] {
            assert_eq!(scrape.handled(kind, service, method, code), 0.0, "{method} {code}");
        }
    }
    for bound in ["0.001", "8.192", "+Inf"] {
        let series = format!("etcd_disk_wal_fsync_duration_seconds_bucket{{le=\"{bound}\"}}");
        scrape.value(&series);
    }
    assert!(scrape.value("etcd_disk_wal_fsync_duration_seconds_count") > 0.0);
    let peers = scrape.series.keys();
    let peers = peers.filter(|series| series.starts_with("etcd_network_peer_sent_bytes_total{To=\""));
    assert!(peers.count() > 0);
}

#[tokio::test]
async fn calls_are_counted_by_method_and_outcome() {
    let cluster = Cluster::fresh(3, &[]).await;
    let client = cluster.client(0);
    let before = Scrape::of(&cluster, 0).await;
    client.put("k", "v").await;
    client.put("k", "w").await;
    let refused = client.kv().range(RangeRequest::default()).await;
    refused.expect_err("an empty key");
    let after = Scrape::of(&cluster, 0).await;
    let grown = |kind, service, method, code| {
        after.handled(kind, service, method, code) - before.handled(kind, service, method, code)
    };
    assert_eq!(grown("unary", "etcdserverpb.KV", "Put", "OK"), 2.0);
    assert_eq!(grown("unary", "etcdserverpb.KV", "Range", "InvalidArgument"), 1.0);
    for series in [
        "etcd_network_client_grpc_received_bytes_total",
        "etcd_network_client_grpc_sent_bytes_total",
        "etcd_server_proposals_applied_total",
        "etcd_debugging_mvcc_keys_total",
        "etcd_debugging_mvcc_current_revision",
    ] {
        assert!(after.value(series) > before.value(series), "{series}");
    }
}

#[tokio::test]
async fn an_open_stream_has_started_and_is_not_handled() {
    let cluster = Cluster::fresh(1, &[]).await;
    let client = cluster.client(0);
    let (requests, stream) = tokio::sync::mpsc::channel(1);
    let stream = tokio_stream::wrappers::ReceiverStream::new(stream);
    requests.send(LeaseKeepAliveRequest { id: 77 }).await.expect("room");
    let replies = client.lease().lease_keep_alive(stream).await;
    let mut replies = replies.expect("a stream").into_inner();
    replies.next().await.expect("a reply").expect("it went well");
    let open = Scrape::of(&cluster, 0).await;
    let started = |scrape: &Scrape| {
        let found = scrape.series.iter().find(|(series, _)| {
            series.starts_with("grpc_server_started_total{") && series.contains("\"LeaseKeepAlive\"")
        });
        *found.expect("the series").1
    };
    assert_eq!(started(&open), 1.0);
    let codes = ["OK", "Canceled"];
    let handled = |scrape: &Scrape| -> f64 {
        let handled = |code| scrape.handled("bidi_stream", "etcdserverpb.Lease", "LeaseKeepAlive", code);
        codes.map(handled).iter().sum()
    };
    assert_eq!(handled(&open), 0.0);
    drop(requests);
    while replies.next().await.is_some() {}
    // The client sees the end of the stream when the server has sent it, a moment before it is counted.
    kelson_launcher::in_time("the end of the call", async {
        while handled(&Scrape::of(&cluster, 0).await) == 0.0 {
            tokio::task::yield_now().await;
        }
    })
    .await;
}

/// Operations as the store counts them: each put of a transaction, and a transaction if it does more than one
/// thing.
#[tokio::test]
async fn operations_and_requests_are_counted_by_kind() {
    let cluster = Cluster::fresh(1, &[]).await;
    let client = cluster.client(0);
    let before = Scrape::of(&cluster, 0).await;
    client.put("a", "1").await;
    let put_op = |key| pb::request_op::Request::RequestPut(put(key, "2"));
    client.run(vec![put_op("b")]).await.expect("a txn of one");
    client.run(vec![put_op("c"), put_op("d")]).await.expect("a txn of two");
    client.delete("a").await;
    client.get("b").await;
    let after = Scrape::of(&cluster, 0).await;
    let grown = |series: &str| after.value(series) - before.series.get(series).copied().unwrap_or(0.0);
    assert_eq!(grown("etcd_mvcc_put_total"), 4.0);
    assert_eq!(grown("etcd_mvcc_delete_total"), 1.0);
    assert_eq!(grown("etcd_mvcc_txn_total"), 1.0);
    assert!(grown("etcd_mvcc_range_total") >= 1.0);
    for (kind, count) in [("Put", 1.0), ("Txn", 2.0), ("DeleteRange", 1.0), ("Range", 1.0)] {
        let series =
            format!("etcd_server_request_duration_seconds_count{{type=\"{kind}\",success=\"true\"}}");
        let sorted =
            format!("etcd_server_request_duration_seconds_count{{success=\"true\",type=\"{kind}\"}}");
        let value = |scrape: &Scrape| {
            let found = scrape.series.get(&series).or(scrape.series.get(&sorted));
            found.copied().unwrap_or(0.0)
        };
        assert_eq!(value(&after) - value(&before), count, "{kind}");
    }
}

/// What a pause can be put down to: the database is synced in a while, not with each put.
#[tokio::test]
async fn durable_checkpoints_are_timed() {
    if !crate::api::differences::is_kelson() {
        return;
    }
    let cluster = Cluster::fresh(1, &[]).await;
    let series = "kelson_disk_checkpoint_duration_seconds_count";
    let before = Scrape::of(&cluster, 0).await.value(series);
    cluster.client(0).put("k", "v").await;
    kelson_launcher::in_time("a checkpoint", async {
        while Scrape::of(&cluster, 0).await.value(series) == before {
            tokio::task::yield_now().await;
        }
    })
    .await;
}

#[tokio::test]
async fn compactions_leases_and_label_values_are_reported_as_etcd_does() {
    let cluster = Cluster::fresh(1, &[]).await;
    let client = cluster.client(0);
    client.put("key", "old").await;
    let revision = client.put("key", "newer").await;
    client.grant(100).await;
    let compaction = kelson_proto::etcdserverpb::CompactionRequest { revision, physical: true };
    client.kv().compact(compaction).await.expect("compaction succeeds");
    let id = client.member_id().await;
    let expected = [
        (r#"etcd_cluster_version{cluster_version="3.7"}"#, 1.0),
        (&format!(r#"etcd_network_known_peers{{Local="{id:x}",Remote="{id:x}"}}"#), 1.0),
        (r#"etcd_debugging_lease_ttl_total_bucket{le="64"}"#, 0.0),
        (r#"etcd_debugging_lease_ttl_total_bucket{le="1.048576e+06"}"#, 1.0),
        ("etcd_debugging_mvcc_total_put_size_in_bytes", 14.0),
        ("etcd_debugging_mvcc_pending_events_total", 0.0),
        ("etcd_debugging_mvcc_db_compaction_keys_total", 1.0),
        (r#"etcd_debugging_mvcc_db_compaction_total_duration_milliseconds_bucket{le="819200"}"#, 1.0),
        (r#"etcd_debugging_mvcc_db_compaction_pause_duration_milliseconds_bucket{le="+Inf"}"#, 1.0),
    ];
    // Some of them are updated after the response.
    let scrape = soon("the expected values", || async {
        let scrape = Scrape::of(&cluster, 0).await;
        let differing = expected.iter().find(|(series, value)| scrape.series.get(*series) != Some(value));
        if let Some((series, _)) = differing {
            eprintln!("{series} is {:?}", scrape.series.get(*series));
        }
        (differing.is_none() && scrape.value("etcd_debugging_mvcc_db_compaction_last") > 1e9)
            .then_some(scrape)
    });
    assert!(scrape.await.series.keys().any(|series| series.contains(r#"le="1.6384""#)));
}

#[tokio::test]
async fn every_metric_of_the_dashboard_and_the_alert_rules_is_served() {
    if !crate::api::differences::is_kelson() {
        return;
    }
    let cluster = Cluster::three().await;
    let scrape = Scrape::of(&cluster, 0).await;
    let files = [
        include_str!("../../../deploy/grafana/kelson.json"),
        include_str!("../../../deploy/prometheus/kelson.rules.yaml"),
    ];
    let words = files.iter().flat_map(|file| file.split(|c: char| !c.is_ascii_alphanumeric() && c != '_'));
    let prefixes = ["kelson_", "etcd_", "grpc_server_", "process_"];
    let names: Vec<_> = words.filter(|word| prefixes.iter().any(|prefix| word.starts_with(prefix))).collect();
    assert!(names.len() > 40, "{names:?}");
    for name in names.into_iter().filter(|name| is_measured(name)) {
        assert!(scrape.types.contains_key(name.trim_end_matches("_bucket")), "{name}");
    }
}

#[tokio::test]
async fn changes_to_auth_have_their_own_labels() {
    let cluster = Cluster::fresh(1, &[]).await;
    let mut auth = pb::auth_client::AuthClient::new(cluster.client(0).channel());
    for name in ["a", "b"] {
        auth.role_add(pb::AuthRoleAddRequest { name: name.into() }).await.unwrap();
    }
    let text = get(cluster.endpoint(0), "/metrics").await.1;
    for histogram in ["apply", "request"] {
        let name = format!("etcd_server_{histogram}_duration_seconds_count");
        let is_series = |line: &&str| line.starts_with(&name) && line.contains("\"AuthRoleAdd\"");
        let counts =
            text.lines().filter(is_series).filter_map(|line| line.rsplit(' ').next()?.parse::<u64>().ok());
        assert_eq!(counts.sum::<u64>(), 2, "{histogram}");
    }
    let version = format!("kelson_build_info{{version=\"{}\",commit=", env!("CARGO_PKG_VERSION"));
    assert_eq!(text.contains(&version), crate::api::differences::is_kelson());
}
