//! The revision and the term after `--force-new-cluster` and `--restored`.

use std::path::{Path, PathBuf};
use std::time::Duration;

use kelson_launcher::client::{put, put_leased, single, text};
use kelson_launcher::{command_in, copy, eventually, outcome, shifted_clock};
use kelson_proto::etcdserverpb as pb;

use crate::cluster::changes::LENIENT;
use crate::cluster::members::Members;
use crate::cluster::replicas::start_replica;
use crate::cluster::settings::{MEMBERS, kelson};

/// Whether `member` can read the key `k` at `revision`. Any refusal must be that of a compaction.
async fn has_history(cluster: &Members, member: usize, revision: i64) -> bool {
    let range = pb::RangeRequest { revision, ..single("k") };
    let refusal = cluster.client(member).range(range).await.err();
    refusal.inspect(|status| assert!(status.message().contains("compacted"), "{status}")).is_none()
}

/// Returns the copies of the database that `member` has kept before a raise.
fn kept_copies(cluster: &Members, member: usize) -> Vec<PathBuf> {
    let files = std::fs::read_dir(cluster.data(member).join("member")).expect("own data");
    let kept = files.flatten().filter(|file| file.file_name().to_string_lossy().starts_with("before-raise"));
    kept.map(|file| file.path()).collect()
}

/// Puts the value that `k` had at `revision` back from the file `kept`, and returns it.
async fn recover_value(cluster: &Members, kept: &Path, revision: i64) -> String {
    let mut put_back = command_in(&kelson(), &cluster[0].scratch);
    put_back.args(["snapshot", "put-back"]).arg(kept);
    put_back.args(["--exact=k", "--replace", "--apply", &format!("--revision={revision}")]);
    outcome(put_back.args(["--endpoints", cluster.endpoint(0)])).expect("the copy has the history");
    text(&cluster.client(0).get("k").await.expect("the key").value)
}

async fn term(cluster: &Members, member: usize) -> u64 {
    cluster.status(member).await.expect("a status").raft_term
}

async fn restart(cluster: &mut Members, member: usize) {
    cluster.kill(member);
    cluster.spawn(member);
    cluster.wait_until_healthy().await;
}

/// Waits for `member` to exit with 1, and returns its last line.
async fn refusal(cluster: &mut Members, member: usize) -> String {
    cluster.spawn(member);
    assert_eq!(cluster[member].ended().await.code(), Some(1));
    cluster.log(member).lines().last().unwrap_or_default().to_owned()
}

fn take_copy(cluster: &mut Members, member: usize) {
    cluster.kill(member);
    copy(cluster.data(member), &cluster.data(member).with_extension("copy"));
}

fn put_back(cluster: &mut Members, member: usize, token: &str) {
    cluster.kill(member);
    cluster[member].wipe();
    copy(&cluster.data(member).with_extension("copy"), cluster.data(member));
    cluster.set_flag(member, "restored", token);
}

#[tokio::test]
async fn a_forced_member_starts_above_the_lost_writes_and_keeps_its_history_in_a_file() {
    let mut cluster = Members::start_light(&kelson(), &[LENIENT]).await;
    let first = cluster.client(0).put("k", "first").await;
    cluster.client(0).put("k", "second").await;
    cluster.kill(0);
    cluster.leader_after(1, 0).await;
    let seen = cluster.client(1).put("k", "lost").await;
    (1..MEMBERS).for_each(|member| cluster.kill(member));

    cluster.set_flag(0, "force-new-cluster", "true");
    cluster.set_flag(0, "new-revision", "2");
    assert!(refusal(&mut cluster, 0).await.contains("--new-revision must be above"));
    cluster.set_flag(0, "new-revision", "0");
    restart(&mut cluster, 0).await;
    let raised = cluster.client(0).revision().await;
    assert!(raised > seen && !has_history(&cluster, 0, seen).await);
    assert_eq!(cluster.client(0).get("k").await.unwrap().value, "second");

    // The member is alone now, so the flag changes nothing.
    assert_eq!(cluster.client(0).put("other", "v").await, raised + 1);
    restart(&mut cluster, 0).await;
    assert_eq!(cluster.client(0).revision().await, raised + 1);
    assert!(has_history(&cluster, 0, raised).await);

    let [kept] = &kept_copies(&cluster, 0)[..] else {
        panic!("{:?}", kept_copies(&cluster, 0));
    };
    assert_eq!(recover_value(&cluster, kept, first).await, "first");

    // The raised state is in no log, so a new member must get it as a snapshot.
    cluster.wipe(1);
    cluster.add(0, 1).await;
    cluster.start_voter(1).await;
    let revision = cluster.client(1).put("k", "two members").await;
    assert_eq!(revision, raised + 3);
    cluster.assert_equal_hashes(revision).await;
}

