//! A preferred leader, a second member and a witness: who leads after each kind of fault, and what priority
//! must never cause.

use std::cell::Cell;
use std::time::Duration;

use kelson_jepsen::sim::network::LinkQuality;
use kelson_jepsen::sim::plan::Plan;
use kelson_jepsen::sim::script::Script;
use kelson_raft::config::LeaderPriority;
use tokio::time::{Instant, sleep, timeout};

use super::setting;

const SECOND: Duration = Duration::from_secs(1);

/// The ids of the three members.
#[derive(Clone, Copy)]
struct Sites {
    preferred: u64,
    second: u64,
    witness: u64,
}

/// Runs `steps` once the preferred member leads. The witness is 80 ms away, and has the id `witness`, which
/// is 1 or 3.
fn run(witness: u64, steps: impl AsyncFnOnce(&Script, Sites)) {
    let sites = Sites { preferred: 4 - witness, second: 2, witness };
    let priority = |member| match member {
        _ if member == witness => LeaderPriority::WITNESS,
        _ => LeaderPriority::new(u8::from(member == sites.preferred)).expect("in range"),
    };
    let plan = |plan| Plan { priorities: (1..=3).map(priority).collect(), ..plan };
    Script::run_with(plan, async |cluster| {
        let far = LinkQuality { delay: Duration::from_millis(40), jitter: Duration::ZERO, loss: 0 };
        for near in [sites.preferred, sites.second] {
            cluster.network().set_quality(near, witness, Some(far));
            cluster.network().set_quality(witness, near, Some(far));
        }
        leads_within(cluster, sites.preferred, 20 * SECOND).await;
        // Members must have been connected for a while before one can be removed.
        sleep(5 * SECOND).await;
        steps(cluster, sites).await;
    });
}

async fn leads_within(cluster: &Script, member: u64, limit: Duration) {
    let deadline = Instant::now() + limit;
    while !cluster.status(member).is_leader() {
        assert!(Instant::now() < deadline, "member {member} does not lead after {limit:?}");
        sleep(Duration::from_millis(10)).await;
    }
}

/// Runs `action` while a client writes through `member` without an error. Returns the duration of the slowest
/// put.
async fn while_writing(cluster: &Script, member: u64, action: impl Future<Output = ()>) -> Duration {
    let (is_done, slowest) = (Cell::new(false), Cell::new(Duration::ZERO));
    let writing = async {
        while !is_done.get() {
            let began = Instant::now();
            cluster.put(member, "value").await;
            slowest.set(slowest.get().max(began.elapsed()));
            sleep(Duration::from_millis(100)).await;
        }
    };
    let acting = async {
        action.await;
        is_done.set(true);
    };
    tokio::join!(biased; acting, writing);
    slowest.get()
}

#[test]
fn after_a_kill_a_shutdown_or_a_removal_the_second_member_leads_after_one_election() {
    for (witness, way) in
        [1, 3].into_iter().flat_map(|witness| ["kill", "shutdown", "removal"].map(|way| (witness, way)))
    {
        run(witness, async |cluster, Sites { preferred, second, .. }| {
            let term = cluster.status(second).term;
            match way {
                "kill" => cluster.kill(preferred),
                "shutdown" => cluster.begin_shutdown(preferred).await,
                _ => {
                    assert_eq!(cluster.remove(second, preferred).await, Ok(()));
                    cluster.kill(preferred);
                }
            }
            assert_eq!(cluster.leader_other_than(preferred).await, second, "{way}, witness {witness}");
            assert_eq!(cluster.status(second).term, term + 1, "{way}, witness {witness}");
        });
    }
}

#[test]
fn the_preferred_member_leads_again_after_a_restart_and_no_write_fails() {
    run(1, async |cluster, Sites { preferred, second, .. }| {
        let restart = async {
            cluster.begin_shutdown(preferred).await;
            cluster.kill(preferred);
            sleep(3 * SECOND).await;
            cluster.start(preferred).await;
            leads_within(cluster, preferred, 20 * SECOND).await;
        };
        let slowest = while_writing(cluster, second, restart).await;
        assert!(slowest < SECOND / 2, "{slowest:?}");
    });
}

