//! A fault that has healed leaves no trace: it causes no later election, and no member keeps reporting it.

use std::time::Duration;

use kelson_jepsen::sim::script::Script;
use tokio::time::{sleep, timeout};

use super::links::{put_large, value};

const SECOND: Duration = Duration::from_secs(1);

#[track_caller]
fn assert_no_link_is_blamed(cluster: &Script) {
    for health in (1..=3).map(|member| cluster.health(member)) {
        let blames_none = health.cannot_forward_to.is_empty() && health.narrow_links.is_empty();
        assert!(blames_none && !health.cannot_send_entries, "{health:?}");
    }
}

#[test]
fn short_outages_of_the_network_are_not_taken_for_a_wrong_mtu() {
    Script::run(async |cluster| {
        cluster.network().back_off_retransmissions();
        for between in [4, 1, 2, 6, 4] {
            (1..=3).for_each(|member| cluster.isolate(member));
            sleep(5 * SECOND).await;
            cluster.heal();
            sleep(between * SECOND).await;
            assert_no_link_is_blamed(cluster);
        }
        let term = cluster.status(1).term;
        for member in 1..=3 {
            cluster.put(member, "value").await;
            sleep(5 * SECOND).await;
        }
        assert_eq!(cluster.status(1).term, term);
    });
}

#[test]
fn followers_that_are_cut_off_in_turn_cause_no_election() {
    Script::run(async |cluster| {
        cluster.network().back_off_retransmissions();
        let leader = cluster.leader().await;
        let term = cluster.status(leader).term;
        for follower in (1..=3).filter(|member| *member != leader).cycle().take(5) {
            cluster.isolate(follower);
            cluster.put(leader, "value").await;
            sleep(5 * SECOND).await;
            cluster.heal();
            sleep(3 * SECOND).await;
        }
        assert_eq!(cluster.status(leader).term, term);
        assert_no_link_is_blamed(cluster);
    });
}

#[test]
fn a_wrong_mtu_is_reported_until_it_is_repaired() {
    for is_outbound in [true, false] {
        Script::run(async |cluster| {
            let old = cluster.leader().await;
            let followers = [old % 3 + 1, (old + 1) % 3 + 1];
            for follower in followers {
                let (from, to) = if is_outbound { (old, follower) } else { (follower, old) };
                cluster.drop_large_segments(from, to, 1400);
            }
            let puts = futures::future::join_all(followers.map(|member| put_large(cluster, member)));
            timeout(12 * SECOND, puts).await.unwrap();
            sleep(10 * SECOND).await;
            assert!(cluster.health(old).cannot_send_entries);
            cluster.heal();
            sleep(5 * SECOND).await;
            assert_no_link_is_blamed(cluster);
        });
    }
}

#[test]
fn a_follower_whose_writes_arrive_again_stops_reporting_them() {
    Script::run(async |cluster| {
        let leader = cluster.leader().await;
        let follower = leader % 3 + 1;
        cluster.drop_large_segments_of(follower, 1400);
        timeout(10 * SECOND, put_large(cluster, follower)).await.unwrap_err();
        assert_eq!(cluster.health(follower).cannot_forward_to, [leader]);
        cluster.heal();
        sleep(5 * SECOND).await;
        assert_no_link_is_blamed(cluster);
    });
}

#[test]
fn a_narrow_link_is_reported_until_its_follower_has_caught_up() {
    Script::run(async |cluster| {
        let leader = cluster.leader().await;
        let follower = leader % 3 + 1;
        cluster.narrow_links_to(follower, 16 * 1024);
        cluster.put(leader, &value(160 * 1024, 1)).await;
        sleep(5 * SECOND).await;
        assert_eq!(cluster.health(leader).narrow_links, [follower]);
        cluster.heal();
        sleep(8 * SECOND).await;
        assert_no_link_is_blamed(cluster);
    });
}

#[test]
fn a_disk_that_was_slow_before_an_idle_time_causes_no_election() {
    Script::run(async |cluster| {
        let leader = cluster.leader().await;
        let term = cluster.status(leader).term;
        cluster.slow_down(leader, SECOND / 5);
        for _ in 0..9 {
            cluster.put(leader, "slow").await;
            sleep(SECOND / 5).await;
        }
        cluster.slow_down(leader, Duration::ZERO);
        sleep(20 * SECOND).await;
        cluster.put(leader, "fast").await;
        sleep(10 * SECOND).await;
        assert_eq!(cluster.status(leader).term, term);
    });
}
