//! Scenarios of the client port's HTTP/1 endpoints: probes, metrics and the JSON gateway. Each opens a
//! connection, as `curl` and the kubelet do.

use std::time::Duration;

use anyhow::{Context, ensure};
use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;

use crate::suite::waits::data::{CONFIG, NODES, SECRETS, Table};
use crate::suite::waits::scenario::Condition::{Idle, SlowLink};
use crate::suite::waits::scenario::{DIRECT, IDLE, Scenario};
use crate::suite::waits::target::Target;
use crate::workload::calls::{prefix_end, timed};
use crate::workload::values;

const READ_BUFFER_BYTES: usize = 256 * 1024;

#[rustfmt::skip] // One line for each scenario.
pub(super) fn scenarios() -> Vec<Scenario> {
    vec![
        Scenario::one("/health", DIRECT, async |t| probe(t, "/health", r#""health":"true""#).await),
        Scenario::one("/readyz", DIRECT, async |t| probe(t, "/readyz", "ok").await),
        Scenario::one("/livez", IDLE, async |t| probe(t, "/livez", "ok").await),
        Scenario::one("/version", IDLE, async |t| probe(t, "/version", "etcdserver").await),
        Scenario::one("/metrics", DIRECT, async |t| probe(t, "/metrics", "etcd_server_has_leader 1").await),
        Scenario::one("a JSON list of 100 keys", &[Idle, SlowLink], async |t| list(t, CONFIG).await),
        Scenario::one("a JSON list of 16 MB", IDLE, async |t| list(t, SECRETS).await),
        Scenario::one("a JSON put", DIRECT, async |t| put(t, 256).await),
        Scenario::one("a JSON put of 1 MB", &[Idle, SlowLink], async |t| put(t, 1_000_000).await),
        Scenario::one("a JSON watcher reads 4 MB of past events", IDLE, watch),
    ]
}

/// Sends a request, and returns the connection at the start of the body. It is a POST if `body` is not empty.
///
/// HTTP/1.0 ends a body by closing the connection, so there are no chunks to parse.
async fn request(endpoint: &str, path: &str, body: &str) -> anyhow::Result<BufReader<TcpStream>> {
    let mut stream = TcpStream::connect(endpoint).await?;
    stream.set_nodelay(true)?;
    let (method, length) = (if body.is_empty() { "GET" } else { "POST" }, body.len());
    let text =
        format!("{method} {path} HTTP/1.0\r\nHost: {endpoint}\r\nContent-Length: {length}\r\n\r\n{body}");
    stream.write_all(text.as_bytes()).await?;
    let (mut stream, mut head) = (BufReader::with_capacity(READ_BUFFER_BYTES, stream), String::new());
    while !head.ends_with("\r\n\r\n") {
        ensure!(stream.read_line(&mut head).await? > 0, "{path} has closed the connection");
    }
    ensure!(head.split(' ').nth(1) == Some("200"), "{path} returns {head:?}");
    Ok(stream)
}

/// Times a request until its whole response has arrived, and returns the body.
async fn fetch(target: &Target, path: &str, body: &str) -> anyhow::Result<(Duration, String)> {
    timed(async {
        let mut response = String::new();
        request(&target.endpoint, path, body).await?.read_to_string(&mut response).await?;
        Ok(response)
    })
    .await
}

async fn probe(target: &Target, path: &str, expected: &str) -> anyhow::Result<Duration> {
    let (time, body) = fetch(target, path, "").await?;
    ensure!(body.contains(expected), "{path} lacks {expected:?}");
    Ok(time)
}

/// Returns the JSON fields that select all keys of `table`.
fn key_range(table: Table) -> Value {
    json!({"key": BASE64.encode(table.prefix), "range_end": BASE64.encode(prefix_end(table.prefix))})
}

async fn list(target: &Target, table: Table) -> anyhow::Result<Duration> {
    let (time, body) = fetch(target, "/v3/kv/range", &key_range(table).to_string()).await?;
    let response: Value = serde_json::from_str(&body)?;
    let kvs = response["kvs"].as_array().context("the response has no keys")?;
    let values = kvs.iter().map(|kv| kv["value"].as_str().map(str::to_owned));
    let loaded = target.data.values(table, table.versions).iter();
    ensure!(values.eq(loaded.map(|value| Some(BASE64.encode(value)))), "the values are wrong");
    Ok(time)
}

async fn put(target: &Target, value_bytes: usize) -> anyhow::Result<Duration> {
    let request = json!({"key": BASE64.encode("/json"), "value": BASE64.encode(values::random(value_bytes))});
    let (time, body) = fetch(target, "/v3/kv/put", &request.to_string()).await?;
    let response: Value = serde_json::from_str(&body)?;
    let revision = response["header"]["revision"].as_str().context("the response has no revision")?;
    ensure!(revision.parse::<i64>()? > target.quiet_revision, "the put has revision {revision}");
    Ok(time)
}

async fn watch(target: &mut Target) -> anyhow::Result<Duration> {
    let mut watcher = key_range(NODES);
    watcher["start_revision"] = (target.revision_after(NODES, NODES.versions - 1) + 1).into();
    let body = json!({ "create_request": watcher }).to_string();
    let (time, events) = timed(async {
        let (mut lines, mut events) = (request(&target.endpoint, "/v3/watch", &body).await?.lines(), 0);
        while events < NODES.keys {
            let response: Value =
                serde_json::from_str(&lines.next_line().await?.context("the watch has ended")?)?;
            events += response["result"]["events"].as_array().map_or(0, Vec::len);
        }
        Ok(events)
    })
    .await?;
    ensure!(events == NODES.keys, "{events} events instead of {}", NODES.keys);
    Ok(time)
}
