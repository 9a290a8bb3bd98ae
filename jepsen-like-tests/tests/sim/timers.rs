//! Members with different timers, as when an operator raises them one member at a time.

use std::time::Duration;

use kelson_jepsen::sim::plan::Plan;
use kelson_jepsen::sim::script::Script;
use tokio::time::sleep;

/// Runs `steps` on a cluster whose member 1 has an election timeout of `seconds`, and a tenth of that as its
/// heartbeat interval. The others have the default timers. Member `leader` leads.
fn run(seconds: u64, leader: u64, steps: impl AsyncFnOnce(&Script)) {
    let adjust = |plan| Plan { clock_rates: vec![100 / seconds, 100, 100], ..plan };
    Script::run_with(adjust, async |cluster| {
        let first = cluster.leader().await;
        cluster.put(1, "joined").await;
        cluster.move_leader(first, leader).await.expect("a transfer");
        steps(cluster).await;
    });
}

/// With 25 s, the leader's own heartbeat interval exceeds its followers' election timeout.
#[test]
fn a_leader_stays_whichever_member_has_longer_timers() {
    for (seconds, leader) in [(5, 1), (10, 1), (25, 1), (10, 2)] {
        run(seconds, leader, async |cluster| {
            let term = cluster.status(leader).term;
            for _ in 0..15 {
                sleep(Duration::from_secs(4)).await;
                for member in 1..=3 {
                    assert_eq!(cluster.status(member).leader, leader, "{seconds} s");
                    assert!(cluster.health(member).cannot_forward_to.is_empty(), "{seconds} s");
                    cluster.put(member, "value").await;
                }
            }
            assert_eq!(cluster.status(leader).term, term, "{seconds} s");
        });
    }
}

#[test]
fn a_follower_that_notices_a_silent_member_later_does_not_seem_to_have_more_links() {
    run(10, 2, async |cluster| {
        sleep(Duration::from_secs(5)).await;
        let term = cluster.status(2).term;
        cluster.isolate(3);
        sleep(Duration::from_secs(40)).await;
        assert_eq!(cluster.status(2).term, term);
    });
}
