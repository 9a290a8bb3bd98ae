//! The responses to keepalive and time-to-live requests, case by case.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::cluster::{Cluster, ELECTION_TIMEOUT, REQUEST_TIMEOUT};
use crate::lease::{KeepAliveAnswer, LeaseError, TimeToLiveAnswer};

const SECOND: Duration = Duration::from_secs(1);

async fn keep_alive(cluster: &Cluster, member: usize, id: i64) -> Result<i64, LeaseError> {
    let answer = cluster.keepers[member - 1].keep_alive(id).await;
    answer.map(|KeepAliveAnswer { ttl }| ttl)
}

async fn left(cluster: &Cluster, member: usize, id: i64) -> (i64, i64) {
    let answer = cluster.keepers[member - 1].time_to_live(id, false).await;
    let TimeToLiveAnswer { ttl_left, granted_ttl, .. } = answer.expect("a leader answers");
    (ttl_left, granted_ttl)
}

#[tokio::test(start_paused = true)]
async fn lease_without_keepalive_ends_soon_after_its_ttl() {
    let cluster = Cluster::start(3);
    sleep(SECOND).await;
    cluster.grant(1, 5);
    sleep(10 * SECOND).await;
    let life = cluster.lives()[0];
    let lasted = life.ended.expect("it ended") - life.granted;
    assert!((5 * SECOND..6 * SECOND).contains(&lasted), "{lasted:?}");
}

#[tokio::test(start_paused = true)]
async fn keepalive_through_any_member_renews() {
    let cluster = Cluster::start(3);
    sleep(SECOND).await;
    cluster.grant(-7, 5);
    for round in 0..9 {
        sleep(4 * SECOND).await;
        assert_eq!(keep_alive(&cluster, round % 3 + 1, -7).await, Ok(5));
    }
    assert_eq!(cluster.alive(), 1);
}

#[tokio::test(start_paused = true)]
async fn unknown_lease_has_ttl_zero_and_time_to_live_minus_one() {
    let cluster = Cluster::start(3);
    for member in 1..=3 {
        assert_eq!(keep_alive(&cluster, member, 5).await, Ok(0));
        assert_eq!(left(&cluster, member, 5).await, (-1, 0));
    }
}

#[tokio::test(start_paused = true)]
async fn time_to_live_counts_down_in_whole_seconds_and_gives_keys_when_asked() {
    let cluster = Cluster::start(3);
    sleep(SECOND).await;
    cluster.grant(1, 10);
    sleep(SECOND / 10).await;
    assert_eq!(left(&cluster, 2, 1).await, (9, 10));
    sleep(4 * SECOND).await;
    assert_eq!(left(&cluster, 1, 1).await, (5, 10));
    let answer = cluster.keepers[2].time_to_live(1, true).await;
    assert_eq!(answer.map(|answer| answer.keys.len()), Ok(1));
}

#[tokio::test(start_paused = true)]
async fn keepalive_right_after_a_grant_or_a_revoke_sees_it() {
    let cluster = Cluster::start(3);
    sleep(SECOND).await;
    for member in [1, 2] {
        cluster.grant(1, 5);
        assert_eq!(keep_alive(&cluster, member, 1).await, Ok(5));
        cluster.revoke(1);
        assert_eq!(keep_alive(&cluster, member, 1).await, Ok(0));
    }
}

#[tokio::test(start_paused = true)]
async fn keepalive_that_meets_a_proposed_expiry_waits_for_its_outcome() {
    let cluster = Cluster::start(3);
    sleep(SECOND).await;
    cluster.lose_expiry(false);
    cluster.grant(1, 2);
    sleep(3 * SECOND).await;
    assert_eq!(cluster.alive(), 1, "its expiry got lost");
    let asked = Instant::now();
    // The fate of the lost one is unknown for the whole request timeout; then it is proposed again.
    let (here, there) = tokio::join!(keep_alive(&cluster, 1, 1), keep_alive(&cluster, 2, 1));
    assert_eq!((here, there), (Ok(0), Ok(0)));
    assert!(asked.elapsed() > 5 * SECOND);
    assert_eq!(cluster.alive(), 0);
}

