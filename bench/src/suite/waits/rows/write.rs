//! Scenarios of Put, Txn and DeleteRange.

use std::time::Duration;

use anyhow::ensure;
use bytes::Bytes;
use kelson_proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use kelson_proto::etcdserverpb::request_op::Request;
use kelson_proto::etcdserverpb::{Compare, DeleteRangeRequest, PutRequest, TxnRequest};
use kelson_proto::mvccpb::KeyValue;
use prost::Message;
use tokio::task::JoinSet;

use crate::client::connection::Channel;
use crate::suite::waits::data::PODS;
use crate::suite::waits::scenario::Condition::{Idle, Proxy, SlowLink};
use crate::suite::waits::scenario::{ALL, DIRECT, IDLE, Scenario};
use crate::suite::waits::target::{Target, connect};
use crate::workload::calls::{
    check_count, fill, get_request, kv, numbered_key, prefix_end, put, put_request, timed, timed_rpc,
    txn_request,
};
use crate::workload::values::Values::{self, Compressible, Random};

/// The prefix of the keys that these scenarios write.
const PREFIX: &str = "/written/";
/// The prefix of the keys that these scenarios delete.
const DELETED_PREFIX: &str = "/deleted/";
/// A value just below the default of `--max-request-bytes`.
const LARGEST_BYTES: usize = 1_400_000;

#[rustfmt::skip] // One line for each scenario.
pub(super) fn scenarios() -> Vec<Scenario> {
    vec![
        Scenario::one("a put", ALL, async |t| puts(&t.channel, 1, Random, 256).await),
        Scenario::one("200 puts one by one", DIRECT, async |t| puts(&t.channel, 200, Compressible, 2000).await),
        Scenario::one("a put of 1.4 MB with prev_kv", IDLE, put_with_prev_kv),
        Scenario::steps(["a put of 1.4 MB on a new connection", "a put of 1.4 MB on a used connection"], ALL, largest_puts),
        Scenario::one("10 puts of 1 MB that is compressible", IDLE, async |t| puts(&t.channel, 10, Compressible, 1_000_000).await),
        Scenario::one("a compare-and-swap", ALL, compare_and_swap),
        Scenario::one("a txn that compares 20000 values", IDLE, compare_range),
        Scenario::one("20 MB in txns of 100 puts", IDLE, bulk_load),
        Scenario::one("a delete", DIRECT, async |t| delete(t, 1, false).await),
        Scenario::one("a delete of 10000 keys", DIRECT, async |t| delete(t, 10_000, false).await),
        Scenario::one("a delete of 10000 keys with prev_kv", IDLE, async |t| delete(t, 10_000, true).await),
        Scenario::one("a burst of 2000 small puts", ALL, async |t| burst(&t.channel, 2000, 256).await),
        Scenario::one("a burst of 16 puts of 1 MB", &[SlowLink], async |t| burst(&t.channel, 16, 1_000_000).await),
        Scenario::one("a burst of 80 puts of 1 MB", &[Idle, Proxy], async |t| burst(&t.channel, 80, 1_000_000).await),
    ]
}

/// Times `count` successive puts.
pub(super) async fn puts(
    channel: &Channel,
    count: usize,
    kind: Values,
    value_bytes: usize,
) -> anyhow::Result<Duration> {
    let (mut total, mut newest) = (Duration::ZERO, 0);
    for index in 0..count {
        let (time, revision) =
            timed(put(channel, numbered_key(PREFIX, index), kind.generate(value_bytes))).await?;
        ensure!(revision > newest, "a put has not raised the revision");
        (total, newest) = (total + time, revision);
    }
    Ok(total)
}

