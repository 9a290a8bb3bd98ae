//! Members with equal ids and different histories: which of them stop, and which are spared.

use std::path::PathBuf;
use std::time::Duration;

use kelson_launcher::{Member, command_in, copy, eventually, outcome};
use serde_json::Value;
use tokio::time::sleep;

use crate::cluster::changes::LENIENT;
use crate::cluster::members::Members;
use crate::cluster::offline::lines;
use crate::cluster::settings::{MEMBERS, kelson};

const LEVEL: &str = "kelson_cluster_feature_level";
const OTHER_HISTORY: &str = "has another history";
pub const LOOKS_RESTORED: &str = "looks restored from a copy";

/// Time in which every member dials every other several times.
const SEVERAL_DIALS: Duration = Duration::from_secs(3);

/// Starts a cluster in which every member has applied the history id and the key `k`.
async fn start(flags: &[&str]) -> Members {
    let cluster = Members::start_light(&kelson(), flags).await;
    cluster.wait_for_metric(0, LEVEL, 4).await;
    for member in 0..MEMBERS {
        cluster.client(member).put("k", "first").await;
    }
    cluster
}

async fn stop(cluster: &mut Members, members: impl IntoIterator<Item = usize>) {
    for member in members {
        assert!(cluster[member].stop().await.success());
    }
}

/// Waits for the member to exit with 1, and returns its last line.
async fn last_words(cluster: &mut Members, member: usize) -> String {
    assert_eq!(cluster[member].ended().await.code(), Some(1));
    cluster.log(member).lines().last().unwrap_or_default().to_owned()
}

fn copy_of(cluster: &Members, member: usize) -> PathBuf {
    cluster.data(member).with_extension("copy")
}

/// Copies the directory of each of `members`, and restarts that member so that its peers know a later run.
async fn take_copies(cluster: &mut Members, members: &[usize]) {
    for &member in members {
        stop(cluster, [member]).await;
        copy(cluster.data(member), &copy_of(cluster, member));
        cluster.spawn(member);
        cluster.wait_until_healthy().await;
        cluster.client(member).put("k", &format!("after copy {member}")).await;
    }
}

fn put_back(cluster: &mut Members, members: &[usize]) {
    for &member in members {
        cluster.kill(member);
        cluster[member].wipe();
        copy(&copy_of(cluster, member), cluster.data(member));
    }
}

async fn value(cluster: &Members, member: usize) -> bytes::Bytes {
    cluster.client(member).get("k").await.expect("the key").value
}

/// Returns the number of history ids in the log of a stopped member.
fn ids_logged(cluster: &Members, member: usize) -> usize {
    let entries = lines("wal-dump", cluster.data(member), &["--all".to_owned()]);
    let commands = entries.iter().filter_map(|entry| entry["commands"].as_array()).flatten();
    commands.filter(|command: &&Value| command["kind"] == "history_id_set").count()
}

/// Starts a cluster that grows from member 0 to two, so that its id is the one that member 0 derives alone.
async fn grown() -> Members {
    let mut cluster = Members::prepared(&kelson(), &[LENIENT]);
    Member::bootstrap(&mut cluster.members[..1]);
    cluster.spawn(0);
    cluster.wait_for_metric(0, LEVEL, 4).await;
    Member::bootstrap(&mut cluster.members[..2]);
    Member::bootstrap(&mut cluster.members[..1]);
    cluster.client(0).add_voter(&[&cluster[1].peer_url]).await.expect("the addition");
    cluster.set_flag(1, "initial-cluster-state", "existing");
    cluster.spawn(1);
    cluster[1].ready().await;
    cluster.client(1).put("k", "first").await;
    cluster
}

#[tokio::test]
async fn a_forgotten_member_spares_a_cluster_that_was_restored_alone() {
    let mut cluster = grown().await;
    let mut save = command_in(&kelson(), &cluster[0].scratch);
    outcome(save.args(["snapshot", "save", "backup.db", "--endpoints", cluster.endpoint(0)]))
        .expect("a snapshot");
    stop(&mut cluster, [1]).await;
    cluster.kill(0);
    cluster[0].wipe();
    cluster[0].restore(&kelson(), "backup.db").expect("the restore");

    // The forgotten member dials from the first moment, before and after a restart.
    cluster.spawn(1);
    for round in ["restored", "restarted"] {
        cluster.spawn(0);
        cluster.wait_for_metric(0, LEVEL, 4).await;
        sleep(SEVERAL_DIALS).await;
        cluster.client(0).put("k", round).await;
        cluster.kill(0);
    }
    assert!(cluster.log(0).contains("is of another history"), "{}", cluster.log(0));
}

