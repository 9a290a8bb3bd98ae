//! A member that has learned of its removal stays out, however often it is started.

use std::fs;

use kelson_launcher::command;

use crate::cluster::changes::LENIENT;
use crate::cluster::members::Members;
use crate::cluster::settings::{MEMBERS, kelson};

const FORMER: [usize; 2] = [1, 2];

/// Returns a stopped cluster that held "old", and whose [`FORMER`] members know that member 0 was forced.
async fn forced_out() -> Members {
    let mut cluster = Members::start_light(&kelson(), &[]).await;
    cluster.client(1).put("k", "old").await;
    (0..MEMBERS).for_each(|member| cluster.kill(member));
    cluster[0].start(&kelson(), &["--force-new-cluster"]);
    cluster.wait_until_healthy().await;
    for member in FORMER {
        cluster.spawn(member);
        cluster.assert_exits_as_removed(member, 0).await;
    }
    cluster.kill(0);
    cluster
}

/// Starts `member` with `flags`, and requires that it exits before it has exchanged a message.
async fn assert_stays_out(cluster: &mut Members, member: usize, flags: &[&str]) {
    cluster[member].start(&kelson(), flags);
    cluster.assert_exits_as_removed(member, 0).await;
    assert!(!cluster.log(member).contains("serving peer traffic"));
}

/// Follows the advice in the member's log.
fn take_the_removal_back(cluster: &Members, member: usize) {
    let [from, to] = ["member/removed", "member/was-removed"].map(|name| cluster.data(member).join(name));
    let (log, advice) = (cluster.log(member), format!("rename {} to {}", from.display(), to.display()));
    assert!(log.contains(&advice), "{log}");
    fs::rename(from, to).expect("the member has recorded its removal");
}

#[tokio::test]
async fn members_that_were_forced_out_return_only_by_the_step_that_they_name() {
    let mut cluster = forced_out().await;
    for flags in [&[][..], &["--self-heal"], &["--initial-cluster-state=existing"]] {
        for member in FORMER {
            assert_stays_out(&mut cluster, member, flags).await;
        }
    }
    for member in FORMER {
        take_the_removal_back(&cluster, member);
        cluster.spawn(member);
    }
    cluster.wait_until_healthy().await;
    assert_eq!(cluster.client(2).get("k").await.expect("the key").value, "old");
}

#[tokio::test]
async fn a_force_ends_a_removal_unless_it_is_refused() {
    let mut cluster = forced_out().await;
    take_the_removal_back(&cluster, 2);
    cluster[2].start(&kelson(), &[]);
    cluster[2].logs("serving peer traffic").await;
    cluster[1].start(&kelson(), &["--force-new-cluster"]);
    assert_eq!(cluster.exit_code(1).await, Some(1));
    assert_stays_out(&mut cluster, 1, &[]).await;

    cluster.kill(2);
    for flags in [&["--force-new-cluster"][..], &[]] {
        cluster[1].start(&kelson(), flags);
        cluster.wait_until_healthy().await;
        assert_eq!(cluster.client(1).get("k").await.expect("the key").value, "old");
        cluster.kill(1);
    }
}

#[tokio::test]
async fn a_restore_ends_a_removal() {
    let mut cluster = forced_out().await;
    let mut export = command(kelson());
    export.args(["snapshot", "export", "s.db", "--data-dir"]);
    kelson_launcher::outcome(export.arg(cluster.data(0)).current_dir(&cluster[0].scratch))
        .expect("an export");
    for member in FORMER {
        cluster[member].restore(&kelson(), "s.db --replace --keep-revision").expect("a restore");
        cluster.spawn(member);
    }
    cluster.wait_until_healthy().await;
    cluster.client(1).put("k", "restored").await;
}

#[tokio::test]
async fn a_member_that_was_removed_without_data_stays_out_until_it_is_added() {
    let mut cluster = Members::start_light(&kelson(), &[LENIENT]).await;
    let id = cluster.client(2).member_id().await;
    cluster.move_leader_to(0).await;
    cluster.wipe(2);
    cluster.client(0).remove_member(id).await.expect("the removal");
    // The bootstrap flags yield the removed id again.
    cluster.spawn(2);
    cluster.assert_exits_as_removed(2, 0).await;
    assert_stays_out(&mut cluster, 2, &[]).await;

    let id = cluster.add(0, 2).await;
    assert_eq!(cluster.start_voter(2).await, id);
}
