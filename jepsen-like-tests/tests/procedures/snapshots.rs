//! `docs/by-hand.md`, "Restore a snapshot" and "Export from a stopped member".

use std::path::Path;
use std::process::Output;
use std::time::Duration;

use kelson_jepsen::process::client::connect;
use kelson_proto::etcdserverpb::{SnapshotRequest, maintenance_client::MaintenanceClient};

use crate::procedures::drill::{ALL, Drill, seeds};
use crate::procedures::tool::{self, Tool};

/// The token that the cluster was founded with.
const OLD_TOKEN: &str = "--initial-cluster-token=kelson-jepsen";
const NEW_TOKEN: &str = "--initial-cluster-token=restore-1";

/// Takes a snapshot of a member under load, and returns a revision that it must have.
async fn save(drill: &mut Drill, file: &Path) -> i64 {
    let [writer, source, _] = drill.shuffled();
    let floor = drill.write_through(writer).await;
    let channel = connect(drill.cluster.endpoint(source)).await.expect("the member runs");
    let response = MaintenanceClient::new(channel).snapshot(SnapshotRequest {}).await;
    let (mut chunks, mut bytes) = (response.expect("a snapshot").into_inner(), Vec::new());
    while let Some(chunk) = chunks.message().await.expect("a chunk") {
        bytes.extend_from_slice(&chunk.blob);
    }
    std::fs::write(file, bytes).expect("scratch space");
    drill.write_through_all(&ALL).await;
    floor
}

/// Returns the restore of `file` on `member`, with the name and the URL of `named`.
fn restore(drill: &Drill, member: usize, named: usize, file: &Path, flags: &[&str]) -> Tool {
    let own = [
        format!("--name=m{named}"),
        format!("--initial-advertise-peer-urls={}", drill.peer_url(named)),
        format!("--initial-cluster={}", drill.initial_cluster()),
    ];
    let command = ["snapshot", "restore", file.to_str().expect("UTF-8")];
    Tool::on(drill, member, &[&command[..], &own.each_ref().map(String::as_str), flags].concat())
}

/// Returns the manual's restore of `file` on `member`, with the name and the URL of `named`.
fn replacement(drill: &Drill, member: usize, named: usize, file: &Path, token: &str) -> Tool {
    restore(drill, member, named, file, &["--replace", token, "--new-revision=1000000000"])
}

/// Restores `file` without `--replace`. The command is sometimes killed and repeated, and then repeated once
/// too often.
async fn restore_to_an_empty_directory(drill: &mut Drill, member: usize, file: &Path) {
    drill.wipe(member);
    let tool = restore(drill, member, member, file, &[NEW_TOKEN, "--keep-revision"]);
    let is_killed = tool.sometimes_kill(drill).await;
    if let Err(error) = tool.run().await {
        assert!(is_killed && error.contains("not empty"), "{error}");
    }
    tool.is_refused("not empty").await;
}

/// Restores `file` twice on each of the stopped `members`, sometimes after a killed attempt.
async fn restore_with_a_bump(drill: &mut Drill, members: &[usize], file: &Path, token: &str) {
    for member in members {
        let tool = replacement(drill, *member, *member, file, token);
        tool.sometimes_kill(drill).await;
        for _ in 0..2 {
            tool.succeeds().await;
        }
    }
}

#[tokio::test]
async fn restore_on_the_wrong_member_and_again_after_the_start() {
    for seed in seeds() {
        let mut drill = Drill::start(seed, &[]).await;
        let file = drill.path("backup.db");
        let floor = save(&mut drill, &file).await;
        let [first, second, _] = drill.shuffled();
        let again = replacement(&drill, first, first, &file, NEW_TOKEN);
        again.fails("stop the member first").await;
        drill.stop_and_lose(&ALL, floor).await;
        let misnamed = replacement(&drill, first, second, &file, NEW_TOKEN);
        misnamed.is_refused("another member's").await;
        restore_with_a_bump(&mut drill, &ALL, &file, NEW_TOKEN).await;
        drill.spawn_in_any_order(&ALL).await;
        drill.write_through_all(&ALL).await;

        drill.stop(first).await;
        again.is_refused("nothing is left to do").await;
        drill.spawn(first);
        drill.finish().await;
    }
}