#[tokio::test]
async fn a_large_history_is_copied_after_the_start_and_across_restarts() {
    let mut cluster = Members::start_single(&[]).await;
    let client = cluster.client(0);
    let lease = client.grant(3600).await;
    // The first step of the copy ends among these rows, which the raise makes dead.
    for _ in 0..12 {
        client.put_request(put_leased("large", vec![7; 1 << 20], lease)).await.unwrap();
    }
    let first = client.put("k", "first").await;
    let second = client.put("k", "second").await;
    cluster.set_flag(0, "force-new-cluster", "true");
    restart(&mut cluster, 0).await;
    let log = cluster.log(0);
    let (outage, _) = log.rsplit_once("serving peer traffic").unwrap();
    assert!(!outage.contains("kept a copy"), "{outage}");

    // The operator removes the flag, and then recovers a second time.
    cluster.client(0).revoke(lease).await.unwrap();
    for is_forced in ["false", "true", "false"] {
        cluster.set_flag(0, "force-new-cluster", is_forced);
        restart(&mut cluster, 0).await;
    }
    let is_complete = |path: &PathBuf| path.extension().is_some_and(|extension| extension == "db");
    eventually("complete copies", async || kept_copies(&cluster, 0).iter().all(is_complete)).await;
    assert_eq!(kept_copies(&cluster, 0).len(), 2);
    let kept = cluster.data(0).join(format!("member/before-raise-{second}.db"));
    assert_eq!(recover_value(&cluster, &kept, first).await, "first");
    let client = cluster.client(0);
    let is_compacted = async || client.status().await.unwrap().db_size_in_use < 1 << 20;
    eventually("the compaction", is_compacted).await;
}

#[tokio::test]
async fn the_history_of_a_full_database_outlasts_a_graceful_restart() {
    let mut cluster = Members::start_single(&["--quota-backend-bytes=20000000"]).await;
    let client = cluster.client(0);
    while client.put_request(put_leased("large", vec![7; 500_000], 0)).await.is_ok() {}
    cluster[0].stop().await;
    cluster.set_flag(0, "force-new-cluster", "true");
    cluster.spawn(0);
    cluster[0].logs("copying the history from before the raise").await;
    // Under the alarm, a compaction stops waiting for a long read after 2 s. The copy goes on after 3 s.
    tokio::time::sleep(Duration::from_millis(2500)).await;
    cluster[0].stop().await;
    cluster.set_flag(0, "force-new-cluster", "false");
    cluster.spawn(0);
    cluster[0].logs("kept a copy of the database").await;
}

#[tokio::test]
async fn a_single_member_on_an_old_copy_is_raised_by_the_first_of_its_forced_starts() {
    let mut cluster = Members::start_single(&[]).await;
    let first = cluster.client(0).put("k", "first").await;
    take_copy(&mut cluster, 0);
    restart(&mut cluster, 0).await;
    let (mut seen, mut seen_term) = (cluster.client(0).put("k", "lost").await, term(&cluster, 0).await);
    cluster.set_flag(0, "force-new-cluster", "true");
    for _ in 0..2 {
        put_back(&mut cluster, 0, "");
        restart(&mut cluster, 0).await;
        let next = cluster.client(0).put("k", "next").await;
        assert!(next > seen + 1 && !has_history(&cluster, 0, seen).await);
        assert!(term(&cluster, 0).await > seen_term);
        restart(&mut cluster, 0).await;
        assert_eq!(cluster.client(0).revision().await, next);
        (seen, seen_term) = (next, term(&cluster, 0).await);
    }

    put_back(&mut cluster, 0, "");
    cluster.set_flag(0, "keep-revision", "true");
    restart(&mut cluster, 0).await;
    assert_eq!(cluster.client(0).revision().await, first);
    assert!(kept_copies(&cluster, 0).is_empty());
}

#[tokio::test]
async fn a_sole_voter_is_raised_after_its_replica_has_refused_the_force_and_not_again() {
    let mut cluster = Members::start_single(&[LENIENT]).await;
    start_replica(&mut cluster, 1).await;
    take_copy(&mut cluster, 0);
    restart(&mut cluster, 0).await;
    let seen = cluster.client(1).put("k", "lost").await;
    put_back(&mut cluster, 0, "");
    cluster.set_flag(0, "force-new-cluster", "true");
    assert!(refusal(&mut cluster, 0).await.contains("has committed entries that this member lacks"));
    cluster.kill(1);
    restart(&mut cluster, 0).await;
    let next = cluster.client(0).put("k", "next").await;
    assert!(next > seen + 1 && !has_history(&cluster, 0, seen).await);

    cluster.wipe(1);
    start_replica(&mut cluster, 1).await;
    assert_eq!(cluster.client(1).revision().await, next);
    cluster.kill(1);
    restart(&mut cluster, 0).await;
    assert_eq!(cluster.client(0).revision().await, next);
}

