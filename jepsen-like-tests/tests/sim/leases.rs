//! Leases through elections and freezes of whole members.

use std::time::Duration;

use kelson_jepsen::sim::plan::Plan;
use kelson_jepsen::sim::script::Script;
use tokio::time::{Instant, sleep};

const SECOND: Duration = Duration::from_secs(1);

#[test]
fn a_lease_that_nobody_renews_ends_although_leaders_keep_dying() {
    Script::run(async |cluster| {
        cluster.grant(1, 40).await;
        let granted = Instant::now();
        for _ in 0..3 {
            sleep(12 * SECOND).await;
            let leader = cluster.leader().await;
            cluster.kill(leader);
            cluster.start(leader).await;
        }
        let leader = cluster.leader().await;
        cluster.until(|| !cluster.has_leases(leader)).await;
        let lasted = granted.elapsed();
        assert!((40 * SECOND..(40 + 3 * 7) * SECOND).contains(&lasted), "{lasted:?}");
    });
}

#[test]
fn a_freeze_of_all_members_does_not_count_against_a_lease() {
    for members in [1, 3] {
        Script::run_with(
            |plan| Plan { members, ..plan },
            async |cluster| {
                cluster.grant(1, 10).await;
                (1..=members).for_each(|member| cluster.freeze(member));
                sleep(60 * SECOND).await;
                (1..=members).for_each(|member| cluster.thaw(member));
                sleep(9 * SECOND).await;
                assert!(cluster.has_leases(1));
                sleep(5 * SECOND).await;
                assert!(!cluster.has_leases(1));
            },
        );
    }
}

#[test]
fn a_lease_that_nobody_renews_ends_although_its_member_keeps_stalling() {
    for run_seconds in [1, 4] {
        Script::run_with(
            |plan| Plan { members: 1, ..plan },
            async |cluster| {
                cluster.grant(1, 10).await;
                let mut served = 0;
                while cluster.has_leases(1) {
                    assert!(served <= 24, "in runs of {run_seconds} s");
                    cluster.freeze(1);
                    sleep(3 * SECOND).await;
                    cluster.thaw(1);
                    sleep(run_seconds * SECOND).await;
                    served += run_seconds;
                }
                assert!(served >= 10, "{served} s in runs of {run_seconds} s");
            },
        );
    }
}

/// The holders share one stream, as the leases of one Go client do. They renew after a third of the TTL, so
/// many get a checkpoint from the new leader and must wait for its clearing.
#[test]
fn five_thousand_holders_keep_their_leases_through_an_election_on_disks_with_fsyncs_of_1_s() {
    const TTL: i64 = 30;
    let adjust = |plan| Plan {
        // The default checkpoint interval.
        seed: (0..).find(|seed| Plan::of(*seed, SECOND).lease_checkpoint_interval() > 60 * SECOND).unwrap(),
        ..plan
    };
    Script::run_with(adjust, async |cluster| {
        let leader = cluster.leader().await;
        let election = async {
            (1..=3).for_each(|member| cluster.slow_down(member, SECOND));
            sleep(11 * SECOND).await;
            cluster.kill(leader);
            sleep(50 * SECOND).await;
        };
        let longest_wait = cluster.hold_leases([leader, leader % 3 + 1], 5000, TTL, election).await;
        assert!(longest_wait < TTL as u32 * SECOND, "{longest_wait:?}");
    });
}