/// Times `count` puts that are all sent before the first response.
pub(super) async fn burst(channel: &Channel, count: usize, value_bytes: usize) -> anyhow::Result<Duration> {
    let mut calls = JoinSet::new();
    for index in 0..count {
        let (channel, value) = (channel.clone(), Random.generate(value_bytes));
        calls.spawn(async move { put(&channel, numbered_key(PREFIX, index), value).await });
    }
    // The tasks first run here, because the runtime has one thread.
    let (time, mut revisions): (_, Vec<i64>) =
        timed(async { calls.join_all().await.into_iter().collect() }).await?;
    revisions.sort_unstable();
    revisions.dedup();
    ensure!(revisions.len() == count, "{count} puts have {} revisions", revisions.len());
    Ok(time)
}

/// Times the first and the fourth large put of a connection. etcd widens its flow-control window in between.
async fn largest_puts(target: &mut Target) -> anyhow::Result<[Duration; 2]> {
    let channel = connect(&target.endpoint).await?;
    let first = puts(&channel, 1, Random, LARGEST_BYTES).await?;
    puts(&channel, 2, Random, LARGEST_BYTES).await?;
    Ok([first, puts(&channel, 1, Random, LARGEST_BYTES).await?])
}

async fn put_with_prev_kv(target: &mut Target) -> anyhow::Result<Duration> {
    let previous = Bytes::from(Compressible.generate(LARGEST_BYTES));
    put(&target.channel, PREFIX, previous.clone()).await?;
    let request = PutRequest { prev_kv: true, ..put_request(PREFIX, Compressible.generate(LARGEST_BYTES)) };
    let (time, response) = timed_rpc(kv(&target.channel).put(request)).await?;
    ensure!(KeyValue::decode(response.prev_kv)?.value == previous, "prev_kv is wrong");
    Ok(time)
}

/// Times the transaction with which kube-apiserver updates an object.
async fn compare_and_swap(target: &mut Target) -> anyhow::Result<Duration> {
    let revision = put(&target.channel, PREFIX, "old").await?;
    let unchanged = Compare {
        key: PREFIX.into(),
        target: CompareTarget::Mod.into(),
        target_union: Some(TargetUnion::ModRevision(revision)),
        ..Compare::default()
    };
    put_if(target, unchanged).await
}

async fn compare_range(target: &mut Target) -> anyhow::Result<Duration> {
    let none_is_empty = Compare {
        key: PODS.prefix.into(),
        range_end: prefix_end(PODS.prefix),
        result: CompareResult::NotEqual.into(),
        target: CompareTarget::Value.into(),
        target_union: Some(TargetUnion::Value(Bytes::new())),
    };
    put_if(target, none_is_empty).await
}

/// Times a transaction that puts one key if `condition` holds, which it must.
async fn put_if(target: &Target, condition: Compare) -> anyhow::Result<Duration> {
    let request = TxnRequest {
        compare: vec![condition],
        failure: txn_request([Request::RequestRange(get_request(PREFIX))]).success,
        ..txn_request([Request::RequestPut(put_request(PREFIX, "new"))])
    };
    let (time, response) = timed_rpc(kv(&target.channel).txn(request)).await?;
    ensure!(response.succeeded, "the comparison has failed");
    Ok(time)
}

async fn bulk_load(target: &mut Target) -> anyhow::Result<Duration> {
    let (time, _) = timed(fill(&target.channel, "/bulk/", 10_000, 2000, 0)).await?;
    check_count(&target.channel, "/bulk/", 10_000).await?;
    Ok(time)
}

async fn delete(target: &Target, keys: usize, prev_kv: bool) -> anyhow::Result<Duration> {
    fill(&target.channel, DELETED_PREFIX, keys, 500, 0).await?;
    let request =
        DeleteRangeRequest { key: DELETED_PREFIX.into(), range_end: prefix_end(DELETED_PREFIX), prev_kv };
    let (time, response) = timed_rpc(kv(&target.channel).delete_range(request)).await?;
    let (deleted, returned) = (usize::try_from(response.deleted)?, response.prev_kvs.len());
    ensure!(
        deleted == keys && returned == if prev_kv { keys } else { 0 },
        "of {keys} keys, {deleted} were deleted and {returned} returned"
    );
    Ok(time)
}
