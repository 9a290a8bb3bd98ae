//! Which of several endpoints `snapshot save` and `put-back` use, while members are frozen or are learners.

use std::path::Path;
use std::time::Duration;

use kelson_launcher::membership::initial_cluster;
use kelson_launcher::{Member, command_in, eventually};

use crate::backup::member::{cluster, leader_first, start_all};
use crate::backup::tools::{etcd, kelson};

const AS_ROOT: &str = "--user root:secret";

/// Runs the words of `line` with `members` as the endpoints. Returns the standard output, or after a failure
/// the standard error. Each endpoint has a day to respond, so waiting for a frozen one fails the test.
async fn run_on(members: &[&Member], line: &str) -> Result<String, String> {
    let urls: Vec<_> = members.iter().map(|member| member.client_url.as_str()).collect();
    let mut command = tokio::process::Command::from(command_in(&kelson(), &members[0].scratch));
    command.args(line.split_whitespace()).kill_on_drop(true);
    command.args(["--dial-timeout=24h", "--endpoints", &urls.join(",")]);
    let ended = tokio::time::timeout(Duration::from_secs(90), command.output()).await;
    let output = ended.expect("the command does not hang").expect("it starts");
    match output.status.success() {
        true => Ok(String::from_utf8_lossy(&output.stdout).into_owned()),
        false => Err(String::from_utf8_lossy(&output.stderr).into_owned()),
    }
}

/// Saves `s.db` through `members`, and checks that it has come from `source`.
async fn assert_saves_from(source: &Member, members: &[&Member], flags: &str) {
    let saved = run_on(members, &format!("snapshot save s.db {flags}")).await.expect("a snapshot");
    assert!(saved.contains(&format!("from {} ", source.client_url)), "{saved}");
}

async fn enable_auth(member: &Member) {
    for line in ["user add root:secret", "role add root", "user grant-role root root", "auth enable"] {
        run_on(&[member], line).await.expect(line);
    }
}

async fn save_passes_over_only_a_frozen_endpoint(program: &Path) {
    let scratch = tempfile::tempdir().expect("a directory");
    let mut members = cluster::<3>(scratch.path(), "m");
    start_all(&mut members, program, &["--bcrypt-cost=4"]).await;
    leader_first(&mut members).await;
    let [leader, first, second] = &members;
    assert_saves_from(first, &[first, second, leader], "").await;
    assert_saves_from(second, &[second, leader, first], "").await;

    first.signal(libc::SIGSTOP);
    assert_saves_from(second, &[first, second, leader], "").await;
    enable_auth(second).await;
    assert_saves_from(second, &[first, second, leader], AS_ROOT).await;
}

#[tokio::test]
async fn save_passes_over_only_a_frozen_endpoint_of_kelson() {
    save_passes_over_only_a_frozen_endpoint(&kelson()).await;
}

#[tokio::test]
#[ignore = "needs etcd"]
async fn save_passes_over_only_a_frozen_endpoint_of_etcd() {
    save_passes_over_only_a_frozen_endpoint(&etcd("etcd")).await;
}

/// Adds a learner to the cluster of `voter`, and waits until it knows the leader.
async fn start_learner(voter: &Member, program: &Path) -> Member {
    let [mut learner] = cluster(&voter.scratch, "learner");
    let added =
        eventually("the addition", async || voter.client().add_learner(&[&learner.peer_url]).await.ok())
            .await;
    learner.initial_cluster = initial_cluster(&added, &learner.name);
    learner.start(program, &["--initial-cluster-state=existing"]);
    eventually("a learner that serves", async || run_on(&[&learner], "snapshot save s.db").await.ok()).await;
    learner
}

async fn put_back_passes_over_a_learner(program: &Path) {
    let scratch = tempfile::tempdir().expect("a directory");
    let mut voters = cluster::<1>(scratch.path(), "m");
    start_all(&mut voters, program, &["--bcrypt-cost=4"]).await;
    let [voter] = &voters;
    let learner = &start_learner(voter, program).await;
    assert_saves_from(learner, &[learner, voter], "").await;
    run_on(&[voter], "put key value").await.expect("a put");
    assert_saves_from(voter, &[voter], "").await;

    let delete_and_put_back = async |flags: &str| {
        run_on(&[voter], &format!("del key {flags}")).await.expect("a deletion");
        let line = format!("snapshot put-back s.db --exact key --apply {flags}");
        run_on(&[learner, voter], &line).await.expect(&line);
        let read = run_on(&[voter], &format!("get key {flags}")).await;
        assert_eq!(read.as_deref(), Ok("key\nvalue\n"));
    };
    delete_and_put_back("").await;
    enable_auth(voter).await;
    delete_and_put_back(AS_ROOT).await;

    // A learner refuses logins, so with auth a snapshot comes from the next endpoint.
    eventually("auth on the learner", async || run_on(&[learner], "snapshot save s.db").await.is_err()).await;
    assert_saves_from(voter, &[learner, voter], AS_ROOT).await;
}

#[tokio::test]
async fn put_back_passes_over_a_learner_of_kelson() {
    put_back_passes_over_a_learner(&kelson()).await;
}

#[tokio::test]
#[ignore = "needs etcd"]
async fn put_back_passes_over_a_learner_of_etcd() {
    put_back_passes_over_a_learner(&etcd("etcd")).await;
}

async fn a_stale_snapshot_needs_no_quorum(program: &Path, has_auth: bool) {
    let scratch = tempfile::tempdir().expect("a directory");
    let mut members = cluster::<2>(scratch.path(), "m");
    start_all(&mut members, program, &["--bcrypt-cost=4"]).await;
    let [lost, survivor] = &mut members;
    if has_auth {
        enable_auth(survivor).await;
    }
    lost.kill();
    eventually("the loss of the leader", async || survivor.metric("etcd_server_has_leader").await == 0).await;
    let user = if has_auth { AS_ROOT } else { "" };
    let refusal =
        run_on(&[lost, survivor], &format!("snapshot save s.db {user}")).await.expect_err("a refusal");
    assert!(refusal.contains("no endpoint knows a leader"), "{refusal}");
    assert_saves_from(survivor, &[lost, survivor], &format!("--allow-stale {user}")).await;
}

#[tokio::test]
async fn a_stale_snapshot_of_kelson_needs_no_quorum_even_with_auth() {
    a_stale_snapshot_needs_no_quorum(&kelson(), true).await;
}

/// etcd's logins need a quorum, so this cluster has no auth.
#[tokio::test]
#[ignore = "needs etcd"]
async fn a_stale_snapshot_of_etcd_needs_no_quorum() {
    a_stale_snapshot_needs_no_quorum(&etcd("etcd"), false).await;
}
