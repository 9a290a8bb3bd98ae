//! The remaining TTL of a long lease across leader changes and restarts.

use std::time::Duration;

use kelson_launcher::eventually;

use crate::cluster::members::Members;
use crate::cluster::offline::lines;
use crate::cluster::settings::{MEMBERS, kelson};
use crate::cluster::slow_apply_leases::{renew, stall};

const TTL: i64 = 600;

/// A TTL of at most this has not started over. A test that takes long only gets further below it.
const AGED: i64 = TTL - 4;

/// Returns a cluster with a lease that has gone without a renewal for several intervals.
async fn with_idle_lease(flags: &[&str]) -> (Members, i64) {
    let flags = [&["--lease-checkpoint-interval=1s"], flags].concat();
    let cluster = Members::start_light(&kelson(), &flags).await;
    cluster.wait_for_metric(0, "kelson_cluster_feature_level", 4).await;
    let lease = cluster.client(0).grant(TTL).await;
    tokio::time::sleep(Duration::from_secs(10)).await;
    (cluster, lease)
}

async fn left(cluster: &Members, member: usize, lease: i64) -> i64 {
    let client = cluster.client(member);
    eventually("the TTL", || async { client.time_to_live(lease).await.ok() }).await.ttl
}

/// Kills the leader, and returns another member.
async fn fail_over(cluster: &mut Members) -> usize {
    let leader = cluster.leader(0).await;
    cluster.kill(leader);
    (leader + 1) % MEMBERS
}

fn logged_checkpoints(cluster: &Members, member: usize) -> usize {
    let entries = lines("wal-dump", cluster.data(member), &["--all".to_owned()]);
    let commands = entries.iter().filter_map(|entry| entry["commands"].as_array());
    commands.flatten().filter(|command| command["kind"] == "lease_checkpoint").count()
}

#[tokio::test]
async fn a_ttl_continues_after_a_leader_change_and_a_restart() {
    let (mut cluster, lease) = with_idle_lease(&[]).await;
    let member = fail_over(&mut cluster).await;
    assert!(left(&cluster, member, lease).await <= AGED);
    (0..MEMBERS).for_each(|member| cluster.kill(member));
    assert!(logged_checkpoints(&cluster, member) > 0);
    (0..MEMBERS).for_each(|member| cluster.spawn(member));
    cluster.wait_until_healthy().await;
    for _ in 0..3 {
        assert!(left(&cluster, 0, lease).await <= AGED);
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
}

#[tokio::test]
async fn a_renewal_clears_the_checkpoint_without_waiting_for_apply() {
    // The stall begins between two checkpoints. A checkpoint is applied on the member's main thread, so it
    // would freeze the whole member if it hit the fail point.
    let (mut cluster, lease) = with_idle_lease(&["--lease-checkpoint-interval=4s"]).await;
    let (until, _writing) = stall(&cluster, &[0, 1, 2], None).await;
    let leader = cluster.leader(0).await;
    let sent = tokio::time::Instant::now();
    assert_eq!(renew(&cluster, (leader + 1) % MEMBERS, lease, None).await, TTL);
    assert!(tokio::time::Instant::now() < until, "the keepalive waited for apply");
    (0..MEMBERS).for_each(|member| cluster.kill(member));
    (0..MEMBERS).for_each(|member| cluster.spawn(member));
    cluster.wait_until_healthy().await;
    let left = left(&cluster, 0, lease).await;
    assert!(left + 1 + sent.elapsed().as_secs().cast_signed() >= TTL - 1, "{left}");
}

#[tokio::test]
async fn the_gate_turns_checkpoints_off() {
    let (mut cluster, _) = with_idle_lease(&["--feature-gates=LeaseCheckpoint=false"]).await;
    (0..MEMBERS).for_each(|member| cluster.kill(member));
    assert_eq!(logged_checkpoints(&cluster, 0), 0);
}