#[tokio::test]
async fn a_forced_member_that_has_missed_elections_gets_a_higher_term_and_keeps_its_revision() {
    let mut cluster = Members::start_light(&kelson(), &[]).await;
    let revision = cluster.client(0).put("k", "v").await;
    cluster.kill(0);
    let missed_from = term(&cluster, 1).await;
    while term(&cluster, 1).await < missed_from + 4 {
        cluster.kill(2);
        cluster.spawn(2);
        restart(&mut cluster, 1).await;
    }
    let seen = term(&cluster, 1).await;
    (1..MEMBERS).for_each(|member| cluster.kill(member));
    cluster.set_flag(0, "force-new-cluster", "true");
    cluster.set_flag(0, "keep-revision", "true");
    restart(&mut cluster, 0).await;
    assert!(term(&cluster, 0).await > seen);
    assert_eq!(cluster.client(0).revision().await, revision);
}

#[tokio::test]
async fn each_restore_from_the_same_copies_has_a_higher_term() {
    let mut cluster = Members::start_light(&kelson(), &[]).await;
    (0..MEMBERS).for_each(|member| take_copy(&mut cluster, member));
    let mut seen = 0;
    for revision in ["1000000", "1100000"] {
        for member in 0..MEMBERS {
            put_back(&mut cluster, member, revision);
            cluster.set_flag(member, "new-revision", revision);
        }
        cluster.spawn_all();
        cluster.wait_until_healthy().await;
        // The margin exceeds the random part of a restore's term.
        let now = term(&cluster, 0).await;
        assert!(now > seen + (1 << 20), "{now} after {seen}");
        seen = now;
        (0..MEMBERS).for_each(|member| cluster.kill(member));
    }
}

#[tokio::test]
async fn a_member_whose_clock_is_far_off_is_raised_only_to_a_given_revision() {
    for (offset, flag) in [("-26y", "force-new-cluster"), ("+40y", "restored")] {
        let Some(clock) = shifted_clock(offset) else { return };
        let mut cluster = Members::start_single(&[]).await;
        cluster.client(0).put("k", "v").await;
        cluster.kill(0);
        cluster[0].environment.extend(clock);
        cluster.set_flag(0, flag, "true");
        for _ in 0..2 {
            let refusal = refusal(&mut cluster, 0).await;
            assert!(refusal.contains("clock") && refusal.contains("pass --new-revision"), "{refusal}");
        }
        cluster.set_flag(0, "new-revision", "1000000");
        restart(&mut cluster, 0).await;
        assert_eq!(cluster.client(0).put("k", "v").await, 1_000_001);
    }
}

#[tokio::test]
async fn a_single_member_is_raised_once_for_each_token_and_for_each_given_revision() {
    let mut cluster = Members::start_single(&["--force-new-cluster=true"]).await;
    let first = cluster.client(0).put("k", "first").await;
    let second = cluster.client(0).put("k", "second").await;
    // The flag has been set since the bootstrap.
    restart(&mut cluster, 0).await;
    assert_eq!(cluster.client(0).revision().await, second);
    assert!(has_history(&cluster, 0, first).await && kept_copies(&cluster, 0).is_empty());

    cluster.set_flag(0, "force-new-cluster", "false");
    take_copy(&mut cluster, 0);
    let mut seen = second;
    for token in ["one", "two"] {
        put_back(&mut cluster, 0, token);
        restart(&mut cluster, 0).await;
        let next = cluster.client(0).put("k", token).await;
        assert!(next > seen + 1 && !has_history(&cluster, 0, seen).await);
        restart(&mut cluster, 0).await;
        assert_eq!(cluster.client(0).revision().await, next);
        seen = next;
    }

    cluster.set_flag(0, "force-new-cluster", "true");
    cluster.set_flag(0, "new-revision", &(seen + 100).to_string());
    for _ in 0..2 {
        restart(&mut cluster, 0).await;
        assert_eq!(cluster.client(0).revision().await, seen + 100);
    }
    // A later force must not take that leftover flag for a reason to keep the revision.
    cluster.kill(0);
    std::fs::remove_file(cluster.data(0).join("member/forced")).unwrap();
    assert!(refusal(&mut cluster, 0).await.contains("--new-revision must be above"));
}

