//! Links on which heartbeats pass and entries do not, or only slowly.

use std::time::Duration;

use kelson_jepsen::sim::plan::Plan;
use kelson_jepsen::sim::script::Script;
use kelson_storage::testing::Random;
use tokio::time::{Instant, sleep, timeout};

const KIB: u64 = 1024;

/// Returns a value that compresses by a quarter at most.
pub(super) fn value(bytes: u64, seed: u64) -> String {
    let mut random = Random::new(seed);
    (0..bytes).map(|_| char::from(b'0' + random.below(64) as u8)).collect()
}

#[test]
fn a_leader_whose_large_segments_vanish_gives_way_and_says_so() {
    Script::run(async |cluster| {
        let old = cluster.leader().await;
        let follower = old % 3 + 1;
        cluster.drop_large_segments_of(old, 1400);
        let began = Instant::now();
        while cluster.try_put(follower, &value(4 * KIB, 1)).await.is_err() {
            assert!(began.elapsed() < Duration::from_secs(12));
        }
        let new = cluster.leader().await;
        assert_ne!(new, old);
        assert!(cluster.health(old).cannot_send_entries);
        assert!(!cluster.health(new).cannot_send_entries);
        sleep(Duration::from_secs(60)).await;
        assert_eq!(cluster.leader().await, new);
        assert!(!cluster.health(old).cannot_send_entries);
    });
}

/// Retries a large put through `member` until it succeeds.
pub(super) async fn put_large(cluster: &Script, member: u64) {
    while cluster.try_put(member, &value(4 * KIB, member)).await.is_err() {}
}

#[test]
fn a_leader_that_large_segments_do_not_reach_gives_way() {
    Script::run(async |cluster| {
        let old = cluster.leader().await;
        let (first, second) = (old % 3 + 1, (old + 1) % 3 + 1);
        cluster.drop_large_segments(first, old, 1400);
        cluster.drop_large_segments(second, old, 1400);
        let puts = futures::future::join(put_large(cluster, first), put_large(cluster, second));
        timeout(Duration::from_secs(12), puts).await.unwrap();
        let new = cluster.leader().await;
        assert_ne!(new, old);
        assert!(cluster.health(old).cannot_send_entries);
        sleep(Duration::from_secs(90)).await;
        assert_eq!(cluster.leader().await, new);
    });
}

#[test]
fn a_leader_stays_if_one_follower_cannot_forward_and_that_follower_says_so() {
    Script::run(async |cluster| {
        let leader = cluster.leader().await;
        let (term, follower) = (cluster.status(leader).term, leader % 3 + 1);
        cluster.drop_large_segments_of(follower, 1400);
        timeout(Duration::from_secs(40), put_large(cluster, follower)).await.unwrap_err();
        assert_eq!(cluster.health(follower).cannot_forward_to, [leader]);
        assert_eq!(cluster.status(leader).term, term);
    });
}

/// A firewall that restarts forgets all connections at once.
#[test]
fn connections_that_fall_silent_once_are_no_fault_of_forwarding() {
    Script::run(async |cluster| {
        let leader = cluster.leader().await;
        let follower = leader % 3 + 1;
        cluster.network().silence(follower, leader);
        put_large(cluster, follower).await;
        sleep(Duration::from_secs(10)).await;
        assert!(cluster.health(follower).cannot_forward_to.is_empty());
    });
}

/// Runs `work` while `leader` serves linearizable reads, each of which makes it send vote checks.
async fn beside_reads<T>(cluster: &Script, leader: u64, work: impl Future<Output = T>) -> T {
    let reads = async {
        loop {
            cluster.get(leader).await.expect("the leader has a quorum");
            sleep(Duration::from_millis(100)).await;
        }
    };
    tokio::select! {
        biased;
        done = work => done,
        never = reads => never,
    }
}

