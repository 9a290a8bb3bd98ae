//! `docs/by-hand.md`, "Replace a member by hand" and "Self-healing".

use std::time::Duration;

use crate::procedures::drill::{Drill, REMOVED, seeds};
use crate::procedures::force::FORCE;

const SELF_HEAL: &str = "--self-heal";

/// Time in which two empty members would found a cluster.
const FOUNDING: Duration = Duration::from_secs(3);

#[tokio::test]
async fn by_hand_with_each_step_out_of_order() {
    for seed in seeds() {
        let mut drill = Drill::start(seed, &[]).await;
        let [lost, via, other] = drill.shuffled();
        drill.stop(lost).await;
        drill.copy_out(lost, "own");
        drill.wipe(lost);
        drill.spawn(lost);
        drill.assert_refused(lost, "has already been bootstrapped").await;

        drill.remove(lost, via).await;
        drill.stop(other).await;
        drill.spawn(other);
        drill.add(lost, via).await;
        let again = drill.cluster.admin(via).add_member(vec![drill.peer_url(lost)], false).await;
        assert!(again.is_err());
        drill.copy_in(lost, "own");
        drill.spawn(lost);
        drill.assert_refused(lost, REMOVED).await;

        drill.wipe(lost);
        drill.spawn_with_a_kill(lost).await;
        drill.finish().await;
    }
}

#[tokio::test]
async fn by_hand_on_the_wrong_member_and_twice() {
    for seed in seeds() {
        let mut drill = Drill::start(seed, &[]).await;
        let [lost, via, wrong] = drill.shuffled();
        drill.stop(lost).await;
        let id = drill.listed(wrong, via).await.expect("a list").expect("a member");
        drill.cluster.admin(via).remove_member(id).await.expect_err("the quorum needs it");
        for _ in 0..2 {
            drill.stop(lost).await;
            drill.replace(lost, via).await;
        }
        drill.finish().await;
    }
}

#[tokio::test]
async fn self_heal_on_an_unmounted_volume() {
    for seed in seeds() {
        let mut drill = Drill::start(seed, &[SELF_HEAL]).await;
        let [member, ..] = drill.shuffled();
        drill.stop(member).await;
        drill.copy_out(member, "volume");
        drill.wipe(member);
        drill.spawn_with_a_kill(member).await;
        drill.write_through(member).await;

        drill.stop(member).await;
        drill.copy_in(member, "volume");
        drill.spawn(member);
        drill.assert_refused(member, REMOVED).await;
        drill.wipe(member);
        drill.spawn_with_a_kill(member).await;
        drill.finish().await;
    }
}

#[tokio::test]
async fn self_heal_after_a_majority_has_lost_its_volumes() {
    for seed in seeds() {
        let mut drill = Drill::start(seed, &[SELF_HEAL]).await;
        let [survivor, told, untold] = drill.shuffled();
        let floor = drill.write_through(survivor).await;
        drill.stop_and_lose(&[told, untold], floor).await;
        drill.wipe(told);
        drill.wipe(untold);
        drill.spawn(told);
        drill.wait_for_log(told, "waiting to join the cluster").await;

        // The waiting member outlives its informant, a restart, and a peer that takes itself for a founder.
        drill.stop(survivor).await;
        drill.stop(told).await;
        drill.spawn_in_any_order(&[told, untold]).await;
        tokio::time::sleep(FOUNDING).await;
        for member in [told, untold] {
            assert!(!drill.log(member).contains("ready to serve"), "{}", drill.log(member));
        }

        drill.cluster.set_flags(survivor, &[FORCE]);
        drill.spawn_with_a_kill(survivor).await;
        drill.write_through(survivor).await;
        drill.stop(survivor).await;
        drill.cluster.set_flags(survivor, &[]);
        drill.spawn(survivor);
        for member in [told, untold] {
            drill.add(member, survivor).await;
            drill.write_through(member).await;
        }
        drill.finish().await;
    }
}
