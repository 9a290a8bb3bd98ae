//! A member whose data directory was wiped or reverted never votes, and a late founding member still joins.

use std::path::{Path, PathBuf};
use std::time::Duration;

use kelson_launcher::{copy, eventually};
use tokio::time::sleep;

use crate::cluster::histories::LOOKS_RESTORED;
use crate::cluster::members::Members;
use crate::cluster::settings::{MEMBERS, kelson};

/// Time in which an empty member that is alone would campaign twice.
const TWO_ELECTIONS: Duration = Duration::from_millis(2500);

/// Starts a cluster, and returns it with its leader and its two followers.
async fn start() -> (Members, usize, [usize; 2]) {
    let cluster = Members::start_light(&kelson(), &["--pre-vote=false"]).await;
    let leader = cluster.leader(0).await;
    (cluster, leader, [1, 2].map(|step| (leader + step) % MEMBERS))
}

fn beside(cluster: &Members, member: usize, suffix: &str) -> PathBuf {
    cluster.data(member).with_extension(suffix)
}

fn rename(from: &Path, to: &Path) {
    std::fs::rename(from, to).expect("own data can be moved");
}

/// Kills the member and moves its data directory aside.
fn take_disk(cluster: &mut Members, member: usize) {
    cluster.kill(member);
    rename(cluster.data(member), &beside(cluster, member, "own"));
}

/// Starts the member on the directory that [`take_disk`] moved aside, and requires that all members serve.
async fn return_disk(cluster: &mut Members, member: usize) {
    std::fs::remove_dir_all(cluster.data(member)).expect("own data can be removed");
    rename(&beside(cluster, member, "own"), cluster.data(member));
    cluster.spawn(member);
    cluster.wait_until_healthy().await;
    let revision = cluster.client(member).put("returned", "yes").await;
    cluster.assert_equal_hashes(revision).await;
}

/// Waits for the member to exit with etcd's error, and requires that its last line contains `finding`.
async fn assert_refused(cluster: &mut Members, member: usize, finding: &str) {
    let status = cluster[member].ended().await;
    let log = cluster.log(member);
    let last = log.lines().last().unwrap_or_default();
    assert_eq!(status.code(), Some(1), "{last}");
    for part in [
        "has already been bootstrapped",
        finding,
        "Start it on the data directory",
        "run `kelson member remove ",
        "`kelson member add NAME --peer-urls=URLS`",
    ] {
        assert!(last.contains(part), "{last}");
    }
}

/// Requires that an old copy waits beside its lone informant, and exits once `absent` has given that a
/// quorum.
async fn assert_waits_for_a_quorum(cluster: &mut Members, member: usize, absent: usize) {
    cluster[member].logs(LOOKS_RESTORED).await;
    cluster.spawn(absent);
    assert_refused(cluster, member, "is older than that run").await;
}

#[tokio::test]
async fn a_wiped_member_that_starts_first_cannot_help_a_lagging_one_to_erase_writes() {
    let (mut cluster, leader, [lagging, wiped]) = start().await;
    cluster.client(lagging).put("early", "1").await;
    cluster.kill(lagging);
    cluster.client(leader).put("late", "acknowledged").await;
    cluster.kill(leader);
    take_disk(&mut cluster, wiped);

    cluster.spawn(wiped);
    sleep(TWO_ELECTIONS).await;
    cluster.kill(wiped);
    cluster.spawn(wiped);
    cluster.spawn(lagging);
    assert_refused(&mut cluster, wiped, "was empty").await;

    // The directory stays refused when no peer is there to say so.
    cluster.kill(lagging);
    cluster.spawn(wiped);
    assert_refused(&mut cluster, wiped, "was empty").await;
    cluster.set_flag(wiped, "force-new-cluster", "true");
    cluster.spawn(wiped);
    assert_refused(&mut cluster, wiped, "cannot force a new cluster").await;
    cluster.set_flag(wiped, "force-new-cluster", "false");

    cluster.spawn(lagging);
    cluster.spawn(leader);
    cluster.wait_until_healthy().await;
    assert!(cluster.client(lagging).get("late").await.is_some());
    return_disk(&mut cluster, wiped).await;
}

/// Members that are restored from copies, or upgraded from release 0.1.0, start without the file. They know
/// their peers by their published names.
#[tokio::test]
async fn a_wiped_member_is_refused_by_peers_that_have_no_incarnation_file() {
    let (mut cluster, leader, [other, wiped]) = start().await;
    take_disk(&mut cluster, wiped);
    cluster.client(other).put("after", "all have published").await;
    cluster.kill(leader);
    cluster.kill(other);
    // With its file, the third directory would be of the history before the restore.
    let third = beside(&cluster, wiped, "own");
    for data in [cluster.data(leader), cluster.data(other), &third] {
        std::fs::remove_file(data.join("member/incarnations")).expect("the file exists");
    }
    cluster.spawn(leader);
    cluster.spawn(other);
    cluster.wait_until_healthy().await;
    cluster.spawn(wiped);
    assert_refused(&mut cluster, wiped, "was empty").await;
    return_disk(&mut cluster, wiped).await;
}

