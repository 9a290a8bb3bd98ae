//! `docs/migration.md`, "Move to Kelson".

use std::path::PathBuf;

use crate::procedures::drill::{ALL, Drill, KELSON, seeds};
use crate::procedures::force::{FORCE, NOT_FORCED};

const WAITING: &str = "waiting for a member before adopting etcd's data";

async fn start_etcd(seed: u64) -> Drill {
    let directory = std::env::var_os("KELSON_ETCD_DIR").expect("KELSON_ETCD_DIR names a directory with etcd");
    Drill::start_on(&PathBuf::from(directory).join("etcd"), seed, &[]).await
}

/// Stops etcd on `member`, and makes its next start one of Kelson.
async fn swap(drill: &mut Drill, member: usize) {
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
