//! Leader changes on slow disks: a failover and transfers. And a removal that must wait for such a disk.

use std::cell::Cell;
use std::time::Duration;

use kelson_jepsen::sim::script::Script;
use kelson_raft::error::{ChangeError, TransferError};
use tokio::time::{Instant, sleep, timeout};

/// Runs `action` while a client writes through `member`. Returns its result and the duration of the slowest
/// put.
async fn while_writing<T>(cluster: &Script, member: u64, action: impl Future<Output = T>) -> (T, Duration) {
    let (is_done, slowest) = (Cell::new(false), Cell::new(Duration::ZERO));
    let writing = async {
        while !is_done.get() {
            let began = Instant::now();
            cluster.put(member, "value").await;
            slowest.set(slowest.get().max(began.elapsed()));
        }
    };
    let acting = async {
        // Long enough for the members to measure their disks.
        sleep(Duration::from_secs(15)).await;
        let result = action.await;
        is_done.set(true);
        result
    };
    let (result, ()) = tokio::join!(biased; acting, writing);
    (result, slowest.get())
}

/// The candidate's vote, the voter's, the leader's first entry and the write.
#[test]
fn the_first_write_after_a_kill_waits_for_four_fsyncs() {
    Script::run(async |cluster| {
        let (leader, fsync) = (cluster.leader().await, Duration::from_secs(1));
        (1..=3).for_each(|member| cluster.slow_down(member, fsync));
        cluster.kill(leader);
        let killed = Instant::now();
        cluster.put(leader % 3 + 1, "value").await;
        assert!(killed.elapsed() < 4 * fsync + Duration::from_millis(500), "{:?}", killed.elapsed());
    });
}

/// The successor has stepped down by a vote for the frozen leader, which learns of that vote from the
/// response to an append.
#[test]
fn two_of_three_elect_a_leader_after_a_frozen_one_returns() {
    Script::run(async |cluster| {
        // Members campaign in the order of their ids, and a leader that nobody has answered steps down for
        // the highest id.
        let (winner, voter, frozen) = (1, 2, 3);
        cluster.move_leader(cluster.leader().await, frozen).await.unwrap();
        cluster.put(frozen, "before").await;
        sleep(Duration::from_millis(20)).await;
        cluster.isolate(frozen);
        drop(timeout(Duration::from_millis(10), cluster.try_put(frozen, "in flight")).await);
        cluster.freeze(frozen);
        assert_eq!(cluster.leader_other_than(frozen).await, winner);
        cluster.kill(voter);
        sleep(Duration::from_millis(3500)).await;
        cluster.network().mend(frozen, winner);
        sleep(Duration::from_secs(1)).await;
        cluster.network().release_responses(winner, frozen);
        cluster.thaw(frozen);
        sleep(Duration::from_millis(300)).await;
        cluster.heal();
        cluster.put(winner, "after").await;
    });
}

/// The disks have only just become slow, so their median says nothing yet.
#[test]
fn the_leader_is_removed_although_all_disks_are_slow() {
    Script::run(async |cluster| {
        let leader = cluster.leader().await;
        // Members must have been connected for a while.
        sleep(Duration::from_secs(5)).await;
        (1..=3).for_each(|member| cluster.slow_down(member, Duration::from_secs(2)));
        assert_eq!(cluster.remove(leader % 3 + 1, leader).await, Ok(()));
    });
}

#[test]
fn a_transfer_to_a_dead_member_stops_no_write() {
    Script::run(async |cluster| {
        let leader = cluster.leader().await;
        let (target, term) = (leader % 3 + 1, cluster.status(leader).term);
        cluster.kill(target);
        let (moved, slowest) = while_writing(cluster, leader, cluster.move_leader(leader, target)).await;
        assert_eq!(moved, Err(TransferError::Timeout));
        assert!(slowest < Duration::from_millis(100), "{slowest:?}");
        assert_eq!(cluster.status(leader).term, term);
    });
}