#[tokio::test]
async fn a_copy_from_an_earlier_run_is_refused_after_all_members_have_restarted() {
    let (mut cluster, leader, [other, reverted]) = start().await;
    cluster.kill(reverted);
    copy(cluster.data(reverted), &beside(&cluster, reverted, "old"));
    cluster.spawn(reverted);
    cluster.wait_until_healthy().await;
    cluster.client(reverted).put("after", "the copy").await;
    take_disk(&mut cluster, reverted);
    cluster.kill(leader);
    cluster.kill(other);
    rename(&beside(&cluster, reverted, "old"), cluster.data(reverted));

    // Restarts without a peer raise the incarnation number beyond the one that the peers know.
    for start in 3..=5 {
        cluster.spawn(reverted);
        eventually("the start", || async {
            (cluster.log(reverted).matches("serving peer traffic").count() == start).then_some(())
        })
        .await;
        cluster.kill(reverted);
    }
    cluster.spawn(reverted);
    cluster.spawn(leader);
    assert_waits_for_a_quorum(&mut cluster, reverted, other).await;
    return_disk(&mut cluster, reverted).await;
}

/// Freezes the member while its directory is copied, as a volume snapshot would, and then writes through it.
async fn snapshot_and_write(cluster: &Members, member: usize) {
    cluster[member].signal(libc::SIGSTOP);
    // A thread that is in a system call stops when that returns.
    sleep(Duration::from_millis(200)).await;
    copy(cluster.data(member), &beside(cluster, member, "old"));
    cluster[member].signal(libc::SIGCONT);
    for n in 0..20 {
        cluster.client(member).put(&format!("k{n}"), "after the copy").await;
    }
}

#[tokio::test]
async fn a_snapshot_of_a_running_follower_is_refused_by_its_leader_at_once() {
    let (mut cluster, _, [other, reverted]) = start().await;
    // With the third member down, every write needs the acknowledgement that the copy takes back.
    cluster.kill(other);
    snapshot_and_write(&cluster, reverted).await;
    take_disk(&mut cluster, reverted);
    rename(&beside(&cluster, reverted, "old"), cluster.data(reverted));
    cluster.spawn(reverted);
    assert_waits_for_a_quorum(&mut cluster, reverted, other).await;
}

#[tokio::test]
async fn a_snapshot_of_a_running_leader_is_refused_by_a_restarted_follower() {
    let (mut cluster, reverted, [informant, other]) = start().await;
    snapshot_and_write(&cluster, reverted).await;
    // Progress is reported every second and saved every five.
    sleep(Duration::from_secs(8)).await;
    take_disk(&mut cluster, reverted);
    cluster.kill(informant);
    cluster.kill(other);
    rename(&beside(&cluster, reverted, "old"), cluster.data(reverted));
    cluster.spawn(informant);
    cluster.spawn(reverted);
    assert_waits_for_a_quorum(&mut cluster, reverted, other).await;
    return_disk(&mut cluster, reverted).await;
}

#[tokio::test]
async fn a_late_founding_member_joins_even_when_it_is_needed_for_the_quorum() {
    let mut cluster = Members::prepared(&kelson(), &[]);
    // A start that meets no peer leaves no trace at any peer.
    cluster.spawn(2);
    sleep(TWO_ELECTIONS).await;
    take_disk(&mut cluster, 2);
    cluster.spawn(0);
    cluster.spawn(1);
    cluster.wait_until_healthy().await;
    cluster.client(1).put("before", "the third member").await;
    cluster.kill(0);
    cluster.spawn(2);
    cluster.wait_until_healthy().await;
    assert!(cluster.client(2).get("before").await.is_some());
}

#[tokio::test]
async fn a_copy_that_is_started_elsewhere_is_refused_and_the_original_keeps_running() {
    let (mut cluster, leader, [original, other]) = start().await;
    // After a write, the copy would be refused for its outdated log. So wait until the members have stopped
    // writing by themselves.
    eventually("a quiet cluster", async || {
        let before = cluster.status(leader).await.map(|status| status.raft_index);
        sleep(Duration::from_secs(5)).await;
        before == cluster.status(leader).await.map(|status| status.raft_index)
    })
    .await;
    let clone = cluster.reserve(&[]);
    cluster[original].signal(libc::SIGSTOP);
    copy(cluster.data(original), cluster.data(clone));
    cluster[original].signal(libc::SIGCONT);
    cluster.spawn(clone);
    for peer in [leader, other] {
        cluster[peer].logs("runs on a copy of a remote peer's data directory").await;
    }
    cluster[clone].logs("already runs elsewhere").await;

    // The copy does not take the place of an original that is restarting.
    cluster.kill(original);
    sleep(TWO_ELECTIONS).await;
    cluster.spawn(original);
    eventually("the original", async || cluster.is_healthy(original).await).await;
    cluster.kill(clone);
    let revision = cluster.client(original).put("k", "v").await;
    cluster.assert_equal_hashes(revision).await;
}
