//! Single RPCs that several workloads need: reading the current revision, and compaction.

use anyhow::Context;
use kelson_proto::etcdserverpb::kv_client::KvClient;
use kelson_proto::etcdserverpb::{CompactionRequest, RangeRequest};

use super::connection::Channel;

/// The present revision.
pub async fn revision(channel: &Channel) -> anyhow::Result<i64> {
    let probe = RangeRequest {
        key: "bench".into(),
        ..RangeRequest::default()
    };
    let reply = KvClient::new(channel.clone()).range(probe).await?.into_inner();
    Ok(reply.header.context("a reply without a header")?.revision)
}

/// Compacts at the present revision and returns when the server has answered.
pub async fn compact_everything(channel: &Channel) -> anyhow::Result<()> {
    compact(channel, revision(channel).await?).await
}

/// Compacts at `revision` and returns when the server has answered.
pub async fn compact(channel: &Channel, revision: i64) -> anyhow::Result<()> {
    let request = CompactionRequest {
        revision,
        physical: false,
    };
    KvClient::new(channel.clone()).compact(request).await?;
    Ok(())
}