#[tokio::test]
async fn restore_with_one_member_left_running_and_then_on_an_unmounted_volume() {
    for seed in seeds() {
        let mut drill = Drill::start(seed, &[]).await;
        let file = drill.path("backup.db");
        let floor = save(&mut drill, &file).await;
        let [forgotten, first, second] = drill.shuffled();
        drill.stop_and_lose(&[first, second], floor).await;
        restore_with_a_bump(&mut drill, &[first, second], &file, NEW_TOKEN).await;
        // The forgotten member may still commit what the others had acknowledged before they stopped.
        drill.stop_and_lose(&[], floor).await;
        drill.spawn_in_any_order(&[first, second]).await;
        drill.write_through_all(&[first, second]).await;
        drill.assert_doctor_spares_the_quorum().await;

        drill.stop(forgotten).await;
        drill.wipe(forgotten);
        drill.spawn(forgotten);
        drill.wait_for_log(forgotten, "cluster ID mismatch").await;
        drill.stop(forgotten).await;
        restore_with_a_bump(&mut drill, &[forgotten], &file, NEW_TOKEN).await;
        drill.spawn_with_a_kill(forgotten).await;
        drill.finish().await;
    }
}

#[tokio::test]
async fn restore_with_the_old_token_and_one_member_forgotten() {
    for seed in seeds() {
        let mut drill = Drill::start(seed, &[]).await;
        let file = drill.path("backup.db");
        let floor = save(&mut drill, &file).await;
        let [forgotten, first, second] = drill.shuffled();
        drill.stop_and_lose(&ALL, floor).await;
        restore_with_a_bump(&mut drill, &[first, second], &file, OLD_TOKEN).await;
        drill.spawn_in_any_order(&[first, second]).await;
        drill.write_through_all(&[first, second]).await;
        drill.spawn(forgotten);
        if !drill.serves_or_is_refused(forgotten, "has another history").await {
            drill.replace(forgotten, first).await;
        }
        drill.finish().await;
    }
}

/// Exports a stopped member to `file`, and returns the term and the index that the command prints.
pub async fn export(drill: &Drill, member: usize, file: &Path) -> [u64; 2] {
    let tool = Tool::on(drill, member, &["snapshot", "export", file.to_str().expect("UTF-8")]);
    let output = tool.succeeds().await;
    tool.fails("already exists").await;
    ["term ", "index "].map(|name| tool::number_after(name, &output))
}

/// Returns the number that follows `name` in what a command has printed.
pub fn number_after(name: &str, output: &Output) -> u64 {
    tool::number_after(name, &String::from_utf8_lossy(&output.stdout))
}

#[tokio::test]
async fn export_when_a_deposed_leader_has_the_longest_log() {
    for seed in seeds() {
        let mut drill = Drill::start(seed, &[]).await;
        let leader = drill.cluster.leader().await.expect("a leader");
        let others = [1, 2].map(|step| (leader + step) % ALL.len());
        for member in others {
            drill.cluster.kill(member);
        }
        drill.clients.stop(false).await;
        let mut unacknowledged = tokio::task::JoinSet::new();
        for _ in 0..40 {
            let mut client = drill.clients.client(Some(leader));
            let value = client.value();
            unacknowledged.spawn(async move { client.put("timed-out", value).await });
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        drill.cluster.kill(leader);
        unacknowledged.join_all().await;
        drill.spawn_in_any_order(&others).await;
        drill.write_through_all(&others).await;

        let mut exports = Vec::new();
        for member in drill.shuffled() {
            drill.stop(member).await;
            let file = drill.path(&format!("export-{member}.db"));
            exports.push((export(&drill, member, &file).await, file));
        }
        let (_, newest) = exports.into_iter().max().expect("three exports");
        for member in ALL {
            restore_to_an_empty_directory(&mut drill, member, &newest).await;
        }
        drill.clients.start();
        drill.spawn_in_any_order(&ALL).await;
        drill.finish().await;
    }
}
