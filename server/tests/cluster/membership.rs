//! Members are added, moved and removed while the cluster serves.

use kelson_launcher::eventually;
use kelson_launcher::membership::{ids, unused_url};

use crate::cluster::changes::{BACKLOG, LENIENT, SLOW_APPLY};
use crate::cluster::left_behind::{SHORT_LOG, purges};
use crate::cluster::load::{Load, Route, errors, fresh_writers};
use crate::cluster::members::Members;
use crate::cluster::settings::{MEMBERS, kelson};
use crate::cluster::verdict::judge;

/// Writes between two changes.
const WRITES_BETWEEN: u64 = 500;

#[tokio::test]
async fn every_member_is_replaced_under_load_and_no_request_fails_at_one_that_stays() {
    let mut cluster = Members::start(&kelson(), &[LENIENT]).await;
    let successors = [(); MEMBERS].map(|()| cluster.reserve(&[LENIENT]));
    let load = Load::start(&cluster, fresh_writers(), 0, Route::Pinned);
    successors.iter().for_each(|member| load.shared.fault_begins(*member));

    // A follower is removed through the leader, a leader through a follower, and a leader through itself.
    let rounds = [(0, 1, 1), (1, 1, 2), (2, 2, 2)];
    let mut new_ids = Vec::new();
    for ((old, leader, via), new) in rounds.into_iter().zip(successors) {
        load.shared.progress(WRITES_BETWEEN).await;
        new_ids.push(cluster.add(via, new).await);
        cluster.start_voter(new).await;
        load.shared.fault_ends(new);
        load.shared.progress(WRITES_BETWEEN).await;
        cluster.move_leader_to(leader).await;

        let id = cluster.client(old).member_id().await;
        load.shared.fault_begins(old);
        let removed = cluster.client(via).remove_member(id).await.expect("the removal");
        assert!(!ids(&removed.members).contains(&id));
        cluster.assert_exits_as_removed(old, 0).await;
        if old == leader {
            let log = cluster.log(old);
            let (as_member, _) = log.split_once("data-dir used by this member").expect("it has logged that");
            assert!(
                as_member.contains("leadership transfer starting"),
                "the leader committed its own removal"
            );
        }
    }
    load.shared.progress(WRITES_BETWEEN).await;
    let summary = load.stop().await;
    println!(
        "replaced all members: {} writes OK, {} failed at members that stay, {} at absent ones",
        summary.succeeded, summary.unexcused, summary.excused
    );
    assert_eq!(summary.unexcused, 0, "{}", errors(&summary.writers));

    new_ids.sort_unstable();
    let mut revision = 0;
    for member in successors {
        let client = cluster.client(member);
        assert_eq!(ids(&client.member_list().await.members), new_ids);
        (revision, _) = judge(&client, &summary.writers, 0..=0).await;
    }
    cluster.assert_equal_hashes(revision).await;
}

#[tokio::test]
async fn one_member_stays_writable_until_the_second_has_caught_up() {
    let mut cluster = Members::start_single(&[]).await;
    let id = cluster.add(0, 1).await;
    cluster.write_backlog(0).await;
    // The member also elects itself while the joiner is not running.
    cluster.kill(0);
    cluster.spawn(0);
    cluster.wait_until_healthy().await;

    cluster.spawn_armed(1, SLOW_APPLY);
    let report = cluster.wait_for_line(1, "catching up with the leader").await;
    assert!(report["leader-commit-index"].as_u64() > Some(BACKLOG as u64), "{report}");
    assert!(report["percent"].as_u64().is_some_and(|percent| percent < 100), "{report}");
    assert!(report["received-bytes"].as_u64() > Some(0), "{report}");
    assert!(report["time-left"].is_string(), "{report}");
    cluster.kill(1);

    assert_eq!(cluster.start_voter(1).await, id);
    let promoted = cluster.wait_for_line(0, "promote member").await;
    assert_eq!(promoted["promoted-member-id"], format!("{id:x}"));
    // Only a voter can lead.
    cluster.move_leader_to(1).await;
    let revision = cluster.client(1).put("after", "the promotion").await;
    cluster.assert_equal_hashes(revision).await;
}

#[tokio::test]
async fn a_joiner_that_needs_a_snapshot_logs_its_size() {
    // A snapshot has the rows as they are stored, so the large value must stay large.
    let mut cluster = Members::start_single(&[&SHORT_LOG[..], &["--compression=false"]].concat()).await;
    let client = cluster.client(0);
    client.put("large", &"v".repeat(1 << 20)).await;
    cluster.write_backlog(0).await;
    // A purge may stop at the checkpoint before its own, so only the second is certain to delete entries.
    eventually("the log to be purged", || async {
        client.put("more", "").await;
        (purges(&cluster.log(0), 0) >= 2).then_some(())
    })
    .await;

    cluster.add(0, 1).await;
    cluster.start_voter(1).await;
    let bytes =
        async |message, field| cluster.wait_for_line(1, message).await[field].as_u64().expect("a size");
    let announced = bytes("receiving database snapshot", "total-bytes").await;
    let received = bytes("received database snapshot", "received-bytes").await;
    assert!(received > 1 << 20 && announced.abs_diff(received) < received / 10, "{announced} {received}");
    assert_eq!(cluster.wait_for_line(1, "caught up with the leader").await["percent"], 100);
    cluster.assert_equal_hashes(client.revision().await).await;
}

