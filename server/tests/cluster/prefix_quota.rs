//! `--quota-prefix-bytes`: a full prefix refuses new keys by every path, and nothing else.

use kelson_launcher::client::{assert_refused, bytes, delete_between, put, request_op, with_metadata};
use kelson_launcher::http::{get, request};
use kelson_launcher::{Client, command};
use kelson_proto::etcdserverpb::request_op::Request::{RequestPut, RequestTxn};
use kelson_proto::etcdserverpb::{self as pb, AuthUserAddRequest};
use kelson_proto::v3electionpb::CampaignRequest;
use kelson_proto::v3lockpb::LockRequest;
use tonic::Code;

use crate::cluster::fail_points::ask;
use crate::cluster::members::Members;
use crate::cluster::settings::{MEMBERS, kelson};

const FLAGS: [&str; 2] = ["--quota-prefix-bytes=/t/*/=100000,/t/free/=-1", "--bcrypt-cost=4"];
const REFUSAL: &str = "etcdserver: prefix quota exceeded: /t/a/ is limited to 100000 bytes";

/// Creates keys below `/t/a/` until not even an empty one fits.
async fn fill(client: &Client) {
    for value_bytes in [10_000, 500, 0] {
        let value = "v".repeat(value_bytes);
        for number in 0.. {
            assert!(number < 100, "the prefix has no limit");
            let result = client.put_request(put(&format!("/t/a/{value_bytes}-{number}"), &value)).await;
            if result.is_err() {
                assert_refused(result, Code::ResourceExhausted, REFUSAL);
                break;
            }
        }
    }
}

