//! The stopwatch, and the key-value requests that several suites share.

use std::time::Duration;

use anyhow::{Context, ensure};
use bytes::Bytes;
use kelson_proto::etcdserverpb::kv_client::KvClient;
use kelson_proto::etcdserverpb::request_op::Request;
use kelson_proto::etcdserverpb::{PutRequest, RangeRequest, RequestOp, ResponseHeader, TxnRequest};
use tokio::task::JoinSet;
use tokio::time::Instant;

use crate::client::connection::Channel;
use crate::workload::values;

/// The puts that [`put_all`] keeps in flight: enough for both servers to batch their fsyncs.
const PUTS_IN_FLIGHT: usize = 256;
/// The size of the values that [`put_all`] keeps in flight.
const BYTES_IN_FLIGHT: usize = 4 << 20;
/// The puts in each transaction of [`fill`]. The default of `--max-txn-ops` is 128.
const FILL_PUTS_PER_TXN: usize = 100;

/// Returns the time that `work` takes, and its result.
pub(crate) async fn timed<T>(work: impl Future<Output = anyhow::Result<T>>) -> anyhow::Result<(Duration, T)> {
    let start = Instant::now();
    let output = work.await?;
    Ok((start.elapsed(), output))
}

/// Returns the time that an RPC takes, and its response.
pub(crate) async fn timed_rpc<T>(
    call: impl Future<Output = Result<tonic::Response<T>, tonic::Status>>,
) -> anyhow::Result<(Duration, T)> {
    timed(async { Ok(call.await?.into_inner()) }).await
}

/// Returns a KV client that accepts responses of any size.
pub(crate) fn kv(channel: &Channel) -> KvClient<Channel> {
    KvClient::new(channel.clone()).max_decoding_message_size(usize::MAX)
}

/// Returns the revision in the header of a response.
pub(crate) fn revision_of(header: Option<ResponseHeader>) -> anyhow::Result<i64> {
    Ok(header.context("a response without a header")?.revision)
}

/// Returns `prefix` followed by `index`, padded so that the keys sort as the indexes do.
pub(crate) fn numbered_key(prefix: &str, index: usize) -> Bytes {
    format!("{prefix}{index:06}").into()
}

/// Returns the `range_end` that selects all keys with `prefix`, which must end with an ASCII character.
pub(crate) fn prefix_end(prefix: &str) -> Bytes {
    let mut end = prefix.as_bytes().to_vec();
    *end.last_mut().expect("a prefix is not empty") += 1;
    end.into()
}

/// Returns a linearizable read of one key.
pub(crate) fn get_request(key: impl Into<Bytes>) -> RangeRequest {
    RangeRequest { key: key.into(), ..RangeRequest::default() }
}

/// Returns a linearizable read of all keys with `prefix`.
pub(crate) fn list_request(prefix: &'static str) -> RangeRequest {
    RangeRequest { range_end: prefix_end(prefix), ..get_request(prefix) }
}

/// Returns a put without a lease.
pub(crate) fn put_request(key: impl Into<Bytes>, value: impl Into<Bytes>) -> PutRequest {
    PutRequest { key: key.into(), value: value.into(), ..PutRequest::default() }
}

/// Returns a transaction that runs `requests` unconditionally.
pub(crate) fn txn_request(requests: impl IntoIterator<Item = Request>) -> TxnRequest {
    let operation = |request| RequestOp { request: Some(request) };
    TxnRequest { success: requests.into_iter().map(operation).collect(), ..TxnRequest::default() }
}

/// Puts one key, and returns the revision.
pub(crate) async fn put(
    channel: &Channel,
    key: impl Into<Bytes>,
    value: impl Into<Bytes>,
) -> anyhow::Result<i64> {
    let response = kv(channel).put(put_request(key, value)).await?;
    revision_of(response.into_inner().header)
}

/// Sends `puts` concurrently, in transactions of `puts_per_txn`. Returns the newest revision.
pub(crate) async fn put_all(
    channel: &Channel,
    puts: &[PutRequest],
    puts_per_txn: usize,
) -> anyhow::Result<i64> {
    let value_bytes = puts.first().context("nothing to put")?.value.len();
    let in_flight = (PUTS_IN_FLIGHT.min(BYTES_IN_FLIGHT / value_bytes.max(1)) / puts_per_txn).max(1);
    let (mut calls, mut newest) = (JoinSet::new(), 0);
    let mut batches = puts.chunks(puts_per_txn);
    loop {
        for batch in batches.by_ref().take(in_flight - calls.len()) {
            let (mut client, txn) =
                (kv(channel), txn_request(batch.iter().cloned().map(Request::RequestPut)));
            calls.spawn(async move { client.txn(txn).await });
        }
        match calls.join_next().await {
            Some(response) => newest = newest.max(revision_of(response??.into_inner().header)?),
            None => return Ok(newest),
        }
    }
}

/// Puts `keys` random values below `prefix`, attached to `lease` unless that is 0. Returns the newest
/// revision.
pub(crate) async fn fill(
    channel: &Channel,
    prefix: &str,
    keys: usize,
    value_bytes: usize,
    lease: i64,
) -> anyhow::Result<i64> {
    let request =
        |index| PutRequest { lease, ..put_request(numbered_key(prefix, index), values::random(value_bytes)) };
    let puts: Vec<PutRequest> = (0..keys).map(request).collect();
    put_all(channel, &puts, FILL_PUTS_PER_TXN).await
}

/// Checks with a linearizable read that `expected` keys have `prefix`.
pub(crate) async fn check_count(
    channel: &Channel,
    prefix: &'static str,
    expected: usize,
) -> anyhow::Result<()> {
    let request = RangeRequest { count_only: true, ..list_request(prefix) };
    let count = kv(channel).range(request).await?.into_inner().count;
    ensure!(count == expected as i64, "{prefix} has {count} keys instead of {expected}");
    Ok(())
}
