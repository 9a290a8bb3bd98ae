//! The JSON gateway in the life of the process: its listeners and its shutdown.

use kelson_launcher::PATIENCE;
use kelson_launcher::http::get;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::daemon::process::{Daemon, Ports};

const CREATE: &str = r#"{"create_request":{"key":"aw=="}}"#;
const HANDSHAKE: &str = "GET /v3/watch HTTP/1.1\r\nHost: a\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\
                         Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n\r\n";

/// Writes `request`, and reads until `expected` has arrived.
async fn exchange(stream: &mut TcpStream, request: &[u8], expected: &[u8]) {
    stream.write_all(request).await.expect("the connection is open");
    let mut received = Vec::new();
    while !received.ends_with(expected) {
        match tokio::time::timeout(PATIENCE, stream.read_u8()).await {
            Ok(Ok(byte)) => received.push(byte),
            other => panic!("{other:?} after {}", received.escape_ascii()),
        }
    }
}

#[tokio::test]
async fn a_stop_ends_the_gateways_streams_without_waiting_for_them() {
    let scratch = tempfile::tempdir().unwrap();
    let (ports, http) = (Ports::free(), Ports::free().client);
    let mut flags = ports.flags(scratch.path());
    flags.push(format!("--listen-client-http-urls=http://127.0.0.1:{http}"));
    let mut daemon = Daemon::start(&flags, &[]);
    daemon.line("ready to serve client requests").await;
    assert_eq!(get(ports.metrics, "/v3/watch").await.0, 404);

    let connect = async || TcpStream::connect(("127.0.0.1", http)).await.unwrap();
    let (mut plain, mut socket, mut idle) = (connect().await, connect().await, connect().await);
    let post =
        format!("POST /v3/watch HTTP/1.1\r\nHost: a\r\nContent-Length: {}\r\n\r\n{CREATE}", CREATE.len());
    exchange(&mut plain, post.as_bytes(), br#""created":true"#).await;
    exchange(&mut idle, HANDSHAKE.as_bytes(), b"\r\n\r\n").await;
    exchange(&mut socket, HANDSHAKE.as_bytes(), b"\r\n\r\n").await;
    // A text frame whose mask is zero.
    let frame = [&[0x81, 0x80 | CREATE.len() as u8, 0, 0, 0, 0], CREATE.as_bytes()].concat();
    exchange(&mut socket, &frame, br#""created":true"#).await;

    daemon.signal(libc::SIGTERM);
    for mut stream in [plain, socket] {
        exchange(&mut stream, b"", br#"{"error":{"code":14,"message":"etcdserver: server stopped"}}"#).await;
    }
    // A close frame with code 1001, "going away".
    exchange(&mut idle, b"", b"\x88\x02\x03\xe9").await;
    drop(idle);
    assert_eq!(daemon.end().await.code(), Some(0));
}
