//! `--compact-near-quota`: history alone never leaves a cluster read-only, and a database of live keys keeps
//! its history.

use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;
use http_body_util::{BodyExt, Full};
use kelson_launcher::client::{between, delete_between, put, single};
use kelson_launcher::http::get;
use kelson_launcher::watching::on_key;
use kelson_launcher::{Client, eventually};
use kelson_proto::etcdserverpb as pb;
use prost::Message;
use tokio::time::{Instant, sleep};
use tonic::body::Body;
use tonic::transport::Endpoint;
use tower::Service;

use crate::cluster::members::Members;
use crate::cluster::settings::{MEMBERS, kelson};

const QUOTA_BYTES: usize = 4 << 20;
const FLAGS: [&str; 2] = ["--quota-backend-bytes=4194304", "--compact-near-quota"];
/// Longer than the 10 s for which history is kept, and two looks at the database.
const HISTORY_IS_OLD: Duration = Duration::from_secs(13);

/// Returns a value that takes 1% of the quota.
fn one_percent() -> String {
    "v".repeat(QUOTA_BYTES / 100)
}

/// Returns the number of compactions near the quota that the running members have proposed.
async fn compactions(cluster: &Members) -> u64 {
    let mut count = 0;
    for member in cluster.members.iter().filter(|member| member.process().is_some()) {
        count += member.metric("kelson_compactions_near_quota_total").await;
    }
    count
}

/// Writes the keys that `key` returns until the quota refuses one.
async fn fill(client: &Client, key: impl Fn(usize) -> String) {
    for number in 0..200 {
        if let Err(refusal) = client.put_request(put(&key(number), &one_percent())).await {
            assert_eq!(refusal.message(), "etcdserver: mvcc: database space exceeded");
            return;
        }
    }
    panic!("twice the quota was written");
}

async fn wait_until_writable(client: &Client) {
    eventually("a write", async || client.put_request(put("small", "")).await.is_ok()).await;
}

