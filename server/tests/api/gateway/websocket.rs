//! The gateway over WebSocket.

use futures::{SinkExt, StreamExt};
use kelson_launcher::client::delete_between;
use kelson_launcher::{eventually, in_time};
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::Message;
use tokio_tungstenite::tungstenite::protocol::Role;

use super::client::{Connection, Head, base64, json, unbase64};
use crate::api::differences::Difference;
use crate::api::harness::Cluster;

struct Socket(WebSocketStream<BufReader<TcpStream>>);

impl Socket {
    /// Opens a socket with the example key of RFC 6455, section 1.3.
    async fn open(cluster: &Cluster, path: &str, headers: &[&str]) -> (Self, Head) {
        let handshake = [
            "Connection: keep-alive, Upgrade",
            "Upgrade: WebSocket",
            "Sec-WebSocket-Version: 13",
            "Sec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==",
        ];
        let mut connection = Connection::open(cluster).await;
        connection.send(&format!("GET {path}"), &[&handshake, headers].concat(), "").await;
        let head = connection.head().await;
        assert_eq!(
            (head.status, head.header("sec-websocket-accept")),
            (101, Some("s3pPLMBiTxaQ9kYGzzhZRbK+xOo="))
        );
        (Self(WebSocketStream::from_raw_socket(connection.stream, Role::Client, None).await), head)
    }

    async fn send(&mut self, message: impl Into<Message>) {
        self.0.send(message.into()).await.expect("the socket is open");
    }

    async fn message(&mut self) -> Message {
        let message = in_time("a message", self.0.next()).await;
        message.expect("the socket is open").expect("a valid message")
    }

    async fn receive(&mut self) -> Value {
        match self.message().await {
            Message::Text(text) if !text.ends_with('\n') => json(&text),
            other => panic!("not a line of JSON: {other:?}"),
        }
    }

    /// Reads the next text message from the socket's bytes. Returns the number of its frames, and its JSON.
    async fn frames(&mut self) -> (usize, Value) {
        let (stream, mut text) = (self.0.get_mut(), Vec::new());
        for count in 1.. {
            let [flags, length] =
                in_time("a frame", stream.read_u16()).await.expect("a header").to_be_bytes();
            assert_eq!(flags & 0x7f, u8::from(count == 1), "a text frame, and then continuations");
            let length = match length {
                126 => stream.read_u16().await.expect("a length").into(),
                127 => stream.read_u64().await.expect("a length"),
                short => short.into(),
            };
            stream.take(length).read_to_end(&mut text).await.expect("a payload");
            if flags & 0x80 != 0 {
                return (count, serde_json::from_slice(&text).expect("JSON"));
            }
        }
        unreachable!("the loop has no end")
    }

    /// Waits for the first bytes of a result, and leaves them unread.
    async fn until_readable(&mut self) {
        let mut byte = [0];
        let peeked = in_time("a result", self.0.get_ref().get_ref().peek(&mut byte)).await;
        assert_eq!(peeked.expect("the socket is open"), 1);
    }

    async fn exchange(&mut self, request: Value) -> Value {
        self.send(request.to_string()).await;
        self.receive().await
    }
}

