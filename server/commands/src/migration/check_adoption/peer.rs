//! Requests to a member's peer port, on which etcd or Kelson may listen.

use std::io;
use std::pin::pin;
use std::time::Duration;

use futures::future::{Either, select};
use kelson_migration::adoption::etcd_peer;
use kelson_proto::peer::AdoptionReply;
use kelson_raft::import::exchange;
use kelson_raft::network::transport::Transport;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

/// Time limit for a response that takes no work.
pub(super) const TIMEOUT: Duration = Duration::from_secs(5);

/// Time limit for a hash, for which etcd reads its whole database. It sends nothing meanwhile.
const HASH_TIMEOUT: Duration = Duration::from_secs(120);

/// What listens on a peer port.
#[derive(Debug)]
pub(super) enum Software {
    /// etcd of this release.
    Etcd(String),
    Kelson(AdoptionReply),
}

/// etcd's HashKV. Two hashes can be compared only if both revisions are equal.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub struct Hash {
    /// The member's current revision, or the one that was requested.
    pub revision: i64,
    pub compact_revision: i64,
    pub hash: u64,
}

/// Returns what listens at `url`, or `None` if it does not respond as either.
pub(super) async fn identify(transport: &dyn Transport, url: &str) -> Option<Software> {
    let kelson = async {
        let reply = exchange::ask(transport, url, None).await.ok()?;
        Some(Software::Kelson(reply))
    };
    let etcd = async {
        let version = get(transport, url, "/version", "").await.ok()?;
        Some(Software::Etcd(version["etcdserver"].as_str()?.to_owned()))
    };
    // Each server waits for more of the other's request, so both are sent concurrently.
    let first = async {
        match select(pin!(kelson), pin!(etcd)).await {
            Either::Left((None, etcd)) => etcd.await,
            Either::Right((None, kelson)) => kelson.await,
            Either::Left((found, _)) | Either::Right((found, _)) => found,
        }
    };
    tokio::time::timeout(TIMEOUT, first).await.ok()?
}

/// Returns the hash of the etcd at `url` at `revision`, or at its current one for 0. Returns `None` if it
/// lacks that revision or the endpoint. Source: `hashKVHandler` in etcd's `etcdserver/corrupt.go`.
pub(super) async fn hash(transport: &dyn Transport, url: &str, revision: i64) -> Option<Hash> {
    let request = json!({ "revision": revision }).to_string();
    let asking = get(transport, url, "/members/hashkv", &request);
    let response = tokio::time::timeout(HASH_TIMEOUT, asking).await.ok()?.ok()?;
    let current = response["header"]["revision"].as_i64()?;
    // etcd omits fields that are 0.
    Some(Hash {
        revision: if revision == 0 { current } else { revision },
        compact_revision: response["compact_revision"].as_i64().unwrap_or(0),
        hash: response["hash"].as_u64().unwrap_or(0),
    })
}

/// Sends a GET request with `body`, and returns the JSON of a response with status 200.
async fn get(transport: &dyn Transport, url: &str, path: &str, body: &str) -> io::Result<Value> {
    let connection = transport.connect(url).await?;
    Ok(etcd_peer::get(connection, path, body.to_owned()).await?.1)
}
