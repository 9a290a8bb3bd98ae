//! Members that stop while their archive is down keep the last changes on disk.

use std::fs;
use std::path::PathBuf;
use std::slice::from_mut;

use age::secrecy::ExposeSecret;
use kelson_launcher::{Member, copy, eventually};

use super::bucket::{Bucket, Provider};
use super::{Archive, noise};
use crate::backup::member::cluster;
use crate::backup::tools::{kelson, shell};

const KEPT: &str = "kept them on disk";
const DELIVERED: &str = "archived the changes that were kept on disk";

fn set_down(bucket: &Bucket, is_down: bool) {
    bucket.store.lock().refusal = is_down.then_some(("", 403, usize::MAX));
}

fn kept_directory(member: &Member) -> PathBuf {
    member.data_dir.join("member/unarchived")
}

fn kept_bytes(member: &Member) -> Vec<u8> {
    fs::read(kept_directory(member).join("1.v1")).expect("a batch")
}

/// Returns the number of changes of the key `during` in the archive.
fn changes_during(archive: &Archive, flags: &str) -> usize {
    archive.run(&format!("history --prefix during {flags}")).expect("a history").lines().count()
}

/// Returns a single member that has put the key `during` and has stopped while `bucket` was down. The value
/// does not compress.
async fn stopped_in_an_outage(archive: &Archive, bucket: &Bucket, flags: &[&str]) -> Member {
    let (mut member, client) = archive.single("m", flags).await;
    archive.reaches(1).await;
    set_down(bucket, true);
    client.put("during", &noise(1000), 0).await;
    assert!(member.stop().await.success() && member.log().contains(KEPT), "{}", member.log());
    set_down(bucket, false);
    member
}

async fn has_nothing_kept(member: &Member) {
    eventually("the end of the kept changes", async || !kept_directory(member).exists()).await;
}

#[tokio::test]
async fn a_rolling_restart_during_an_outage_leaves_no_gap() {
    let (scratch, bucket) = (tempfile::tempdir().unwrap(), Bucket::start(Provider::S3));
    let archive = bucket.archive(scratch.path());
    let mut members = cluster::<3>(scratch.path(), "m");
    archive.start(&mut members, &[]).await;
    archive.reaches(1).await;
    set_down(&bucket, true);
    for member in &mut members {
        member.client().put("during", "v").await;
        member.stop().await;
        archive.start(from_mut(member), &[]).await;
    }
    set_down(&bucket, false);
    let last = members[0].client().put("after", "v").await;
    for member in &members {
        has_nothing_kept(member).await;
    }
    let timeline = archive.reaches(last).await;
    assert_eq!([&timeline["gaps"], &timeline["bases"]], [0, 1]);
    assert_eq!(changes_during(&archive, ""), 3);
}

#[tokio::test]
async fn kept_changes_are_encrypted_by_the_members_key_and_then_for_a_new_recipient() {
    let (scratch, bucket) = (tempfile::tempdir().unwrap(), Bucket::start(Provider::S3));
    let archive = bucket.archive(scratch.path());
    shell(scratch.path(), "umask 077; head -c 32 /dev/urandom | base64 > keys");
    let flags = ["--encryption-key-file=keys", "--allow-plaintext-backups"];
    let mut member = stopped_in_an_outage(&archive, &bucket, &flags).await;
    let secret = &noise(1000)[100..132];
    assert!(!kept_bytes(&member).windows(secret.len()).any(|bytes| bytes == secret));

    let key = age::pq::Identity::generate();
    fs::write(scratch.path().join("key"), key.to_string().expose_secret()).unwrap();
    let before = bucket.store.lock().files.clone();
    archive
        .start(from_mut(&mut member), &[flags[0], &format!("--archive-recipient={}", key.to_public())])
        .await;
    has_nothing_kept(&member).await;
    assert_eq!(changes_during(&archive, "--identity key"), 1);
    archive.run("verify --identity key").unwrap();
    let names = Vec::from_iter(bucket.store.lock().files.keys().cloned());
    assert!(names.iter().all(|name| before.contains_key(name) || name.ends_with(".age")), "{names:?}");
}

