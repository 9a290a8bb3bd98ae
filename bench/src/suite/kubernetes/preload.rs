//! Loads bulk data before a run, under a prefix that the run neither lists nor watches.

use std::ops::RangeInclusive;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use kelson_proto::etcdserverpb::PutRequest;
use kelson_proto::etcdserverpb::kv_client::KvClient;
use tokio::task::JoinSet;

use crate::client::connection::Channel;
use crate::workload::values::Values;

/// Sizes of the values, in bytes.
const VALUE_BYTES: RangeInclusive<u64> = 4096..=16_384;
/// Puts in flight.
const CLIENTS: usize = 256;

/// Puts about `bytes` of values, and returns the number of keys.
pub async fn preload(channels: &[Channel], bytes: u64, values: Values) -> anyhow::Result<u64> {
    let (least, most) = VALUE_BYTES.into_inner();
    let keys = bytes / least.midpoint(most);
    let next = Arc::new(AtomicU64::new(0));
    let mut clients = JoinSet::<anyhow::Result<()>>::new();
    for channel in channels.iter().cycle().take(CLIENTS) {
        let (mut client, next) = (KvClient::new(channel.clone()), next.clone());
        clients.spawn(async move {
            loop {
                let number = next.fetch_add(1, Ordering::Relaxed);
                if number >= keys {
                    return Ok(());
                }
                // Scatters both the keys and the sizes.
                let hash = number.wrapping_mul(0x9e37_79b9_7f4a_7c15);
                let length = least + (hash >> 32) % (most - least + 1);
                let request = PutRequest {
                    key: format!("/registry/configmaps/{hash:016x}").into(),
                    value: values.generate(length as usize).into(),
                    ..PutRequest::default()
                };
                client.put(request).await?;
            }
        });
    }
    while let Some(done) = clients.join_next().await {
        done??;
    }
    Ok(keys)
}
