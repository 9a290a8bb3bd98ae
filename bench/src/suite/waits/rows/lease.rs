//! Scenarios of the Lease service.

use std::time::Duration;

use anyhow::{Context, ensure};
use kelson_proto::etcdserverpb::lease_client::LeaseClient;
use kelson_proto::etcdserverpb::{
    LeaseGrantRequest, LeaseKeepAliveRequest, LeaseLeasesRequest, LeaseRevokeRequest, LeaseTimeToLiveRequest,
};
use kelson_proto::mvccpb::event::EventType;
use tokio::task::JoinSet;
use tokio::time::Instant;

use crate::client::connection::Channel;
use crate::suite::waits::scenario::{ALL, DIRECT, IDLE, Scenario};
use crate::suite::waits::target::Target;
use crate::workload::calls::{check_count, fill, timed, timed_rpc};
use crate::workload::watchers::{Watchers, watch_prefix};

/// The prefix of the keys that these scenarios attach to leases.
const PREFIX: &str = "/leased/";
/// A TTL that outlasts every scenario.
const LONG_TTL_SECONDS: i64 = 600;
/// The shortest TTL that the default election timeout allows.
const SHORT_TTL_SECONDS: i64 = 2;

#[rustfmt::skip] // One line for each scenario.
pub(super) fn scenarios() -> Vec<Scenario> {
    vec![
        Scenario::steps(["LeaseGrant", "LeaseKeepAlive", "LeaseTimeToLive", "LeaseRevoke"], ALL, async |t| lifecycle(&t.channel, 1).await),
        Scenario::steps(["LeaseTimeToLive with 10000 keys", "LeaseRevoke with 10000 keys"], DIRECT, many_keys),
        Scenario::steps(["grant 500 leases", "renew 500 leases", "LeaseLeases of 500", "revoke 500 leases"], IDLE, many_leases),
        Scenario::one("a grant of 2 s until its 1000 keys are deleted", IDLE, expiry),
    ]
}

/// Grants a lease that outlasts the scenario, and returns its id.
pub(super) async fn grant(channel: &Channel) -> anyhow::Result<i64> {
    grant_for(channel, LONG_TTL_SECONDS).await
}

async fn grant_for(channel: &Channel, ttl: i64) -> anyhow::Result<i64> {
    let granted = LeaseClient::new(channel.clone()).lease_grant(LeaseGrantRequest { ttl, id: 0 }).await?;
    let granted = granted.into_inner();
    ensure!(granted.ttl == ttl, "a TTL of {} s instead of {ttl} s", granted.ttl);
    Ok(granted.id)
}

/// Revokes the lease `id`.
pub(super) async fn revoke(channel: &Channel, id: i64) -> anyhow::Result<()> {
    LeaseClient::new(channel.clone()).lease_revoke(LeaseRevokeRequest { id }).await?;
    Ok(())
}

/// Renews the leases `ids` on one stream.
async fn renew(channel: &Channel, ids: &[i64]) -> anyhow::Result<()> {
    let requests: Vec<_> = ids.iter().map(|&id| LeaseKeepAliveRequest { id }).collect();
    let responses = LeaseClient::new(channel.clone()).lease_keep_alive(tokio_stream::iter(requests)).await?;
    let mut responses = responses.into_inner();
    for _ in ids {
        let response = responses.message().await?.context("the stream has ended")?;
        ensure!(response.ttl == LONG_TTL_SECONDS, "a lease was not renewed");
    }
    Ok(())
}

/// Times the grant, a renewal, LeaseTimeToLive and the revocation of a lease with `keys` keys.
pub(super) async fn lifecycle(channel: &Channel, keys: usize) -> anyhow::Result<[Duration; 4]> {
    let (granted, id) = timed(grant(channel)).await?;
    fill(channel, PREFIX, keys, 100, id).await?;
    let (renewed, ()) = timed(renew(channel, &[id])).await?;
    let request = LeaseTimeToLiveRequest { id, keys: true };
    let (read, lease) = timed_rpc(LeaseClient::new(channel.clone()).lease_time_to_live(request)).await?;
    ensure!(lease.ttl > 0 && lease.keys.len() == keys, "the lease has {} keys", lease.keys.len());
    let (revoked, ()) = timed(revoke(channel, id)).await?;
    check_count(channel, PREFIX, 0).await?;
    Ok([granted, renewed, read, revoked])
}

async fn many_keys(target: &mut Target) -> anyhow::Result<[Duration; 2]> {
    let [_, _, read, revoked] = lifecycle(&target.channel, 10_000).await?;
    Ok([read, revoked])
}

async fn many_leases(target: &mut Target) -> anyhow::Result<[Duration; 4]> {
    const LEASES: usize = 500;
    let channel = &target.channel;
    let mut client = LeaseClient::new(channel.clone());
    let grants =
        std::iter::repeat_n(channel.clone(), LEASES).map(|channel| async move { grant(&channel).await });
    let (granted, ids) = timed(concurrently(grants)).await?;
    let (renewed, ()) = timed(renew(channel, &ids)).await?;
    let (listed, list) = timed_rpc(client.lease_leases(LeaseLeasesRequest {})).await?;
    ensure!(list.leases.len() == LEASES, "{} leases are listed", list.leases.len());
    let revocations = ids.into_iter().map(|id| {
        let channel = channel.clone();
        async move { revoke(&channel, id).await }
    });
    let (revoked, _) = timed(concurrently(revocations)).await?;
    let left = client.lease_leases(LeaseLeasesRequest {}).await?.into_inner().leases;
    ensure!(left.is_empty(), "{} leases are left", left.len());
    Ok([granted, renewed, listed, revoked])
}

/// Runs `calls`, 64 at a time. With thousands in flight, etcd's requests time out.
async fn concurrently<T: Send + 'static>(
    mut calls: impl Iterator<Item = impl Future<Output = anyhow::Result<T>> + Send + 'static>,
) -> anyhow::Result<Vec<T>> {
    let (mut running, mut results) = (calls.by_ref().take(64).collect::<JoinSet<_>>(), Vec::new());
    while let Some(result) = running.join_next().await {
        results.push(result??);
        running.extend(calls.next());
    }
    Ok(results)
}

/// Times the whole life of a lease. The delay after its TTL alone would be a random phase of etcd's 500 ms
/// timer.
async fn expiry(target: &mut Target) -> anyhow::Result<Duration> {
    const KEYS: usize = 1000;
    let start = Instant::now();
    let id = grant_for(&target.channel, SHORT_TTL_SECONDS).await?;
    fill(&target.channel, PREFIX, KEYS, 100, id).await?;
    let mut watcher = Watchers::create(&target.channel, [watch_prefix(PREFIX, 0)]).await?;
    let (last, time) = (watcher.receive(KEYS).await?, start.elapsed());
    ensure!(last.r#type() == EventType::Delete, "the event is no deletion");
    ensure!(time.as_secs() >= SHORT_TTL_SECONDS.unsigned_abs(), "the lease has expired after {time:?}");
    Ok(time)
}