#[tokio::test(start_paused = true)]
async fn expiry_whose_outcome_got_lost_is_not_mistaken_for_a_living_lease() {
    let cluster = Cluster::start(3);
    sleep(SECOND).await;
    cluster.lose_expiry(true);
    cluster.grant(1, 2);
    sleep(3 * SECOND).await;
    assert_eq!(keep_alive(&cluster, 2, 1).await, Ok(0));
    // The id may be used again, and the new lease is not hurt by what is left of the old one.
    cluster.grant(1, 60);
    sleep(30 * SECOND).await;
    assert_eq!(left(&cluster, 2, 1).await.1, 60);
}

#[tokio::test(start_paused = true)]
async fn new_leader_gives_full_ttl_and_an_election_timeout() {
    let cluster = Cluster::start(3);
    sleep(SECOND).await;
    cluster.grant(1, 5);
    sleep(4 * SECOND).await;
    cluster.elect(2);
    let elected = Instant::now();
    sleep(20 * SECOND).await;
    let lasted = cluster.lives()[0].ended.expect("it ended") - elected;
    let least = 5 * SECOND + ELECTION_TIMEOUT;
    assert!((least..least + SECOND).contains(&lasted), "{lasted:?}");
}

#[tokio::test(start_paused = true)]
async fn former_leader_neither_renews_nor_expires() {
    let cluster = Cluster::start(3);
    sleep(SECOND).await;
    cluster.grant(1, 3);
    sleep(SECOND).await;
    cluster.elect_secretly(2, 1);
    let elected = Instant::now();
    // Asked at the one who does not know, answered by the one who leads.
    let asking = keep_alive(&cluster, 1, 1);
    let learning = async {
        sleep(5 * SECOND).await;
        assert_eq!(cluster.stale_expiries(), 0, "no quorum has confirmed it");
        cluster.enlighten();
    };
    let (answer, ()) = tokio::join!(asking, learning);
    assert_eq!(answer, Ok(0));
    let ended = cluster.lives()[0].ended.expect("it ended");
    assert!(ended - elected >= 3 * SECOND + ELECTION_TIMEOUT);
}

#[tokio::test(start_paused = true)]
async fn leader_renews_immediately_and_counts_only_after_an_entry_of_its_own_term() {
    let cluster = Cluster::start(3);
    sleep(SECOND).await;
    cluster.grant(1, 2);
    cluster.elect_without_applying(2);
    sleep(5 * SECOND).await;
    assert_eq!(cluster.alive(), 1);
    assert_eq!(keep_alive(&cluster, 2, 1).await, Ok(2));
    sleep(5 * SECOND).await;
    cluster.advance();
    sleep(2 * SECOND).await;
    assert_eq!(cluster.alive(), 1);
    sleep(5 * SECOND).await;
    assert_eq!(cluster.alive(), 0);
}

#[tokio::test(start_paused = true)]
async fn without_a_leader_there_is_an_answer_at_the_deadline() {
    let cluster = Cluster::start(3);
    sleep(SECOND).await;
    cluster.grant(1, 60);
    cluster.elect(0);
    for member in [1, 2] {
        let asked = Instant::now();
        assert_eq!(keep_alive(&cluster, member, 1).await, Err(LeaseError::NoLeader));
        assert!(asked.elapsed() >= REQUEST_TIMEOUT && asked.elapsed() < REQUEST_TIMEOUT + SECOND);
    }
}

#[tokio::test(start_paused = true)]
async fn leader_without_quorum_is_not_primary() {
    let cluster = Cluster::start(3);
    sleep(SECOND).await;
    cluster.grant(1, 60);
    cluster.elect_secretly(0, 1);
    let answer = keep_alive(&cluster, 1, 1).await;
    assert!(matches!(answer, Err(LeaseError::NotPrimary | LeaseError::Timeout)), "{answer:?}");
}

#[tokio::test(start_paused = true)]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow: run cargo test-all")]
async fn many_leases_that_end_together_are_gone_within_a_second() {
    let cluster = Cluster::start(3);
    sleep(SECOND).await;
    for id in 0..20_000 {
        cluster.grant(id, 5);
    }
    sleep(5 * SECOND).await;
    assert_eq!(cluster.alive(), 20_000);
    sleep(SECOND).await;
    assert_eq!(cluster.alive(), 0);
}