#[tokio::test]
async fn kept_changes_that_a_later_key_does_not_encrypt_are_named() {
    let (scratch, bucket) = (tempfile::tempdir().unwrap(), Bucket::start(Provider::S3));
    let archive = bucket.archive(scratch.path());
    let mut member = stopped_in_an_outage(&archive, &bucket, &[]).await;
    shell(scratch.path(), "umask 077; head -c 32 /dev/urandom | base64 > keys");
    member.start(&kelson(), &["--encryption-key-file=keys"]);
    member.logs("member/unarchived").await;
}

#[tokio::test]
async fn kept_changes_wait_for_their_archive_and_reach_their_timeline_after_a_forced_start() {
    let (scratch, bucket) = (tempfile::tempdir().unwrap(), Bucket::start(Provider::S3));
    let archive = bucket.archive(scratch.path());
    let mut member = stopped_in_an_outage(&archive, &bucket, &[]).await;
    let other = Archive::in_directory(scratch.path());
    other.start(from_mut(&mut member), &[]).await;
    member.logs("meant for another archive").await;
    member.stop().await;
    assert_eq!(changes_during(&other, ""), 0);

    archive.start(from_mut(&mut member), &["--force-new-cluster"]).await;
    member.logs(DELIVERED).await;
    has_nothing_kept(&member).await;
    archive.reaches(member.client().put("after", "v").await).await;
    let [former, _] = &archive.json("list")[..] else {
        panic!("two timelines");
    };
    assert_eq!([&former["gaps"], &former["ranges"][0]["to_revision"]], [0, 2]);
}

#[tokio::test]
async fn kept_changes_that_a_restore_has_set_aside_reach_their_timeline() {
    let (scratch, bucket) = (tempfile::tempdir().unwrap(), Bucket::start(Provider::S3));
    let archive = bucket.archive(scratch.path());
    let mut member = stopped_in_an_outage(&archive, &bucket, &[]).await;
    archive.run("export --at latest s.db").unwrap();
    member.restore(&kelson(), "s.db --replace").unwrap();
    archive.start(from_mut(&mut member), &[]).await;
    member.logs(DELIVERED).await;
    assert!(member.client().get("during").await.is_none());
    archive.reaches(member.client().put("after", "v").await).await;
    assert_eq!(archive.json("list")[0]["ranges"][0]["to_revision"], 2);
}

#[tokio::test]
async fn the_kept_changes_of_a_clone_stay_out_of_the_originals_timeline() {
    let (scratch, bucket) = (tempfile::tempdir().unwrap(), Bucket::start(Provider::S3));
    let archive = bucket.archive(scratch.path());
    let (mut member, _) = archive.single("m", &[]).await;
    member.stop().await;
    let clone = scratch.path().join("clone");
    copy(&member.data_dir, &clone);
    archive.start(from_mut(&mut member), &[]).await;
    member.client().put("original", "v").await;
    member.stop().await;
    let original = bucket.store.lock().files.clone();

    member.data_dir = clone;
    set_down(&bucket, true);
    archive.start(from_mut(&mut member), &[]).await;
    member.client().put("during", "v").await;
    member.stop().await;
    assert!(member.log().contains(KEPT));
    set_down(&bucket, false);
    archive.start(from_mut(&mut member), &[]).await;
    has_nothing_kept(&member).await;
    let timeline = &original.keys().next().unwrap()[.."cluster/".len() + 16];
    let mut files = bucket.store.lock().files.clone();
    files.retain(|name, _| name.starts_with(timeline));
    assert!(files == original);
}

#[tokio::test]
async fn damaged_changes_are_not_uploaded_and_their_gap_gets_a_base() {
    let (scratch, bucket) = (tempfile::tempdir().unwrap(), Bucket::start(Provider::S3));
    let archive = bucket.archive(scratch.path());
    let mut member = stopped_in_an_outage(&archive, &bucket, &[]).await;
    let mut bytes = kept_bytes(&member);
    let value = &noise(1000)[100..132];
    let at = bytes.windows(value.len()).position(|bytes| bytes == value).unwrap();
    bytes[at] ^= 1;
    fs::write(kept_directory(&member).join("1.v1"), bytes).unwrap();
    archive.start(from_mut(&mut member), &[]).await;
    member.logs("some kept changes are corrupt").await;
    member.logs("archived a base").await;
    assert_eq!(archive.reaches(2).await["gaps"], 1);
    assert!(!kept_directory(&member).exists());
}