#[tokio::test]
async fn a_cluster_that_was_bootstrapped_empty_stops_when_a_member_of_the_older_one_returns() {
    let mut cluster = grown().await;
    stop(&mut cluster, [1]).await;
    cluster.kill(0);
    cluster[0].wipe();
    cluster.spawn(0);
    cluster.wait_for_metric(0, LEVEL, 4).await;
    cluster.client(0).put("k", "in the empty cluster").await;
    stop(&mut cluster, [0]).await;

    cluster.spawn(0);
    cluster.spawn(1);
    assert!(last_words(&mut cluster, 0).await.contains("was bootstrapped empty"));
    assert_eq!(cluster[1].exit_status(), None);
}

#[tokio::test]
async fn copies_of_different_moments_wait_and_resume_once_for_each_token() {
    let mut cluster = start(&[]).await;
    take_copies(&mut cluster, &[0, 1, 2]).await;
    (0..MEMBERS).for_each(|member| cluster.kill(member));
    put_back(&mut cluster, &[0, 1, 2]);
    cluster.spawn_all();
    for member in [0, 1] {
        cluster[member].logs(LOOKS_RESTORED).await;
    }
    assert_eq!(cluster[2].exit_status(), None);

    for round in ["resumed", "restarted with the same token"] {
        (0..MEMBERS).for_each(|member| cluster.kill(member));
        for member in [2, 0, 1] {
            cluster.set_flag(member, "restored", "incident-1");
            cluster.set_flag(member, "keep-revision", "true");
            cluster.spawn(member);
        }
        cluster.wait_until_healthy().await;
        let expected = if round == "resumed" { "after copy 1" } else { "resumed" };
        assert_eq!(value(&cluster, 0).await, expected);
        cluster.client(0).put("k", round).await;
    }
    let term = cluster.status(0).await.expect("a status").raft_term;
    assert!((1 << 20..1 << 21).contains(&term), "{term}");
    stop(&mut cluster, [0]).await;
    assert_eq!(ids_logged(&cluster, 0), 2);
}

#[tokio::test]
async fn a_token_that_arrives_with_a_rolling_update_is_only_recorded() {
    let mut cluster = start(&[]).await;
    for member in 0..MEMBERS {
        stop(&mut cluster, [member]).await;
        cluster.leader_after((member + 1) % MEMBERS, member).await;
        cluster.set_flag(member, "restored", "by mistake");
        // The flags name no peer, as on kubeadm's first member.
        Member::bootstrap(&mut cluster.members[member..=member]);
        cluster.spawn(member);
        cluster.wait_until_healthy().await;
    }
    (0..MEMBERS).for_each(|member| cluster.kill(member));
    cluster.spawn_all();
    cluster.wait_until_healthy().await;
    assert!(cluster.status(0).await.expect("a status").raft_term < 1 << 20);
}

#[tokio::test]
async fn a_quorum_of_old_copies_stays_when_their_informant_returns() {
    let mut cluster = start(&[]).await;
    stop(&mut cluster, 0..MEMBERS).await;
    (0..MEMBERS).for_each(|member| copy(cluster.data(member), &copy_of(&cluster, member)));
    cluster.spawn_all();
    cluster.wait_until_healthy().await;
    // The informant gets a higher term than the quorum will have, with which it could depose the leader.
    for _ in 0..3 {
        let leader = cluster.leader(2).await;
        stop(&mut cluster, [leader]).await;
        cluster.spawn(leader);
        cluster.wait_until_healthy().await;
    }
    cluster.client(2).put("k", "only the informant has it").await;
    cluster.kill(2);
    (0..2).for_each(|member| cluster.kill(member));
    put_back(&mut cluster, &[0, 1]);
    (0..2).for_each(|member| cluster.spawn(member));
    cluster.wait_until_healthy().await;
    cluster.client(0).put("k", "acknowledged by the copies").await;
    let term = cluster.status(0).await.expect("a status").raft_term;

    cluster.spawn(2);
    assert!(last_words(&mut cluster, 2).await.contains(OTHER_HISTORY));
    assert_eq!(value(&cluster, 1).await, "acknowledged by the copies");
    assert_eq!(cluster.status(0).await.expect("a status").raft_term, term);
}

#[tokio::test]
async fn self_heal_sets_an_old_copy_aside_once_a_quorum_runs() {
    let mut cluster = start(&["--self-heal"]).await;
    take_copies(&mut cluster, &[0]).await;
    for kept in ["member.outdated", "member.outdated.1"] {
        cluster.kill(2);
        put_back(&mut cluster, &[0]);
        let waits = cluster.log(0).matches(LOOKS_RESTORED).count();
        // An earlier copy that was set aside must survive the next.
        if kept.ends_with('1') {
            std::fs::create_dir(cluster.data(0).join("member.outdated")).expect("own data");
        }
        cluster.spawn(0);
        eventually("the wait", async || cluster.log(0).matches(LOOKS_RESTORED).count() > waits).await;
        assert!(!cluster.data(0).join(kept).exists());
        cluster.spawn(2);
        eventually("the old copy to be set aside", async || {
            cluster.data(0).join(kept).join("snap/db").exists()
        })
        .await;
        cluster.wait_until_healthy().await;
        assert_eq!(value(&cluster, 0).await, "after copy 0");
        std::fs::remove_dir_all(cluster.data(0).join(kept)).expect("own data");
        std::fs::remove_dir_all(copy_of(&cluster, 0)).expect("own data");
        take_copies(&mut cluster, &[0]).await;
    }
}

