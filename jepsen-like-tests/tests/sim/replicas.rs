//! Three voters and two replicas: a replica serves current data, and the voters never wait for one or count
//! on one.

use std::time::Duration;

use kelson_jepsen::sim::plan::Plan;
use kelson_jepsen::sim::script::Script;
use tokio::time::{Instant, sleep};

const VOTERS: [u64; 3] = [1, 2, 3];
const REPLICAS: [u64; 2] = [4, 5];

fn run(steps: impl AsyncFnOnce(&Script)) {
    Script::run_with(|plan| Plan { replicas: 2, blocking_latency: Duration::ZERO, ..plan }, steps);
}

#[test]
fn a_deposed_leader_that_reaches_only_replicas_confirms_no_read() {
    run(async |cluster| {
        let (old, [replica, other]) = (cluster.leader().await, REPLICAS);
        cluster.put(replica, "old").await;
        for voter in VOTERS.into_iter().filter(|voter| *voter != old) {
            for member in [old, replica, other] {
                cluster.network().cut(voter, member);
                cluster.network().cut(member, voter);
            }
        }
        let new = cluster.leader_other_than(old).await;
        cluster.put(new, "new").await;

        cluster.say("three of the five members still follow the old leader");
        assert_eq!([old, replica, other].map(|member| cluster.status(member).leader), [old; 3]);
        let outcomes =
            tokio::join!(biased; cluster.get(old), cluster.get(replica), cluster.try_put(other, "new"));
        assert!(matches!(outcomes, (Err(_), Err(_), Err(_))), "{outcomes:?}");
        assert_eq!(cluster.get_serializable(replica).await.as_deref(), Ok("old"));

        cluster.heal();
        assert_eq!(cluster.get(replica).await.as_deref(), Ok("new"));
    });
}

#[test]
fn a_replica_that_reaches_the_leader_and_gets_no_entries_serves_no_stale_read() {
    run(async |cluster| {
        let (leader, replica, large) = (cluster.leader().await, REPLICAS[0], "x".repeat(200));
        cluster.put(replica, "old").await;
        cluster.drop_large_segments(leader, replica, large.len());
        cluster.put(leader, &large).await;
        assert!(cluster.get(replica).await.is_err());
        assert_eq!(cluster.get_serializable(replica).await.as_deref(), Ok("old"));
        cluster.heal();
        assert_eq!(cluster.get(replica).await, Ok(large));
    });
}

/// Returns the bytes that each read on `leader` adds to what it sends to `peer` anyway.
async fn bytes_per_read(cluster: &Script, leader: u64, peer: u64) -> u64 {
    const READS: u64 = 1000;
    let (began, before) = (Instant::now(), cluster.sent_bytes(leader, peer));
    for _ in 0..READS {
        cluster.get(leader).await.expect("the read succeeds");
    }
    let between = cluster.sent_bytes(leader, peer);
    sleep(began.elapsed()).await;
    let while_idle = cluster.sent_bytes(leader, peer) - between;
    (between - before).saturating_sub(while_idle) / READS
}

#[test]
fn reads_send_no_vote_check_to_a_replica_until_it_is_promoted() {
    run(async |cluster| {
        let (leader, replica) = (cluster.leader().await, REPLICAS[0]);
        sleep(Duration::from_secs(5)).await;
        assert_eq!(bytes_per_read(cluster, leader, replica).await, 0);
        cluster.promote(leader, replica).await.unwrap();
        assert!(bytes_per_read(cluster, leader, replica).await > 4);
    });
}

#[test]
fn no_fault_of_the_replicas_delays_a_request_or_an_expiry_or_causes_an_election() {
    let faults: [fn(&Script, u64); 7] = [
        Script::freeze,
        Script::kill,
        Script::isolate,
        Script::fill_disk,
        Script::wipe_disk,
        |cluster, replica| cluster.slow_down(replica, Duration::from_secs(3600)),
        |cluster, replica| cluster.narrow_links_to(replica, 100),
    ];
    for (number, fault) in faults.into_iter().enumerate() {
        run(async |cluster| {
            let leader = cluster.leader().await;
            let (term, follower) = (cluster.status(leader).term, leader % 3 + 1);
            // The leader and that follower are then a bare quorum.
            cluster.kill(follower % 3 + 1);
            sleep(Duration::from_secs(10)).await;
            REPLICAS.into_iter().for_each(|replica| fault(cluster, replica));
            for _ in 0..10 {
                let began = Instant::now();
                cluster.grant(follower, 2).await;
                cluster.put(follower, "value").await;
                cluster.get(leader).await.unwrap();
                assert!(
                    began.elapsed() < Duration::from_millis(100),
                    "fault {number}: {:?}",
                    began.elapsed()
                );
                cluster.until(|| !cluster.has_leases(leader)).await;
                assert!(
                    began.elapsed() < Duration::from_millis(2200),
                    "fault {number}: {:?}",
                    began.elapsed()
                );
            }
            assert_eq!(cluster.status(leader).term, term, "fault {number}");
        });
    }
}
