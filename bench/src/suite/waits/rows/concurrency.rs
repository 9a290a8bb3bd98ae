//! Scenarios of the Lock and Election services.

use std::time::Duration;

use anyhow::{Context, ensure};
use bytes::Bytes;
use kelson_proto::mvccpb::KeyValue;
use kelson_proto::v3electionpb::election_client::ElectionClient;
use kelson_proto::v3electionpb::{CampaignRequest, LeaderRequest, ProclaimRequest, ResignRequest};
use kelson_proto::v3lockpb::lock_client::LockClient;
use kelson_proto::v3lockpb::{LockRequest, UnlockRequest};
use prost::Message;
use tokio::task::JoinSet;

use super::lease::{grant, revoke};
use crate::client::connection::Channel;
use crate::suite::waits::scenario::{DIRECT, LOCAL, Scenario};
use crate::suite::waits::target::Target;
use crate::workload::calls::{check_count, timed, timed_rpc};

const LOCK: &str = "/lock";
const ELECTION: &str = "/election";
const CONTENDERS: usize = 20;

#[rustfmt::skip] // One line for each scenario.
pub(super) fn scenarios() -> Vec<Scenario> {
    vec![
        Scenario::steps(["Lock", "Unlock"], LOCAL, free_lock),
        Scenario::one("20 clients take one lock in turn", DIRECT, contended_lock),
        Scenario::steps(["Campaign", "Leader", "Observe", "Proclaim until it is observed", "Resign"], DIRECT, election),
    ]
}

/// Times taking the lock with `lease`, and releasing it.
async fn lock_and_unlock(channel: Channel, lease: i64) -> anyhow::Result<[Duration; 2]> {
    let mut client = LockClient::new(channel);
    let (locked, held) = timed_rpc(client.lock(LockRequest { name: LOCK.into(), lease })).await?;
    ensure!(held.key.starts_with(LOCK.as_bytes()), "the lock has a wrong key");
    let (unlocked, _) = timed_rpc(client.unlock(UnlockRequest { key: held.key })).await?;
    Ok([locked, unlocked])
}

async fn free_lock(target: &mut Target) -> anyhow::Result<[Duration; 2]> {
    let lease = grant(&target.channel).await?;
    let times = lock_and_unlock(target.channel.clone(), lease).await?;
    check_count(&target.channel, LOCK, 0).await?;
    revoke(&target.channel, lease).await?;
    Ok(times)
}

async fn contended_lock(target: &mut Target) -> anyhow::Result<Duration> {
    let mut leases = Vec::new();
    for _ in 0..CONTENDERS {
        leases.push(grant(&target.channel).await?);
    }
    let contenders = leases.iter().map(|&lease| lock_and_unlock(target.channel.clone(), lease));
    let contenders: JoinSet<_> = contenders.collect();
    let (time, _): (_, Vec<_>) = timed(async { contenders.join_all().await.into_iter().collect() }).await?;
    check_count(&target.channel, LOCK, 0).await?;
    for lease in leases {
        revoke(&target.channel, lease).await?;
    }
    Ok(time)
}

async fn election(target: &mut Target) -> anyhow::Result<[Duration; 5]> {
    let lease = grant(&target.channel).await?;
    let mut client = ElectionClient::new(target.channel.clone());
    let named = || LeaderRequest { name: ELECTION.into() };
    let request = CampaignRequest { name: ELECTION.into(), lease, value: "first".into() };
    let (campaign, won) = timed_rpc(client.campaign(request)).await?;
    let (leader, current) = timed_rpc(client.leader(named())).await?;
    check_proclaimed(current.kv, "first")?;
    let (observe, mut changes) = timed(async {
        let mut changes = client.observe(named()).await?.into_inner();
        check_proclaimed(changes.message().await?.context("Observe has ended")?.kv, "first")?;
        Ok(changes)
    })
    .await?;
    let request = ProclaimRequest { leader: won.leader.clone(), value: "second".into() };
    let (proclaim, ()) = timed(async {
        client.proclaim(request).await?;
        check_proclaimed(changes.message().await?.context("Observe has ended")?.kv, "second")
    })
    .await?;
    let (resign, _) = timed_rpc(client.resign(ResignRequest { leader: won.leader })).await?;
    check_count(&target.channel, ELECTION, 0).await?;
    revoke(&target.channel, lease).await?;
    Ok([campaign, leader, observe, proclaim, resign])
}

fn check_proclaimed(kv: Bytes, expected: &str) -> anyhow::Result<()> {
    let value = KeyValue::decode(kv)?.value;
    ensure!(value == expected, "the leader has {value:?} instead of {expected:?}");
    Ok(())
}