#[tokio::test]
async fn a_member_that_was_down_while_the_id_changed_returns() {
    let mut cluster = start(&[]).await;
    stop(&mut cluster, [2, 1]).await;
    // Without a quorum the token resumes, which gives the running cluster a new id.
    cluster.set_flag(1, "restored", "needlessly");
    cluster.set_flag(1, "keep-revision", "true");
    eventually("the loss of the quorum", async || {
        cluster.status(0).await.is_some_and(|status| status.leader == 0)
    })
    .await;
    cluster.spawn(1);
    cluster.wait_until_healthy().await;
    cluster.client(1).put("k", "with the new id").await;
    sleep(SEVERAL_DIALS).await;

    cluster.spawn(2);
    cluster.wait_until_healthy().await;
    assert_eq!(value(&cluster, 2).await, "with the new id");
    stop(&mut cluster, [2]).await;
    assert_eq!(ids_logged(&cluster, 2), 2);
}

#[tokio::test]
async fn a_quorum_learns_of_its_removal_by_a_forced_member_with_another_id() {
    let mut cluster = start(&[]).await;
    stop(&mut cluster, 0..MEMBERS).await;
    cluster.set_flag(0, "restored", "alone");
    // A raise would empty the log, in which the ids are counted.
    cluster.set_flag(0, "keep-revision", "true");
    cluster.set_flag(0, "force-new-cluster", "true");
    cluster.spawn(0);
    cluster.wait_until_healthy().await;
    cluster.client(0).put("k", "forced").await;
    stop(&mut cluster, [0]).await;
    assert_eq!(ids_logged(&cluster, 0), 2);

    (1..MEMBERS).for_each(|member| cluster.spawn(member));
    cluster.wait_until_healthy().await;
    cluster.set_flag(0, "force-new-cluster", "false");
    cluster.spawn(0);
    for member in 1..MEMBERS {
        assert!(cluster[member].ended().await.success());
    }
    assert_eq!(value(&cluster, 0).await, "forced");
}

#[tokio::test]
async fn a_token_that_is_rolled_out_while_a_member_is_down_leaves_a_leader() {
    let mut cluster = start(&[]).await;
    stop(&mut cluster, [2]).await;
    for member in [1, 0] {
        stop(&mut cluster, [member]).await;
        cluster.set_flag(member, "restored", "needlessly");
        cluster.set_flag(member, "keep-revision", "true");
        cluster.spawn(member);
        cluster.wait_until_healthy().await;
        cluster.client(member).put("k", "written").await;
    }
}

#[tokio::test]
async fn the_original_directories_return_beside_a_forgotten_member_of_an_abandoned_restore() {
    let mut cluster = start(&[]).await;
    stop(&mut cluster, 0..MEMBERS).await;
    (0..MEMBERS).for_each(|member| copy(cluster.data(member), &copy_of(&cluster, member)));
    (0..MEMBERS).for_each(|member| cluster.set_flag(member, "restored", "abandoned"));
    (0..MEMBERS).for_each(|member| cluster.set_flag(member, "new-revision", "1000000"));
    cluster.spawn_all();
    cluster.wait_until_healthy().await;
    cluster.client(2).put("k", "abandoned").await;
    cluster.client(2).put("k", "abandoned").await;

    put_back(&mut cluster, &[0, 1]);
    for member in [0, 1] {
        cluster.set_flag(member, "restored", "");
        cluster.spawn(member);
    }
    assert!(last_words(&mut cluster, 2).await.contains(OTHER_HISTORY));
    assert_eq!(value(&cluster, 0).await, "first");
}

#[tokio::test]
async fn an_old_copy_is_not_set_aside_for_a_cluster_that_was_bootstrapped_empty() {
    let mut cluster = start(&["--self-heal"]).await;
    take_copies(&mut cluster, &[0]).await;
    cluster.kill(2);
    put_back(&mut cluster, &[0]);
    cluster.spawn(0);
    cluster[0].logs(LOOKS_RESTORED).await;
    cluster.kill(1);
    for member in [1, 2] {
        cluster[member].wipe();
        cluster.spawn(member);
    }
    assert!(last_words(&mut cluster, 0).await.contains("is older than that run"));
    assert!(cluster.data(0).join("member/snap/db").exists());
}
