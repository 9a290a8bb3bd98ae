//! A leader that is alive, and whose disk or links keep a connected quorum from being served, gives way.
//!
//! Fail points stand in for the disk, so the tests depend on no machine's speed.

use std::time::Duration;

use kelson_launcher::client::{put, single};
use kelson_launcher::eventually;
use kelson_storage::disk::DiskSpace;
use kelson_storage::disk::os::RealDisk;

use crate::cluster::fail_points::ask;
use crate::cluster::left_behind::{INSTALLED, SHORT_LOG, write_past};
use crate::cluster::members::Members;
#[cfg(target_os = "linux")]
use crate::cluster::netns;
use crate::cluster::settings::{MEMBERS, kelson};

/// Longer than any of these tests.
const HANG: &str = "sleep(600000)";

/// Longer than any rule needs to move the leadership.
const SETTLED: Duration = Duration::from_secs(12);

async fn arm(cluster: &Members, member: usize, point: &str, terms: &str) {
    assert_eq!(ask(cluster.fail_points(member), "PUT", point, terms).await.0, 204);
}

async fn term(cluster: &Members, member: usize) -> u64 {
    let status = eventually("a status", || cluster.status(member)).await;
    status.raft_term
}

/// Waits until a write and a linearizable read through `member` succeed.
async fn serves(cluster: &Members, member: usize) {
    let client = cluster.client(member);
    eventually("a write and a read", || async {
        client.put_request(put("k", "v")).await.ok()?;
        client.range(single("k")).await.ok()
    })
    .await;
}

/// Writes through `member` until `old` has given way for `reason`, and returns the new leader.
async fn successor(cluster: &Members, member: usize, old: usize, reason: &str) -> usize {
    eventually(reason, || async {
        drop(cluster.client(member).put_request(put("k", "v")).await);
        cluster.log(old).contains(reason).then_some(())
    })
    .await;
    cluster.leader_after(member, old).await
}

#[tokio::test]
async fn a_leader_whose_wal_or_database_hangs_gives_way() {
    for point in ["walBeforeSync", "backendBeforeCommit"] {
        let mut cluster = Members::start_light(&kelson(), &[]).await;
        let old = cluster.leader(0).await;
        let (stays, restarts) = ((old + 1) % MEMBERS, (old + 2) % MEMBERS);
        arm(&cluster, old, point, HANG).await;
        successor(&cluster, stays, old, "the leader's disk stalled").await;
        cluster.kill(restarts);
        cluster.spawn(restarts);
        serves(&cluster, stays).await;
        serves(&cluster, restarts).await;
    }
}

#[tokio::test]
async fn a_slow_leader_gives_way_only_to_a_faster_quorum() {
    let cluster = Members::start_light(&kelson(), &[]).await;
    let old = cluster.leader(0).await;
    let fast = (old + 1) % MEMBERS;
    for member in 0..MEMBERS {
        arm(&cluster, member, "walBeforeSync", "sleep(400)").await;
    }
    let before = term(&cluster, old).await;
    let client = cluster.client(fast);
    for repaired in [fast, (old + 2) % MEMBERS] {
        let writing = async {
            loop {
                client.put("k", "v").await;
            }
        };
        drop(tokio::time::timeout(SETTLED, writing).await);
        assert_eq!(term(&cluster, old).await, before);
        arm(&cluster, repaired, "walBeforeSync", "off").await;
    }
    assert_ne!(successor(&cluster, fast, old, "the leader's disk was slow").await, old);
}

#[cfg(target_os = "linux")]
#[tokio::test]
async fn the_member_with_the_most_links_leads() {
    let Some((_only, networks)) = netns::exclusive().await else {
        return;
    };
    let cluster = Members::start_apart(&kelson(), networks).await;
    let old = cluster.leader(0).await;
    let (bridge, apart) = ((old + 1) % MEMBERS, (old + 2) % MEMBERS);
    cluster.networks().block_dialing(apart, old);
    assert_eq!(cluster.leader_after(bridge, old).await, bridge);
    let elected = term(&cluster, bridge).await;
    tokio::time::sleep(SETTLED).await;
    for member in 0..MEMBERS {
        serves(&cluster, member).await;
    }
    assert_eq!(term(&cluster, bridge).await, elected);
}

