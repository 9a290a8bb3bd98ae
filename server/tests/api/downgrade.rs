//! Maintenance.Downgrade: its validation, and the job as Status reports it.

use kelson_launcher::client::assert_refused;
use kelson_launcher::{http, soon};
use kelson_proto::etcdserverpb::downgrade_request::DowngradeAction::{Cancel, Enable, Validate};
use tonic::Code;

use crate::api::harness::Cluster;

/// Waits until every member reports this job and storage version.
async fn all_report(cluster: &Cluster, target_version: &str, storage_version: &str) {
    for member in 0..cluster.size() {
        soon(&format!("storage version {storage_version}"), || async {
            let status = cluster.client(member).status().await.ok()?;
            let job = status.downgrade_info.unwrap_or_default();
            let is_enabled = !target_version.is_empty();
            (job.enabled == is_enabled
                && job.target_version == target_version
                && status.storage_version == storage_version)
                .then_some(())
        })
        .await;
        let (_, version) = http::get(cluster[member].endpoint(), "/version").await;
        assert!(
            version.contains(&format!(r#""storage":"{storage_version}""#)) || version.contains("not_decided"),
            "{version}"
        );
    }
}

/// As in etcd, a new member serves before the cluster version is decided.
async fn await_cluster_version(cluster: &Cluster, member: usize) {
    soon("a cluster version", || async { cluster.client(member).downgrade(Validate, "3.6").await.ok() })
        .await;
}

#[tokio::test]
async fn only_the_previous_minor_version_is_a_target() {
    let cluster = Cluster::fresh(1, &[]).await;
    let client = cluster.client(0);
    all_report(&cluster, "", "3.7.0").await;
    await_cluster_version(&cluster, 0).await;
    for version in ["3.6", "3.6.0", "3.6.5"] {
        let response = client.downgrade(Validate, version).await.expect("a valid target");
        assert_eq!(response.version, "3.7");
    }
    for action in [Validate, Enable] {
        for version in ["", "3", "v3.6", "three.six"] {
            assert_refused(
                client.downgrade(action, version).await,
                Code::InvalidArgument,
                "etcdserver: wrong downgrade target version format",
            );
        }
        for version in ["3.5", "3.7", "3.8", "2.6", "0.2", "0.3"] {
            assert_refused(
                client.downgrade(action, version).await,
                Code::InvalidArgument,
                "etcdserver: invalid downgrade target version",
            );
        }
    }
    client.downgrade(Cancel, "").await.expect("cancelling no job succeeds");
    all_report(&cluster, "", "3.7.0").await;
}

#[tokio::test]
async fn a_downgrade_is_enabled_and_cancelled_through_a_follower() {
    let cluster = Cluster::fresh(3, &[]).await;
    let follower = cluster.follower().await;
    let client = cluster.client(follower);
    all_report(&cluster, "", "3.7.0").await;
    await_cluster_version(&cluster, follower).await;
    assert_eq!(client.downgrade(Enable, "3.6").await.expect("the job starts").version, "3.7");
    all_report(&cluster, "3.6.0", "3.6.0").await;
    // The cluster version is now 3.6, so 3.5 is the only target that passes the first check.
    assert_refused(
        client.downgrade(Enable, "3.5").await,
        Code::FailedPrecondition,
        "etcdserver: cluster has a downgrade job in progress",
    );
    client.put("written", "during the job").await;

    client.downgrade(Cancel, "").await.expect("the job ends");
    all_report(&cluster, "", "3.7.0").await;
    client.downgrade(Validate, "3.6").await.expect("another job may start");
}