#[tokio::test]
async fn a_full_prefix_refuses_new_keys_by_every_path_and_its_neighbors_notice_nothing() {
    let cluster = Members::start_light(&kelson(), &FLAGS).await;
    let client = cluster.client(0);
    fill(&client).await;

    let inner = pb::TxnRequest {
        success: vec![request_op(RequestPut(put("/t/a/by-transaction", "")))],
        ..Default::default()
    };
    assert_refused(client.run(vec![RequestTxn(inner)]).await, Code::ResourceExhausted, REFUSAL);
    let (name, lease) = (bytes("/t/a/waiter"), client.grant(60).await);
    assert_refused(
        client.lock().lock(LockRequest { name: name.clone(), lease }).await,
        Code::Unknown,
        REFUSAL,
    );
    let campaign = CampaignRequest { name, lease, ..Default::default() };
    assert_refused(client.election().campaign(campaign).await, Code::Unknown, REFUSAL);
    // The key is /t/a/by-the-gateway.
    let (status, _, body) =
        request(cluster.endpoint(0), "POST", "/v3/kv/put", r#"{"key": "L3QvYS9ieS10aGUtZ2F0ZXdheQ=="}"#)
            .await;
    assert!(status == 429 && body.contains(REFUSAL), "{status} {body}");

    for key in ["/t/b/new", "/elsewhere"] {
        client.put(key, &"v".repeat(50_000)).await;
    }
    client.put("/t/free/new", &"v".repeat(500_000)).await;
    client.put("/t/a/10000-0", &"v".repeat(14_000)).await;
    assert!(client.status().await.unwrap().errors.is_empty(), "no alarm");

    assert_eq!(cluster[0].metric(r#"kelson_prefix_quota_refusals_total{rule="1"}"#).await, 7);
    let (_, metrics) = get(cluster.endpoint(0), "/metrics").await;
    assert!(
        metrics.contains(r#"kelson_prefix_quota_used_ratio{rule="1"} 1.0"#) && !metrics.contains("/t/a"),
        "{metrics}"
    );
    assert_eq!(cluster[0].metric(r#"kelson_prefix_quota_info{rule="1",prefix="/t/*/"}"#).await, 1);
    assert_eq!(cluster.log(0).matches("prefix quota exceeded, refusing").count(), 1);
    let doctor = command(kelson()).args(["doctor", "--endpoints", cluster.endpoint(1)]).output().unwrap();
    let findings = String::from_utf8_lossy(&doctor.stdout);
    assert_eq!(findings.matches("FAULT   The prefix /t/a/ uses 10").count(), 1, "{findings}");

    client.delete_request(delete_between("/t/a/", "/t/a0")).await.unwrap();
    client.put("/t/a/again", "").await;
    assert!(!get(cluster.endpoint(0), "/status/json").await.1.contains("prefix_quota"));
}

#[tokio::test]
#[cfg_attr(not(debug_assertions), ignore = "needs fail points")]
async fn a_lagging_follower_refuses_no_write_that_fits() {
    let cluster = Members::start_light(&kelson(), &FLAGS).await;
    let leader = cluster.leader(0).await;
    let (through_leader, follower) = (cluster.client(leader), (leader + 1) % MEMBERS);
    // The deletion of a range is applied off the consensus thread, so the follower takes requests while it
    // sleeps.
    let make_lag = async || {
        cluster.client(follower).revision().await;
        let armed =
            ask(cluster.fail_points(follower), "PUT", "beforeApplyOneEntryNormal", "1*sleep(1500)->off");
        assert_eq!(armed.await.0, 204);
        through_leader.delete_request(delete_between("x", "y")).await.unwrap();
    };
    let large = "v".repeat(60_000);
    through_leader.put("/t/a/first", &large).await;

    make_lag().await;
    through_leader.delete("/t/a/first").await;
    through_leader.put("/t/a/second", &large).await;
    // To the follower this is a new key in a prefix that has no room for it.
    cluster.client(follower).put("/t/a/second", &large).await;

    make_lag().await;
    through_leader.delete("/t/a/second").await;
    cluster.client(follower).put("/t/a/third", &large).await;
}

#[tokio::test]
async fn a_caller_without_permission_learns_nothing_about_a_prefix() {
    let mut cluster = Members::prepared(&kelson(), &FLAGS);
    let metrics_url = kelson_launcher::membership::unused_url();
    cluster.set_flag(0, "listen-metrics-urls", &metrics_url);
    cluster.spawn_all();
    cluster.wait_until_healthy().await;
    let client = cluster.client(0);
    fill(&client).await;
    let (_, public) = get(metrics_url.trim_start_matches("http://"), "/status/json").await;
    assert!(!public.contains("/t/"), "{public}");

    let stranger =
        AuthUserAddRequest { name: "stranger".into(), password: "secret".into(), ..Default::default() };
    client.auth().user_add(stranger).await.unwrap();
    client.enable_auth("secret").await;
    for (user, code, text) in [
        ("stranger", Code::PermissionDenied, "etcdserver: permission denied"),
        ("root", Code::ResourceExhausted, REFUSAL),
    ] {
        let token = client.log_in(user, "secret").await.unwrap();
        let request = with_metadata(put("/t/a/with-a-token", ""), Some(("token", &token)));
        assert_refused(client.kv().put(request).await, code, text);
    }
}

#[tokio::test]
async fn the_manuals_rules_spare_each_tenants_leases_and_only_a_useless_rule_is_reported() {
    let page = include_str!("../../../docs/kubernetes.md").replace("268435456", "1000").replace('\'', "");
    let mut flags = Vec::from_iter(page.lines().filter(|line| line.starts_with("--quota-prefix-bytes")));
    flags.push("--quota-prefix-bytes=/one/pods/=-1");
    let cluster = Members::start_light(&kelson(), &flags).await;
    let (client, value) = (cluster.client(0), "v".repeat(2000));
    for tenant in ["one", "two"] {
        let refusal = client.put_request(put(&format!("/{tenant}/pods/default/a"), &value)).await;
        assert_eq!(refusal.unwrap_err().code(), Code::ResourceExhausted);
        for key in ["leases/kube-node-lease/a", "masterleases/10.0.0.1"] {
            client.put(&format!("/{tenant}/{key}"), &value).await;
        }
    }
    let doctor = command(kelson()).args(["doctor", "--endpoints", cluster.endpoint(0)]).output();
    for text in [cluster.log(0), String::from_utf8(doctor.unwrap().stdout).unwrap()] {
        let lines = Vec::from_iter(text.lines().filter(|line| line.contains(" of --quota-prefix-bytes ")));
        assert!(matches!(lines[..], [line] if line.contains("/one/pods/=-1")), "{text}");
    }
}