#[test]
fn a_witness_with_the_only_copy_of_a_write_leads_and_then_hands_over() {
    for witness in [1, 3] {
        run(witness, async |cluster, Sites { preferred, second, .. }| {
            cluster.network().cut(preferred, second);
            cluster.put(preferred, "only the witness has it").await;
            cluster.kill(preferred);
            let read = timeout(3 * SECOND, cluster.get(second)).await;
            assert_eq!(read, Ok(Ok("only the witness has it".to_owned())));
            assert!(cluster.status(witness).is_leader());
            leads_within(cluster, second, 20 * SECOND).await;
        });
    }
}

#[test]
fn the_witness_serves_both_sites_for_as_long_as_their_link_is_cut() {
    run(3, async |cluster, Sites { preferred, second, witness }| {
        cluster.network().cut(preferred, second);
        cluster.network().cut(second, preferred);
        leads_within(cluster, witness, 10 * SECOND).await;
        let term = cluster.status(witness).term;
        for _ in 0..12 {
            cluster.put(preferred, "one site").await;
            cluster.put(second, "the other site").await;
            sleep(5 * SECOND).await;
        }
        assert_eq!(cluster.status(witness).term, term);
        cluster.heal();
        leads_within(cluster, preferred, 15 * SECOND).await;
    });
}

#[test]
fn a_preferred_member_with_a_slow_disk_does_not_return_in_idle_times() {
    run(3, async |cluster, Sites { preferred, second, .. }| {
        cluster.slow_down(preferred, Duration::from_millis(300));
        while_writing(cluster, second, leads_within(cluster, second, 20 * SECOND)).await;
        let term = cluster.status(second).term;
        for _ in 0..2 {
            sleep(60 * SECOND).await;
            while_writing(cluster, second, sleep(5 * SECOND)).await;
        }
        assert_eq!(cluster.status(second).term, term);
    });
}

#[test]
fn a_preferred_member_that_crashes_whenever_it_leads_waits_longer_each_time() {
    run(3, async |cluster, Sites { preferred, .. }| {
        let (mut crashes, end) = (0, Instant::now() + 150 * SECOND);
        while Instant::now() < end {
            if cluster.status(preferred).is_leader() {
                sleep(SECOND).await;
                cluster.kill(preferred);
                sleep(SECOND).await;
                cluster.start(preferred).await;
                crashes += 1;
            }
            sleep(SECOND).await;
        }
        assert_eq!(crashes, 3, "at the start, and after waits of 12 s and 36 s");
    });
}

#[test]
fn a_preferred_member_that_is_stopping_is_not_chosen() {
    run(3, async |cluster, Sites { preferred, second, .. }| {
        cluster.begin_shutdown(preferred).await;
        let term = cluster.status(preferred).term;
        while_writing(cluster, second, sleep(25 * SECOND)).await;
        assert_eq!((cluster.status(second).leader, cluster.status(second).term), (second, term));
    });
}

#[test]
fn a_preferred_member_with_a_backlog_to_apply_is_not_chosen() {
    run(3, async |cluster, Sites { preferred, second, .. }| {
        cluster.begin_shutdown(preferred).await;
        cluster.kill(preferred);
        cluster.start(preferred).await;
        sleep(2 * SECOND).await;
        cluster.slow_down_calls(preferred, 30 * SECOND);
        let term = cluster.status(second).term;
        for _ in 0..25 {
            cluster.delete_range(second).await;
            sleep(SECOND).await;
        }
        assert_eq!(cluster.status(second).term, term);
        cluster.slow_down_calls(preferred, Duration::ZERO);
        leads_within(cluster, preferred, 60 * SECOND).await;
    });
}

/// The simulation is deterministic, so a first run tells when the transfer comes. The others strike just
/// before and at that moment.
#[test]
fn writes_resume_within_5_s_if_a_disk_hangs_or_the_leader_stops_during_the_transfer() {
    let until_campaign = Cell::new(Duration::ZERO);
    for fault in [None, Some(("hang", 10)), Some(("hang", 0)), Some(("shutdown", 3))] {
        run(3, async |cluster, Sites { preferred, second, witness }| {
            cluster.begin_shutdown(preferred).await;
            cluster.kill(preferred);
            cluster.start(preferred).await;
            let (term, start) = (cluster.status(second).term, Instant::now());
            let strike = async {
                let Some((kind, earlier_ms)) = fault else {
                    cluster.until(|| cluster.status(preferred).term > term).await;
                    return until_campaign.set(start.elapsed());
                };
                sleep(until_campaign.get() - Duration::from_millis(earlier_ms)).await;
                if kind == "hang" {
                    cluster.slow_down(preferred, 600 * SECOND);
                } else {
                    cluster.begin_shutdown(second).await;
                    cluster.kill(second);
                }
                sleep(10 * SECOND).await;
            };
            let slowest = while_writing(cluster, witness, strike).await;
            assert!(slowest < 5 * SECOND, "{slowest:?} with {fault:?}");
        });
    }
}