#[tokio::test]
async fn writes_behind_a_long_apply_are_logged_once() {
    const PUTS: usize = 20;
    const MARKER: &str = "@@waits@@";
    let cluster = Members::start_light(&kelson(), &[]).await;
    let leader = cluster.leader(0).await;
    // Only the leader is late, so the follower has applied its whole log and takes the puts for lost. A range
    // makes the entry a long one, which is applied off the consensus thread.
    arm(&cluster, leader, "beforeApplyOneEntryNormal", "1*sleep(4000)->off").await;
    let client = cluster.client((leader + 1) % MEMBERS);
    let delete = kelson_launcher::client::delete_between("a", "b");
    client.delete_request(delete).await.expect("a quorum has it");
    let puts = (0..PUTS).map(|n| {
        let client = &client;
        async move {
            tokio::time::sleep(Duration::from_millis(20) * u32::try_from(n).expect("it is small")).await;
            client.put(&format!("{MARKER}{n}"), "").await
        }
    });
    futures::future::join_all(puts).await;
    cluster.assert_equal_hashes(client.put("last", "").await).await;

    let segments = std::fs::read_dir(cluster.data(leader).join("member/wal")).expect("the WAL exists");
    let copies = |bytes: Vec<u8>| bytes.windows(MARKER.len()).filter(|at| *at == MARKER.as_bytes()).count();
    let copies: usize = segments.flatten().flat_map(|file| std::fs::read(file.path())).map(copies).sum();
    // A sector's header may split a marker.
    assert!((PUTS / 2..=PUTS).contains(&copies), "{copies} copies of {PUTS} puts");
}

#[tokio::test]
#[ignore = "waits for 40 s, in which no other test may put a cluster under load; .ci/run release runs it"]
async fn the_log_outgrows_its_limit_for_a_snapshot_while_the_disk_has_room() {
    /// More than the 128 MiB that `--max-wals=1` keeps for a follower of a small database.
    const MEBIBYTES: usize = 224;
    // Compression would leave next to nothing of the puts in the log.
    let flags = [SHORT_LOG[0], SHORT_LOG[1], "--max-wals=1", "--compression=false"];
    let mut cluster = Members::start(&kelson(), &flags).await;
    let leader = cluster.leader(0).await;
    let away = (leader + 1) % MEMBERS;
    write_past(&mut cluster, away, "k/away").await;
    cluster.spawn_armed(away, "raftBeforeApplySnap=sleep(25000)");
    eventually("the snapshot", || async {
        tokio::net::TcpStream::connect(cluster.fail_points(away)).await.ok()?;
        let hits = ask(cluster.fail_points(away), "GET", "raftBeforeApplySnap/count", "").await;
        (hits.1.trim() == "1").then_some(())
    })
    .await;
    arm(&cluster, away, "raftBeforeApplySnap", "off").await;

    // Puts that fail grow the log and not the database.
    let (client, value) = (cluster.client(leader), "v".repeat(1 << 20));
    for _ in 0..MEBIBYTES {
        let mut request = put("k/large", &value);
        request.lease = 1;
        client.put_request(request).await.expect_err("there is no such lease");
    }
    let revision = client.put("k/last", "").await;
    let space = DiskSpace::of(&RealDisk::new(), cluster.data(leader)).expect("the disk tells");
    eventually("the follower", || async {
        (cluster.status(away).await?.header?.revision >= revision).then_some(())
    })
    .await;
    cluster.assert_equal_hashes(revision).await;
    // The log may always take a quarter of the free space. Other tests change the free space meanwhile.
    let has_room = space.free_bytes > 5 << 30;
    let has_purged = cluster.log(leader).contains("the disk has no room for the log");
    assert!(!(has_room && has_purged), "{space:?}");
    // The installation has outlasted several request timeouts.
    let log = cluster.log(away);
    assert!(log.contains("still catching up") && !log.contains("no leader until"), "{log}");
    let snapshots = cluster.log(away).matches(INSTALLED).count();
    assert_eq!(snapshots, 1 + usize::from(has_purged), "{space:?}");
}

#[cfg(target_os = "linux")]
#[tokio::test]
async fn a_leader_whose_successor_hangs_leads_again() {
    let Some((_only, networks)) = netns::exclusive().await else {
        return;
    };
    let cluster = Members::start_apart(&kelson(), networks).await;
    let old = cluster.leader(0).await;
    let (hung, apart) = ((old + 1) % MEMBERS, (old + 2) % MEMBERS);
    serves(&cluster, old).await;
    // Its vote is the first thing that an idle member syncs, so it looks healthy until it campaigns.
    tokio::time::sleep(Duration::from_secs(3)).await;
    arm(&cluster, hung, "walBeforeSync", HANG).await;
    cluster.networks().block_dialing(apart, old);
    eventually("a failed transfer", || async {
        let log = cluster.log(old);
        log.contains("stepped down since a peer has a later term").then_some(())
    })
    .await;
    serves(&cluster, old).await;
}
