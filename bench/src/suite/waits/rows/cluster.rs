//! Scenarios on three members: requests to a follower, membership changes, and the loss and return of
//! members. Each leaves the same three members running.

use std::time::Duration;

use anyhow::{Context, ensure};
use kelson_proto::etcdserverpb::cluster_client::ClusterClient;
use kelson_proto::etcdserverpb::maintenance_client::MaintenanceClient;
use kelson_proto::etcdserverpb::{
    MemberAddRequest, MemberListRequest, MemberPromoteRequest, MemberRemoveRequest, MemberUpdateRequest,
    MoveLeaderRequest,
};
use tokio::task::JoinSet;

use super::write::{burst, puts};
use super::{lease, watch};
use crate::client::connection::Channel;
use crate::client::rpc;
use crate::suite::waits::data::{CONFIG, PODS};
use crate::suite::waits::scenario::{DIRECT, IDLE, Scenario};
use crate::suite::waits::target::{Target, connect};
use crate::workload::calls::{check_count, fill, put, timed, timed_rpc};
use crate::workload::values::Values::Random;

const MEMBERS: usize = 3;
/// The interval at which a request is repeated while the cluster cannot serve it yet.
const RETRY_INTERVAL: Duration = Duration::from_millis(10);

#[rustfmt::skip] // One line for each scenario.
pub(super) fn scenarios() -> Vec<Scenario> {
    vec![
        Scenario::one("100 puts to the leader one by one", DIRECT, async |t| puts(&t.channel, 100, Random, 256).await),
        Scenario::one("100 puts to a follower one by one", DIRECT, async |t| puts(&follower(t).await?, 100, Random, 256).await),
        Scenario::one("100 puts that are each read on a follower", DIRECT, read_own_writes),
        Scenario::steps(["a put until its event on a follower", "a progress request to a follower"], DIRECT, watch_on_follower),
        Scenario::one("200 puts one by one, each until its event on a follower", IDLE, async |t| watch::successive_events(&follower(t).await?, &t.channel, 200).await),
        Scenario::steps(["LeaseGrant on a follower", "LeaseKeepAlive on a follower", "LeaseTimeToLive on a follower", "LeaseRevoke on a follower"], IDLE, async |t| lease::lifecycle(&follower(t).await?, 1).await),
        Scenario::steps(["member add --learner", "member list", "member update", "member remove of a learner"], DIRECT, async |t| add_and_remove(t, true).await),
        Scenario::steps(["member add", "member remove of an unstarted member"], IDLE, async |t| add_and_remove(t, false).await.map(|[add, .., remove]| [add, remove])),
        Scenario::steps(["a new learner catches up on 110 MB", "member promote", "member remove of a voter"], IDLE, join),
        Scenario::steps(["move-leader", "move-leader until the first put"], IDLE, move_leader),
        Scenario::steps(["a graceful stop of a follower", "a follower restarts and catches up on 20 MB"], IDLE, follower_catches_up),
        Scenario::steps(["a graceful stop of the leader", "a graceful stop of the leader until the first put"], IDLE, async |t| lose_leader(t, true).await),
        Scenario::one("kill -9 of the leader until the first put", IDLE, async |t| Ok(lose_leader(t, false).await?[1])),
        Scenario::one("a restart of all members after kill -9", IDLE, restart_all),
        Scenario::one("a put of 1.4 MB to a follower", IDLE, async |t| puts(&follower(t).await?, 1, Random, 1_400_000).await),
        Scenario::one("a burst of 20 puts of 1 MB to a follower", IDLE, async |t| burst(&follower(t).await?, 20, 1_000_000).await),
    ]
}

/// Returns the number of the current leader, and that of a follower.
async fn roles(target: &Target) -> anyhow::Result<(usize, usize)> {
    let leader = target.cluster.leader().await?;
    Ok((leader, (leader + 1) % MEMBERS))
}

async fn connect_to(target: &Target, member: usize) -> anyhow::Result<Channel> {
    connect(&target.cluster.endpoints()[member]).await
}

async fn follower(target: &Target) -> anyhow::Result<Channel> {
    connect_to(target, roles(target).await?.1).await
}

async fn read_own_writes(target: &mut Target) -> anyhow::Result<Duration> {
    let follower = follower(target).await?;
    let (time, ()) = timed(async {
        for _ in 0..100 {
            let written = put(&target.channel, "/replicated", "value").await?;
            ensure!(rpc::revision(&follower).await? >= written, "a stale read");
        }
        Ok(())
    })
    .await?;
    Ok(time)
}

async fn watch_on_follower(target: &mut Target) -> anyhow::Result<[Duration; 2]> {
    let [_, event, progress, _] = watch::lifecycle(&follower(target).await?, &target.channel).await?;
    Ok([event, progress])
}

/// Times the first attempt of a membership change that is not refused for now.
///
/// A cluster refuses changes for 5 s after a member has connected, and the promotion of a learner that is
/// behind.
async fn timed_change<T>(
    change: impl AsyncFn() -> Result<tonic::Response<T>, tonic::Status>,
) -> anyhow::Result<(Duration, T)> {
    const TEMPORARY: [&str; 2] = ["unhealthy cluster", "in sync with leader"];
    loop {
        match timed(async { Ok(change().await) }).await? {
            (_, Err(status)) if TEMPORARY.iter().any(|text| status.message().contains(text)) => {
                tokio::time::sleep(RETRY_INTERVAL).await;
            }
            (time, response) => return Ok((time, response?.into_inner())),
        }
    }
}

