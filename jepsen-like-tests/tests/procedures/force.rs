//! `docs/by-hand.md`, "Force a new cluster".

use crate::procedures::drill::{ALL, Drill, REMOVED, seeds};

/// The flag under test.
pub const FORCE: &str = "--force-new-cluster";

/// How every refusal of the flag begins.
pub const NOT_FORCED: &str = "cannot force a new cluster";

/// Gives the forced `survivor` two new members, on empty directories.
async fn grow(drill: &mut Drill, survivor: usize) {
    for member in ALL.into_iter().filter(|member| *member != survivor) {
        drill.cluster.set_flags(member, &[]);
        drill.replace(member, survivor).await;
    }
}

#[tokio::test]
async fn with_the_flag_left_on_while_the_cluster_grows() {
    for seed in seeds() {
        let mut drill = Drill::start(seed, &[]).await;
        let [survivor, lost, other] = drill.shuffled();
        let floor = drill.write_through(survivor).await;
        drill.stop_and_lose(&[lost, other, survivor], floor).await;
        drill.cluster.set_flags(survivor, &[FORCE]);
        drill.spawn_with_a_kill(survivor).await;
        drill.write_through(survivor).await;
        drill.spawn(lost);
        drill.assert_refused(lost, REMOVED).await;
        grow(&mut drill, survivor).await;

        // The whole cluster restarts, so no peer can object.
        for member in [survivor, lost, other] {
            drill.stop(member).await;
        }
        drill.spawn(survivor);
        drill.assert_refused(survivor, "is still set from this member's previous start").await;
        drill.cluster.set_flags(survivor, &[]);
        drill.spawn_in_any_order(&ALL).await;
        drill.finish().await;
    }
}

#[tokio::test]
async fn beside_a_quorum() {
    for seed in seeds() {
        let mut drill = Drill::start(seed, &[]).await;
        let [forced, running, other] = drill.shuffled();
        drill.stop(forced).await;
        drill.write_through(running).await;
        drill.cluster.set_flags(forced, &[FORCE]);
        drill.spawn_with_a_kill(forced).await;
        drill.assert_refused(forced, "the cluster is running with a quorum").await;
        assert!(drill.log(forced).contains("To clone the cluster"));

        // The one that is left would have a quorum with the forced member.
        drill.stop(other).await;
        drill.spawn(forced);
        drill.assert_refused(forced, NOT_FORCED).await;
        // A service manager repeats the start until no peer responds.
        drill.stop(running).await;
        drill.spawn(forced);
        drill.assert_refused(forced, "is still set").await;
        drill.cluster.set_flags(forced, &[]);
        drill.spawn_in_any_order(&ALL).await;
        drill.finish().await;
    }
}

#[tokio::test]
async fn with_the_flag_on_every_member() {
    for seed in seeds() {
        let mut drill = Drill::start(seed, &[]).await;
        let floor = drill.write_through_all(&ALL).await;
        drill.stop_and_lose(&ALL, floor).await;
        for member in drill.shuffled() {
            drill.cluster.set_flags(member, &[FORCE]);
            drill.spawn(member);
        }
        let mut forced = Vec::new();
        for member in ALL {
            if drill.serves_or_is_refused(member, NOT_FORCED).await {
                forced.push(member);
            }
            drill.cluster.set_flags(member, &[]);
        }
        match forced[..] {
            [] => drill.spawn_in_any_order(&ALL).await,
            [survivor] => grow(&mut drill, survivor).await,
            _ => panic!("{forced:?} have each become a cluster"),
        }
        drill.finish().await;
    }
}

#[tokio::test]
async fn on_an_emptied_member_and_then_twice_on_the_survivor() {
    for seed in seeds() {
        let mut drill = Drill::start(seed, &[]).await;
        let [survivor, emptied, lost] = drill.shuffled();
        let floor = drill.write_through(survivor).await;
        drill.stop_and_lose(&[lost, emptied], floor).await;
        drill.wipe(emptied);
        drill.spawn(emptied);
        drill.assert_refused(emptied, "has already been bootstrapped").await;
        drill.stop(survivor).await;
        for _ in 0..2 {
            drill.restart_with(emptied, &[FORCE]).await;
            drill.assert_refused(emptied, NOT_FORCED).await;
        }

        for _ in 0..2 {
            drill.restart_with(survivor, &[FORCE]).await;
            drill.write_through(survivor).await;
        }
        drill.restart_with(survivor, &[]).await;
        grow(&mut drill, survivor).await;
        drill.finish().await;
    }
}

#[tokio::test]
async fn after_a_refusal_by_one_start_without_the_flag() {
    for seed in seeds() {
        let mut drill = Drill::start(seed, &[]).await;
        let [survivor, forgotten, lost] = drill.shuffled();
        let floor = drill.write_through(survivor).await;
        drill.stop_and_lose(&[lost, survivor], floor).await;
        drill.cluster.set_flags(survivor, &[FORCE]);
        drill.spawn(survivor);
        drill.assert_refused(survivor, NOT_FORCED).await;

        drill.stop_and_lose(&[forgotten], floor).await;
        drill.restart_with(survivor, &[]).await;
        drill.wait_for_log(survivor, "serving peer traffic").await;
        drill.restart_with(survivor, &[FORCE]).await;
        drill.write_through(survivor).await;
        drill.restart_with(survivor, &[]).await;
        grow(&mut drill, survivor).await;
        drill.finish().await;
    }
}