#[test]
fn a_transfer_to_a_far_slower_member_pauses_writes_briefly() {
    Script::run(async |cluster| {
        let leader = cluster.leader().await;
        let (target, term) = (leader % 3 + 1, cluster.status(leader).term);
        cluster.slow_down(target, Duration::from_millis(1800));
        let (moved, slowest) = while_writing(cluster, leader, cluster.move_leader(leader, target)).await;
        assert_eq!(moved, Err(TransferError::Timeout));
        assert!(slowest < Duration::from_millis(1200), "{slowest:?}");
        assert_eq!(cluster.status(leader).term, term);
    });
}

/// The hung member has every committed entry and accepts heartbeats. Only the write in flight gives it away.
#[test]
fn a_removal_is_refused_if_the_remaining_quorum_needs_a_disk_that_has_just_hung() {
    Script::run(async |cluster| {
        let leader = cluster.leader().await;
        let (hung, slow) = (leader % 3 + 1, (leader + 1) % 3 + 1);
        // Members must have been connected for a while.
        sleep(Duration::from_secs(5)).await;
        cluster.slow_down(hung, Duration::from_secs(600));
        cluster.slow_down(slow, Duration::from_millis(1200));
        let removing = async {
            sleep(Duration::from_millis(300)).await;
            cluster.remove(leader, slow).await
        };
        let ((), removed) = tokio::join!(biased; cluster.put(leader, "in flight"), removing);
        assert!(matches!(removed, Err(ChangeError::Unhealthy)), "{removed:?}");
        cluster.put(leader, "later").await;
    });
}

/// The other members end before the last one begins to stop, or while its request to take over is in flight.
#[test]
fn the_last_member_to_stop_waits_for_no_successor() {
    for (followers_end_ms, leader_stops_ms) in [(0, 50), (0, 0), (2, 0), (8, 0)] {
        Script::run(async |cluster| {
            let (leader, began) = (cluster.leader().await, Instant::now());
            let followers_end = async {
                sleep(Duration::from_millis(followers_end_ms)).await;
                (1..=3).filter(|member| *member != leader).for_each(|member| cluster.kill(member));
            };
            let leader_stops = async {
                sleep(Duration::from_millis(leader_stops_ms)).await;
                cluster.begin_shutdown(leader).await;
            };
            tokio::join!(biased; followers_end, leader_stops);
            assert!(began.elapsed() < Duration::from_millis(200), "{:?}", began.elapsed());
        });
    }
}

#[test]
fn a_learner_is_promoted_only_once_it_has_applied_its_backlog() {
    Script::run(async |cluster| {
        let leader = cluster.leader().await;
        // Members must have been connected for a while.
        sleep(Duration::from_secs(5)).await;
        cluster.add_learner(leader, 4).await.unwrap();
        cluster.start_joiner(4).await;
        cluster.slow_down_calls(4, Duration::from_secs(30));
        for _ in 0..10 {
            cluster.delete_range(leader).await;
            sleep(Duration::from_secs(1)).await;
        }
        assert_eq!(cluster.promote(leader, 4).await, Err(ChangeError::LearnerNotReady));
        assert!(cluster.health(leader).narrow_links.is_empty());
        cluster.slow_down_calls(4, Duration::ZERO);
        cluster.until(|| cluster.status(4).applied == cluster.status(leader).applied).await;
        assert_eq!(cluster.promote(leader, 4).await, Ok(()));
    });
}

#[test]
fn earlier_elections_do_not_delay_the_move_for_a_follower_that_is_cut_off_from_the_leader() {
    Script::run(async |cluster| {
        for _ in 0..4 {
            let leader = cluster.leader().await;
            cluster.kill(leader);
            cluster.leader().await;
            cluster.start(leader).await;
            sleep(Duration::from_secs(3)).await;
        }
        let leader = cluster.leader().await;
        let follower = leader % 3 + 1;
        cluster.network().cut(leader, follower);
        cluster.network().cut(follower, leader);
        // A put waits for at most 7 s.
        cluster.put(follower, "value").await;
    });
}
