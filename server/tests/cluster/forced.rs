//! `--force-new-cluster` after the permanent loss of a quorum.

use kelson_launcher::membership::ids;
use kelson_launcher::{Page, command, eventually};

use crate::cluster::load::{Load, Route, fresh_writers};
use crate::cluster::members::Members;
use crate::cluster::settings::{MEMBERS, kelson};
use crate::cluster::verdict::judge;

#[tokio::test]
async fn a_forced_follower_keeps_every_acknowledged_write_and_grows_again() {
    let mut cluster = Members::start(&kelson(), &[]).await;
    let leader = cluster.leader(0).await;
    let [survivor, other] = [1, 2].map(|step| (leader + step) % MEMBERS);
    let before = cluster.status(survivor).await.and_then(|status| status.header).expect("a header");

    // With the third member down, every acknowledged write is in the survivor's log. It is killed first, so
    // that it has not learned of the last commits.
    cluster.kill(other);
    let load = Load::start(&cluster, fresh_writers(), 0, Route::Roaming);
    load.shared.progress(2_000).await;
    cluster.kill(survivor);
    cluster.kill(leader);
    let writers = load.stop().await.writers;

    cluster.set_flag(survivor, "force-new-cluster", "true");
    // The verdict needs the whole history.
    cluster.set_flag(survivor, "keep-revision", "true");
    let mut states = Vec::new();
    for starts in 1..=2 {
        cluster.spawn(survivor);
        cluster.wait_until_healthy().await;
        let client = cluster.client(survivor);
        let (revision, tally) = judge(&client, &writers, 0..=0).await;
        states.push((revision, tally, cluster.assert_equal_hashes(revision).await));
        let list = client.member_list().await;
        assert_eq!(ids(&list.members), [before.member_id]);
        assert_eq!(list.header.expect("header").cluster_id, before.cluster_id);
        assert_eq!(cluster.log(survivor).matches("forcing restart member").count(), starts);
        cluster.kill(survivor);
    }
    assert_eq!(states[0], states[1]);

    cluster.set_flag(survivor, "force-new-cluster", "false");
    cluster.spawn(survivor);
    cluster.wait_until_healthy().await;
    // A former member that comes back learns that it was removed.
    cluster.spawn(leader);
    cluster.assert_exits_as_removed(leader, 0).await;

    cluster.wipe(leader);
    cluster.add(survivor, leader).await;
    cluster.start_voter(leader).await;
    let (revision, _) = judge(&cluster.client(leader), &writers, 0..=0).await;
    assert_eq!(cluster.assert_equal_hashes(revision).await, states[0].2);
    assert_eq!(cluster.client(leader).put("z", "two members").await, revision + 1);
}

#[tokio::test]
async fn former_members_learn_of_their_removal_while_the_forced_cluster_lacks_a_quorum() {
    let mut cluster = Members::start_light(&kelson(), &[]).await;
    let joiner = cluster.reserve(&[]);
    cluster.client(0).put("k", "v").await;
    (0..MEMBERS).for_each(|member| cluster.kill(member));
    cluster.set_flag(0, "force-new-cluster", "true");
    cluster.spawn(0);
    cluster.wait_until_healthy().await;
    cluster.add(0, joiner).await;
    cluster.start_voter(joiner).await;
    cluster.kill(joiner);
    eventually("the loss of the quorum", async || {
        cluster.status(0).await.is_some_and(|status| status.leader == 0)
    })
    .await;
    cluster.spawn(1);
    cluster.assert_exits_as_removed(1, 0).await;
}

#[tokio::test]
async fn a_copy_that_is_forced_at_another_address_says_how_to_update_its_peer_url() {
    const WARNING: &str = "the forced member's peer URLs are not its own; update them before adding members, or those \
                           will dial the former address";
    let mut cluster = Members::start_single(&["--force-new-cluster"]).await;
    let id = cluster.client(0).member_id().await;
    cluster.kill(0);
    cluster.spawn(0);
    cluster.wait_until_healthy().await;
    assert!(cluster.logged(0, WARNING).is_empty());

    cluster.kill(0);
    std::fs::rename(cluster.data(0), cluster.data(1)).expect("own data can be moved");
    cluster.spawn(1);
    let remedy = format!("kelson member update {id:x} --peer-urls={}", cluster[1].peer_url);
    assert_eq!(cluster.wait_for_line(1, WARNING).await["remedy"], remedy);
}

/// The steps are those of "Force a survivor again" in `docs/by-hand.md`.
#[tokio::test]
async fn a_survivor_is_forced_a_second_time_once_its_mark_is_deleted() {
    let mut cluster = Members::start_single(&["--force-new-cluster"]).await;
    cluster.set_flag(1, "force-new-cluster", "false");
    cluster.add(0, 1).await;
    cluster.start_voter(1).await;
    cluster.client(0).put("k", "v").await;
    let page = Page::new(include_str!("../../../docs/by-hand.md"), "sh");
    let block = page.block("Force a survivor again 1");
    let block = block.replace("/var/lib/kelson", &cluster.data(0).display().to_string());
    let delete_mark = || assert!(command("sh").args(["-ec", &block]).status().unwrap().success());
    let restart_is_refused = async |cluster: &mut Members, reason: &str| {
        cluster.spawn(0);
        assert_eq!(cluster[0].ended().await.code(), Some(1));
        let log = cluster.log(0);
        let last = log.lines().last().unwrap_or_default();
        assert!(last.contains(reason), "{last}");
    };

    // Without the mark, a running member still prevents the force.
    cluster.kill(0);
    delete_mark();
    restart_is_refused(&mut cluster, "quorum").await;
    cluster.kill(1);
    restart_is_refused(&mut cluster, "still set from this member's previous start").await;

    delete_mark();
    cluster.spawn(0);
    cluster.wait_until_healthy().await;
    assert_eq!(cluster.client(0).get("k").await.unwrap().value, "v");
    assert_eq!(cluster.client(0).member_list().await.members.len(), 1);
}
