//! A member that is unable to serve sends etcd's Go client elsewhere, and no other member does.

use std::time::Duration;

use kelson_jepsen::sim::plan::Plan;
use kelson_jepsen::sim::script::Script;
use kelson_raft::node::InabilityCause::{MissingEntries, NoLeader, StalledDisk};
use tokio::time::{Instant, sleep, timeout};

const SECOND: Duration = Duration::from_secs(1);
const HUNG: Duration = Duration::from_secs(600);

/// Requires that a Go client whose turn falls on `member` is served within a second.
async fn assert_is_sent_elsewhere(cluster: &Script, member: u64) {
    let put = timeout(SECOND, cluster.put_like_go(member, "moved")).await;
    assert_eq!(put, Ok(Ok(())));
    // A read without a deadline waits for 1 s.
    let get = timeout(2 * SECOND, cluster.get_like_go(member)).await;
    assert_eq!(get, Ok(Ok("moved".to_owned())));
}

/// Requires that no member is unable to serve at any time during `duration`.
async fn assert_all_stay_able(cluster: &Script, duration: Duration) {
    let end = Instant::now() + duration;
    while Instant::now() < end {
        for member in 1..=3 {
            assert_eq!(cluster.inability(member), None, "member {member}");
        }
        sleep(SECOND / 20).await;
    }
}

#[test]
fn a_member_that_is_cut_off_sends_clients_elsewhere_until_it_is_back_and_still_serves_local_reads() {
    Script::run(async |cluster| {
        for member in [1, 2, 3, 1, 2] {
            cluster.put(member, "before").await;
            cluster.isolate(member);
            sleep(SECOND * 3 / 2).await;
            assert_eq!(cluster.inability(member), Some(NoLeader));
            assert_is_sent_elsewhere(cluster, member).await;
            assert_eq!(cluster.get_serializable(member).await.as_deref(), Ok("before"));
            cluster.heal();
            cluster.until(|| cluster.inability(member).is_none()).await;
            sleep(5 * SECOND).await;
            assert_all_stay_able(cluster, 3 * SECOND).await;
        }
    });
}

#[test]
fn a_follower_on_the_small_side_of_a_partition_is_unable_as_soon_as_its_leader() {
    Script::run_with(
        |plan| Plan { members: 5, ..plan },
        async |cluster| {
            let leader = cluster.leader().await;
            let small_side = [leader, leader % 5 + 1];
            for other in (1..=5).filter(|member| !small_side.contains(member)) {
                for member in small_side {
                    cluster.network().cut(member, other);
                    cluster.network().cut(other, member);
                }
            }
            sleep(SECOND * 3 / 2).await;
            for _ in 0..100 {
                assert_eq!(small_side.map(|member| cluster.inability(member)), [Some(NoLeader); 2]);
                sleep(SECOND / 20).await;
            }
        },
    );
}

#[test]
fn a_follower_whose_disk_hangs_is_unable_only_once_it_falls_behind_and_still_renews_leases() {
    Script::run(async |cluster| {
        let leader = cluster.leader().await;
        let follower = leader % 3 + 1;
        cluster.slow_down(follower, HUNG);
        cluster.put(follower, "from memory").await;
        assert_all_stay_able(cluster, 5 * SECOND).await;
        for _ in 0..1200 {
            cluster.put(leader, "value").await;
        }
        sleep(SECOND * 3 / 2).await;
        assert_eq!(cluster.inability(follower), Some(StalledDisk));
        assert_is_sent_elsewhere(cluster, follower).await;
        let longest_wait = cluster.hold_leases([leader, follower], 1, 6, sleep(20 * SECOND)).await;
        assert!(longest_wait < 3 * SECOND, "{longest_wait:?}");
    });
}

#[test]
fn a_follower_that_hears_heartbeats_and_gets_no_entries_is_unable_until_they_arrive() {
    Script::run(async |cluster| {
        let leader = cluster.leader().await;
        let follower = leader % 3 + 1;
        cluster.drop_large_segments(leader, follower, 1400);
        super::links::put_large(cluster, leader).await;
        sleep(SECOND * 3 / 2).await;
        assert_eq!(cluster.inability(follower), Some(MissingEntries));
        assert_is_sent_elsewhere(cluster, follower).await;
        cluster.heal();
        cluster.until(|| cluster.inability(follower).is_none()).await;
        assert_eq!(cluster.get(follower).await.as_deref(), Ok("moved"));
    });
}

#[test]
fn disks_that_are_slow_or_hang_on_all_members_make_none_unable() {
    for fsync in [SECOND, HUNG] {
        Script::run(async |cluster| {
            (1..=3).for_each(|member| cluster.slow_down(member, fsync));
            let (_, ()) = tokio::join!(biased; cluster.put_like_go(1, "value"), assert_all_stay_able(cluster, 15 * SECOND));
            cluster.get_like_go(2).await.unwrap();
        });
    }
}

#[test]
fn a_long_apply_makes_no_member_unable() {
    Script::run(async |cluster| {
        let leader = cluster.leader().await;
        cluster.slow_down_calls(leader % 3 + 1, 8 * SECOND);
        let deleting = async {
            for _ in 0..5 {
                cluster.delete_range(leader).await;
            }
        };
        tokio::join!(biased; deleting, assert_all_stay_able(cluster, 20 * SECOND));
    });
}

#[test]
fn a_freeze_of_all_members_makes_none_unable() {
    Script::run(async |cluster| {
        (1..=3).for_each(|member| cluster.freeze(member));
        sleep(10 * SECOND).await;
        (1..=3).for_each(|member| cluster.thaw(member));
        assert_all_stay_able(cluster, 3 * SECOND).await;
    });
}

/// The follower's write reaches the leader and commits, but the follower never learns that.
#[test]
fn a_write_that_was_forwarded_is_never_sent_elsewhere() {
    Script::run(async |cluster| {
        let leader = cluster.leader().await;
        let follower = leader % 3 + 1;
        cluster.put(leader, "before").await;
        let before = cluster.revision(leader);
        for other in (1..=3).filter(|other| *other != follower) {
            cluster.network().cut(other, follower);
        }
        let outcome = cluster.put_like_go(follower, "once").await;
        assert_eq!(cluster.revision(cluster.leader().await), before + 1);
        assert!(outcome.is_err_and(|text| text.contains("timed out")));
    });
}
