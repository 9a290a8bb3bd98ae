//! Long requests and responses, and bodies that the server does not need.

use std::time::Duration;

use serde_json::json;

use super::client::{Connection, base64, json, unbase64};
use crate::api::differences::Difference;
use crate::api::harness::Cluster;

/// Python's HTTP client, and so Patroni, writes the head and the body separately.
#[tokio::test]
async fn a_late_body_of_a_get_leaves_the_connection_usable() {
    let cluster = Cluster::single().await;
    let mut connection = Connection::open(&cluster).await;
    for _ in 0..2 {
        connection.write("GET /version HTTP/1.1\r\nHost: localhost\r\nContent-Length: 2\r\n\r\n").await;
        // Makes it likely that the server sees the head alone. The test passes whatever the timing.
        tokio::time::sleep(Duration::from_millis(100)).await;
        connection.write("{}").await;
        assert_eq!(connection.response().await.0.status, 200);
    }
}

#[tokio::test]
async fn oversized_and_deeply_nested_requests_get_an_error_and_write_nothing() {
    let cluster = Cluster::single().await;
    let before = cluster.client(0).revision().await;
    let put = |bytes: usize| format!(r#"{{"key":"aw==","value":"{}"}}"#, "A".repeat(bytes / 3 * 4));
    let nested =
        |depth| [r#"{"success":[{"request_txn":"#.repeat(depth), "{}".into(), "}]}".repeat(depth)].concat();
    let mut connection = Connection::open(&cluster).await;
    for (path, body, status, text) in [
        ("put", put(1_800_000), 400, "etcdserver: request is too large"),
        ("put", put(2_400_000), 429, "grpc: received message larger than max (2400008 vs. 2097152)"),
        ("put", put(9_000_000), 429, "grpc: received message larger than max"),
        ("txn", nested(200), 400, "etcdserver: too many operations in txn request"),
        ("txn", "[".repeat(20_000), 400, "invalid character '[' exceeded max depth"),
    ] {
        let (head, error) = connection.exchange(&format!("POST /v3/kv/{path}"), &[], &body).await;
        assert!(head.status == status && error.contains(text), "{head:?} {error}");
    }
    assert_eq!(cluster.client(0).revision().await, before);
}

#[tokio::test]
async fn a_request_that_cannot_succeed_is_refused_before_its_end() {
    if !Difference::GatewayRefusesEarly.applies() {
        return;
    }
    let cluster = Cluster::single().await;
    let endless = format!("ffffff\r\n{{\"key\":\"{}", "A".repeat(5_000_000));
    for (path, framing, start, code) in [
        ("kv/put", "Content-Length: 1000000000000", "", 8),
        ("kv/put", "Transfer-Encoding: chunked", &endless, 8),
        ("watch", "Transfer-Encoding: chunked", &endless, 8),
        ("watch", "Transfer-Encoding: chunked", "1\r\nx\r\n", 3),
    ] {
        let mut connection = Connection::open(&cluster).await;
        connection
            .write(&format!("POST /v3/{path} HTTP/1.1\r\nHost: localhost\r\n{framing}\r\n\r\n{start}"))
            .await;
        assert_eq!(json(&connection.response().await.1)["code"], code, "{path} {framing}");
    }
    let mut connection = Connection::open(&cluster).await;
    let head = "POST /v3/lease/keepalive HTTP/1.1\r\nHost: localhost\r\nTransfer-Encoding: chunked\r\n\r\n";
    connection.write(&format!("{head}2\r\n{{}}\r\n{endless}")).await;
    assert_eq!(connection.head().await.status, 200);
    assert!(connection.result().await["result"].is_object());
    assert_eq!(connection.result().await["error"]["code"], 8);
}

/// Above 1 MiB, Kelson reads the records while it sends them.
#[tokio::test]
async fn long_responses_arrive_complete() {
    let cluster = Cluster::single().await;
    let mut connection = Connection::open(&cluster).await;
    let values: Vec<Vec<u8>> =
        (0..5).map(|index| (0..=250).cycle().take(300_000 + index).collect()).collect();
    for (index, value) in values.iter().enumerate() {
        let put = json!({"key": base64(format!("k{index}")), "value": base64(value)});
        connection.call("/v3/kv/put", put).await;
    }
    let range = json!({"key": base64("k"), "range_end": base64("l")});
    let delete = json!({"key": base64("k"), "range_end": base64("l"), "prev_kv": true});
    let listed = connection.call("/v3/kv/range", range.clone()).await;
    let txn = json!({"success": [{"request_range": range}, {"request_delete_range": delete}]});
    let responses = &connection.call("/v3/kv/txn", txn).await["responses"];
    assert_eq!(listed["count"], "5");
    for kvs in [
        &listed["kvs"],
        &responses[0]["response_range"]["kvs"],
        &responses[1]["response_delete_range"]["prev_kvs"],
    ] {
        let found: Vec<_> = kvs.as_array().expect("a list").iter().map(|kv| unbase64(&kv["value"])).collect();
        assert!(found == values, "the values differ");
    }
}

#[tokio::test]
async fn a_compare_with_an_unknown_enum_name_runs_no_branch() {
    if !Difference::UnknownEnumName.applies() {
        return;
    }
    let cluster = Cluster::fresh(1, &[]).await;
    let mut connection = Connection::open(&cluster).await;
    for (result, status) in [(r#""NOT_EQUALS""#, 400), ("7", 400), (r#""not_equal""#, 200)] {
        let compare = format!(r#"{{"key":"aw==","result":{result},"version":0}}"#);
        let txn = format!(r#"{{"compare":[{compare}],"success":[{{"request_put":{{"key":"aw=="}}}}]}}"#);
        let (head, _) = connection.exchange("POST /v3/kv/txn", &[], &txn).await;
        assert_eq!((head.status, cluster.client(0).get("k").await), (status, None));
    }
    for order in ["", "0"] {
        let range = format!(r#"{{"key":"aw==","sort_order":"{order}"}}"#);
        let (head, _) = connection.exchange("POST /v3/kv/range", &[], &range).await;
        assert_eq!(head.status, 200, "{order:?}");
    }
    let watch = r#"{"create_request":{"key":"aw==","filters":[""]}}"#;
    assert_eq!(connection.exchange("POST /v3/watch", &[], watch).await.0.status, 400);
}
