//! `docs/migration-by-hand.md`, "Roll back by hand" and "Undo the adoption".

use std::path::{Path, PathBuf};

use crate::procedures::adopt::{etcd, start_etcd, swap};
use crate::procedures::drill::{ALL, Drill, KELSON, seeds};
use crate::procedures::snapshots::export;
use crate::procedures::tool::{Tool, number_after};

/// Runs `kelson leave` with `words` on a stopped member, sometimes after a killed attempt, and then once
/// more. Returns the id of the etcd cluster and the position of the data, which is zero unless it was
/// converted.
pub async fn leave(drill: &mut Drill, member: usize, words: &[&str]) -> (String, [u64; 2]) {
    let tool = Tool::on(drill, member, &[&["leave"], words].concat());
    tool.sometimes_kill(drill).await;
    let ids = [tool.succeeds().await, tool.succeeds().await].map(|output| {
        let rest = output.split_once("of etcd cluster ").expect(&output).1;
        let position = output
            .contains("last entry")
            .then(|| ["term ", "index "].map(|name| number_after(name, &output)));
        (rest.split_once(':').expect(&output).0.to_owned(), position.unwrap_or_default())
    });
    assert_eq!(ids[0].0, ids[1].0);
    ids[0].clone()
}

/// Takes the stopped `members` through the first two steps. It exports the oldest member first, which is the
/// wrong one. Returns the export of the newest.
async fn leave_and_agree(drill: &mut Drill, members: &[usize]) -> PathBuf {
    let mut positions = Vec::new();
    for member in members {
        positions.push((leave(drill, *member, &[]).await.1, *member));
    }
    positions.sort_unstable();
    let (oldest, newest) = (positions[0], positions[positions.len() - 1]);
    let [wrong, right] = ["oldest.db", "newest.db"].map(|name| drill.path(name));
    assert_eq!(export(drill, oldest.1, &wrong).await, oldest.0);
    assert_eq!(export(drill, newest.1, &right).await, newest.0);
    if oldest.0 < newest.0 {
        leave(drill, oldest.1, &[text(&wrong)]).await;
        let tool = Tool::on(drill, newest.1, &["leave", text(&wrong)]);
        tool.is_refused("older than this member's log").await;
    }
    let mut ids = Vec::new();
    for member in members {
        ids.push(leave(drill, *member, &[text(&right)]).await.0);
    }
    assert!(ids.iter().all(|id| *id == ids[0]), "{ids:?}");
    right
}

fn text(path: &Path) -> &str {
    path.to_str().expect("UTF-8")
}

/// Stops the members one after the other while the clients write, leaves, and starts `next`.
async fn leave_under_load(seed: u64, next: &Path) {
    let mut drill = Drill::start(seed, &[]).await;
    let [first, second, third] = drill.shuffled();
    drill.stop(first).await;
    let running = Tool::on(&drill, second, &["leave"]);
    running.fails("stop the member first").await;
    drill.write_through_all(&[second, third]).await;
    for member in [second, third] {
        drill.stop(member).await;
    }
    let newest = leave_and_agree(&mut drill, &ALL).await;
    for member in ALL {
        drill.cluster.swap_binary(member, next);
    }
    drill.spawn_in_any_order(&ALL).await;
    drill.write_through_all(&ALL).await;

    // The step with the file, repeated after the cluster has taken writes.
    drill.stop(first).await;
    let late = Tool::on(&drill, first, &["leave", text(&newest)]);
    match next == *KELSON {
        true => late.is_refused("the snapshot").await,
        false => late.is_refused("nothing is left to do").await,
    }
    drill.spawn(first);
    drill.finish().await;
}

#[tokio::test]
async fn under_load_and_then_adopted_again() {
    for seed in seeds() {
        leave_under_load(seed, &KELSON).await;
    }
}

#[tokio::test]
#[ignore = "needs etcd"]
async fn under_load() {
    for seed in seeds() {
        leave_under_load(seed, &etcd()).await;
    }
}

#[tokio::test]
async fn on_one_member_of_a_cluster_that_stays() {
    for seed in seeds() {
        let mut drill = Drill::start(seed, &[]).await;
        let [wrong, first, second] = drill.shuffled();
        drill.stop(wrong).await;
        Tool::on(&drill, wrong, &["leave", "--undo"]).is_refused("no adoption").await;
        leave(&mut drill, wrong, &[]).await;
        drill.spawn(wrong);
        drill.wait_for_log(wrong, "found etcd's data").await;
        drill.write_through_all(&[first, second]).await;
        assert!(!drill.log(wrong).contains("ready to serve"));
        drill.stop(wrong).await;
        drill.replace(wrong, first).await;
        drill.finish().await;
    }
}

#[tokio::test]
#[ignore = "needs etcd"]
async fn with_one_member_forgotten() {
    for seed in seeds() {
        let mut drill = Drill::start(seed, &[]).await;
        let [forgotten, first, second] = drill.shuffled();
        for member in [first, second] {
            drill.stop(member).await;
        }
        let newest = leave_and_agree(&mut drill, &[first, second]).await;
        for member in ALL {
            drill.cluster.swap_binary(member, &etcd());
        }
        drill.spawn_in_any_order(&[first, second]).await;
        drill.write_through_all(&[first, second]).await;

        // Its log can have entries that no other member received.
        drill.stop(forgotten).await;
        match Tool::on(&drill, forgotten, &["leave", text(&newest)]).run().await {
            Ok(_) => drill.spawn(forgotten),
            Err(error) => {
                assert!(error.contains("older than this member's log"), "{error}");
                drill.replace(forgotten, first).await;
            }
        }
        drill.finish().await;
    }
}

#[tokio::test]
#[ignore = "needs etcd"]
async fn undo_with_one_member_forgotten() {
    for seed in seeds() {
        let mut drill = start_etcd(seed).await;
        let floor = drill.write_through_all(&ALL).await;
        for member in drill.shuffled() {
            swap(&mut drill, member).await;
        }
        drill.spawn_in_any_order(&ALL).await;
        drill.write_through_all(&ALL).await;
        let [forgotten, first, second] = drill.shuffled();
        Tool::on(&drill, first, &["leave", "--undo"]).fails("stop the member first").await;

        drill.stop_and_lose(&ALL, floor).await;
        drill.spawn(forgotten);
        for member in [first, second] {
            leave(&mut drill, member, &["--undo"]).await;
            drill.cluster.swap_binary(member, &etcd());
        }
        drill.spawn_in_any_order(&[first, second]).await;
        drill.write_through_all(&[first, second]).await;
        drill.stop(forgotten).await;
        leave(&mut drill, forgotten, &["--undo"]).await;
        drill.cluster.swap_binary(forgotten, &etcd());
        drill.spawn(forgotten);
        drill.write_through(forgotten).await;

        drill.stop(first).await;
        Tool::on(&drill, first, &["leave", "--undo"]).changes_nothing().await;
        drill.spawn(first);
        drill.finish().await;
    }
}
