//! Elections in which several members campaign at the same moment, because their processes have stalled.

use std::time::Duration;

use kelson_jepsen::sim::plan::Plan;
use kelson_jepsen::sim::script::Script;
use kelson_raft::config::LeaderPriority;
use tokio::time::{Instant, sleep};

use super::regressions::delayed;

const MILLISECOND: Duration = Duration::from_millis(1);

/// Kills `leader`, and stalls the `survivors` until all their turns have passed. They continue in their
/// order, `apart` from each other. Returns the new leader, which must be that of the next term.
async fn elect_after_stall(cluster: &Script, leader: u64, survivors: &[u64], apart: Duration) -> u64 {
    let term = cluster.status(leader).term;
    cluster.kill(leader);
    sleep(150 * MILLISECOND).await;
    survivors.iter().for_each(|member| cluster.freeze(*member));
    sleep(400 * MILLISECOND).await;
    for member in survivors {
        cluster.thaw(*member);
        if !apart.is_zero() {
            sleep(apart).await;
        }
    }
    let successor = cluster.leader_other_than(leader).await;
    cluster.put(successor, "elected").await;
    assert_eq!(cluster.status(successor).term, term + 1, "{survivors:?}, {apart:?} apart");
    successor
}

fn others(members: u64, leader: u64) -> Vec<u64> {
    (1..=members).filter(|member| *member != leader).collect()
}

/// A message takes 5 ms, so the pre-votes cross in every possible way.
#[test]
fn stalled_survivors_elect_a_leader_in_one_term() {
    for (members, offsets) in [(3, &[0, 2, 5, 7, 11][..]), (5, &[0, 1])] {
        Script::run_with(
            |plan| Plan { members, ..plan },
            async |cluster| {
                for apart in offsets {
                    for is_reversed in [false, true] {
                        let leader = cluster.leader().await;
                        let mut survivors = others(members, leader);
                        if is_reversed {
                            survivors.reverse();
                        }
                        elect_after_stall(cluster, leader, &survivors, *apart * MILLISECOND).await;
                        cluster.start(leader).await;
                        sleep(2000 * MILLISECOND).await;
                    }
                }
            },
        );
    }
}

#[test]
fn the_higher_priority_wins_a_tie() {
    let adjust = |plan| Plan {
        priorities: [2, 0, 1].map(|priority| LeaderPriority::new(priority).unwrap()).into(),
        ..plan
    };
    Script::run_with(adjust, async |cluster| {
        cluster.until(|| cluster.status(1).is_leader()).await;
        assert_eq!(elect_after_stall(cluster, 1, &[2, 3], Duration::ZERO).await, 3);
    });
}

#[test]
fn the_longer_log_wins_although_its_turn_is_later() {
    Script::run(async |cluster| {
        let leader = cluster.leader().await;
        let survivors = others(3, leader);
        cluster.network().cut(leader, survivors[0]);
        cluster.put(leader, "longer").await;
        sleep(500 * MILLISECOND).await;
        let successor = elect_after_stall(cluster, leader, &survivors, Duration::ZERO).await;
        assert_eq!(successor, survivors[1]);
    });
}

/// Of four survivors, only the one with the last turn has links to the others. Their pre-votes reach it all
/// the time, because the links are so long that one of its own is always in flight.
#[test]
fn rivals_that_reach_no_quorum_do_not_prevent_an_election() {
    Script::run_with(
        |plan| Plan { members: 5, ..plan },
        async |cluster| {
            let leader = cluster.leader().await;
            let mut rivals = others(5, leader);
            let hub = rivals.pop().unwrap();
            for &rival in &rivals {
                for (from, to) in [(rival, hub), (hub, rival)] {
                    cluster.network().set_quality(from, to, Some(delayed(200, 0)));
                }
                for &other in rivals.iter().filter(|other| **other != rival) {
                    cluster.network().cut(rival, other);
                }
            }
            cluster.kill(leader);
            let killed = Instant::now();
            assert_eq!(cluster.leader_other_than(leader).await, hub);
            assert!(killed.elapsed() < 3000 * MILLISECOND, "{:?}", killed.elapsed());
        },
    );
}
