//! A member stays in contact with its peers and clients while it works on one large revision.
//!
//! A fail point stands in for the large revision's duration, so the tests depend on no machine's speed.

use std::time::Duration;

use kelson_launcher::client::{delete_between, put, single};
use kelson_launcher::eventually;
use kelson_launcher::watching::{events, on_range};
use kelson_proto::etcdserverpb as pb;
use kelson_proto::etcdserverpb::request_op::Request as Op;

use crate::cluster::fail_points::ask;
use crate::cluster::members::Members;
use crate::cluster::settings::{MEMBERS, kelson};

/// Stalls the first hit of a fail point for several election timeouts.
const STALL: &str = "1*sleep(12000)->off";

/// Longer than any election timeout, and shorter than [`STALL`].
const WATCHED: Duration = Duration::from_secs(3);

async fn term(cluster: &Members) -> u64 {
    cluster.status(0).await.expect("the member responds").raft_term
}

/// Waits until all members are stalled at `point`, and checks that they keep serving `expected` for `k/0`.
async fn assert_responsive_at(cluster: &Members, point: &str, expected: usize) {
    let hits = async |member| ask(cluster.fail_points(member), "GET", &format!("{point}/count"), "").await.1;
    for member in 0..MEMBERS {
        eventually(point, || async { (hits(member).await.trim() != "0").then_some(()) }).await;
    }
    tokio::time::sleep(WATCHED).await;
    for (member, endpoint) in cluster.endpoints().iter().enumerate() {
        let request = pb::RangeRequest { serializable: true, ..single("k/0") };
        assert_eq!(
            cluster.client(member).range(request).await.expect("the read is served").kvs.len(),
            expected
        );
        assert_eq!(ask(endpoint, "GET", "livez", "").await.0, 200);
        assert_eq!(hits(member).await.trim(), "1", "the read waited for {point}");
    }
}

async fn stall_all_at(cluster: &Members, point: &str) {
    for member in 0..MEMBERS {
        assert_eq!(ask(cluster.fail_points(member), "PUT", point, STALL).await.0, 204);
    }
}

#[tokio::test]
async fn a_long_apply_stops_neither_heartbeats_nor_reads() {
    const POINT: &str = "beforeApplyOneEntryNormal";
    let cluster = Members::start(&kelson(), &[]).await;
    let client = cluster.client(0);
    let revision = client.put("k/0", "v").await;
    cluster.assert_equal_hashes(revision).await;
    // Nothing else may be on its way to the fail point.
    for member in 0..MEMBERS {
        let has_all_features =
            || async { cluster.log(member).contains("updated the cluster's feature level").then_some(()) };
        eventually("the feature level", has_all_features).await;
    }
    let before = term(&cluster).await;
    stall_all_at(&cluster, POINT).await;
    // It may time out, and is applied in any case.
    let delete = client.delete_request(delete_between("k/", "k0"));
    let (_, ()) = tokio::join!(delete, assert_responsive_at(&cluster, POINT, 1));
    let is_deleted = || async { client.range(single("k/0")).await.ok()?.kvs.is_empty().then_some(()) };
    eventually("the delete", is_deleted).await;
    assert_eq!(term(&cluster).await, before);
}

#[tokio::test]
async fn the_events_of_a_large_revision_stop_neither_heartbeats_nor_reads() {
    const POINT: &str = "beforeSendWatchResponse";
    const KEYS: usize = 5000;
    let cluster = Members::start(&kelson(), &[]).await;
    let client = cluster.client(0);
    for first in (0..KEYS).step_by(100) {
        let puts = (first..first + 100).map(|number| Op::RequestPut(put(&format!("k/{number}"), "")));
        client.run(puts.collect()).await.unwrap();
    }
    cluster.assert_equal_hashes(client.revision().await).await;
    let mut watchers = Vec::new();
    for member in 0..MEMBERS {
        let mut watching = cluster.client(member).watch();
        watching.created(on_range("k/", "k0")).await;
        watchers.push(watching);
    }
    let before = term(&cluster).await;
    stall_all_at(&cluster, POINT).await;
    client.delete_request(delete_between("k/", "k0")).await.unwrap();
    assert_responsive_at(&cluster, POINT, 0).await;
    // Member 0 has no workers, so its hub shares the thread that has just responded.
    let early = tokio::time::timeout(Duration::from_millis(100), watchers[0].next()).await;
    assert!(early.is_err(), "the requests waited for the hub");
    for watching in &mut watchers {
        assert_eq!(events(&watching.next().await).len(), KEYS);
    }
    assert_eq!(term(&cluster).await, before);
}
