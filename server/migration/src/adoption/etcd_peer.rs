//! Requests to the peer port of an etcd member. Source: etcd's `etcdhttp/peer.go`.

use std::io;

use bytes::Bytes;
use http::{HeaderMap, Request, header};
use http_body_util::{BodyExt, Full, Limited};
use hyper_util::rt::TokioIo;
use kelson_raft::network::transport::{Reader, Writer};
use serde::Deserialize;
use serde::de::DeserializeOwned;

/// Most bytes that are read of a response. A member takes about 200.
const RESPONSE_BYTES_MAX: usize = 1024 * 1024;

/// An etcd cluster, as one of its members has applied it.
pub struct Cluster {
    pub id: u64,
    pub members: Vec<Member>,
}

/// A member of an etcd cluster.
#[derive(Deserialize)]
pub struct Member {
    pub id: u64,
    #[serde(rename = "peerURLs")]
    pub peer_urls: Vec<String>,
    #[serde(rename = "clientURLs")]
    client_urls: Option<Vec<String>>,
}

impl Member {
    /// Whether it has published its client URLs, which is etcd's test for a member that has been
    /// bootstrapped.
    pub fn has_started(&self) -> bool {
        self.client_urls.as_ref().is_some_and(|urls| !urls.is_empty())
    }
}

/// Sends `GET /members` on a new `connection`.
pub async fn members(connection: (Reader, Writer)) -> io::Result<Cluster> {
    let (headers, members) = get(connection, "/members", String::new()).await?;
    let id = headers.get("x-etcd-cluster-id").and_then(|id| u64::from_str_radix(id.to_str().ok()?, 16).ok());
    let id = id.ok_or_else(|| io::Error::other("the response names no cluster"))?;
    Ok(Cluster { id, members })
}

/// Sends a GET request with `body` on a new connection, and returns the headers and the JSON of a successful
/// response. It has no timeout, and may be cancelled.
pub async fn get<T: DeserializeOwned>(
    (reader, writer): (Reader, Writer),
    path: &str,
    body: String,
) -> io::Result<(HeaderMap, T)> {
    let stream = TokioIo::new(tokio::io::join(reader, writer));
    let (mut sender, connection) =
        hyper::client::conn::http1::handshake(stream).await.map_err(io::Error::other)?;
    let request = Request::get(path).header(header::HOST, "etcd").body(Full::new(Bytes::from(body)));
    let receiving = async {
        let response = sender.send_request(request.map_err(io::Error::other)?).await;
        let (head, body) = response.map_err(io::Error::other)?.into_parts();
        if !head.status.is_success() {
            return Err(io::Error::other(head.status.to_string()));
        }
        let body = Limited::new(body, RESPONSE_BYTES_MAX).collect().await.map_err(io::Error::other)?;
        Ok((head.headers, serde_json::from_slice(&body.to_bytes())?))
    };
    tokio::select! {
        biased;
        received = receiving => received,
        Err(error) = connection => Err(io::Error::other(error)),
    }
}
