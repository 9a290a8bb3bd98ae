//! `Maintenance.Snapshot` on members that lag, were deposed, or have no leader.

use std::fs;
use std::time::Duration;

use futures::TryStreamExt;
use kelson_launcher::{Member, command_in, eventually, within};
use kelson_proto::etcdserverpb as pb;

use crate::backup::data::Client;
use crate::backup::member::{cluster, leader_first, start_all};
use crate::backup::tools::{kelson, number_after, run};

const STALE: &str = "sending a stale snapshot";

/// Requests a snapshot of `member` through `client`, and returns its revision.
async fn snapshot_revision(member: &Member, client: &Client) -> Result<i64, tonic::Status> {
    let messages = client.maintenance().snapshot(pb::SnapshotRequest {}).await?;
    let blobs: Vec<_> = messages.into_inner().map_ok(|message| message.blob).try_collect().await?;
    fs::write(member.scratch.join("s.db"), blobs.concat()).expect("writable");
    let status = run(&kelson(), &member.scratch, "snapshot status s.db -w json").expect("a snapshot");
    Ok(number_after(&status, "\"revision\":"))
}

/// The follower receives the leader's state, and takes longer to install it than a snapshot waits.
#[tokio::test]
#[cfg_attr(not(debug_assertions), ignore = "needs fail points")]
async fn a_follower_that_cannot_catch_up_refuses() {
    let scratch = tempfile::tempdir().unwrap();
    let mut members = cluster::<3>(scratch.path(), "m");
    for member in &mut members {
        let mut slow = command_in(&kelson(), scratch.path());
        slow.env("GOFAIL_FAILPOINTS", "raftBeforeApplySnap=sleep(15000)");
        member.start_with(slow.args(["--snapshot-count=10", "--snapshot-catchup-entries=2"]));
    }
    for member in &members {
        member.ready().await;
    }
    leader_first(&mut members).await;
    let [leader, _, follower] = &members;
    let (writer, reader) = (Client::of(leader).await, Client::of(follower).await);
    // If the follower still catches up from the log, it gets another pause.
    let refused = within(Duration::from_secs(90), "a refusal", async || {
        follower.signal(libc::SIGSTOP);
        // More than the sockets buffer, so that the follower cannot catch up from them.
        for _ in 0..12 {
            writer.put("large", &vec![1; 1_000_000], 0).await;
        }
        let applied = leader.metric("etcd_server_proposals_applied_total").await as i64;
        let acknowledged = eventually("a purge", async || {
            let revision = writer.put("k", b"v", 0).await;
            let log = leader.log();
            let purge = log.lines().rfind(|line| line.contains("purge_index"))?;
            (number_after(purge, "\"purge_index\":") > applied).then_some(revision)
        });
        let acknowledged = acknowledged.await;
        // The leader gives up the entries in flight after 3 s without a response, and only then purges them.
        tokio::time::sleep(Duration::from_secs(5)).await;
        follower.signal(libc::SIGCONT);
        match snapshot_revision(follower, &reader).await {
            Ok(revision) => {
                assert_eq!(revision, acknowledged);
                None
            }
            Err(refusal) => Some((refusal, acknowledged)),
        }
    });
    let (refusal, acknowledged) = refused.await;
    assert_eq!(refusal.code(), tonic::Code::Unavailable);
    assert!(refusal.message().contains("has not caught up"), "{refusal}");
    let revision = eventually("a snapshot", async || snapshot_revision(follower, &reader).await.ok()).await;
    assert_eq!(revision, acknowledged);
    assert!(!follower.log().contains(STALE));
}

#[tokio::test]
async fn a_deposed_leader_catches_up_first_and_a_member_without_a_leader_refuses() {
    let scratch = tempfile::tempdir().unwrap();
    let mut members = cluster::<3>(scratch.path(), "m");
    start_all(&mut members, &kelson(), &[]).await;
    leader_first(&mut members).await;
    let reader = Client::of(&members[0]).await;
    members[0].signal(libc::SIGSTOP);
    leader_first(&mut members[1..]).await;
    let writer = Client::of(&members[1]).await;
    writer.fill(4).await;
    let acknowledged = writer.put("last", b"v", 0).await;
    // The request is waiting when the member resumes.
    let resume = async {
        tokio::time::sleep(Duration::from_millis(200)).await;
        members[0].signal(libc::SIGCONT);
    };
    let (revision, ()) = tokio::join!(snapshot_revision(&members[0], &reader), resume);
    assert_eq!(revision.unwrap(), acknowledged);
    assert!(!members[0].log().contains(STALE));

    // This leader loses its quorum, and still takes itself for the leader when the request arrives.
    leader_first(&mut members).await;
    let reader = Client::of(&members[0]).await;
    members[1..].iter_mut().for_each(Member::kill);
    let refusal = snapshot_revision(&members[0], &reader).await.unwrap_err();
    assert!(refusal.message().contains("kelson snapshot save --allow-stale"), "{refusal}");
    let line = format!("snapshot save s.db --allow-stale --endpoints {}", members[0].client_url);
    run(&kelson(), scratch.path(), &line).unwrap();
    let status = run(&kelson(), scratch.path(), "snapshot status s.db -w json").unwrap();
    assert_eq!(number_after(&status, "\"revision\":"), acknowledged);
    members[0].logs(STALE).await;
}

#[tokio::test]
async fn save_refuses_a_member_that_still_takes_itself_for_the_leader_unless_it_may_be_stale() {
    let scratch = tempfile::tempdir().unwrap();
    let mut members = cluster::<3>(scratch.path(), "m");
    start_all(&mut members, &kelson(), &[]).await;
    leader_first(&mut members).await;
    members[1..].iter().for_each(|member| member.signal(libc::SIGSTOP));
    let line = format!("snapshot save s.db --endpoints {}", members[0].client_url);
    let refusal = run(&kelson(), scratch.path(), &line).unwrap_err();
    assert!(refusal.contains("--allow-stale saves it anyway"), "{refusal}");
    assert!(!scratch.path().join("s.db").exists());
    run(&kelson(), scratch.path(), &format!("{line} --allow-stale")).unwrap();
}