#[tokio::test]
async fn a_watch_takes_requests_while_it_sends_events() {
    let cluster = Cluster::single().await;
    let (mut socket, head) = Socket::open(&cluster, "/v3/watch", &[]).await;
    assert_eq!(head.header("sec-websocket-protocol"), None);
    let created = socket.exchange(json!({"create_request": {"key": base64("k"), "watch_id": 7}})).await;
    assert_eq!(created["result"]["created"], true);
    cluster.client(0).put("k", "v").await;
    assert_eq!(socket.receive().await["result"]["events"][0]["kv"]["value"], base64("v"));
    socket.send(Message::Ping("p".into())).await;
    assert_eq!(socket.message().await, Message::Pong("p".into()));
    // A request may span messages, and these may be binary.
    socket.send(r#"{"cancel_request":"#).await;
    socket.send(&br#"{"watch_id":7}}"#[..]).await;
    let canceled = &socket.receive().await["result"];
    assert_eq!((&canceled["watch_id"], &canceled["canceled"]), (&json!("7"), &json!(true)));
}

#[tokio::test]
async fn an_invalid_later_request_ends_the_stream_with_an_error() {
    if !Difference::UnknownEnumName.applies() {
        return;
    }
    let cluster = Cluster::single().await;
    let (mut socket, _) = Socket::open(&cluster, "/v3/watch", &[]).await;
    let create = |filter| json!({"create_request": {"key": base64("k"), "filters": [filter]}});
    assert_eq!(socket.exchange(create("NODELETE")).await["result"]["created"], true);
    let refusal = socket.exchange(create("NO_DELETE")).await;
    assert!(refusal["error"].to_string().contains("NO_DELETE"), "{refusal}");
}

#[tokio::test]
async fn each_keepalive_gets_its_response() {
    let cluster = Cluster::single().await;
    let lease = cluster.client(0).grant(600).await;
    let (mut socket, _) = Socket::open(&cluster, "/v3beta/lease/keepalive", &[]).await;
    for _ in 0..3 {
        assert_eq!(socket.exchange(json!({"ID": lease})).await["result"]["TTL"], "600");
    }
}

#[tokio::test]
async fn a_unary_call_sends_one_message_and_closes() {
    if !Difference::UnaryOverWebSocket.applies() {
        return;
    }
    let cluster = Cluster::single().await;
    let value = "v".repeat(100_000);
    for key in ["k1", "k2"] {
        cluster.client(0).put(key, &value).await;
    }
    let (mut socket, _) = Socket::open(&cluster, "/v3/kv/range", &[]).await;
    let range = socket.exchange(json!({"key": base64("k"), "range_end": base64("l")})).await;
    assert!(unbase64(&range["kvs"][1]["value"]) == value.as_bytes());
    assert!(socket.message().await.is_close());
    let (mut socket, _) = Socket::open(&cluster, "/v3/kv/range", &[]).await;
    assert_eq!(
        socket.exchange(json!({})).await,
        json!({"error": "etcdserver: key is not provided", "code": 3, "message": "etcdserver: key is not provided"})
    );
}

/// Puts `count` values of 1 MB under the prefix `k`, and returns the request for all of them.
async fn large_values(cluster: &Cluster, count: usize) -> Value {
    for number in 0..count {
        cluster.client(0).put(&format!("k{number}"), &"v".repeat(1_000_000)).await;
    }
    json!({"key": base64("k"), "range_end": base64("l")})
}

#[tokio::test]
async fn a_watchs_result_of_any_size_is_one_frame() {
    let cluster = Cluster::fresh(1, &[]).await;
    let mut request = large_values(&cluster, 7).await;
    request["prev_kv"] = true.into();
    let (mut socket, _) = Socket::open(&cluster, "/v3/watch", &[]).await;
    socket.exchange(json!({"create_request": request})).await;

    cluster.client(0).put("kk", &"v".repeat(75_000)).await;
    assert_eq!(socket.frames().await.0, 1);
    // One revision with 9.4 MB of JSON, which the gateway converts in two pieces.
    cluster.client(0).delete_request(delete_between("k", "l")).await.unwrap();
    let (frames, result) = socket.frames().await;
    assert_eq!((frames, result["result"]["events"].as_array().unwrap().len()), (1, 8));
}

#[tokio::test]
async fn a_short_list_is_split_only_if_the_response_budget_cannot_hold_it() {
    if !Difference::UnaryOverWebSocket.applies() {
        return;
    }
    for (budget, is_one_frame) in [(0, true), (16 << 20, false)] {
        let cluster = Cluster::fresh(1, &[&format!("--response-memory-bytes={budget}")]).await;
        let request = large_values(&cluster, 6).await;
        let (mut socket, _) = Socket::open(&cluster, "/v3/kv/range", &[]).await;
        socket.send(request.to_string()).await;
        let (frames, result) = socket.frames().await;
        assert_eq!(frames == 1, is_one_frame, "{frames} frames");
        assert_eq!(result["kvs"].as_array().unwrap().len(), 6);
    }
}

#[tokio::test]
async fn a_long_list_holds_little_memory_while_its_client_pauses() {
    if !Difference::UnaryOverWebSocket.applies() {
        return;
    }
    let cluster = Cluster::fresh(1, &[]).await;
    let request = large_values(&cluster, 18).await;
    let (mut socket, _) = Socket::open(&cluster, "/v3/kv/range", &[]).await;
    socket.send(request.to_string()).await;
    socket.until_readable().await;
    // The whole result has 24 MB.
    let held = cluster[0].metric("kelson_response_memory_bytes").await;
    assert!(held < 20_000_000, "{held} bytes");
    assert_eq!(socket.frames().await.1["kvs"].as_array().unwrap().len(), 18);
}

#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow: run cargo test-all")]
async fn a_frozen_watch_is_closed_when_lists_wait_for_its_memory() {
    if !Difference::Fairness.applies() {
        return;
    }
    let cluster = Cluster::fresh(1, &["--response-memory-bytes=33554432"]).await;
    let mut request = large_values(&cluster, 6).await;
    request["prev_kv"] = true.into();
    let (mut socket, _) = Socket::open(&cluster, "/v3/watch", &[]).await;
    socket.exchange(json!({"create_request": request})).await;
    let deletion = cluster.client(0).delete_request(delete_between("k", "l")).await;
    deletion.unwrap();
    socket.until_readable().await;

    let list = large_values(&cluster, 6).await.to_string();
    let mut hung = Vec::new();
    for _ in 0..16 {
        let mut connection = Connection::open(&cluster).await;
        connection.send("POST /v3/kv/range", &[], &list).await;
        hung.push(connection);
    }
    eventually("a closed connection", async || {
        let closed = cluster[0].metric("kelson_fairness_closed_connections_total");
        closed.await > 0
    })
    .await;
    let received = in_time("the end of the socket", socket.0.next()).await;
    assert!(!matches!(received, Some(Ok(_))), "the socket is open");
}

#[tokio::test]
async fn pings_whose_pongs_are_not_read_cost_no_memory() {
    if !Difference::BoundedMemory.applies() {
        return;
    }
    let cluster = Cluster::fresh(1, &[]).await;
    let (mut socket, _) = Socket::open(&cluster, "/v3/lease/keepalive", &[]).await;
    socket.exchange(json!({})).await;
    let before = cluster.resident_bytes(0).expect("the member runs");
    // The longest ping, with a mask of zero.
    let pings = [&[0x89, 0x80 | 125][..], &[0; 4 + 125]].concat().repeat(8 * 1024);
    for _ in 0..32 {
        let written = in_time("a write", socket.0.get_mut().write_all(&pings)).await;
        written.expect("the socket is open");
    }
    let growth = cluster.resident_bytes(0).expect("the member runs").saturating_sub(before);
    assert!(growth < 12 << 20, "grew by {growth} bytes");
}

#[tokio::test]
async fn a_browser_passes_its_token_as_a_subprotocol_or_a_cookie() {
    let cluster = Cluster::fresh(1, &["--bcrypt-cost=4"]).await;
    let mut connection = Connection::open(&cluster).await;
    let root = json!({"name": "root", "password": "pw"});
    connection.call("/v3/auth/user/add", root.clone()).await;
    connection.call("/v3/auth/user/grant", json!({"user": "root", "role": "root"})).await;
    connection.call("/v3/auth/enable", json!({})).await;
    let authenticated = connection.call("/v3/auth/authenticate", root).await;
    let token = authenticated["token"].as_str().expect("a token");
    for (header, protocol, is_allowed) in [
        (format!("Sec-WebSocket-Protocol: Bearer, {token}"), Some("Bearer"), true),
        (format!("Cookie: a=b; token={token}"), None, true),
        (format!("Cookie: mytoken={token}"), None, false),
    ] {
        let (mut socket, head) = Socket::open(&cluster, "/v3/watch", &[&header]).await;
        assert_eq!(head.header("sec-websocket-protocol"), protocol);
        let response = socket.exchange(json!({"create_request": {"key": base64("k")}})).await;
        let is_watching = response["result"]["created"] == true && response["result"]["canceled"].is_null();
        assert_eq!(is_watching, is_allowed, "{header}: {response}");
    }
}

#[tokio::test]
async fn a_clients_close_frame_is_answered() {
    let cluster = Cluster::single().await;
    let (mut socket, _) = Socket::open(&cluster, "/v3/watch", &[]).await;
    socket.exchange(json!({"create_request": {"key": base64("k")}})).await;
    socket.send(Message::Close(None)).await;
    assert!(socket.message().await.is_close());
}
