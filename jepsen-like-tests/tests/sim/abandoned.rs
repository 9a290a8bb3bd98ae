//! Writes whose clients have given up.

use std::time::Duration;

use kelson_jepsen::sim::script::Script;
use tokio::time::{sleep, timeout};

/// Sends a put through `member`, and gives it up after `patience`.
async fn abandon(cluster: &Script, member: u64, patience: Duration) {
    let put = timeout(patience, cluster.try_put(member, "abandoned")).await;
    put.expect_err("the put has no outcome yet");
}

/// Returns the value once every resend has had its time.
async fn final_value(cluster: &Script, member: u64) -> String {
    sleep(Duration::from_secs(8)).await;
    cluster.get(member).await.expect("the read succeeds")
}

#[test]
fn an_abandoned_write_is_not_sent_to_the_next_leader() {
    Script::run(async |cluster| {
        let leader = cluster.leader().await;
        let follower = leader % 3 + 1;
        cluster.put(follower, "kept").await;
        cluster.freeze(leader);
        abandon(cluster, follower, Duration::from_millis(200)).await;
        cluster.kill(leader);
        assert_eq!(final_value(cluster, follower).await, "kept");
    });
}

#[test]
fn an_abandoned_write_that_has_waited_for_a_leader_is_not_sent() {
    Script::run(async |cluster| {
        let leader = cluster.leader().await;
        let follower = leader % 3 + 1;
        cluster.put(follower, "kept").await;
        cluster.kill(leader);
        sleep(Duration::from_millis(20)).await;
        abandon(cluster, follower, Duration::from_millis(5)).await;
        assert_eq!(final_value(cluster, follower).await, "kept");
    });
}

#[test]
fn the_write_of_a_client_that_disconnects_at_once_takes_effect() {
    for step in 0..2 {
        Script::run(async |cluster| {
            let member = (cluster.leader().await + step - 1) % 3 + 1;
            abandon(cluster, member, Duration::from_millis(1)).await;
            assert_eq!(final_value(cluster, member).await, "abandoned");
        });
    }
}