/// `cargo xtask long` runs this for ten times the quota, with 1% of 256 MiB each second.
#[tokio::test]
async fn a_steady_writer_is_never_refused_and_recent_history_stays() {
    let is_long = std::env::var_os("KELSON_QUOTA_LONG").is_some();
    let (quota_bytes, puts, pause_ms) =
        if is_long { (256 << 20, 2000, 500) } else { (QUOTA_BYTES, 240, 150) };
    let cluster =
        Members::start_light(&kelson(), &[&format!("--quota-backend-bytes={quota_bytes}"), FLAGS[1]]).await;
    let (client, value) = (cluster.client(1), "v".repeat(quota_bytes / 200));
    let mut watching = cluster.client(2).watch();
    watching.created(on_key("k")).await;
    let mut recent = VecDeque::new();
    for _ in 0..puts {
        recent.push_back((Instant::now(), client.put("k", &value).await));
        assert_eq!(watching.next().await.header.unwrap().revision, recent.back().unwrap().1);
        while recent.front().is_some_and(|(at, _)| at.elapsed() > Duration::from_secs(5)) {
            recent.pop_front();
        }
        if let Some(&(_, revision)) = recent.front() {
            client
                .range(pb::RangeRequest { revision, ..single("k") })
                .await
                .expect("the last seconds are kept");
        }
        sleep(Duration::from_millis(pause_ms)).await;
    }
    assert!(compactions(&cluster).await > 0);
    let (_, report) = get(cluster.endpoint(cluster.leader(0).await), "/status/json").await;
    assert!(report.contains(r#""kind":"compaction_near_quota""#), "{report}");
}

#[tokio::test]
async fn an_alarm_from_before_the_flag_clears_although_the_leader_dies_between_two_steps() {
    let mut cluster = Members::start_light(&kelson(), &FLAGS[..1]).await;
    // Many small revisions, so that several steps are needed to reach the large ones.
    for _ in 0..1000 {
        cluster.client(0).put("small", "").await;
    }
    fill(&cluster.client(0), |_| "k".to_owned()).await;
    for member in 0..MEMBERS {
        cluster.kill(member);
        cluster.set_flag(member, "compact-near-quota", "true");
        cluster.spawn(member);
    }
    let has_compacted = |member: &usize| cluster.log(*member).contains("the database is near its quota");
    let leader = eventually("the first step", async || (0..MEMBERS).find(has_compacted)).await;
    cluster.kill(leader);
    wait_until_writable(&cluster.client((leader + 1) % MEMBERS)).await;
}

#[tokio::test]
async fn live_keys_keep_their_history_and_the_alarm_clears_once_enough_are_deleted() {
    let cluster = Members::start_light(&kelson(), &FLAGS).await;
    let client = cluster.client(0);
    fill(&client, |number| if number < 92 { format!("live/{number:02}") } else { "live/00".to_owned() })
        .await;
    sleep(HISTORY_IS_OLD).await;
    assert_eq!(compactions(&cluster).await, 0);
    assert!(client.put_request(put("small", "")).await.is_err());
    client.delete_request(delete_between("live/10", "live/15")).await.unwrap();
    wait_until_writable(&client).await;
}

#[tokio::test]
async fn a_database_of_tiny_keys_or_of_leases_is_never_compacted() {
    const SMALL_QUOTA_BYTES: i64 = 100_000;
    let flags = ["--quota-backend-bytes=100000", FLAGS[1], "--unsafe-no-fsync"];
    let stays = async |has_leases: bool| {
        let cluster = Members::start_light(&kelson(), &flags).await;
        let client = cluster.client(cluster.leader(0).await);
        // Such a row takes 50 bytes, and a lease 47.
        for number in 1000..2800 {
            if has_leases && number % 20 != 0 {
                client.grant(600).await;
            } else {
                client.put(&number.to_string(), "v").await;
            }
        }
        sleep(HISTORY_IS_OLD).await;
        let in_use = client.status().await.unwrap().db_size_in_use;
        assert!(in_use > SMALL_QUOTA_BYTES * 85 / 100, "{in_use}");
        assert_eq!(compactions(&cluster).await, 0, "with leases: {has_leases}");
    };
    tokio::join!(stays(false), stays(true));
}

#[tokio::test]
async fn the_alarm_clears_although_the_last_write_has_left_a_quota_of_tombstones() {
    let cluster = Members::start_light(&kelson(), &["--quota-backend-bytes=200000", FLAGS[1]]).await;
    let client = cluster.client(0);
    for number in 0.. {
        if client.put_request(put(&format!("k/{number:02000}"), "")).await.is_err() {
            break;
        }
    }
    client.delete_request(delete_between("k/", "k0")).await.unwrap();
    wait_until_writable(&client).await;
    for number in 0..20 {
        cluster.client(number % MEMBERS).put(&format!("k/{number:02000}"), "").await;
    }
}

#[tokio::test]
async fn a_slow_list_causes_no_run_of_compactions_and_does_not_keep_the_cluster_read_only() {
    let cluster = Members::start_light(&kelson(), &["--quota-backend-bytes=67108864", FLAGS[1]]).await;
    let (leader, large) = (cluster.leader(0).await, "v".repeat(1 << 20));
    let client = cluster.client(leader);
    for number in 0..24 {
        client.put(&format!("k/{number}"), &large).await;
    }
    // The generated client would read the whole response of Range at once, and would hide the status of one
    // that ends within its message. A RangeStream holds up no compaction.
    let endpoint = Endpoint::from_shared(format!("http://{}", cluster.endpoints()[leader])).unwrap();
    let mut channel = endpoint.connect_lazy();
    std::future::poll_fn(|context| channel.poll_ready(context)).await.unwrap();
    let message = between("k/", "k0").encode_to_vec();
    let length = u32::try_from(message.len()).unwrap().to_be_bytes();
    let frame = Bytes::from([&[0][..], &length, &message].concat());
    let list = http::Request::post("/etcdserverpb.KV/Range")
        .header("content-type", "application/grpc")
        .body(Body::new(Full::new(frame)));
    let unread = channel.call(list.unwrap()).await.unwrap().into_body();
    // This key is the last of the list, so the list still needs its old value.
    let mut newest = 0;
    // On a slow machine the list is given up before the quota is reached, and no put is refused.
    while newest < 70
        && let Ok(response) = client.put_request(put("k/9", &large)).await
    {
        newest = response.header.unwrap().revision;
    }

    wait_until_writable(&client).await;
    let compacted = cluster[leader].metric("etcd_debugging_mvcc_compact_revision").await;
    // Compactions that did not wait for each other would have reached the newest revision by now.
    assert!(compacted + 4 < newest.cast_unsigned(), "{compacted} of {newest}");
    let response = unread.collect().await.unwrap();
    let error = tonic::Status::from_header_map(response.trailers().unwrap()).unwrap();
    assert!(error.message().contains("compacted"), "{error}");
}