#[tokio::test(start_paused = true)]
async fn leader_lists_leases_by_remaining_time() {
    let cluster = Cluster::start(3);
    sleep(SECOND).await;
    for (id, ttl) in [(1, 30), (2, 10), (3, 20)] {
        cluster.grant(id, ttl);
    }
    sleep(SECOND).await;
    assert_eq!(cluster.keepers[0].leases_ordered(), [2, 3, 1]);
    assert_eq!(cluster.keepers[1].leases_ordered().len(), 3);
}

#[tokio::test(start_paused = true)]
async fn keepalive_waits_for_an_open_revocation_and_keeps_the_lease_meanwhile() {
    for (is_accepted, ttl) in [(true, 0), (false, 2)] {
        let cluster = Cluster::start(3);
        sleep(SECOND).await;
        cluster.grant(1, 2);
        cluster.contest(Some(1));
        let applying = async {
            sleep(5 * SECOND).await;
            cluster.contest(None);
            if is_accepted {
                cluster.revoke(1);
            }
        };
        let (answer, ()) = tokio::join!(keep_alive(&cluster, 2, 1), applying);
        assert_eq!(answer, Ok(ttl));
    }
}

#[tokio::test(start_paused = true)]
async fn deadline_of_a_revoked_lease_does_not_end_its_successor() {
    let cluster = Cluster::start(3);
    sleep(SECOND).await;
    cluster.grant(1, 2);
    cluster.contest(Some(1));
    sleep(5 * SECOND).await;
    assert_eq!(cluster.alive(), 1, "no expiry follows the revocation");
    cluster.revoke(1);
    cluster.grant(1, 60);
    cluster.contest(None);
    sleep(30 * SECOND).await;
    assert_eq!(cluster.alive(), 1);
}

#[tokio::test(start_paused = true)]
async fn leader_changes_do_not_restart_a_checkpointed_ttl() {
    let cluster = Cluster::start_with(3, Some(10 * SECOND));
    sleep(SECOND).await;
    cluster.grant(1, 100);
    for leader in [2, 3, 1, 2, 3] {
        sleep(25 * SECOND).await;
        cluster.elect(leader);
    }
    sleep(25 * SECOND).await;
    let life = cluster.lives()[0];
    assert!(life.ended.expect("it ended") - life.granted >= 100 * SECOND);
}

#[tokio::test(start_paused = true)]
async fn lease_that_is_renewed_within_the_interval_writes_nothing() {
    let cluster = Cluster::start_with(3, Some(10 * SECOND));
    sleep(SECOND).await;
    cluster.grant(1, 100);
    for _ in 0..10 {
        assert_eq!(keep_alive(&cluster, 2, 1).await, Ok(100));
        sleep(9 * SECOND).await;
    }
    assert_eq!(cluster.checkpoint_entries(), 0);
}

#[tokio::test(start_paused = true)]
async fn overlapping_renewals_clear_a_checkpoint_once() {
    let cluster = Cluster::start_with(3, Some(10 * SECOND));
    sleep(SECOND).await;
    cluster.grant(1, 100);
    sleep(12 * SECOND).await;
    let before = cluster.checkpoint_entries();
    let later = async {
        sleep(Duration::from_millis(50)).await;
        keep_alive(&cluster, 1, 1).await
    };
    let renewals = tokio::join!(biased; keep_alive(&cluster, 1, 1), later);
    assert_eq!(renewals, (Ok(100), Ok(100)));
    assert_eq!(cluster.checkpoint_entries(), before + 1);
}

/// The renewal comes before, between and after the two entries of a checkpoint.
#[tokio::test(start_paused = true)]
async fn renewal_outlasts_a_checkpoint_at_any_moment() {
    for offset_ms in (0..1500).step_by(50) {
        let cluster = Cluster::start_with(3, Some(10 * SECOND));
        sleep(SECOND).await;
        cluster.grant(1, 100);
        sleep(10 * SECOND + Duration::from_millis(offset_ms)).await;
        assert_eq!(keep_alive(&cluster, 1, 1).await, Ok(100));
        sleep(SECOND).await;
        cluster.elect(2);
        sleep(SECOND).await;
        assert!(left(&cluster, 2, 1).await.0 >= 99, "{offset_ms}");
    }
}