#[tokio::test]
async fn copies_of_different_ages_resume_at_the_revision_that_their_refusal_names() {
    let mut cluster = Members::start_light(&kelson(), &[]).await;
    for member in 0..MEMBERS {
        cluster.client(member).put("k", &format!("in copy {member}")).await;
        take_copy(&mut cluster, member);
        restart(&mut cluster, member).await;
    }
    let seen = cluster.client(0).put("k", "lost").await;
    (0..MEMBERS).for_each(|member| cluster.kill(member));
    (0..MEMBERS).for_each(|member| put_back(&mut cluster, member, "incident"));

    // A service manager repeats the start.
    refusal(&mut cluster, 2).await;
    let refusal = refusal(&mut cluster, 2).await;
    let (_, advice) = refusal.split_once("--new-revision=").expect(&refusal);
    let (revision, _) = advice.split_once(',').expect(&refusal);
    for member in [2, 1] {
        cluster.set_flag(member, "new-revision", revision);
        cluster.spawn(member);
    }
    cluster.wait_until_healthy().await;
    // A member that finds the restored cluster running needs no revision.
    restart(&mut cluster, 0).await;
    let revision: i64 = revision.parse().unwrap();
    for member in 0..MEMBERS {
        assert_eq!(cluster.client(member).get("k").await.unwrap().value, "in copy 2");
        assert_eq!(cluster.client(member).revision().await, revision);
        assert!(!has_history(&cluster, member, seen).await);
    }
    assert_eq!(cluster.client(0).put("k", "next").await, revision + 1);
    cluster.assert_equal_hashes(revision + 1).await;
}

#[tokio::test]
async fn the_flags_of_one_lagging_member_cost_no_write_of_the_others() {
    let mut cluster = Members::start_light(&kelson(), &[]).await;
    cluster.kill(0);
    cluster.leader_after(1, 0).await;
    let newest = cluster.client(1).put("k", "acknowledged").await;
    (1..MEMBERS).for_each(|member| cluster.kill(member));

    cluster.set_flag(0, "restored", "mistake");
    assert!(refusal(&mut cluster, 0).await.contains("The data is unchanged"));
    let exists = |name| cluster.data(0).join("member").join(name).exists();
    assert!(exists("incarnations") && !exists("raise") && !exists("restored"));

    cluster.set_flag(0, "new-revision", "1000000");
    cluster.spawn(0);
    cluster[0].logs("1 of 3 voters have --restored").await;
    (1..MEMBERS).for_each(|member| cluster.spawn(member));
    cluster.wait_until_healthy().await;
    for member in 0..MEMBERS {
        assert_eq!(cluster.client(member).get("k").await.unwrap().value, "acknowledged");
        assert_eq!(cluster.client(member).revision().await, newest);
    }
}

#[tokio::test]
async fn members_with_different_revisions_wait_until_they_have_the_same() {
    let mut cluster = Members::start_light(&kelson(), &[]).await;
    (0..MEMBERS).for_each(|member| cluster.kill(member));
    for (member, revision) in [(0, "1000000"), (1, "2000000")] {
        cluster.set_flag(member, "restored", "incident");
        cluster.set_flag(member, "new-revision", revision);
        cluster.spawn(member);
    }
    cluster[1].logs("has --new-revision=1000000, and this member has 2000000").await;
    cluster.set_flag(1, "new-revision", "1000000");
    restart(&mut cluster, 1).await;
    assert_eq!(cluster.client(0).put("k", "v").await, 1_000_001);
}

#[tokio::test]
async fn a_copy_whose_last_entries_were_never_committed_joins() {
    let mut cluster = Members::start_light(&kelson(), &[]).await;
    let former = cluster.leader(0).await;
    let others = [1, 2].map(|step| (former + step) % MEMBERS);
    cluster.client(former).put("k", "first").await;
    others.into_iter().for_each(|member| cluster.kill(member));
    let client = cluster.client(former);
    for _ in 0..12 {
        // Each put must become an entry of its own.
        let unacknowledged = client.put_request(put("k", "never committed"));
        let outcome = tokio::time::timeout(Duration::from_millis(20), unacknowledged).await;
        assert!(!matches!(outcome, Ok(Ok(_))));
    }
    cluster.kill(former);
    others.into_iter().for_each(|member| cluster.spawn(member));
    cluster.wait_until_healthy().await;
    cluster.client(others[0]).put("k", "kept").await;
    others.into_iter().for_each(|member| cluster.kill(member));

    for member in 0..MEMBERS {
        cluster.set_flag(member, "restored", "incident");
        cluster.set_flag(member, "new-revision", "1000000");
    }
    // The third member stays down, so the cluster needs the former leader.
    [former, others[0]].into_iter().for_each(|member| cluster.spawn(member));
    cluster.wait_until_healthy().await;
    assert_eq!(cluster.client(former).get("k").await.unwrap().value, "kept");
    assert_eq!(cluster.client(former).put("k", "next").await, 1_000_001);
}
