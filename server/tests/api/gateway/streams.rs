//! Calls that last: what they deliver later, and how they end.

use kelson_launcher::client::between;
use kelson_launcher::soon;
use serde_json::json;

use super::client::{Connection, base64, json, unbase64};
use crate::api::differences::Difference;
use crate::api::harness::Cluster;

#[tokio::test]
async fn a_watch_outlives_its_request_body_and_sends_each_response_as_one_chunk() {
    let cluster = Cluster::single().await;
    let mut connection = Connection::open(&cluster).await;
    let create = json!({"create_request": {"key": base64("k"), "prev_kv": true}});
    connection.send("POST /v3/watch", &[], &create.to_string()).await;
    assert!(connection.head().await.is_chunked());
    assert_eq!(connection.result().await["result"]["created"], true);
    let (client, value) = (cluster.client(0), "v".repeat(1_000_000));
    client.put("k", &value).await;
    let put = &connection.result().await["result"]["events"][0];
    assert!(put.get("type").is_none() && unbase64(&put["kv"]["value"]) == value.as_bytes());
    client.put("k", &value).await;
    let update = &connection.result().await["result"]["events"][0];
    assert!(update["prev_kv"] == put["kv"]);
    client.delete("k").await;
    let delete = &connection.result().await["result"]["events"][0];
    assert!(delete["type"] == "DELETE" && delete["prev_kv"] == update["kv"]);
}

#[tokio::test]
async fn a_deadline_ends_a_stream_with_an_error_line() {
    let cluster = Cluster::single().await;
    let mut connection = Connection::open(&cluster).await;
    let create = r#"{"create_request":{"key":"aw=="}}"#;
    let (_, body) = connection.exchange("POST /v3/watch", &["Grpc-Timeout: 300m"], create).await;
    let last = json(body.lines().last().expect("a line"));
    // On a slow machine the deadline may pass before the call starts.
    assert_eq!(last.get("error").unwrap_or(&last)["code"], 4, "{body}");
}

#[tokio::test]
async fn a_client_that_leaves_gives_up_its_place_in_the_queue_of_a_lock() {
    let cluster = Cluster::single().await;
    let client = cluster.client(0);
    let (mut holder, mut waiter) = (Connection::open(&cluster).await, Connection::open(&cluster).await);
    let request = |lease: i64| json!({"name": base64("m"), "lease": lease});
    holder.call("/v3/lock/lock", request(client.grant(600).await)).await;
    waiter.send("POST /v3/lock/lock", &[], &request(client.grant(600).await).to_string()).await;
    let queue_has =
        async |count| (client.range(between("m/", "m0")).await.ok()?.count == count).then_some(());
    soon("the second key", || queue_has(2)).await;
    // The key is visible before the call has the outcome of its write. A call that is cancelled then leaves
    // the key to its lease. The watcher shows that the call has begun to wait.
    let is_waiting = async || cluster[0].metric("etcd_debugging_mvcc_watcher_total").await > 0;
    soon("the waiter's watcher", is_waiting).await;
    drop(waiter);
    soon("the second key to go", || queue_has(1)).await;
}

#[tokio::test]
async fn a_snapshot_is_a_stream_of_blobs() {
    let cluster = Cluster::single().await;
    cluster.client(0).put("k", &"needle".repeat(100_000)).await;
    // etcd copies its database without committing the writes that it has buffered. Hash commits them.
    let mut connection = Connection::open(&cluster).await;
    connection.call("/v3/maintenance/hash", json!({})).await;
    let (_, body) = connection.exchange("POST /v3/maintenance/snapshot", &[], "").await;
    let file: Vec<u8> = body.lines().flat_map(|line| unbase64(&json(line)["result"]["blob"])).collect();
    // Whole pages and a SHA-256 digest.
    assert_eq!(file.len() % 4096, 32);
    assert!(String::from_utf8_lossy(&file).contains(&"needle".repeat(100_000)));
}

#[tokio::test]
async fn a_lock_or_a_watch_ends_with_its_client_whatever_else_that_has_sent() {
    if !Difference::GatewayRefusesEarly.applies() {
        return;
    }
    let cluster = Cluster::fresh(1, &[]).await;
    let client = cluster.client(0);
    let lock = async || json!({"name": base64("m"), "lease": client.grant(600).await});
    let mut holder = Connection::open(&cluster).await;
    holder.call("/v3/lock/lock", lock().await).await;
    let watchers_are = async |count| cluster[0].metric("etcd_debugging_mvcc_watcher_total").await == count;
    // An open body, one that ends within a chunk, a malformed one, and a pipelined request.
    for rest in ["", "10\r\n{", "zz\r\n", "0\r\n\r\nGET /version HTTP/1.1\r\nHost: localhost\r\n\r\n"] {
        let watch = json!({"create_request": {"key": base64("quiet")}});
        let mut connections = Vec::new();
        for (path, request) in [("/v3/watch", watch), ("/v3/lock/lock", lock().await)] {
            let (mut connection, body) = (Connection::open(&cluster).await, request.to_string());
            let head = format!("POST {path} HTTP/1.1\r\nHost: localhost\r\nTransfer-Encoding: chunked");
            let length = body.len();
            connection.write(&format!("{head}\r\n\r\n{length:x}\r\n{body}\r\n{rest}")).await;
            connections.push(connection);
        }
        soon("the watch and the lock's watcher", || watchers_are(2)).await;
        drop(connections);
        soon(&format!("their end after {rest:?}"), || watchers_are(0)).await;
    }
}

#[tokio::test]
async fn a_request_head_has_limits() {
    if !Difference::GatewayRefusesEarly.applies() {
        return;
    }
    let cluster = Cluster::single().await;
    let long = |kib: usize| format!("X-Long: {}", "v".repeat(kib * 1024));
    for (target_bytes, headers, status) in [
        (65_534, vec!["X: v".to_owned(); 98], 200),
        (65_535, Vec::new(), 414),
        (9, vec!["X: v".to_owned(); 99], 431),
        (9, vec![long(407)], 200),
    ] {
        let mut connection = Connection::open(&cluster).await;
        let headers: Vec<_> = headers.iter().map(String::as_str).collect();
        let target = format!("GET /version?{}", "q".repeat(target_bytes - 9));
        connection.send(&target, &headers, "").await;
        assert_eq!(connection.head().await.status, status);
    }
    // Not a byte more is sent, because unread input would turn the close into a reset that can discard the
    // response.
    let mut connection = Connection::open(&cluster).await;
    let endless = format!("GET /version HTTP/1.1\r\n{}", long(408));
    connection.write(&endless[..408 * 1024]).await;
    assert_eq!(connection.head().await.status, 431);
}