/// Times MemberAdd, and returns the new id.
async fn add(channel: &Channel, peer_url: String, is_learner: bool) -> anyhow::Result<(Duration, u64)> {
    let request = MemberAddRequest { peer_ur_ls: vec![peer_url], is_learner };
    let (time, added) =
        timed_change(async || ClusterClient::new(channel.clone()).member_add(request.clone()).await).await?;
    Ok((time, added.member.context("no member was added")?.id))
}

/// Times MemberRemove of the fourth member.
async fn remove(channel: &Channel, id: u64) -> anyhow::Result<Duration> {
    let request = MemberRemoveRequest { id };
    let (time, left) =
        timed_change(async || ClusterClient::new(channel.clone()).member_remove(request).await).await?;
    ensure!(left.members.len() == MEMBERS, "{} members are left", left.members.len());
    Ok(time)
}

/// Times MemberAdd, MemberList, MemberUpdate and MemberRemove for a member that never starts.
async fn add_and_remove(target: &Target, is_learner: bool) -> anyhow::Result<[Duration; 4]> {
    let mut client = ClusterClient::new(target.channel.clone());
    let (added, id) = add(&target.channel, target.cluster.joining_member()?.peer_url(), is_learner).await?;
    let (listed, list) = timed_rpc(client.member_list(MemberListRequest { linearizable: true })).await?;
    ensure!(list.members.len() == MEMBERS + 1, "{} members are listed", list.members.len());
    let peer_ur_ls = vec![target.cluster.joining_member()?.peer_url()];
    let request = MemberUpdateRequest { id, peer_ur_ls: peer_ur_ls.clone() };
    let (updated, list) = timed_rpc(client.member_update(request)).await?;
    ensure!(list.members.iter().any(|member| member.peer_ur_ls == peer_ur_ls), "the URL is unchanged");
    Ok([added, listed, updated, remove(&target.channel, id).await?])
}

/// Times a learner from its start until it has all data, then its promotion, and its removal.
async fn join(target: &mut Target) -> anyhow::Result<[Duration; 3]> {
    let member = target.cluster.joining_member()?;
    let (_, id) = add(&target.channel, member.peer_url(), true).await?;
    // A new member refuses to start if the peer that it happens to query has not applied its addition.
    target.cluster.wait_until_serving().await?;
    let revision = rpc::revision(&target.channel).await?;
    let (joined, voter) = timed(async {
        let learner = member.spawn()?;
        learner.wait_until_applied(revision).await?;
        Ok(learner)
    })
    .await?;
    let promote =
        async || ClusterClient::new(target.channel.clone()).member_promote(MemberPromoteRequest { id }).await;
    let (promoted, list) = timed_change(promote).await?;
    ensure!(list.members.iter().all(|member| !member.is_learner), "the member is still a learner");
    voter.wait_until_serving().await?;
    check_count(&connect(&voter.endpoints()[0]).await?, PODS.prefix, PODS.keys).await?;
    Ok([joined, promoted, remove(&target.channel, id).await?])
}

async fn move_leader(target: &mut Target) -> anyhow::Result<[Duration; 2]> {
    let (leader, follower) = roles(target).await?;
    let (old, new) = (connect_to(target, leader).await?, connect_to(target, follower).await?);
    let target_id = target.cluster.member_id(follower).await?;
    let (moved, _) =
        timed_rpc(MaintenanceClient::new(old).move_leader(MoveLeaderRequest { target_id })).await?;
    let (written, ()) = timed(first_put(&new)).await?;
    ensure!(target.cluster.leader().await? == follower, "another member leads");
    Ok([moved, moved + written])
}

async fn follower_catches_up(target: &mut Target) -> anyhow::Result<[Duration; 2]> {
    const KEYS: usize = 10_000;
    const PREFIX: &str = "/missed/";
    let (_, follower) = roles(target).await?;
    let (stopped, ()) = timed(target.cluster.stop_member(follower)).await?;
    let written = fill(&target.channel, PREFIX, KEYS, 2000, 0).await?;
    let (caught_up, ()) = timed(target.cluster.restart(follower)).await?;
    let channel = connect_to(target, follower).await?;
    ensure!(rpc::revision(&channel).await? >= written, "the follower is behind");
    check_count(&channel, PREFIX, KEYS).await?;
    Ok([stopped, caught_up])
}

/// Returns the times from a signal to the leader until it has ended, and until a follower acknowledges a put.
/// Restarts the old leader afterwards.
async fn lose_leader(target: &mut Target, is_graceful: bool) -> anyhow::Result<[Duration; 2]> {
    let (leader, follower) = roles(target).await?;
    let channel = connect_to(target, follower).await?;
    let (ended, ()) = if is_graceful {
        timed(target.cluster.stop_member(leader)).await?
    } else {
        timed(target.cluster.kill(leader)).await?
    };
    let (written, ()) = timed(first_put(&channel)).await?;
    target.cluster.restart(leader).await?;
    Ok([ended, ended + written])
}

/// Returns when a put has succeeded. Attempts overlap, because one that was forwarded to a former leader can
/// hang.
async fn first_put(channel: &Channel) -> anyhow::Result<()> {
    let (mut attempts, mut ticks) = (JoinSet::new(), tokio::time::interval(RETRY_INTERVAL));
    loop {
        tokio::select! {
            _ = ticks.tick() => {
                let channel = channel.clone();
                attempts.spawn(async move { put(&channel, "/attempt", "value").await });
            }
            Some(attempt) = attempts.join_next() => if attempt?.is_ok() {
                return Ok(());
            },
        }
    }
}

async fn restart_all(target: &mut Target) -> anyhow::Result<Duration> {
    for member in 0..MEMBERS {
        target.cluster.kill(member).await?;
    }
    let (time, ()) = timed(target.cluster.restart_all()).await?;
    check_count(&follower(target).await?, CONFIG.prefix, CONFIG.keys).await?;
    Ok(time)
}
