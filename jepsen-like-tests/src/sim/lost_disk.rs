//! Faults that start a member on an empty disk or on an old copy of its own.
//!
//! A disk is replaced only when every other member can tell: each has served a request from a life of the
//! member that the replacement knows nothing of. One disk is replaced at a time. The member must stop with a
//! clear error, must never help to elect a leader, and must be accepted again once its own disk is back.

use std::time::Duration;

use kelson_storage::testing::{FaultyDisk, Random};
use tokio::time::{Instant, sleep};

use super::cluster::{Cluster, Death};
use super::nemesis::millis;

/// Longest wait for the other members to serve a request of the victim, and for the victim to stop after
/// healing.
const TIMEOUT: Duration = Duration::from_secs(15);
const POLL_EVERY: Duration = Duration::from_millis(100);

/// Runs `member` on an empty disk for a while.
pub async fn wipe(cluster: &Cluster, member: u64, random: &mut Random) {
    replace(cluster, member, FaultyDisk::new(), 0, random).await;
}

/// Copies the disk of `member`, restarts the member, and later runs it on the copy for a while.
pub async fn revert(cluster: &Cluster, member: u64, random: &mut Random) {
    let (copy, life) = (cluster.copy_disk(member), cluster.inner.network.life(member));
    cluster.end(member, Death::Kill);
    sleep(millis(random, 1000)).await;
    cluster.start(member);
    replace(cluster, member, copy, life, random).await;
}

/// Runs `member` on `disk`, which holds nothing of its lives after `life`.
async fn replace(cluster: &Cluster, member: u64, disk: FaultyDisk, life: u64, random: &mut Random) {
    let mut others: Vec<u64> = cluster.voters().filter(|other| *other != member).collect();
    let network = &cluster.inner.network;
    let can_tell = || others.iter().all(|other| network.served_life(*other, member) > life);
    if others.is_empty() || !wait_until(can_tell).await {
        return;
    }
    // In the worst case the victim forms a quorum with members that missed writes, while those that have them
    // are down.
    let first = random.place(others.len());
    others.rotate_left(first);
    let is_worst_case = random.chance(2, 3);
    let (lagging, complete) =
        if is_worst_case { others.split_at(others.len() / 2) } else { (&[][..], &[][..]) };
    kill(cluster, lagging);
    sleep(Duration::from_millis(random.below(4000))).await;
    // A replica that cannot tell would record the replacement as the member, and then refuse the member's own
    // disk.
    let replicas = cluster.inner.plan.replica_ids();
    let replicas_can_tell = cluster
        .members()
        .filter(|other| *other != member && replicas.contains(other))
        .all(|other| network.served_life(other, member) > life);
    let is_free = cluster.replaced_disk().is_none() && replicas_can_tell;
    if is_free {
        kill(cluster, complete);
        cluster.replace_disk(member, disk);
    }
    let mut returning = [lagging, &[member]].concat();
    let first = random.place(returning.len());
    returning.rotate_left(first);
    for member in returning {
        cluster.start(member);
        sleep(millis(random, 3000)).await;
    }
    if is_free {
        sleep(Duration::from_millis(random.below(6000))).await;
        complete.iter().for_each(|member| cluster.start(*member));
        sleep(millis(random, 5000)).await;
        cluster.restore_disk(member);
    }
}

fn kill(cluster: &Cluster, members: &[u64]) {
    members.iter().for_each(|member| cluster.end(*member, Death::Kill));
}

/// Requires that a member whose disk is still replaced stops now that the cluster is healed, and gives its
/// own disk back.
///
/// # Errors
/// The member kept running.
pub async fn expect_refusal(cluster: &Cluster) -> Result<(), String> {
    let Some((member, _)) = cluster.replaced_disk() else {
        return Ok(());
    };
    if !wait_until(|| cluster.replaced_disk() == Some((member, true))).await {
        return Err(format!(
            "member {member} still runs on a wiped or reverted disk {TIMEOUT:?} after the last fault"
        ));
    }
    cluster.restore_disk(member);
    Ok(())
}

async fn wait_until(condition: impl Fn() -> bool) -> bool {
    let deadline = Instant::now() + TIMEOUT;
    while !condition() && Instant::now() < deadline {
        sleep(POLL_EVERY).await;
    }
    condition()
}
