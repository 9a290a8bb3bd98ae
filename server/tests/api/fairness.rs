//! What one greedy or broken client can cost the others: `docs/reference/limits.md`.

use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt;
use futures::future::join_all;
use futures::stream::FuturesUnordered;
use kelson_launcher::client::{assert_refused, between, delete_between, put, request_op};
use kelson_launcher::http::get;
use kelson_launcher::{Client, soon};
use kelson_proto::etcdserverpb as pb;
use pb::request_op::Request as Op;
use prost::Message;
use serde_json::Value;
use tokio::io::AsyncReadExt;
use tokio::task::JoinSet;
use tonic::Code;

use crate::api::differences::Difference;
use crate::api::gateway::client::{Connection, base64};
use crate::api::harness::Cluster;
use crate::api::http2;

const TOO_MANY: &str = "etcdserver: too many requests";
const BACKLOG: &str = "kelson_fairness_backlog_bytes";
const REFUSALS: &str = "kelson_fairness_refusals_total";

async fn clients(cluster: &Cluster) -> Value {
    let (_, report) = get(cluster.endpoint(0), "/status/json").await;
    serde_json::from_str::<Value>(&report).expect("a report")["clients"].take()
}

#[tokio::test]
async fn a_bulk_loader_is_slowed_down_and_not_refused() {
    if !Difference::Fairness.applies() {
        return;
    }
    const PUTS: usize = 200;
    let cluster = Cluster::fresh(1, &[]).await;
    let (loader, value) = (cluster.client(0), Bytes::from(vec![7; 1_400_000]));
    let load = join_all((0..PUTS).map(|number| {
        loader.put_request(pb::PutRequest { value: value.clone(), ..put(&format!("k/{number}"), "") })
    }));
    let mut largest_backlog = 0;
    let watching = async {
        loop {
            largest_backlog = largest_backlog.max(cluster[0].metric(BACKLOG).await);
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    let results = tokio::select! { results = load => results, () = watching => unreachable!() };
    assert_eq!(results.into_iter().find_map(Result::err).map(|status| status.to_string()), None);
    let each_counted_once = PUTS as u64 * 1_410_000;
    assert!((1..each_counted_once).contains(&largest_backlog), "{largest_backlog}");
    assert_eq!(cluster[0].metric(BACKLOG).await, 0);
}

/// A proxy has one buffer for all uploads of a connection. It cannot finish any of them while the member
/// leaves one unread.
#[tokio::test]
async fn no_upload_is_left_unread_while_others_on_its_connection_are_incomplete() {
    if !Difference::Fairness.applies() {
        return;
    }
    const UPLOADS: u64 = 80;
    let cluster = Cluster::fresh(1, &[]).await;
    let proxy = http2::Connection::open(&cluster).await;
    let message = http2::framed(0, &put("k", &"v".repeat(1_000_000)).encode_to_vec());
    let mut uploads = Vec::new();
    for _ in 0..UPLOADS {
        let (response, mut body) = proxy.begin("/etcdserverpb.KV/Put", "identity").await;
        let start = Bytes::copy_from_slice(&message[..1000]);
        body.send_data(start, false).expect("the stream is open");
        uploads.push((response, body));
    }
    soon("every upload is being read", || async { cluster[0].metric(BACKLOG).await > UPLOADS * 1_000_000 })
        .await;
    for (response, mut body) in uploads.into_iter().rev() {
        let rest = Bytes::copy_from_slice(&message[1000..]);
        body.send_data(rest, true).expect("the stream is open");
        assert!(http2::finish(response).await.1.starts_with('0'));
    }
    assert_eq!(cluster[0].metric("kelson_fairness_waits_total").await, 0);
}

#[tokio::test]
async fn a_request_of_the_maximum_size_fits_the_initial_window_of_its_stream() {
    if !Difference::Fairness.applies() {
        return;
    }
    for request_bytes in [1536 << 10, 40 << 20] {
        let cluster = Cluster::fresh(1, &[&format!("--max-request-bytes={request_bytes}")]).await;
        let connection = http2::Connection::open(&cluster).await;
        let (_response, mut body) = connection.begin("/etcdserverpb.KV/Put", "identity").await;
        body.reserve_capacity(2 * request_bytes);
        // Nothing is sent, so the member has no reason to widen the window.
        soon("the member's settings", || async { body.capacity() > request_bytes + 1024 }).await;
    }
}

#[tokio::test]
async fn a_full_backlog_refuses_the_floods_writes_unwritten_and_keeps_a_light_one() {
    if !Difference::Fairness.applies() {
        return;
    }
    // Each message counts with the 32 MiB that it announces, although little of it has been sent.
    let cluster = Cluster::fresh(1, &["--max-request-bytes=134217728"]).await;
    let greedy = http2::Connection::open(&cluster).await;
    let mut flood = Vec::new();
    for _ in 0..40 {
        let (response, mut body) = greedy.begin("/etcdserverpb.KV/Put", "identity").await;
        let start = [&[0, 2, 0, 1, 0][..], &put("flood", "v").encode_to_vec()].concat();
        body.send_data(start.into(), false).expect("the stream is open");
        flood.push((response, body));
    }
    soon("the refusals", || async { cluster[0].metric(REFUSALS).await >= 9 }).await;
    let light = cluster.client(0);
    light.put("light", &"v".repeat(40 << 20)).await;
    let mut refused = 0;
    for (response, mut body) in flood {
        body.send_data(Bytes::new(), true).expect("the stream is open");
        refused += u64::from(http2::finish(response).await.1 == format!("8 {TOO_MANY}"));
    }
    assert!(light.get("flood").await.is_none());
    let heaviest = clients(&cluster).await["heaviest"][0].take();
    assert!(refused >= 9 && heaviest["refusals"] == refused, "{refused}: {heaviest}");
    assert!(heaviest["remote"] == "127.0.0.1");
    let series =
        format!("kelson_client_refusals_total{{client=\"{}\",address=\"127.0.0.1\"}}", heaviest["number"]);
    assert_eq!(cluster[0].metric(&series).await, refused);
}

#[tokio::test]
async fn a_write_that_waits_in_vain_for_a_leader_is_refused_unwritten_with_no_leader() {
    if !Difference::Fairness.applies() {
        return;
    }
    let mut cluster = Cluster::fresh(3, &[]).await;
    // Not the leader, which would keep its role for a while.
    let survivor = cluster.follower().await;
    let others = [(survivor + 1) % 3, (survivor + 2) % 3];
    others.into_iter().for_each(|other| cluster.kill(other));
    let client = cluster.client(survivor);
    // Each fills the window, and keeps it for the whole request timeout.
    let value = "v".repeat(1 << 20);
    let write = async |key: String| (client.put_request(put(&key, &value)).await, key);
    let mut writes: FuturesUnordered<_> = (0..8).map(|number| write(format!("k/{number}"))).collect();
    let was_proposed = |status: &tonic::Status| {
        status.code() == Code::DeadlineExceeded || status.message().contains("timed out")
    };
    let (refused, key) = loop {
        let (result, key) = writes.next().await.expect("a write that was never proposed");
        if !result.as_ref().is_err_and(was_proposed) {
            break (result, key);
        }
    };
    assert_refused(refused, Code::Unavailable, "etcdserver: no leader");
    drop(writes);
    cluster.spawn(others[0]);
    soon("a quorum", || async { client.put_request(put("after", "")).await.ok() }).await;
    assert!(client.get(&key).await.is_none());
}

#[tokio::test]
async fn lists_are_served_beside_one_hung_connection_and_beside_many() {
    if !Difference::Fairness.applies() {
        return;
    }
    let cluster = Cluster::fresh(1, &["--response-memory-bytes=67108864"]).await;
    let other = cluster.client(0);
    for number in 0..120 {
        other.put(&format!("k/{number}"), &"v".repeat(100_000)).await;
    }
    let hang = |client: Client| async move {
        let _unread = client.kv().range_stream(between("k/", "k0")).await;
        std::future::pending::<()>().await;
    };
    let closed = async || cluster[0].metric("kelson_fairness_closed_connections_total").await;
    let has_waiters = async || cluster[0].metric("kelson_response_memory_waiting_requests").await > 0;

    let one = cluster.client(0);
    let mut hung: JoinSet<()> = (0..40).map(|_| hang(one.clone())).collect();
    soon("lists that wait", has_waiters).await;
    assert_eq!(other.range(between("k/", "k0")).await.expect("a list").kvs.len(), 120);
    assert_eq!(closed().await, 0);

    for _ in 0..25 {
        hung.spawn(hang(cluster.client(0)));
    }
    soon("a closed connection", || async { closed().await > 0 }).await;
    assert_eq!(other.range(between("k/", "k0")).await.expect("a list").kvs.len(), 120);
    assert!(cluster.log(0).contains("closing a connection that does not read"));
}

#[tokio::test]
async fn a_client_that_writes_one_key_at_a_time_never_waits_and_the_flag_turns_fairness_off() {
    if !Difference::Fairness.applies() {
        return;
    }
    for is_on in [true, false] {
        let cluster = Cluster::fresh(1, &[&format!("--fairness={is_on}")]).await;
        for bytes in [1, 1_400_000, 1_400_000, 1] {
            cluster.client(0).put("k", &"v".repeat(bytes)).await;
        }
        assert_eq!(cluster[0].metric("kelson_fairness_waits_total").await, 0);
        assert_eq!(clients(&cluster).await["heaviest"][0]["remote"].is_string(), is_on);
    }
}

#[tokio::test]
async fn a_long_transaction_is_refused_for_its_longest_list_and_served_if_its_nesting_keeps_the_limit() {
    let cluster = Cluster::single().await;
    let client = cluster.client(0);
    let of = |count, op: pb::RequestOp| pb::TxnRequest { success: vec![op; count], ..Default::default() };
    let nested = |count, inner| of(count, request_op(Op::RequestTxn(inner)));
    for refused in [of(200_000, pb::RequestOp::default()), nested(64, nested(65, of(0, Default::default())))]
    {
        let text = "etcdserver: too many operations in txn request";
        assert_refused(client.txn(refused).await, Code::InvalidArgument, text);
    }
    let many = client.txn(nested(20, nested(30, nested(30, of(0, Default::default())))));
    let many = tokio::time::timeout(Duration::from_secs(60), many).await;
    assert_eq!(many.expect("an answer").expect("within the limit").responses.len(), 20);
}

#[tokio::test]
async fn a_connection_that_reads_slowly_or_only_small_responses_stays_open_while_others_wait() {
    if !Difference::Fairness.applies() {
        return;
    }
    let cluster = Cluster::fresh(1, &["--response-memory-bytes=33554432"]).await;
    let busy = cluster.client(0);
    for number in 0..200 {
        busy.put(&format!("k/{number}"), &"v".repeat(100_000)).await;
    }
    let mut slow = Connection::open(&cluster).await;
    let list = serde_json::json!({"key": base64("k/"), "range_end": base64("k0")});
    slow.send("POST /v3/kv/range", &[], &list.to_string()).await;
    slow.head().await;
    let mut paused = JoinSet::new();
    for _ in 0..20 {
        let mut kv = busy.kv();
        paused.spawn(async move {
            let _unread = kv.range_stream(between("k/", "k0")).await;
            std::future::pending::<()>().await;
        });
    }
    let has_waiters = async || cluster[0].metric("kelson_response_memory_waiting_requests").await > 0;
    soon("lists that wait", has_waiters).await;
    for _ in 0..50 {
        slow.stream.read_exact(&mut [0; 40_000]).await.expect("the connection is open");
        // A response in headers alone, which needs none of the connection's exhausted flow-control window.
        busy.range(pb::RangeRequest::default()).await.expect_err("no key");
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    assert_eq!(cluster[0].metric("kelson_fairness_closed_connections_total").await, 0);
}

#[tokio::test]
async fn the_cost_of_a_large_delete_is_capped_so_that_it_gets_its_turn() {
    if !Difference::Fairness.applies() {
        return;
    }
    let cluster = Cluster::fresh(1, &["--max-txn-ops=4000"]).await;
    let client = cluster.client(0);
    for batch in 0..10 {
        let puts = (0..4000).map(|number| Op::RequestPut(put(&format!("k/{batch}/{number}"), "")));
        client.run(puts.collect()).await.expect("a transaction");
    }
    let compare = pb::Compare { key: "k/".into(), range_end: "k0".into(), ..Default::default() };
    let scan = pb::TxnRequest {
        compare: vec![compare; 100],
        failure: vec![request_op(Op::RequestDeleteRange(delete_between("k/", "k0")))],
        ..Default::default()
    };
    assert!(!client.txn(scan).await.expect("a transaction").succeeded);
    // A load is at most the sum of all costs: 11 MB for the puts and 4 MiB for the scans, which visit 4
    // million keys.
    let load = clients(&cluster).await["heaviest"][0]["load_bytes_per_second"].take();
    assert!(load.as_u64().is_some_and(|load| load < 16 << 20), "{load}");
}

#[tokio::test]
async fn incomplete_requests_of_the_gateway_and_of_streams_are_bounded_too() {
    if !Difference::Fairness.applies() {
        return;
    }
    let (cluster, mut open) = (Cluster::fresh(1, &["--max-request-bytes=134217728"]).await, Vec::new());
    let head =
        "POST /etcdserverpb.Watch/Watch HTTP/1.1\r\nHost: localhost\r\nContent-Type: application/grpc\r\n";
    // The prefix announces a message of 120 MiB.
    let part = format!("{head}Content-Length: 140000000\r\n\r\n\0\x07\x7f\0\0first bytes");
    for _ in 0..9 {
        open.push(Connection::open(&cluster).await);
        open.last_mut().expect("just added").write(&part).await;
    }
    soon("a refusal of a stream", async || cluster[0].metric(REFUSALS).await == 1).await;
    let head = "POST /v3/kv/put HTTP/1.1\r\nHost: localhost\r\nContent-Length: 90000000\r\n\r\n";
    let part = format!("{head}{{\"value\":\"{}", "A".repeat(65 << 20));
    let mut gateway = Connection::open(&cluster).await;
    gateway.write(&part).await;
    soon("a refusal that the gateway causes", async || cluster[0].metric(REFUSALS).await > 1).await;
}
