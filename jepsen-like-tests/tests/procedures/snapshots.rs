//! `docs/backup.md`, "Restore a cluster" and "Export from a stopped member".

use std::path::Path;
use std::process::{Command, Output, Stdio};
use std::time::Duration;

use kelson_jepsen::process::client::connect;
use kelson_proto::etcdserverpb::{SnapshotRequest, maintenance_client::MaintenanceClient};
use rand::Rng;

use crate::procedures::drill::{ALL, Drill, KELSON, seeds};

/// The token that the cluster was founded with.
const OLD_TOKEN: &str = "--initial-cluster-token=kelson-jepsen";
const NEW_TOKEN: &str = "--initial-cluster-token=restore-1";

/// Takes a snapshot of a member under load, and returns a revision that it must have.
async fn save(drill: &mut Drill, file: &Path) -> i64 {
    let [writer, source, _] = drill.shuffled();
    let floor = drill.write_through(writer).await;
    let channel = connect(drill.cluster.endpoint(source))
        .await
        .expect("the member runs");
    let response = MaintenanceClient::new(channel).snapshot(SnapshotRequest {}).await;
    let (mut chunks, mut bytes) = (response.expect("a snapshot").into_inner(), Vec::new());
    while let Some(chunk) = chunks.message().await.expect("a chunk") {
        bytes.extend_from_slice(&chunk.blob);
    }
    std::fs::write(file, bytes).expect("scratch space");
    drill.write_through_all(&ALL).await;
    floor
}

/// Runs `command` while the clients go on.
async fn output(mut command: Command) -> Output {
    let output = tokio::task::spawn_blocking(move || command.output()).await;
    output.expect("no panic").expect("the binary starts")
}

/// Restores `file` on a stopped member. The command is sometimes killed and repeated, and then repeated once too often.
async fn restore(drill: &mut Drill, member: usize, file: &Path, flags: &[&str]) {
    drill.wipe(member);
    let arguments = [
        format!("--data-dir={}", drill.cluster.data(member).display()),
        format!("--name=m{member}"),
        format!("--initial-advertise-peer-urls={}", drill.peer_url(member)),
        format!("--initial-cluster={}", drill.initial_cluster()),
    ];
    let command = || {
        let mut command = Command::new(&*KELSON);
        command
            .args(["snapshot", "restore"])
            .arg(file)
            .args(&arguments)
            .args(flags);
        command
    };
    let is_killed = drill.rng.random_bool(0.5);
    if is_killed {
        let mut child = command()
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()
            .expect("the binary starts");
        tokio::time::sleep(Duration::from_millis(drill.rng.random_range(0..100))).await;
        child.kill().and_then(|()| child.wait()).expect("own child");
    }
    let is_refused = |output: &Output| String::from_utf8_lossy(&output.stderr).contains("not empty");
    let first = output(command()).await;
    assert!(
        first.status.success() || is_killed && is_refused(&first),
        "{first:?}"
    );
    let again = output(command()).await;
    assert!(!again.status.success() && is_refused(&again), "{again:?}");
}

async fn restore_with_a_bump(drill: &mut Drill, members: &[usize], file: &Path, token: &str) {
    for member in members {
        restore(
            drill,
            *member,
            file,
            &[token, "--bump-revision=1000000000", "--mark-compacted"],
        )
        .await;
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
async fn export(drill: &Drill, member: usize, file: &Path) -> [u64; 2] {
    let mut command = Command::new(&*KELSON);
    command
        .args(["snapshot", "export"])
        .arg(file)
        .arg("--data-dir")
        .arg(drill.cluster.data(member));
    let output = output(command).await;
    assert!(output.status.success(), "{output:?}");
    ["term ", "index "].map(|name| number_after(name, &output))
}

/// Returns the number that follows `name` in what a command has printed.
pub fn number_after(name: &str, output: &Output) -> u64 {
    let text = String::from_utf8_lossy(&output.stdout);
    let rest = text
        .split_once(name)
        .unwrap_or_else(|| panic!("no {name} in {output:?}"))
        .1;
    let digits: String = rest.chars().take_while(char::is_ascii_digit).collect();
    digits.parse().expect("a number")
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
            restore(&mut drill, member, &newest, &[NEW_TOKEN]).await;
        }
        drill.clients.start();
        drill.spawn_in_any_order(&ALL).await;
        drill.finish().await;
    }
}
