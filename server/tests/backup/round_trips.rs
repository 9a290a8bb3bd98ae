//! Snapshots in both directions between Kelson and a real etcd.

use std::path::Path;

use kelson_launcher::{Member, eventually};
use kelson_proto::etcdserverpb as pb;

use crate::backup::data::{Client, save, state};
use crate::backup::member::{cluster, start_all};
use crate::backup::tools::{etcd, etcdutl, kelson, run};

/// Restores `file` with `tool` as a single member, and starts `server` on it.
async fn restored(scratch: &Path, name: &str, tool: &Path, file: &str, server: &Path) -> Member {
    let [mut member] = cluster(scratch, name);
    let restored = match file.contains("--bump-revision") {
        true => member.restore(tool, file),
        false => member.restore_unchanged(tool, file),
    };
    restored.expect("restore");
    member.start(server, &[]);
    member.ready().await;
    member
}

async fn filled(scratch: &Path, server: &Path) -> Member {
    let [mut member] = cluster(scratch, "source");
    member.start(server, &[]);
    member.ready().await;
    // Enough leaves for two levels of branches.
    Client::of(&member).await.fill(12).await;
    member
}

fn assert_same_status(scratch: &Path, file: &str) {
    for format in ["simple", "json", "table", "fields"] {
        let status =
            |tool: &Path| run(tool, scratch, &format!("snapshot status {file} -w {format}")).expect("status");
        assert_eq!(status(&kelson()), status(&etcdutl()));
    }
}

#[tokio::test]
#[ignore = "needs etcd"]
async fn kelson_to_etcd_to_kelson() {
    let scratch = tempfile::tempdir().unwrap();
    let scratch = scratch.path();
    let source = filled(scratch, &kelson()).await;
    // bbolt sorts a negative id last, and Kelson first. etcd 3.5 loses such a lease at any restart.
    let mut leases = pb::lease_client::LeaseClient::new(source.channel().await);
    leases.lease_grant(pb::LeaseGrantRequest { id: -5, ttl: 4000 }).await.unwrap();
    run(&etcd("etcdctl"), scratch, &format!("--endpoints {} snapshot save k.db", source.client_url)).unwrap();
    assert_same_status(scratch, "k.db");
    let middle = restored(scratch, "middle", &etcdutl(), "k.db", &etcd("etcd")).await;
    assert_eq!(state(&middle).await, state(&source).await);

    // The compaction makes bbolt rebalance the trees that Kelson has written.
    for member in [&source, &middle] {
        let client = Client::of(member).await;
        client.compact(client.delete_prefix("bulk/5").await).await;
        client.put("after", b"compaction", 0).await;
        client.raise_alarm().await;
        client.maintenance().defragment(pb::DefragmentRequest {}).await.unwrap();
    }
    assert_eq!(state(&middle).await, state(&source).await);
    save(&middle, "e.db").await;
    assert_same_status(scratch, "e.db");
    let last = restored(scratch, "last", &kelson(), "e.db", &kelson()).await;
    assert_eq!(state(&last).await, state(&source).await);
    assert_eq!(Client::of(&last).await.ids_and_alarms().await.2.len(), 1);
}

#[tokio::test]
#[ignore = "needs etcd"]
async fn etcd_of_any_version_to_kelson_to_etcd() {
    let scratch = tempfile::tempdir().unwrap();
    let scratch = scratch.path();
    let source = filled(scratch, &etcd("etcd")).await;
    let client = Client::of(&source).await;
    client.raise_alarm().await;
    let (expected, alarms) = (client.state().await, client.ids_and_alarms().await.2);
    assert!(expected.history.0 > 600 && alarms.len() == 1);
    save(&source, "e.db").await;
    let middle = restored(scratch, "middle", &kelson(), "e.db", &kelson()).await;
    save(&middle, "k.db").await;
    let adopted = restored(scratch, "adopted", &etcdutl(), "e.db", &kelson()).await;
    let last = restored(scratch, "last", &etcdutl(), "k.db", &etcd("etcd")).await;
    for member in [middle, adopted, last] {
        let client = Client::of(&member).await;
        assert_eq!(client.state().await, expected, "{}", member.name);
        assert_eq!(client.ids_and_alarms().await.2, alarms, "{}", member.name);
    }
}

#[tokio::test]
#[ignore = "needs etcd"]
async fn a_bumped_restore_is_the_same_with_either_tool() {
    let scratch = tempfile::tempdir().unwrap();
    let scratch = scratch.path();
    save(&filled(scratch, &kelson()).await, "k.db").await;
    let line = "k.db --bump-revision 1000000 --mark-compacted";
    let control = restored(scratch, "control", &etcdutl(), line, &etcd("etcd")).await;
    let mut members = cluster::<3>(scratch, "m");
    for (member, tool) in members.iter().zip([kelson(), etcdutl(), etcdutl()]) {
        member.restore(&tool, line).unwrap();
    }
    // Like restored etcd members, two serve without the third.
    start_all(&mut members[1..], &kelson(), &["--initial-cluster-state=existing"]).await;
    start_all(&mut members[..1], &kelson(), &[]).await;
    assert_eq!(state(&members[0]).await, state(&control).await);
    for member in [&control, &members[0]] {
        Client::of(member).await.put("after", b"bump", 0).await;
    }
    let expected = state(&control).await;
    for member in &members {
        assert_eq!(state(member).await, expected);
    }
    // The hash covers the checkpoints of idle leases, and the leader may write one between two requests.
    eventually("equal rolling hashes", async || {
        let mut hashes = Vec::new();
        for member in &members {
            let mut maintenance = Client::of(member).await.maintenance();
            hashes.push(maintenance.hash(pb::HashRequest {}).await.unwrap().into_inner().hash);
        }
        hashes == [hashes[0]; 3]
    })
    .await;
    save(&members[0], "bumped.db").await;
    assert_same_status(scratch, "bumped.db");
    assert_eq!(
        state(&restored(scratch, "back", &etcdutl(), "bumped.db", &etcd("etcd")).await).await,
        expected
    );
}