#[tokio::test]
async fn a_removed_member_exits_and_its_id_never_returns() {
    let mut cluster = Members::start_light(&kelson(), &[LENIENT]).await;
    let client = cluster.client(0);
    let (running, stopped) = (1, 2);
    let mut removed = Vec::new();
    for member in [running, stopped] {
        removed.push(cluster.client(member).member_id().await);
    }
    cluster.kill(stopped);
    client.remove_member(removed[1]).await.expect("the removal");
    client.remove_member(removed[0]).await.expect("the removal");
    cluster.assert_exits_as_removed(running, 0).await;
    let line = cluster.wait_for_line(0, "removed member").await;
    assert!(removed.iter().any(|id| line["removed-remote-peer-id"] == format!("{id:x}")), "{line}");

    // The removed ids survive a restart of the only member that knows them.
    cluster.kill(0);
    cluster.spawn(0);
    cluster.wait_until_healthy().await;
    for (member, before) in [(running, 1), (stopped, 0)] {
        cluster.spawn(member);
        cluster.assert_exits_as_removed(member, before).await;
    }
    // The bootstrap flags yield the removed id again.
    cluster.wipe(stopped);
    cluster.spawn(stopped);
    cluster.assert_exits_as_removed(stopped, 1).await;

    // An addition at the same address does not revive the old data directory.
    let client = cluster.client(0);
    let id = cluster.add(0, running).await;
    assert!(!removed.contains(&id));
    cluster.spawn(running);
    cluster.assert_exits_as_removed(running, 2).await;
    cluster.wipe(running);
    assert_eq!(cluster.start_voter(running).await, id);
    assert_eq!(client.member_list().await.members.len(), 2);
}

#[tokio::test]
async fn a_member_restarts_at_its_updated_peer_url() {
    let mut cluster = Members::start_light(&kelson(), &[]).await;
    let (id, url) = (cluster.client(2).member_id().await, unused_url());
    cluster.client(0).update_member(id, &[&url]).await.expect("the update");
    cluster.kill(2);
    cluster.client(0).put("while", "it moves").await;
    cluster[2].peer_url = url.clone();
    cluster.spawn(2);
    cluster.wait_until_healthy().await;

    // With another member down, a write needs the one that moved.
    cluster.kill(1);
    cluster.wait_until_healthy().await;
    let revision = cluster.client(0).put("after", "the move").await;
    cluster.assert_equal_hashes(revision).await;
    assert_eq!(cluster.client(2).member_id().await, id);
}

/// A cluster of two needs both members to undo the update.
#[tokio::test]
async fn a_member_that_restarts_before_it_has_moved_stays_reachable() {
    let mut cluster = Members::start_single(&[]).await;
    let id = cluster.add(0, 1).await;
    cluster.start_voter(1).await;
    let client = cluster.client(0);
    client.update_member(id, &[&unused_url()]).await.expect("the update");
    cluster.kill(1);
    cluster.spawn(1);
    cluster.wait_until_voter(1).await;
    // Only with member 0 as the leader does a write depend on the URL of member 1.
    cluster.move_leader_to(0).await;
    let corrected = client.update_member(id, &[&cluster[1].peer_url]).await;
    corrected.expect("the second update");
}

#[tokio::test]
async fn a_member_that_was_not_added_is_told_the_command() {
    let mut cluster = Members::start_single(&[]).await;
    cluster.set_flag(1, "initial-cluster-state", "existing");
    cluster.spawn(1);
    assert_eq!(cluster.exit_code(1).await, Some(1));
    let (log, url) = (cluster.log(1), &cluster[1].peer_url);
    assert!(log.contains(&format!("run `kelson member add m1 --peer-urls={url}` first")), "{log}");
    cluster.add(0, 1).await;
    cluster.start_voter(1).await;
}

#[tokio::test]
async fn the_commands_in_a_wiped_members_error_bring_it_back() {
    let mut cluster = Members::start_light(&kelson(), &[LENIENT]).await;
    let revision = cluster.client(2).put("before", "the loss").await;
    let old = cluster.client(2).member_id().await;
    let command = format!("run `kelson member remove {old:x}` and `kelson member add ");
    cluster.wipe(2);
    for state in ["new", "existing"] {
        cluster.set_flag(2, "initial-cluster-state", state);
        cluster.spawn(2);
        assert_eq!(cluster.exit_code(2).await, Some(1));
        let log = cluster.log(2);
        assert!(log.lines().last().is_some_and(|line| line.contains(&command)), "{state}: {log}");
    }

    cluster.client(0).remove_member(old).await.expect("the removal");
    let id = cluster.add(0, 2).await;
    assert_eq!(cluster.start_voter(2).await, id);
    cluster.assert_equal_hashes(revision).await;
}