#[test]
fn the_choice_of_an_operator_holds_for_ten_minutes() {
    run(3, async |cluster, Sites { preferred, second, .. }| {
        cluster.move_leader(preferred, second).await.unwrap();
        let is_thorough = setting("KELSON_THOROUGH", 0) != 0;
        sleep(if is_thorough { 595 } else { 30 } * SECOND).await;
        assert!(cluster.status(second).is_leader());
        if is_thorough {
            leads_within(cluster, preferred, 10 * SECOND).await;
        }
    });
}

#[test]
fn choosing_the_current_leader_holds_it_too() {
    run(3, async |cluster, Sites { preferred, second, .. }| {
        cluster.begin_shutdown(preferred).await;
        cluster.kill(preferred);
        cluster.start(preferred).await;
        cluster.move_leader(second, second).await.unwrap();
        sleep(25 * SECOND).await;
        assert!(cluster.status(second).is_leader());
    });
}

/// The second member ends while the request to take over is on its way, as when both members of a site are
/// stopped together.
#[test]
fn a_leader_that_shuts_down_chooses_again_if_its_successor_ends() {
    let priority = |number| LeaderPriority::new(number).expect("in range");
    let plan = |plan| Plan { members: 5, priorities: [3, 2, 1, 1, 0].map(priority).into(), ..plan };
    Script::run_with(plan, async |cluster| {
        leads_within(cluster, 1, 20 * SECOND).await;
        sleep(3 * SECOND).await;
        let start = Instant::now();
        let end_successor = async {
            sleep(Duration::from_millis(2)).await;
            cluster.kill(2);
        };
        tokio::join!(biased; cluster.begin_shutdown(1), end_successor);
        cluster.kill(1);
        cluster.put(3, "value").await;
        assert!(start.elapsed() < SECOND / 2, "{:?}", start.elapsed());
    });
}

/// Cuts the link between two members for 8 s in every 26 s, five times. Returns by how much the term rises.
async fn flap(cluster: &Script, one: u64, other: u64) -> u64 {
    let term = cluster.status(one).term;
    for _ in 0..5 {
        cluster.network().cut(one, other);
        cluster.network().cut(other, one);
        sleep(8 * SECOND).await;
        cluster.heal();
        sleep(18 * SECOND).await;
    }
    cluster.status(one).term - term
}

#[test]
fn a_flapping_link_to_the_witness_moves_nothing() {
    run(3, async |cluster, sites| {
        assert_eq!(flap(cluster, sites.preferred, sites.witness).await, 0);
    });
}

#[test]
fn a_leader_chosen_during_a_cut_to_the_witness_stays_and_survives_the_preferred_site() {
    run(3, async |cluster, sites| {
        cluster.network().cut(sites.preferred, sites.witness);
        cluster.network().cut(sites.witness, sites.preferred);
        while_writing(cluster, sites.second, sleep(10 * SECOND)).await;
        cluster.move_leader(sites.preferred, sites.second).await.unwrap();
        let term = cluster.status(sites.second).term;
        // Longer than the ten minutes for which `move-leader` overrides the priorities.
        sleep(660 * SECOND).await;
        cluster.kill(sites.preferred);
        assert!(while_writing(cluster, sites.second, sleep(5 * SECOND)).await < SECOND);
        assert_eq!(cluster.status(sites.second).term, term);
    });
}

#[test]
fn a_flapping_link_between_the_sites_leaves_the_witness_leading_until_it_is_repaired() {
    run(3, async |cluster, sites| {
        // Only the witness reaches both sites. Priority takes the leadership back once, and then waits
        // longer.
        assert_eq!(flap(cluster, sites.preferred, sites.second).await, 3);
        leads_within(cluster, sites.witness, SECOND).await;
        leads_within(cluster, sites.preferred, 300 * SECOND).await;
        // Recent elections do not delay the move that a cut-off site needs.
        cluster.network().cut(sites.preferred, sites.second);
        leads_within(cluster, sites.witness, 10 * SECOND).await;
    });
}
