//! The fixture of the archive's first format and of a member with a timeline: their test, and the workload
//! that wrote them.

use std::path::{Path, PathBuf};
use std::time::Duration;

use kelson_launcher::command;
use kelson_proto::etcdserverpb::alarm_request::AlarmAction;
use kelson_proto::etcdserverpb::{AuthRoleAddRequest, LeaseGrantRequest};
use kelson_storage::bbolt::Reader;
use kelson_storage::disk::Disk;
use kelson_storage::disk::read_only::ReadOnlyDisk;
use kelson_storage::etcd::Database;
use kelson_storage::sys::crc32c::Crc32c;

use crate::KELSON;
use crate::released::assert_same;
use crate::released::fixtures::Fixtures;
use crate::released::member::Running;
use crate::released::report::report;

const ARCHIVE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/released/level-3/archive.tar.gz");

/// What the commands of `binary` print for `root/archive`, which includes the hash of an export.
pub fn read(binary: &str, root: &Path, flags: &[&str]) -> String {
    let scratch = tempfile::tempdir().expect("a directory");
    let url = format!("file://{}", root.join("archive").display());
    let run = |words: &[&str], flags: &[&str]| {
        let output =
            command(binary).current_dir(scratch.path()).args(words).args(flags).output().expect("it starts");
        assert!(output.status.success(), "{output:?}");
        String::from_utf8(output.stdout).expect("text")
    };
    let commands =
        [&["list"][..], &["verify"], &["history", "-w", "json"], &["export", "--at", "latest", "x.db"]];
    let printed = commands.map(|words| run(&[&["archive", words[0], &url], &words[1..]].concat(), flags));
    let status = run(&["snapshot", "status", "x.db"], &[]);
    printed.concat() + &as_released(&status, &scratch.path().join("x.db"))
}

/// Returns the `status` of the snapshot at `path` as release 0.3.0 printed it for its own export. That had
/// etcd's keys for the storage version and the term in place of the key `kelson`, and the hash covers them.
fn as_released(status: &str, path: &Path) -> String {
    let disk = ReadOnlyDisk::new();
    let header = Database::open(&disk, path).expect("a snapshot").header().clone();
    if header.origin.is_none() {
        return status.to_owned();
    }
    let reader = Reader::open(disk.open(path, false).expect("a file"), path).expect("a snapshot");
    let mut hash = Crc32c::default();
    for bucket in reader.buckets().expect("buckets") {
        hash.update(bucket.name());
        let mut cursor = reader.cursor(&bucket);
        while let Some((key, value)) = cursor.next_pair().expect("a pair") {
            if (bucket.name(), &key[..]) != (b"meta", b"kelson") {
                hash.update(&[key, value].concat());
            }
        }
    }
    // These two are the last keys of the last bucket.
    hash.update(b"storageVersion3.7.0term");
    hash.update(&header.position().term.to_be_bytes());
    let (_, rest) = status.trim_end_matches('\n').split_once(", ").expect(status);
    format!("{:x}, {rest}3.7.0\n", hash.value())
}

#[tokio::test]
async fn the_first_archive_is_read_and_its_member_opens_whole() {
    let fixtures = Fixtures::unpack_from(ARCHIVE);
    let expected = |name| std::fs::read_to_string(fixtures.path(name)).unwrap();
    let key = fixtures.path("key").display().to_string();
    assert_same(&read(KELSON, &fixtures.path(""), &["--identity", &key]), &expected("archive.txt"));
    // However old it looks, the newest timeline may be a running cluster's.
    let timeline = expected("archive.txt")["timeline ".len()..][..16].to_owned();
    let url = format!("file://{}", fixtures.path("archive").display());
    let deleted =
        command(KELSON).args(["archive", "delete", &url, "--apply", "--timeline", &timeline]).output();
    assert!(String::from_utf8(deleted.unwrap().stderr).unwrap().contains("--force"));
    let member = Running::start(KELSON, &fixtures.path("killed")).await;
    assert_same(&report(&member).await, &expected("killed.txt"));
}

#[test]
fn the_first_tail_is_read() {
    let fixtures =
        Fixtures::unpack_from(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/released/tail/archive.tar.gz"));
    let url = format!("file://{}", fixtures.path("archive").display());
    let output = command(KELSON).args(["archive", "history", &url]).output().unwrap();
    assert!(String::from_utf8_lossy(&output.stdout).contains("only-in-the-tail"), "{output:?}");
}

#[tokio::test]
#[ignore = "writes the fixture; see README.md"]
async fn write_fixture() {
    use age::secrecy::ExposeSecret;
    let output = PathBuf::from(std::env::var("KELSON_FIXTURES_DIR").expect("an empty directory"));
    let (key, key_file) = (age::pq::Identity::generate(), output.join("key").display().to_string());
    std::fs::write(&key_file, key.to_string().expose_secret()).unwrap();
    let url = format!("--archive-url=file://{}/archive", output.display());
    let member = Running::start_with(KELSON, &output.join("killed"), &[&url]).await;
    member.process.logs("archived a base").await;
    for (id, ttl) in [(1, 2), (2, 1 << 30), (3, 1 << 30)] {
        member.lease().lease_grant(LeaseGrantRequest { id, ttl }).await.unwrap();
        member.put(&format!("leased/{id}"), "", id).await;
    }
    member.revoke(2).await.expect("the lease exists");
    member.stop().await;
    let recipient = format!("--archive-recipient={}", key.to_public());
    let member = Running::start_with(KELSON, &output.join("killed"), &[&url, &recipient]).await;
    member.put("key", "old", 0).await;
    member.put("key", "new", 0).await;
    member.compact(3).await;
    let role = AuthRoleAddRequest { name: "role".to_owned() };
    member.auth().role_add(role).await.unwrap();
    member.alarm(AlarmAction::Activate, 7).await;
    member.alarm(AlarmAction::Deactivate, 7).await;
    tokio::time::sleep(Duration::from_secs(12)).await;
    member.put("in the log", "", 0).await;
    std::fs::write(output.join("killed.txt"), report(&member).await).unwrap();
    member.kill();
    std::fs::write(output.join("archive.txt"), read(KELSON, &output, &["--identity", &key_file])).unwrap();
}
