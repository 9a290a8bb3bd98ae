//! `--self-heal`: a member whose volume is lost returns under a new id, with the flags that it always had.

use kelson_launcher::eventually;
use kelson_launcher::membership::ids;

use crate::cluster::changes::{LENIENT, SLOW_APPLY};
use crate::cluster::members::Members;
use crate::cluster::settings::{MEMBERS, kelson};

const REPLACED: &str = "the data directory was empty; replaced the lost member by a new one";

/// Bootstraps three members. `--strict-reconfig-check` stays on, as in a StatefulSet.
async fn start() -> Members {
    Members::start_light(&kelson(), &["--self-heal"]).await
}

/// Requires that `member` votes in a cluster of three that has none of `lost`, and that all hold the same
/// data. Returns its id.
async fn assert_healed(cluster: &mut Members, member: usize, lost: &[u64]) -> u64 {
    let id = cluster.wait_until_voter(member).await;
    let client = cluster.client(member);
    let listed = ids(&client.member_list().await.members);
    assert!(listed.len() == MEMBERS && listed.contains(&id), "{listed:x?}");
    assert!(!lost.iter().any(|id| listed.contains(id)), "{listed:x?}");
    cluster.assert_equal_hashes(client.put("after", "healing").await).await;
    id
}

#[tokio::test]
async fn a_wiped_member_replaces_itself_each_time() {
    let mut cluster = start().await;
    for member in 0..MEMBERS {
        assert!(cluster.logged(member, REPLACED).is_empty(), "{}", cluster.log(member));
    }
    cluster.client(0).put("before", "the loss").await;
    let member = cluster.leader(0).await;
    let mut lost = vec![cluster.client(member).member_id().await];
    for _ in 0..2 {
        cluster.wipe(member);
        cluster.spawn(member);
        let id = assert_healed(&mut cluster, member, &lost).await;
        let line = cluster.wait_for_line(member, REPLACED).await;
        assert_eq!(line["old-member-id"], format!("{:x}", lost[lost.len() - 1]));
        assert_eq!(line["local-member-id"], format!("{id:x}"));
        assert!(cluster.client(member).get("before").await.is_some());
        lost.push(id);
    }

    // A restart on intact data keeps the id.
    cluster.kill(member);
    cluster.spawn(member);
    assert_eq!(assert_healed(&mut cluster, member, &lost[..2]).await, lost[2]);
}

#[tokio::test]
async fn a_wiped_member_waits_for_a_quorum_and_says_why() {
    let mut cluster = start().await;
    cluster.client(2).put("before", "the loss").await;
    let lost = cluster.client(2).member_id().await;
    cluster.kill(0);
    cluster.kill(1);
    cluster.wipe(2);

    // Without a peer, the member cannot distinguish a lost volume from the first bootstrap.
    cluster.spawn(2);
    let unconfirmed = "the data directory is empty; waiting for a quorum to confirm that this member is new";
    cluster.wait_for_line(2, unconfirmed).await;
    cluster.spawn(0);
    let no_quorum = format!("the cluster knows this member as {lost:x}, but has no quorum");
    eventually(&no_quorum, || async { cluster.log(2).contains(&no_quorum).then_some(()) }).await;
    assert!(cluster.logged(2, REPLACED).is_empty());

    cluster.spawn(1);
    assert_healed(&mut cluster, 2, &[lost]).await;
    assert!(cluster.client(2).get("before").await.is_some());
}

#[tokio::test]
async fn a_member_that_is_killed_or_wiped_while_it_heals_still_heals() {
    let mut cluster = start().await;
    cluster.write_backlog(2).await;
    let mut lost = vec![cluster.client(2).member_id().await];
    for (interruptions, is_wiped) in [(1, false), (2, true)] {
        let reports = cluster.logged(2, "catching up with the leader").len();
        cluster.wipe(2);
        cluster.spawn_armed(2, SLOW_APPLY);
        eventually("the catch-up to begin", || async {
            (cluster.logged(2, "catching up with the leader").len() > reports).then_some(())
        })
        .await;
        cluster.kill(2);
        let replacements = cluster.logged(2, REPLACED);
        assert_eq!(replacements.len(), interruptions);
        let interrupted = replacements[interruptions - 1]["local-member-id"].as_str().expect("an id");
        let interrupted = u64::from_str_radix(interrupted, 16).expect("a hexadecimal id");
        if is_wiped {
            cluster.wipe(2);
            lost.push(interrupted);
        }
        cluster.spawn(2);
        let id = assert_healed(&mut cluster, 2, &lost).await;
        assert_eq!(id == interrupted, !is_wiped);
        lost.push(id);
    }
}

#[tokio::test]
async fn a_wiped_member_of_a_grown_cluster_heals_when_its_peers_start_after_it() {
    let mut cluster = Members::start_single(&["--self-heal", LENIENT]).await;
    let mut lost = 0;
    for member in 1..MEMBERS {
        cluster.add(0, member).await;
        lost = cluster.start_voter(member).await;
    }
    for member in 0..MEMBERS {
        cluster.kill(member);
    }
    cluster.wipe(2);
    // These flags yield ids that the cluster has never had.
    cluster.set_flag(2, "initial-cluster-state", "new");
    cluster.spawn(2);
    cluster.wait_for_line(2, "serving peer traffic").await;
    cluster.spawn(0);
    cluster.spawn(1);
    assert_healed(&mut cluster, 2, &[lost]).await;
    assert!(!cluster.data(2).join("member/known").exists());
}

#[tokio::test]
async fn members_without_the_flag_let_no_stranger_replace_a_stopped_member() {
    let mut cluster = Members::start_light(&kelson(), &[LENIENT]).await;
    let listed = ids(&cluster.client(0).member_list().await.members);
    cluster.kill(2);
    let stranger = cluster.reserve(&["--self-heal"]);
    cluster[stranger].name = cluster[2].name.clone();
    let peers = [0, 1, stranger].map(|index| format!("{}={}", cluster[index].name, cluster[index].peer_url));
    cluster[stranger].initial_cluster = peers.join(",");
    cluster.spawn(stranger);
    cluster[stranger].logs("runs without --self-heal").await;
    cluster.kill(stranger);

    assert!(!cluster.data(stranger).join("member/snap/db").exists());
    cluster.spawn(2);
    assert_eq!(ids(&cluster.client(0).member_list().await.members), listed);
    assert_healed(&mut cluster, 2, &[]).await;
}