#[tokio::test(start_paused = true)]
async fn expiry_pauses_for_a_limited_time_while_clients_may_be_cut_off() {
    let cluster = Cluster::start(3);
    sleep(SECOND).await;
    cluster.set_may_miss_clients(true);
    cluster.grant(1, 2);
    cluster.grant(2, 6);
    sleep(7 * SECOND).await;
    assert_eq!(cluster.alive(), 2);
    sleep(2 * SECOND).await;
    assert_eq!(cluster.alive(), 0);
    cluster.grant(3, 2);
    sleep(3 * SECOND).await;
    assert_eq!(cluster.alive(), 1);
    cluster.set_may_miss_clients(false);
    sleep(SECOND / 2).await;
    assert_eq!(cluster.alive(), 0);
}

/// Returns three members with the default checkpoint interval, which have a lease of `ttl` seconds with the
/// id 1.
async fn with_lease(ttl: i64) -> Cluster {
    let cluster = Cluster::start_with(3, Some(300 * SECOND));
    sleep(SECOND).await;
    cluster.grant(1, ttl);
    cluster
}

#[tokio::test(start_paused = true)]
async fn each_change_of_the_leader_adds_at_most_a_step_and_2_s_to_a_lease_that_nobody_renews() {
    let cluster = with_lease(200).await;
    for leader in [2, 3, 1, 2] {
        sleep(19 * SECOND).await;
        cluster.elect(leader);
    }
    sleep(200 * SECOND).await;
    let life = cluster.lives()[0];
    let lasted = life.ended.expect("it ended") - life.granted;
    assert!((200 * SECOND..(200 + 4 * 7) * SECOND).contains(&lasted), "{lasted:?}");
}

#[tokio::test(start_paused = true)]
async fn a_lease_that_was_renewed_restarts_only_once() {
    let cluster = with_lease(20).await;
    assert_eq!(keep_alive(&cluster, 1, 1).await, Ok(20));
    for leader in [2, 3, 1, 2] {
        sleep(13 * SECOND).await;
        cluster.elect(leader);
    }
    let life = cluster.lives()[0];
    let lasted = life.ended.expect("it ended") - life.granted;
    assert!((20 * SECOND..40 * SECOND).contains(&lasted), "{lasted:?}");
}

#[tokio::test(start_paused = true)]
async fn a_steady_holder_causes_one_checkpoint_and_its_clearing_at_a_new_leader_and_then_nothing() {
    let cluster = with_lease(30).await;
    for (leader, entries) in [(2, 0), (3, 3)] {
        for _ in 0..50 {
            assert_eq!(keep_alive(&cluster, 2, 1).await, Ok(30));
            sleep(9 * SECOND).await;
        }
        assert_eq!(cluster.checkpoint_entries(), entries);
        assert_eq!(keep_alive(&cluster, 2, 1).await, Ok(30));
        cluster.elect(leader);
        sleep(9 * SECOND).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_checkpoint_leaves_a_holder_time_to_find_the_new_leader() {
    let cluster = with_lease(12).await;
    sleep(SECOND * 23 / 2).await;
    cluster.elect(2);
    sleep(5 * SECOND).await;
    assert_eq!(keep_alive(&cluster, 2, 1).await, Ok(12));
}

/// A jump of the paused clock is what a process sees when it continues after a freeze.
#[tokio::test(start_paused = true)]
async fn a_freeze_of_all_members_does_not_count_against_a_lease_but_a_short_stall_does() {
    // The TTL, the length of the freeze after 2 s, and for how long the lease must last. All are in seconds.
    for (ttl, frozen, expected) in [(20, 60, 81), (3, 60, 66), (20, 1, 20)] {
        let cluster = with_lease(ttl).await;
        sleep(2 * SECOND).await;
        tokio::time::advance(frozen * SECOND).await;
        sleep(30 * SECOND).await;
        let life = cluster.lives()[0];
        let lasted = life.ended.expect("it ended") - life.granted;
        assert!((expected * SECOND..(expected + 1) * SECOND).contains(&lasted), "{lasted:?}");
    }
}
