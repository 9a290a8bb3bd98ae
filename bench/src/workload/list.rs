//! Full lists of the benchmark's keys: one Range, a RangeStream, or pages pinned to one revision.

use std::fmt;
use std::time::Duration;

use anyhow::Context;
use bytes::Bytes;
use kelson_proto::etcdserverpb::kv_client::KvClient;
use kelson_proto::etcdserverpb::{RangeRequest, RangeResponse};
use kelson_proto::mvccpb::KeyValue;
use prost::Message;
use tokio::time::Instant;

use crate::client::connection::Channel;
use crate::stats::latency::Summary;

/// Objects of a page, as kube-apiserver's caches read them.
pub const PAGE: i64 = 10_000;

/// How everything is read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ListMode {
    /// One reply.
    Unary,
    /// RangeStream.
    Streamed,
    /// Pages of ten thousand, pinned to the first one's revision.
    Paged,
}

impl fmt::Display for ListMode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Unary => "in one reply",
            Self::Streamed => "by RangeStream",
            Self::Paged => "in pages of 10,000",
        })
    }
}

/// Reads every key of the benchmark `times` times, but none begins after `time_max`; latencies are of whole
/// lists.
pub async fn list(
    channel: &Channel,
    mode: ListMode,
    times: u32,
    time_max: Duration,
) -> anyhow::Result<Summary> {
    let mut client = KvClient::new(channel.clone()).max_decoding_message_size(usize::MAX);
    let count = RangeRequest { count_only: true, ..everything() };
    // Rows before may have put more keys than this one needs.
    let keys = client.range(count).await?.into_inner().count.unsigned_abs();
    let mut summary = Summary::default();
    let begun = Instant::now();
    for _ in 0..times {
        let sent = Instant::now();
        let found = match mode {
            ListMode::Unary => client.range(everything()).await?.into_inner().kvs.len() as u64,
            ListMode::Streamed => streamed(&mut client).await?,
            ListMode::Paged => paged(&mut client, &everything(), PAGE).await?,
        };
        anyhow::ensure!(found == keys, "{found} keys {mode} where {keys} are");
        summary.took(sent.elapsed());
        if begun.elapsed() > time_max {
            break;
        }
    }
    summary.elapsed = begun.elapsed();
    Ok(summary)
}

fn everything() -> RangeRequest {
    RangeRequest { key: "bench/".into(), range_end: "bench0".into(), ..RangeRequest::default() }
}

async fn streamed(client: &mut KvClient<Channel>) -> anyhow::Result<u64> {
    let mut replies = client.range_stream(everything()).await?.into_inner();
    let mut found = 0;
    while let Some(piece) = replies.message().await? {
        found += piece.range_response.context("a piece without a range")?.kvs.len() as u64;
    }
    Ok(found)
}

/// Reads all of `range` in pages of `page_keys`; returns how many keys there are.
pub async fn paged(
    client: &mut KvClient<Channel>,
    range: &RangeRequest,
    page_keys: i64,
) -> anyhow::Result<u64> {
    let (mut key, mut revision, mut found) = (range.key.clone(), 0, 0);
    loop {
        let request = RangeRequest { key: key.clone(), limit: page_keys, revision, ..range.clone() };
        let reply = client.range(request).await?.into_inner();
        found += reply.kvs.len() as u64;
        if reply.kvs.len() as i64 >= reply.count {
            return Ok(found);
        }
        key = after_the_last(&reply)?;
        if revision == 0 {
            revision = reply.header.context("a reply without a header")?.revision;
        }
    }
}

/// Returns the key at which the page after `reply` starts.
pub fn after_the_last(reply: &RangeResponse) -> anyhow::Result<Bytes> {
    let last = reply.kvs.last().context("an empty page that is not the last")?;
    let mut key = KeyValue::decode(last.clone())?.key.to_vec();
    key.push(0);
    Ok(key.into())
}
