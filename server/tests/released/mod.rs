//! Data written by earlier releases opens whole in this build. The tests here are those of 0.1.0.
//! `README.md` describes the fixtures.

mod archive;
mod clusters;
mod encoded;
mod fixtures;
mod level_2;
mod level_3;
mod level_4;
mod member;
mod newest_segment;
mod recovery;
mod report;
mod since_0_3_0;
mod small_files;
mod v0_2_0;
mod workstations;
mod write;

use std::path::Path;
use std::sync::Arc;

use kelson_launcher::client::put_leased;
use kelson_proto::etcdserverpb::{self as pb, alarm_request::AlarmAction};
use kelson_storage::disk::os::RealDisk;
use kelson_storage::snapshot::{self, ImageReader};
use kelson_storage::tables::Tables;

use fixtures::Fixtures;
use member::Running;
use report::report;

use crate::KELSON;

/// Starts this build on `data_dir` and checks that it serves what the release served (`expected`), takes
/// writes, and keeps both across a crash and a clean stop. Returns whether the first startup used an index
/// file.
async fn check(data_dir: &Path, expected: &str) -> bool {
    let member = Running::start(KELSON, data_dir).await;
    let used_index_file = member.used_index_file();
    assert_same(&report(&member).await, expected);
    let large = member.get("large").await.expect("the large value");
    assert!(large.value == write::large_value());

    let refused = member.kv().put(put_leased("new", "refused", 0)).await;
    assert_eq!(
        refused.expect_err("the alarm is active").message(),
        "etcdserver: mvcc: database space exceeded"
    );
    for alarm in member.alarm(AlarmAction::Get, 0).await {
        member.alarm(AlarmAction::Deactivate, alarm.member_id).await;
    }
    let revision = member.revision().await;
    assert_eq!(member.put("new", "written", 0).await, revision + 1);
    assert!(member.get("leased/1").await.is_some());
    member.revoke(write::LEASE_WITH_KEYS).await.expect("the lease exists");
    assert_eq!(member.get("leased/1").await, None);
    // Deletes rows that the release wrote.
    member.compact(revision).await;
    let changed = report(&member).await;

    member.kill();
    let member = Running::start(KELSON, data_dir).await;
    assert_same(&report(&member).await, &changed);
    member.stop().await;
    let member = Running::start(KELSON, data_dir).await;
    assert_same(&report(&member).await, &changed);
    let new = member.get("new").await.expect("the new key");
    assert_eq!((&new.value[..], new.mod_revision), (&b"written"[..], revision + 1));
    let hash = member.maintenance().hash_kv(pb::HashKvRequest::default()).await;
    assert_eq!(hash.expect("HashKV succeeds").into_inner().compact_revision, revision);
    used_index_file
}

#[track_caller]
fn assert_same(found: &str, expected: &str) {
    for (number, (found, expected)) in (1..).zip(found.lines().zip(expected.lines())) {
        assert_eq!(found, expected, "line {number} of the report");
    }
    assert_eq!(found.lines().count(), expected.lines().count());
}

/// The revision of the last durable checkpoint in `data_dir`.
fn checkpoint_revision(data_dir: &Path) -> u64 {
    let disk = Arc::new(kelson_storage::disk::read_only::ReadOnlyDisk::default());
    let tables = Tables::open(disk, &fixtures::database(data_dir), 0).expect("the database opens");
    tables.meta().expect("it has a state record").revision
}

#[tokio::test]
async fn a_directory_after_a_clean_stop_opens_from_its_index_file() {
    let fixtures = Fixtures::unpack();
    assert!(check(&fixtures.path("stopped"), fixtures::STOPPED_REPORT).await);
}

#[tokio::test]
async fn a_directory_without_its_index_file_opens_from_its_rows() {
    let fixtures = Fixtures::unpack();
    let data_dir = fixtures.path("stopped");
    std::fs::remove_file(fixtures::index_file(&data_dir)).unwrap();
    assert!(!check(&data_dir, fixtures::STOPPED_REPORT).await);
}

#[tokio::test]
async fn a_directory_after_sigkill_replays_its_wal_tail() {
    let fixtures = Fixtures::unpack();
    let data_dir = fixtures.path("killed");
    let acknowledged = report::revision_in(fixtures::KILLED_REPORT);
    assert!(checkpoint_revision(&data_dir) < acknowledged, "the tail is only in the WAL");
    assert!(check(&data_dir, fixtures::KILLED_REPORT).await);
}

#[tokio::test]
async fn a_peer_snapshot_restores_the_whole_state() {
    let fixtures = Fixtures::unpack();
    let data_dir = fixtures.path("stopped");
    let database = fixtures::database(&data_dir);
    std::fs::remove_file(&database).unwrap();
    std::fs::remove_file(fixtures::index_file(&data_dir)).unwrap();

    let disk = Arc::new(RealDisk::new());
    let received = snapshot::temporary_beside(&*disk, &database);
    let mut reader = ImageReader::create(disk.clone(), &received).unwrap();
    let frames = fixtures.snapshot_frames();
    assert!(frames.len() > 1, "a record spans frames");
    for frame in frames {
        reader.feed(frame).unwrap();
    }
    // With every row in the snapshot, WAL replay has nothing to make up for.
    assert_eq!(reader.finish().unwrap().0.revision, report::revision_in(fixtures::STOPPED_REPORT));
    snapshot::install(&*disk, &received, &database).unwrap();
    check(&data_dir, fixtures::STOPPED_REPORT).await;
}
