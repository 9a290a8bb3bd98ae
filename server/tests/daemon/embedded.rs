//! The library API, `kelson_server::embed`, as another project's tests use it.

use std::io::{Read, Write};
use std::net::TcpStream;

use kelson_launcher::client::{put, single};
use kelson_launcher::http::metric;
use kelson_launcher::{PATIENCE, eventually};
use kelson_proto::etcdserverpb::kv_client::KvClient;
use kelson_proto::mvccpb::KeyValue;
use kelson_server::embed::{Cluster, Error};
use prost::Message;

async fn try_write(endpoint: &str, value: &str) -> Result<(), tonic::Status> {
    let mut client = KvClient::connect(endpoint.to_owned()).await.expect("a member");
    client.put(put("key", value)).await.map(drop)
}

/// Sets the test's key through `endpoint`. Retries, because an election may be in progress.
pub async fn write(endpoint: &str, value: &str) {
    eventually("a put", async || try_write(endpoint, value).await.is_ok()).await;
}

/// Reads the test's key through `endpoint`, linearizably. Retries like [`write`].
pub async fn read(endpoint: &str) -> Option<String> {
    let mut client = KvClient::connect(endpoint.to_owned()).await.expect("a member");
    let response = eventually("a range", async || client.range(single("key")).await.ok()).await;
    let pair = KeyValue::decode(response.into_inner().kvs.pop()?).expect("a key-value pair");
    Some(String::from_utf8(pair.value.to_vec()).expect("text"))
}

fn address(endpoint: &str) -> &str {
    endpoint.strip_prefix("http://").expect("an HTTP URL")
}

#[test]
fn a_plain_test_needs_no_runtime_and_drop_leaves_nothing() {
    let cluster = Cluster::start(1).unwrap();
    let directory = cluster.directory().to_owned();
    assert!(directory.join("member-0/member").is_dir());
    let mut connection = TcpStream::connect(address(&cluster.endpoints()[0])).unwrap();
    connection.set_read_timeout(Some(PATIENCE)).unwrap();
    connection.write_all(b"GET /livez HTTP/1.1\r\nHost: localhost\r\n\r\n").unwrap();
    let mut status = [0; 12];
    connection.read_exact(&mut status).unwrap();
    assert_eq!(&status, b"HTTP/1.1 200");

    drop(cluster);
    assert!(!directory.exists());
    connection.read_to_end(&mut Vec::new()).expect("a closed connection");
}

#[tokio::test]
async fn clusters_are_independent_and_take_flags() {
    let plain = Cluster::start(1).unwrap();
    let small = Cluster::builder().flag("--max-request-bytes=2000").start().unwrap();
    let long = "x".repeat(3000);
    write(&plain.endpoints()[0], &long).await;
    let refused = try_write(&small.endpoints()[0], &long).await.unwrap_err();
    assert_eq!(refused.message(), "etcdserver: request is too large");
    assert_eq!(read(&small.endpoints()[0]).await, None);
    plain.stop().unwrap();
}

#[tokio::test]
async fn the_smallest_request_limit_refuses_clients_but_not_the_members_own_commands() {
    let cluster = Cluster::builder().flag("--max-request-bytes=1").start().unwrap();
    let refused = try_write(&cluster.endpoints()[0], "v").await.unwrap_err();
    assert_eq!(refused.message(), "etcdserver: request is too large");
    assert_eq!(read(&cluster.endpoints()[0]).await, None);
}

#[tokio::test]
async fn members_stop_and_restart_with_their_data() {
    let mut cluster = Cluster::start(3).unwrap();
    let endpoints = cluster.endpoints();
    for endpoint in &endpoints {
        assert_eq!(metric(endpoint.as_str(), "kelson_cluster_feature_level").await, 4);
    }
    let mut leader = None;
    eventually("a leader", async || {
        leader = cluster.leader();
        leader.is_some()
    })
    .await;
    let (stopped, other) = (leader.unwrap(), (leader.unwrap() + 1) % 3);
    cluster.stop_member(stopped).unwrap();
    assert!(!cluster.is_running(stopped) && cluster.is_running(other));
    assert!(TcpStream::connect(address(&endpoints[stopped])).is_err());
    write(&endpoints[other], "without the first leader").await;

    for index in 0..3 {
        cluster.stop_member(index).unwrap();
    }
    assert_eq!(cluster.leader(), None);
    cluster.restart().unwrap();
    assert_eq!(read(&endpoints[stopped]).await.as_deref(), Some("without the first leader"));
    assert!(matches!(cluster.stop_member(3), Err(Error::Invalid(_))));
}

#[test]
fn bad_settings_and_failed_starts_are_errors() {
    for (builder, words) in [
        (Cluster::builder().members(0), "from 1 to 9, not 0"),
        (Cluster::builder().members(usize::MAX), "from 1 to 9"),
        (Cluster::builder().first_client_port(0), "from 1 to 65535"),
        (Cluster::builder().flag("--max-txn-op=1"), "did you mean --max-txn-ops?"),
        (Cluster::builder().flag("--wal-dir=x"), "--wal-dir cannot be set"),
        (Cluster::builder().flag("--help"), "do not start a member"),
    ] {
        let error = builder.start().unwrap_err();
        assert!(matches!(error, Error::Invalid(_)) && error.to_string().contains(words), "{error}");
    }
    let taken = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let flag = format!("--listen-metrics-urls=http://{}", taken.local_addr().unwrap());
    let error = Cluster::builder().flag(flag).start().unwrap_err().to_string();
    assert!(error.contains("member-0") && error.contains("address already in use"), "{error}");
}

/// No other test of this binary may install these in its process.
#[test]
fn the_host_keeps_its_signals_and_its_logger() {
    let _cluster = Cluster::start(1).unwrap();
    for signal in [libc::SIGINT, libc::SIGTERM, libc::SIGHUP, libc::SIGXFSZ] {
        // SAFETY: all zeros is a valid `sigaction`, and a null action only reads the disposition.
        let handler = unsafe {
            let mut action: libc::sigaction = std::mem::zeroed();
            assert_eq!(libc::sigaction(signal, std::ptr::null(), &raw mut action), 0);
            action.sa_sigaction
        };
        assert!([libc::SIG_DFL, libc::SIG_IGN].contains(&handler), "signal {signal}");
    }
    assert!(!tracing::dispatcher::has_been_set());
}
