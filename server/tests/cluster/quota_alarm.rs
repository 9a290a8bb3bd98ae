//! Who clears a NOSPACE alarm after the process that raised it has ended.

use std::time::Duration;

use kelson_launcher::client::{delete_between, put};
use kelson_launcher::{command, eventually};
use kelson_proto::etcdserverpb::{self as pb, AlarmType, alarm_request::AlarmAction};

use crate::cluster::fail_points::ask;
use crate::cluster::members::Members;
use crate::cluster::settings::kelson;

/// The member with the small quota. The others have the default.
const RAISER: usize = 2;

/// More than the two checks, 5 s apart, that clear an alarm.
const CLEARED_WITHIN: Duration = Duration::from_secs(17);

async fn alarm(cluster: &Members, member: usize, action: AlarmAction, member_id: u64) -> Option<Vec<u64>> {
    let request = pb::AlarmRequest { action: action.into(), member_id, alarm: AlarmType::Nospace.into() };
    let reply = cluster.client(member).maintenance().alarm(request).await.ok()?;
    let alarms = reply.into_inner().alarms;
    Some(alarms.iter().map(|alarm| alarm.member_id).collect())
}

async fn alarms(cluster: &Members, member: usize) -> Vec<u64> {
    eventually("the alarms", || alarm(cluster, member, AlarmAction::Get, 0)).await
}

async fn restart_with_quota(cluster: &mut Members, bytes: &str) {
    cluster.kill(RAISER);
    cluster.set_flag(RAISER, "quota-backend-bytes", bytes);
    cluster.spawn(RAISER);
    cluster.wait_until_healthy().await;
}

/// Returns a cluster whose [`RAISER`] has used up its quota, and that member's id.
async fn full() -> (Members, u64) {
    let mut cluster = Members::start_light(&kelson(), &[]).await;
    let has_all_features = || async {
        let log = cluster.log(0);
        log.contains("updated the cluster's feature level").then_some(())
    };
    eventually("the feature level", has_all_features).await;
    restart_with_quota(&mut cluster, "4194304").await;
    let (client, large) = (cluster.client(RAISER), "v".repeat(256 << 10));
    let id = client.member_id().await;
    for _ in 0..32 {
        drop(client.put_request(put("k", &large)).await);
    }
    assert_eq!(alarms(&cluster, 0).await, [id]);
    (cluster, id)
}

async fn wait_until_writable(cluster: &Members, member: usize) {
    let client = cluster.client(member);
    eventually("a write", || async { client.put_request(put("small", "")).await.ok() }).await;
}

#[tokio::test]
async fn only_the_quota_of_a_running_raiser_decides() {
    let (mut cluster, id) = full().await;
    tokio::time::sleep(CLEARED_WITHIN).await;
    assert_eq!(alarms(&cluster, 0).await, [id], "the others have room");
    restart_with_quota(&mut cluster, "1073741824").await;
    wait_until_writable(&cluster, RAISER).await;
}

#[tokio::test]
async fn a_restart_without_a_quota_clears_the_alarm() {
    let (mut cluster, _) = full().await;
    restart_with_quota(&mut cluster, "-1").await;
    wait_until_writable(&cluster, RAISER).await;
}

#[tokio::test]
async fn the_leader_clears_the_alarm_of_a_member_that_is_down() {
    let (mut cluster, _) = full().await;
    cluster.kill(RAISER);
    wait_until_writable(&cluster, 0).await;
}

#[tokio::test]
async fn the_leader_clears_the_alarm_of_a_removed_member() {
    let (cluster, id) = full().await;
    let client = cluster.client(0);
    eventually("the removal", || async { client.remove_member(id).await.ok() }).await;
    wait_until_writable(&cluster, 0).await;
}

#[tokio::test]
async fn a_forced_cluster_clears_the_alarm_of_a_former_member() {
    let (mut cluster, _) = full().await;
    (0..=RAISER).for_each(|member| cluster.kill(member));
    cluster.set_flag(0, "force-new-cluster", "true");
    cluster.spawn(0);
    cluster.wait_until_healthy().await;
    wait_until_writable(&cluster, 0).await;
}

#[tokio::test]
async fn a_snapshot_keeps_only_the_alarms_that_were_raised_by_hand() {
    let (mut cluster, _) = full().await;
    alarm(&cluster, 0, AlarmAction::Activate, 7).await.unwrap();
    assert_eq!(alarms(&cluster, 0).await.len(), 2);
    (0..=RAISER).for_each(|member| cluster.kill(member));
    let scratch = tempfile::tempdir().unwrap();
    let file = scratch.path().join("snapshot.db");
    let mut export = command(kelson());
    export.args(["snapshot", "export"]).arg(&file).arg("--data-dir");
    let exported = export.arg(cluster.data(0)).output().unwrap();
    assert!(exported.status.success(), "{exported:?}");
    let disk = kelson_storage::disk::os::RealDisk::new();
    let snapshot = kelson_storage::etcd::Database::open(&disk, &file).unwrap();
    let members: Vec<u64> = snapshot.header().alarms.iter().map(|(member, _)| *member).collect();
    assert_eq!(members, [7]);
}

#[tokio::test]
async fn alarms_that_were_raised_by_hand_stay() {
    let mut cluster = Members::start_light(&kelson(), &[]).await;
    let mut raised = vec![7];
    for member in [1, RAISER] {
        raised.push(cluster.client(member).member_id().await);
    }
    raised.sort_unstable();
    for id in &raised {
        alarm(&cluster, 0, AlarmAction::Activate, *id).await.unwrap();
    }
    restart_with_quota(&mut cluster, "1073741824").await;
    cluster.kill(1);
    tokio::time::sleep(CLEARED_WITHIN).await;
    assert_eq!(alarms(&cluster, 0).await, raised);
}

#[tokio::test]
async fn the_leader_clears_the_alarm_of_a_member_whose_disk_hangs() {
    let (cluster, _) = full().await;
    let hangs = ask(cluster.fail_points(RAISER), "PUT", "walBeforeSync", "sleep(600000)");
    assert_eq!(hangs.await.0, 204);
    // An entry, so that the member's WAL has work.
    alarms(&cluster, 0).await;
    wait_until_writable(&cluster, 0).await;
}

#[tokio::test]
async fn an_alarm_that_replaces_a_quotas_by_hand_stays() {
    let (cluster, id) = full().await;
    for action in [AlarmAction::Deactivate, AlarmAction::Activate] {
        alarm(&cluster, RAISER, action, id).await.unwrap();
    }
    let client = cluster.client(RAISER);
    let deleted = client.delete_request(delete_between("k", "l")).await.unwrap();
    let request = pb::CompactionRequest { revision: deleted.header.unwrap().revision, physical: true };
    client.kv().compact(request).await.unwrap();
    tokio::time::sleep(CLEARED_WITHIN).await;
    assert_eq!(alarms(&cluster, 0).await, [id]);
}
