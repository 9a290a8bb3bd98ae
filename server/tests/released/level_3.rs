//! The fixture of feature level 3, with state record 4: its test, and the workload that wrote it.

use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;

use kelson_launcher::client::{put_leased, with_metadata};
use kelson_launcher::{command, eventually};
use kelson_proto::etcdserverpb::alarm_request::AlarmAction;
use kelson_proto::etcdserverpb::{self as pb};
use kelson_storage::disk::read_only::ReadOnlyDisk;
use kelson_storage::feature_level::FeatureLevel;
use kelson_storage::tables::Tables;

use crate::KELSON;
use crate::released::fixtures::{Fixtures, database};
use crate::released::member::Running;

const ARCHIVE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/released/level-3/data.tar.gz");

const LEASES_ARCHIVE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/released/level-3/leases.tar.gz");

/// The one lease of [`LEASES_ARCHIVE`].
const LEASE: pb::LeaseGrantRequest = pb::LeaseGrantRequest { id: 7, ttl: 3600 };

/// The password that the fixture's WAL gives root, and the one that its pending request sets.
const PASSWORDS: [&str; 2] = ["applied", "requested"];

/// Overwrites the one key, and returns its former value.
async fn swap(member: &Running, token: &str) -> Result<bytes::Bytes, tonic::Status> {
    let request = pb::PutRequest { prev_kv: true, ..put_leased("key", "new", 0) };
    let request = with_metadata(request, Some(("token", token)));
    let former = member.kv().put(request).await?.into_inner().prev_kv;
    let former: kelson_proto::mvccpb::KeyValue = prost::Message::decode(former).expect("a valid pair");
    Ok(former.value)
}

#[tokio::test]
async fn a_directory_with_state_record_4_keeps_its_level_its_password_and_its_tokens() {
    let fixtures = Fixtures::unpack_from(ARCHIVE);
    let data_dir = fixtures.path("killed");
    let tables = Tables::open(Arc::new(ReadOnlyDisk::default()), &database(&data_dir), 0);
    let meta = tables.expect("the database opens").meta();
    assert_eq!(meta.expect("a state record").feature_level(), FeatureLevel::Three);
    let token = std::fs::read_to_string(fixtures.path("token")).unwrap();

    let member = Running::start(KELSON, &data_dir).await;
    assert_eq!(swap(&member, &token).await.unwrap(), "old");
    member.log_in("root", PASSWORDS[0]).await.unwrap();
    member.stop().await;

    std::fs::rename(fixtures.path("root-reset"), data_dir.join("member/root-reset")).unwrap();
    let member = Running::start(KELSON, &data_dir).await;
    swap(&member, &token).await.unwrap_err();
    assert_eq!(swap(&member, &member.log_in("root", PASSWORDS[1]).await.unwrap()).await.unwrap(), "new");
}

fn request_reset(data_dir: &Path, password: &str) {
    let mut reset = command(KELSON);
    reset.args(["reset-root-password", "--bcrypt-cost=4", "--data-dir"]);
    let mut child = reset.arg(data_dir).stdin(Stdio::piped()).spawn().expect("the binary starts");
    child.stdin.take().expect("piped").write_all(password.as_bytes()).expect("writable");
    assert!(child.wait().expect("our own child").success());
}

#[tokio::test]
#[ignore = "writes the fixture; see README.md"]
async fn write_fixture() {
    let output = PathBuf::from(std::env::var("KELSON_FIXTURES_DIR").expect("an empty directory"));
    let data_dir = output.join("killed");
    let member = Running::start(KELSON, &data_dir).await;
    member.put("key", "old", 0).await;
    member.enable_auth("").await;
    member.stop().await;

    // This start logs both commands of level 3. Its token is valid for 100 years.
    request_reset(&data_dir, PASSWORDS[0]);
    let flags = ["--force-new-cluster", "--auth-token-ttl=3153600000"];
    let member = Running::start_with(KELSON, &data_dir, &flags).await;
    std::fs::write(output.join("token"), member.log_in("root", PASSWORDS[0]).await.unwrap()).unwrap();
    member.kill();
    request_reset(&data_dir, PASSWORDS[1]);
    std::fs::rename(data_dir.join("member/root-reset"), output.join("root-reset")).unwrap();
}

#[tokio::test]
async fn a_directory_keeps_its_lease_checkpoint_and_the_cause_of_its_alarm() {
    let fixtures = Fixtures::unpack_from(LEASES_ARCHIVE);
    let member = Running::start(KELSON, &fixtures.path("stopped")).await;
    let left = member.time_to_live(LEASE.id).await.unwrap();
    assert_eq!(left.granted_ttl, LEASE.ttl);
    assert!((LEASE.ttl - 100..LEASE.ttl - 5).contains(&left.ttl), "{left:?}");
    assert_eq!(member.alarm(AlarmAction::Get, 0).await.len(), 1);
    let is_cleared = async || member.alarm(AlarmAction::Get, 0).await.is_empty();
    eventually("the default quota to have room", is_cleared).await;
}

#[tokio::test]
#[ignore = "writes the fixture; see README.md"]
async fn write_leases_fixture() {
    let output = PathBuf::from(std::env::var("KELSON_FIXTURES_DIR").expect("an empty directory"));
    let flags = ["--lease-checkpoint-interval=5s", "--quota-backend-bytes=1048576"];
    let member = Running::start_with(KELSON, &output.join("stopped"), &flags).await;
    member.lease().lease_grant(LEASE).await.unwrap();
    tokio::time::sleep(Duration::from_secs(13)).await;
    while member.kv().put(put_leased("key", vec![0; 64 << 10], 0)).await.is_ok() {}
    member.stop().await;
}