#[test]
fn vote_checks_do_not_hide_a_connection_that_is_stalled_towards_the_leader() {
    Script::run(async |cluster| {
        let leader = cluster.leader().await;
        let follower = leader % 3 + 1;
        cluster.put(follower, "small").await;
        cluster.drop_large_segments(follower, leader, 1400);
        let large = value(4 * KIB, 1);
        // The held segment keeps blocking its connection, whereas a new connection works.
        let raise_limit = async {
            sleep(Duration::from_millis(500)).await;
            cluster.drop_large_segments(follower, leader, usize::MAX);
        };
        let began = Instant::now();
        let work = futures::future::join(cluster.try_put(follower, &large), raise_limit);
        assert_eq!(beside_reads(cluster, leader, work).await.0, Ok(()));
        assert!((3..5).contains(&began.elapsed().as_secs()), "{:?}", began.elapsed());
    });
}

/// The follower resumes at several moments between two heartbeats, because the read must not wait for the
/// next one.
#[test]
fn a_follower_gets_vote_checks_again_as_soon_as_it_responds() {
    for pause in [10, 35, 60, 85].map(Duration::from_millis) {
        Script::run(async |cluster| {
            let leader = cluster.leader().await;
            let (follower, other) = (leader % 3 + 1, (leader + 1) % 3 + 1);
            cluster.put(follower, "value").await;
            cluster.freeze(follower);
            beside_reads(cluster, leader, sleep(Duration::from_secs(2))).await;
            cluster.kill(other);
            let thaw = async {
                sleep(pause).await;
                cluster.thaw(follower);
            };
            let read = timeout(pause + Duration::from_millis(25), cluster.get(leader));
            let (read, ()) = futures::future::join(read, thaw).await;
            assert_eq!(read, Ok(Ok("value".to_owned())), "{pause:?}");
        });
    }
}

#[test]
fn a_leader_stays_if_the_others_could_not_replace_it() {
    Script::run(async |cluster| {
        let leader = cluster.leader().await;
        let term = cluster.status(leader).term;
        cluster.put(leader, "small").await;
        cluster.kill(leader % 3 + 1);
        cluster.drop_large_segments_of(leader, 1400);
        cluster.try_put(leader, &value(4 * KIB, 1)).await.unwrap_err();
        sleep(Duration::from_secs(10)).await;
        assert!(!cluster.health(leader).cannot_send_entries);
        assert_eq!(cluster.status(leader).term, term);
    });
}

/// One entry takes several times as long as a leader waits for progress.
#[test]
fn a_leader_stays_while_its_entries_pass_slowly_and_names_the_links() {
    Script::run(async |cluster| {
        let leader = cluster.leader().await;
        let term = cluster.status(leader).term;
        let followers: Vec<u64> = (1..=3).filter(|member| *member != leader).collect();
        followers.iter().for_each(|member| cluster.narrow_links_to(*member, 16 * KIB));
        let value = value(512 * KIB, 1);
        cluster.try_put(leader, &value).await.unwrap_err();
        assert_eq!(cluster.health(leader).narrow_links, followers);
        sleep(Duration::from_secs(40)).await;
        assert_eq!(cluster.get(leader).await, Ok(value));
        assert_eq!(cluster.status(leader).term, term);
    });
}

/// A put needs 2 s on each narrow link.
#[test]
fn a_follower_sends_no_copy_of_a_put_that_is_still_on_its_way() {
    const PUT_BYTES: u64 = 64 * KIB;
    for is_downlink_narrow in [false, true] {
        Script::run(async |cluster| {
            let leader = cluster.leader().await;
            let follower = leader % 3 + 1;
            let before = cluster.sent_bytes(follower, leader);
            cluster.put(follower, &value(PUT_BYTES, 0)).await;
            let one_copy = cluster.sent_bytes(follower, leader) - before;
            cluster.narrow_links_to(leader, one_copy / 2);
            if is_downlink_narrow {
                cluster.narrow_links_to(follower, one_copy / 2);
            }
            for number in 1..=4 {
                cluster.put(follower, &value(PUT_BYTES, number)).await;
            }
            let sent = cluster.sent_bytes(follower, leader) - before;
            assert!(sent < 6 * one_copy, "{sent} bytes for 5 puts of {one_copy}");
        });
    }
}

#[test]
fn a_leader_stays_while_the_disks_of_all_followers_hang_and_blames_no_link() {
    Script::run(async |cluster| {
        let leader = cluster.leader().await;
        let term = cluster.status(leader).term;
        for follower in (1..=3).filter(|member| *member != leader) {
            cluster.slow_down(follower, Duration::from_secs(30));
        }
        cluster.try_put(leader, "value").await.unwrap_err();
        sleep(Duration::from_secs(20)).await;
        assert_eq!(cluster.status(leader).term, term);
        assert!(cluster.health(leader).narrow_links.is_empty());
    });
}

