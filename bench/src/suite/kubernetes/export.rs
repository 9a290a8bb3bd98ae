//! Checks the archive after a run: its last moment must have every key as the cluster has it.

use std::time::Duration;

use anyhow::Context;
use bytes::Bytes;
use kelson_proto::etcdserverpb::kv_client::KvClient;
use kelson_proto::etcdserverpb::{RangeRequest, RangeResponse};
use kelson_proto::mvccpb::KeyValue;
use prost::Message;
use tokio::time::Instant;

use crate::client::connection::{self, Channel};
use crate::client::rpc;
use crate::cluster::Cluster;
use crate::workload::list;

/// The time that a change is given to reach the archive. The manual promises about 10 s.
const ARCHIVE_LAG: Duration = Duration::from_secs(15);

/// Keys that are compared at a time.
const PAGE_KEYS: i64 = 2048;

/// Restores the archive's last moment, and compares it with each member of `cluster` at the same revision.
pub async fn compare(name: &str, cluster: &Cluster) -> anyhow::Result<()> {
    let endpoints = cluster.endpoints();
    let members = connection::connect(&endpoints, endpoints.len()).await?;
    let acknowledged = rpc::revision(&members[0]).await?;
    tokio::time::sleep(ARCHIVE_LAG).await;
    let began = Instant::now();
    let restored = cluster.restore_archive().await?;
    let took = began.elapsed();
    let copy = restored.connect().await?;
    // Leases go on expiring in both, so the revision is fixed before the copy's first one does.
    let revision = rpc::revision(&copy).await?;
    anyhow::ensure!(
        revision >= acknowledged,
        "the archive ends at revision {revision}, and the cluster had {acknowledged} {ARCHIVE_LAG:?} earlier"
    );
    let (mut from, mut keys) = (Bytes::from_static(&[0]), 0);
    loop {
        let exported = page(&copy, &from, revision).await?;
        for (number, member) in members.iter().enumerate() {
            let live = page(member, &from, revision).await?;
            check_equal(&exported, &live).with_context(|| format!("the export differs from m{number}"))?;
        }
        keys += exported.kvs.len();
        if !exported.more {
            break;
        }
        from = list::after_the_last(&exported)?;
    }
    println!(
        "{name}: exported and restored revision {revision} in {took:.0?}; its {keys} keys equal those of all members\n"
    );
    Ok(())
}

async fn page(channel: &Channel, from: &Bytes, revision: i64) -> anyhow::Result<RangeResponse> {
    let request = RangeRequest {
        key: from.clone(),
        range_end: Bytes::from_static(&[0]),
        limit: PAGE_KEYS,
        revision,
        ..RangeRequest::default()
    };
    let mut client = KvClient::new(channel.clone()).max_decoding_message_size(usize::MAX);
    Ok(client.range(request).await?.into_inner())
}

/// Fails unless two pages have the same keys, with the same values, revisions, versions and leases.
fn check_equal(exported: &RangeResponse, live: &RangeResponse) -> anyhow::Result<()> {
    for (exported, live) in exported.kvs.iter().zip(&live.kvs) {
        let (exported, live) = (KeyValue::decode(exported.clone())?, KeyValue::decode(live.clone())?);
        anyhow::ensure!(exported == live, "at the key {:?}, where that has {:?}", exported.key, live.key);
    }
    anyhow::ensure!(
        (exported.kvs.len(), exported.count) == (live.kvs.len(), live.count),
        "it has {} more keys, and that has {}",
        exported.count,
        live.count
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_changed_lease_or_a_missing_key_is_a_difference() {
        let page = |leases: &[i64]| {
            let pair = |&lease| KeyValue { lease, ..KeyValue::default() }.encode_to_vec().into();
            RangeResponse {
                kvs: leases.iter().map(pair).collect(),
                count: leases.len() as i64,
                ..RangeResponse::default()
            }
        };
        check_equal(&page(&[1, 2]), &page(&[1, 2])).unwrap();
        check_equal(&page(&[1, 2]), &page(&[1, 3])).unwrap_err();
        check_equal(&page(&[1]), &page(&[1, 2])).unwrap_err();
    }
}
