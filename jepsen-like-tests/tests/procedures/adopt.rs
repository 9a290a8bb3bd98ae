//! `docs/migration-by-hand.md`, "Migrate by hand".

use std::path::PathBuf;

use crate::procedures::drill::{ALL, Drill, KELSON, seeds};
use crate::procedures::force::{FORCE, NOT_FORCED};
use crate::procedures::leave::leave;

const WAITING: &str = "waiting for a member before adopting etcd's data";

pub fn etcd() -> PathBuf {
    let directory = std::env::var_os("KELSON_ETCD_DIR").expect("KELSON_ETCD_DIR names a directory with etcd");
    PathBuf::from(directory).join("etcd")
}

pub async fn start_etcd(seed: u64) -> Drill {
    Drill::start_on(&etcd(), seed, &[]).await
}

/// Stops etcd on `member`, and makes its next start one of Kelson.
pub async fn swap(drill: &mut Drill, member: usize) {
    drill.stop(member).await;
    drill.cluster.swap_binary(member, &KELSON);
}

#[tokio::test]
#[ignore = "needs etcd"]
async fn in_any_order() {
    for seed in seeds() {
        let mut drill = start_etcd(seed).await;
        for member in drill.shuffled() {
            swap(&mut drill, member).await;
        }
        drill.spawn_in_any_order(&ALL).await;
        drill.finish().await;
    }
}

#[tokio::test]
#[ignore = "needs etcd"]
async fn with_one_member_forgotten_and_a_flag_left_on() {
    for seed in seeds() {
        let mut drill = start_etcd(seed).await;
        let [early, forced, forgotten] = drill.shuffled();
        swap(&mut drill, early).await;
        drill.spawn_with_a_kill(early).await;
        drill.wait_for_log(early, WAITING).await;
        // etcd still has a quorum, and its writes must survive.
        drill.write_through_all(&[forced, forgotten]).await;

        swap(&mut drill, forced).await;
        drill.cluster.set_flags(forced, &[FORCE]);
        drill.spawn(forced);
        drill.assert_refused(forced, NOT_FORCED).await;
        drill.cluster.set_flags(forced, &[]);
        drill.spawn(forced);
        drill.wait_for_log(forced, WAITING).await;

        swap(&mut drill, forgotten).await;
        drill.spawn_with_a_kill(forgotten).await;
        drill.finish().await;
    }
}

#[tokio::test]
#[ignore = "needs etcd"]
async fn with_each_member_restarted_twice_and_one_started_as_etcd_again() {
    for seed in seeds() {
        let mut drill = start_etcd(seed).await;
        for member in drill.shuffled() {
            swap(&mut drill, member).await;
            drill.spawn(member);
        }
        for member in drill.shuffled() {
            drill.stop(member).await;
            drill.spawn(member);
        }
        drill.write_through_all(&ALL).await;
        let [wrong, ..] = drill.shuffled();
        drill.stop(wrong).await;
        drill.cluster.swap_binary(wrong, &etcd());
        drill.spawn(wrong);
        drill.assert_refused(wrong, "failed to open database").await;
        swap(&mut drill, wrong).await;
        drill.spawn(wrong);
        drill.finish().await;
    }
}

#[tokio::test]
#[ignore = "needs etcd"]
async fn undone_while_it_waits_for_a_forgotten_member() {
    for seed in seeds() {
        let mut drill = start_etcd(seed).await;
        let [first, second, _] = drill.shuffled();
        for member in [first, second] {
            swap(&mut drill, member).await;
            drill.spawn(member);
            drill.wait_for_log(member, WAITING).await;
        }
        for (member, words) in [(first, &["--undo"][..]), (second, &[])] {
            drill.stop(member).await;
            leave(&mut drill, member, words).await;
            drill.cluster.swap_binary(member, &etcd());
            drill.spawn(member);
        }
        drill.finish().await;
    }
}
