//! Listings that must not be believed, and deletions that fail in part.

use std::time::Duration;

use kelson_launcher::{copy, eventually, within};

use super::bucket::{Bucket, ListingFault, Provider};
use super::isolation::{isolated, on_each_provider};
use super::text;
use crate::backup::data::{Client, state};
use crate::backup::member::cluster;

const FAULTS: [ListingFault; 3] = [ListingFault::Html, ListingFault::CutOff, ListingFault::Repeated];

/// Foreign names that `object_store` cannot represent, as XML has them.
const ODD_NAMES: [&str; 4] = ["/x", "../x", "log/&#x1;", "log/x/"];

on_each_provider!(a_wrong_listing_lets_no_clone_write_and_makes_no_export_older);
async fn a_wrong_listing_lets_no_clone_write_and_makes_no_export_older(provider: Provider) {
    let (scratch, bucket) = (tempfile::tempdir().unwrap(), Bucket::start(provider));
    let archive = bucket.archive(scratch.path());
    let (mut member, _) = archive.single("m", &[]).await;
    member.stop().await;
    let older = scratch.path().join("older");
    copy(&member.data_dir, &older);
    archive.start(std::slice::from_mut(&mut member), &[]).await;
    let revision = Client::of(&member).await.put("k", b"original", 0).await;
    let expected = state(&member).await.keys;
    let timeline = format!("cluster/{}/", text(&archive.reaches(revision).await["timeline"]));
    member.stop().await;
    let odd_files = ODD_NAMES.map(|name| (format!("{timeline}{name}"), Vec::new()));
    bucket.store.lock().files.extend(odd_files);
    let original = bucket.store.lock().files.clone();

    for fault in FAULTS {
        bucket.store.lock().listing_fault = Some((fault, 2));
        let restored = archive.restored(&format!("{fault:?}"), "--at latest").await;
        assert_eq!(bucket.store.lock().listing_fault, Some((fault, 0)));
        assert_eq!(state(&restored).await.keys, expected, "{fault:?}");
    }

    member.wipe();
    std::fs::rename(older, &member.data_dir).unwrap();
    for (fault, words) in FAULTS.into_iter().zip(["is no listing", "is cut off", "repeats a page"]) {
        member.kill();
        bucket.store.lock().listing_fault = Some((fault, usize::MAX));
        archive.start(std::slice::from_mut(&mut member), &[]).await;
        Client::of(&member).await.put("k", b"of the clone", 0).await;
        member.logs(words).await;
        assert!(bucket.store.lock().files == original, "{fault:?}");
    }
    bucket.store.lock().listing_fault = None;
    member.logs("archived a base").await;
    let mut files = bucket.store.lock().files.clone();
    files.retain(|name, _| name.starts_with(&timeline));
    assert!(files == original);
}

/// Makes the mock refuse to delete the oldest segment, and returns its name.
fn lock_oldest_segment(bucket: &Bucket) -> String {
    let mut store = bucket.store.lock();
    store.locked_file = store.files.keys().find(|name| name.contains("/log/")).cloned();
    store.locked_file.clone().expect("a segment")
}

on_each_provider!(a_deletion_that_fails_in_part_fails_the_command_and_can_be_repeated);
async fn a_deletion_that_fails_in_part_fails_the_command_and_can_be_repeated(provider: Provider) {
    let (scratch, bucket) = (tempfile::tempdir().unwrap(), Bucket::start(provider));
    let archive = bucket.archive(scratch.path());
    let (mut member, client) = archive.single("m", &[]).await;
    let revision = client.put("k", b"v", 0).await;
    member.stop().await;
    let timeline = archive.reaches(revision).await;
    let delete = format!("delete --force --apply --timeline {}", text(&timeline["timeline"]));
    let locked = lock_oldest_segment(&bucket);
    let refusal = archive.run(&delete).unwrap_err();
    assert!(refusal.contains("cannot delete all") && refusal.contains(&locked), "{refusal}");
    bucket.store.lock().locked_file = None;
    archive.run(&delete).unwrap();
    assert!(bucket.store.lock().files.is_empty());
}

on_each_provider!(an_immutable_base_keeps_no_other_file);
async fn an_immutable_base_keeps_no_other_file(provider: Provider) {
    let (scratch, bucket) = (tempfile::tempdir().unwrap(), Bucket::start(provider));
    let archive = bucket.archive(scratch.path());
    let (mut member, client) = archive.single("m", &[]).await;
    let revision = client.put("k", b"v", 0).await;
    member.stop().await;
    let timeline = archive.reaches(revision).await;
    let base = bucket.store.lock().files.keys().find(|name| name.contains("/base/")).cloned();
    bucket.store.lock().locked_file.clone_from(&base);
    let delete = format!("delete --force --apply --timeline {}", text(&timeline["timeline"]));
    let refusal = archive.run(&delete).unwrap_err();
    assert!(refusal.contains("the bucket keeps some files immutable"), "{refusal}");
    assert_eq!(Vec::from_iter(bucket.store.lock().files.keys()), [&base.unwrap()]);
    bucket.store.lock().locked_file = None;
    archive.run(&delete).unwrap();
    assert!(bucket.store.lock().files.is_empty());
}

#[test]
#[ignore = "waits 5 minutes for a member's first deletion; .ci/run release runs it in the background"]
fn the_doctor_reports_a_batch_of_deletions_that_fails_in_part_until_the_rest_is_deleted() {
    isolated(async || {
        let (scratch, bucket) = (tempfile::tempdir().unwrap(), Bucket::start(Provider::Azure));
        let archive = bucket.archive(scratch.path());
        let mut members = cluster::<1>(scratch.path(), "m");
        archive.start(&mut members, &["--archive-retention=1m"]).await;
        let (member, client) = (&members[0], Client::of(&members[0]).await);
        archive.reaches(client.put("k", b"v", 0).await).await;
        let locked = lock_oldest_segment(&bucket);
        let segments = || {
            Vec::from_iter(bucket.store.lock().files.keys().filter(|name| name.contains("/log/")).cloned())
        };
        archive.reaches(client.put("k", b"v", 0).await).await;
        let next = segments()[1].clone();

        within(Duration::from_secs(900), "failing deletions", async || {
            client.put("k", b"v", 0).await;
            tokio::time::sleep(Duration::from_secs(2)).await;
            member.metric("kelson_archive_upkeep_failing{task=\"prune\"}").await == 1
        })
        .await;
        let report = archive.doctor(member);
        assert!(report.contains("cannot prune the archive"), "{report}");
        assert!(report.contains("Raise --archive-retention") && !report.contains("credentials"), "{report}");
        assert!(segments().contains(&locked) && !segments().contains(&next));

        bucket.store.lock().locked_file = None;
        within(Duration::from_secs(300), "the next round", async || !segments().contains(&locked)).await;
        eventually("a clean report", async || !archive.doctor(member).contains("cannot prune")).await;
    });
}
