//! An HTTP/1.1 client that shows what libraries hide: chunk boundaries, and whether the connection was kept.

use std::collections::BTreeMap;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use kelson_launcher::in_time;
use serde_json::Value;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;

use crate::api::harness::Cluster;

/// One connection to the first member of a cluster.
pub struct Connection {
    pub stream: BufReader<TcpStream>,
}

/// The status and the headers of a response. Names are in lower case.
#[derive(Debug)]
pub struct Head {
    pub status: u16,
    pub headers: BTreeMap<String, String>,
}

impl Head {
    pub fn header(&self, name: &str) -> Option<&str> {
        self.headers.get(name).map(String::as_str)
    }

    pub fn is_chunked(&self) -> bool {
        self.header("transfer-encoding") == Some("chunked")
    }
}

impl Connection {
    pub async fn open(cluster: &Cluster) -> Self {
        let stream = TcpStream::connect(cluster.endpoint(0)).await.expect("the port is open");
        stream.set_nodelay(true).expect("a TCP socket");
        Self { stream: BufReader::new(stream) }
    }

    pub async fn write(&mut self, text: &str) {
        in_time("a write", self.stream.write_all(text.as_bytes())).await.expect("the connection is open");
    }

    /// Sends a request. `target` is the method and the path; `headers` are lines, and may replace `Host`.
    pub async fn send(&mut self, target: &str, headers: &[&str], body: &str) {
        let has_host = headers.iter().any(|header| header.starts_with("Host:"));
        let host = if has_host { "" } else { "Host: localhost\r\n" };
        let headers: String = headers.iter().flat_map(|header| [header, "\r\n"]).collect();
        let length = body.len();
        self.write(&format!("{target} HTTP/1.1\r\n{host}{headers}Content-Length: {length}\r\n\r\n{body}"))
            .await;
    }

    /// Sends a request and reads the whole response.
    pub async fn exchange(&mut self, target: &str, headers: &[&str], body: &str) -> (Head, String) {
        self.send(target, headers, body).await;
        self.response().await
    }

    /// Makes a unary call that must succeed.
    pub async fn call(&mut self, path: &str, request: Value) -> Value {
        let (head, body) = self.exchange(&format!("POST {path}"), &[], &request.to_string()).await;
        assert_eq!(head.status, 200, "{path}: {body}");
        json(&body)
    }

    pub async fn response(&mut self) -> (Head, String) {
        let head = self.head().await;
        let body = self.body(&head).await;
        (head, body)
    }

    pub async fn head(&mut self) -> Head {
        let status = self.line().await.split(' ').nth(1).and_then(|code| code.parse().ok());
        let mut headers = BTreeMap::new();
        while let Some((name, value)) = self.line().await.split_once(':') {
            headers.insert(name.to_lowercase(), value.trim().to_owned());
        }
        Head { status: status.expect("a status line"), headers }
    }

    pub async fn body(&mut self, head: &Head) -> String {
        if !head.is_chunked() {
            let length = head.header("content-length").expect("a length");
            return self.text(length.parse().expect("a number")).await;
        }
        let mut body = String::new();
        while let Some(chunk) = self.chunk().await {
            body += &chunk;
        }
        body
    }

    /// Reads the next line of a stream as etcd3gw does: it must be one chunk, apart from its newline.
    pub async fn result(&mut self) -> Value {
        loop {
            let chunk = self.chunk().await.expect("the stream goes on");
            if !chunk.trim().is_empty() {
                return json(&chunk);
            }
        }
    }

    async fn chunk(&mut self) -> Option<String> {
        let length = usize::from_str_radix(&self.line().await, 16).expect("a chunk size");
        let chunk = self.text(length).await;
        assert_eq!(self.line().await, "");
        (length > 0).then_some(chunk)
    }

    async fn line(&mut self) -> String {
        let mut line = String::new();
        let length = in_time("a line", self.stream.read_line(&mut line)).await;
        assert_ne!(length.expect("the connection is open"), 0, "the server closed the connection");
        line.trim_end().to_owned()
    }

    async fn text(&mut self, length: usize) -> String {
        let mut bytes = vec![0; length];
        in_time("a body", self.stream.read_exact(&mut bytes)).await.expect("the connection is open");
        String::from_utf8(bytes).expect("UTF-8")
    }
}

pub fn json(text: &str) -> Value {
    serde_json::from_str(text).unwrap_or_else(|error| panic!("{error}: {text:.300}"))
}

pub fn base64(bytes: impl AsRef<[u8]>) -> String {
    STANDARD.encode(bytes)
}

pub fn unbase64(value: &Value) -> Vec<u8> {
    STANDARD.decode(value.as_str().expect("a string")).expect("base64")
}
