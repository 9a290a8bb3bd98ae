//! [`Data`]: the keys of `large`. Each key is computed from its number, so the tool's memory does not grow
//! with them.

use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use indicatif::ProgressBar;
use kelson_proto::etcdserverpb::request_op::Request;
use kelson_proto::etcdserverpb::{PutRequest, RangeRequest};
use tokio::task::JoinSet;
use tonic::{Code, Status};

use crate::client::connection::Channel;
use crate::workload::calls::{get_request, kv, put_request, txn_request};
use crate::workload::values::Values;

/// The fewest keys with which every step has work.
pub(crate) const KEYS_MIN: u64 = 100;
/// The largest value, and the limit on the values of one transaction. The default of `--max-request-bytes` is
/// 1.5 MiB.
pub(crate) const VALUE_BYTES_MAX: usize = 1 << 20;
/// The default of `--max-txn-ops`.
const PUTS_PER_TXN_MAX: usize = 128;
/// The transactions in flight: enough to keep a member busy during an fsync.
const TXNS_IN_FLIGHT: usize = 32;
/// The pause before a request is repeated.
pub(super) const RETRY_PAUSE: Duration = Duration::from_millis(20);
/// The memory for a live key. Source: `docs/sizing.md`.
pub(super) const BYTES_PER_KEY: u64 = 90;
/// The memory for a revision of a key that has not been compacted. Source: `docs/sizing.md`.
pub(super) const BYTES_PER_REVISION: u64 = 22;

/// The counts that describe what the member holds.
pub(super) struct Data {
    /// The keys after the load.
    pub(super) keys: u64,
    pub(super) value_bytes: usize,
    pub(super) values: Values,
    /// The revisions of keys that have not been compacted, including tombstones.
    pub(super) rows: u64,
    /// The revision before the deletion of [`Data::deletable`], while those keys are deleted.
    pub(super) before_deletion: Option<i64>,
}

impl Data {
    /// Describes an empty member that is about to be loaded.
    pub(super) fn new(keys: u64, value_bytes: usize, values: Values) -> Self {
        Self { keys, value_bytes, values, rows: 0, before_deletion: None }
    }

    /// Returns the number of every key once, in an order in which consecutive keys are far apart.
    pub(super) fn scattered(&self) -> impl Iterator<Item = u64> + use<> {
        let keys = self.keys;
        let is_coprime = |stride: &u64| {
            let (mut one, mut other) = (keys, *stride);
            while other != 0 {
                (one, other) = (other, one % other);
            }
            one == 1
        };
        // A stride near the golden ratio spreads every run of keys evenly.
        let stride = (keys * 618 / 1000..=keys + 1).find(is_coprime).unwrap_or(1);
        (0..keys).scan(0, move |number, _| Some(std::mem::replace(number, (*number + stride) % keys)))
    }

    /// Returns the numbers of the 10% of the keys that the deletion and the revocation remove.
    pub(super) fn deletable(&self) -> Range<u64> {
        0..self.keys / 10
    }

    /// Returns a linearizable read of [`Data::deletable`].
    pub(super) fn deletable_request(&self) -> RangeRequest {
        range_request(self.deletable())
    }

    /// Returns the number of keys that are not deleted.
    pub(super) fn live_keys(&self) -> u64 {
        self.keys - self.before_deletion.map_or(0, |_| self.deletable().end)
    }

    /// Returns the memory that the manual's formula gives for the keys and revisions, without caches and
    /// buffers.
    pub(super) fn index_bytes(&self) -> u64 {
        BYTES_PER_KEY * self.live_keys() + BYTES_PER_REVISION * self.rows
    }

    /// Puts new values to the keys with `numbers`, attached to `lease` unless that is 0.
    pub(super) async fn put(
        &mut self,
        channel: &Channel,
        numbers: impl Iterator<Item = u64>,
        lease: i64,
        bar: &ProgressBar,
    ) -> anyhow::Result<()> {
        let (values, value_bytes) = (self.values, self.value_bytes);
        let puts = numbers
            .map(|number| PutRequest { lease, ..put_request(key(number), values.generate(value_bytes)) });
        let puts_per_txn = PUTS_PER_TXN_MAX.min(VALUE_BYTES_MAX / value_bytes.max(1));
        self.send(channel, puts, puts_per_txn, bar).await
    }

    /// Sends `puts` in concurrent transactions of `puts_per_txn`, and counts their rows.
    pub(super) async fn send(
        &mut self,
        channel: &Channel,
        mut puts: impl Iterator<Item = PutRequest>,
        puts_per_txn: usize,
        bar: &ProgressBar,
    ) -> anyhow::Result<()> {
        bar.set_position(0);
        bar.set_length(puts.size_hint().1.unwrap_or(0) as u64);
        let mut calls = JoinSet::new();
        loop {
            while calls.len() < TXNS_IN_FLIGHT {
                let batch: Vec<PutRequest> = puts.by_ref().take(puts_per_txn).collect();
                if batch.is_empty() {
                    break;
                }
                calls.spawn(put_batch(channel.clone(), batch));
            }
            let Some(rows) = calls.join_next().await else {
                return Ok(());
            };
            let rows = rows??;
            self.rows += rows;
            bar.inc(rows);
        }
    }
}

/// Returns the key with `number`. Keys have 40 bytes, and sort as their numbers do.
pub(super) fn key(number: u64) -> Bytes {
    format!("/large/{number:016x}/name-of-a-record").into()
}

/// Returns a linearizable read of the keys with `numbers`.
pub(super) fn range_request(numbers: Range<u64>) -> RangeRequest {
    RangeRequest { range_end: key(numbers.end), ..get_request(key(numbers.start)) }
}

/// Whether `status` is a running member's timeout or refusal for now, as opposed to a rejection or a lost
/// connection.
pub(super) fn is_transient(status: &Status) -> bool {
    let is_from_member = std::error::Error::source(status).is_none();
    let texts = ["too many requests", "context deadline exceeded"];
    is_from_member
        && (matches!(status.code(), Code::Unavailable | Code::DeadlineExceeded)
            || texts.iter().any(|text| status.message().contains(text)))
}

/// Repeats `call` while it fails with a transient error, and returns its response.
pub(super) async fn retry<T, F: Future<Output = Result<tonic::Response<T>, Status>>>(
    call: impl Fn() -> F,
) -> Result<T, Status> {
    loop {
        match call().await {
            Err(status) if is_transient(&status) => {}
            result => return result.map(tonic::Response::into_inner),
        }
        tokio::time::sleep(RETRY_PAUSE).await;
    }
}

/// Sends `puts` in one transaction, and returns their count.
async fn put_batch(channel: Channel, puts: Vec<PutRequest>) -> Result<u64, Status> {
    let txn = txn_request(puts.into_iter().map(Request::RequestPut));
    retry(|| async { kv(&channel).txn(txn.clone()).await }).await?;
    Ok(txn.success.len() as u64)
}
