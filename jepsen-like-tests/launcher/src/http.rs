//! Plain HTTP/1.1 requests to a member, each on a connection of its own, and its metrics.

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::in_time;

/// Where a request goes: `host:port`, an `http://` URL without a path, or a port of loopback.
pub struct Address(String);

impl From<&str> for Address {
    fn from(address: &str) -> Self {
        Self(address.trim_start_matches("http://").to_owned())
    }
}

impl From<u16> for Address {
    fn from(port: u16) -> Self {
        Self(format!("127.0.0.1:{port}"))
    }
}

/// Sends one request. Returns the response's status code, its head in lower case, and its body.
pub async fn request(to: impl Into<Address>, method: &str, path: &str, body: &str) -> (u16, String, String) {
    let (Address(host), length) = (to.into(), body.len());
    let mut stream = TcpStream::connect(&host).await.expect("the port is open");
    let request = format!(
        "{method} {path} HTTP/1.1\r\nHost: {host}\r\nContent-Length: {length}\r\nConnection: close\r\n\r\n{body}"
    );
    stream.write_all(request.as_bytes()).await.expect("writable");
    let mut response = String::new();
    let read = in_time(path, stream.read_to_string(&mut response)).await;
    read.expect("a response in text");
    let (head, body) = response.split_once("\r\n\r\n").expect("a head and a body");
    let (head, code) = (head.to_lowercase(), head.split(' ').nth(1));
    let code = code.and_then(|code| code.parse().ok()).expect("a status code");
    // etcd sends a long body in chunks.
    let is_chunked = head.contains("transfer-encoding: chunked");
    (code, head, if is_chunked { unchunked(body) } else { body.to_owned() })
}

fn unchunked(mut rest: &str) -> String {
    let mut whole = String::new();
    while let Some((length, after)) = rest.split_once("\r\n").filter(|(length, _)| *length != "0") {
        let length = usize::from_str_radix(length, 16).expect("a chunk's length");
        whole.push_str(&after[..length]);
        rest = &after[length + "\r\n".len()..];
    }
    whole
}

/// Sends a `GET`. Returns the response's status code and body.
pub async fn get(to: impl Into<Address>, path: &str) -> (u16, String) {
    let (code, _, body) = request(to, "GET", path, "").await;
    (code, body)
}

/// Returns the value of `series` in `/metrics`, which must be there and be an integer. The name includes any
/// labels.
pub async fn metric(of: impl Into<Address>, series: &str) -> u64 {
    let (_, text) = get(of, "/metrics").await;
    let value = text.lines().find_map(|line| line.strip_prefix(series)?.strip_prefix(' '));
    value.expect(series).parse().expect("an integer")
}