#[test]
fn a_follower_behind_a_narrow_link_leaves_the_log_bounded_and_catches_up() {
    const SEGMENT_BYTES: u64 = 256 * KIB;
    let adjust = |plan| Plan { wal_segment_bytes: SEGMENT_BYTES, max_wals: 1, ..plan };
    Script::run_with(adjust, async |cluster| {
        let leader = cluster.leader().await;
        let slow = leader % 3 + 1;
        cluster.narrow_links_to(slow, 32 * KIB);
        // 10 MiB at 160 KiB/s, while the database stays small.
        let mut largest = 0;
        for number in 0..640 {
            cluster.put_in_vain(leader, &value(16 * KIB, number)).await;
            largest = largest.max(cluster.log_bytes(leader));
            sleep(Duration::from_millis(90)).await;
        }
        // The limit for a follower, 10 s of writes after its snapshot, a few until the next checkpoint, and
        // spare segments.
        assert!(largest < 20 * SEGMENT_BYTES, "{largest}");
        let committed = cluster.status(leader).committed;
        sleep(Duration::from_secs(120)).await;
        assert!(cluster.status(slow).applied >= committed);
    });
}

/// Of five members, the leader's entries reach one follower. The quorum also needs a follower that is being
/// sent a snapshot.
#[test]
fn a_leader_gives_way_if_the_quorum_needs_a_stuck_snapshot_and_stays_for_a_slow_one() {
    for is_stuck in [true, false] {
        let adjust = |plan| Plan { members: 5, snapshot_count: 10, catchup_entries: 1, ..plan };
        Script::run_with(adjust, async |cluster| {
            let leader = cluster.leader().await;
            let followers: Vec<u64> = (1..=5).filter(|member| *member != leader).collect();
            let (term, behind) = (cluster.status(leader).term, followers[0]);
            cluster.kill(behind);
            for number in 0..30 {
                cluster.put(leader, &value(16 * KIB, number)).await;
            }
            // The leader purges its log.
            sleep(Duration::from_secs(15)).await;
            cluster.drop_large_segments(leader, followers[1], 1400);
            cluster.drop_large_segments(leader, followers[2], 1400);
            if is_stuck {
                cluster.drop_large_segments(leader, behind, 1400);
            } else {
                cluster.narrow_links_to(behind, 16 * KIB);
            }
            cluster.start(behind).await;
            let began = Instant::now();
            timeout(Duration::from_secs(50), put_large(cluster, followers[3])).await.unwrap();
            assert_eq!(cluster.status(leader).term > term, is_stuck);
            assert_eq!(began.elapsed() < Duration::from_secs(15), is_stuck, "{:?}", began.elapsed());
        });
    }
}

#[test]
fn a_member_whose_mtu_is_still_wrong_does_not_succeed_its_successor() {
    Script::run_with(
        |plan| Plan { members: 5, ..plan },
        async |cluster| {
            // The first leader has the lowest id, so its turn to campaign comes first.
            let old = cluster.leader().await;
            cluster.drop_large_segments_of(old, 1400);
            put_large(cluster, 5).await;
            sleep(Duration::from_secs(4)).await;
            cluster.kill(cluster.leader().await);
            assert_ne!(cluster.leader().await, old);
        },
    );
}

/// The only quorum includes the one follower that hears the leader, and that follower grants no vote while
/// heartbeats arrive. Its responses are lost, so the leader cannot choose it as a successor either.
#[test]
fn a_leader_that_hears_no_quorum_steps_down_and_frees_its_follower() {
    Script::run(async |cluster| {
        let old = cluster.leader().await;
        let (held, apart) = (old % 3 + 1, (old + 1) % 3 + 1);
        for (from, to) in [(held, old), (apart, old), (old, apart)] {
            cluster.network().cut(from, to);
        }
        sleep(Duration::from_secs(8)).await;
        assert!(!cluster.status(old).is_leader());
        cluster.put(held, "value").await;
    });
}
