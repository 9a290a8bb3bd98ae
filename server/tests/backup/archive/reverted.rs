//! The only voter of a cluster starts on an old copy of its data directory.

use std::slice::from_mut;

use kelson_launcher::membership::initial_cluster;
use kelson_launcher::watching::on_key;
use kelson_launcher::{Member, copy, eventually};

use super::Archive;
use super::bucket::{Bucket, Provider};
use crate::backup::member::{cluster, start_all};
use crate::backup::tools::kelson;

const RAISED: &str = "raised the revision";
const READY: &str = "ready to serve client requests";

async fn take_copy(member: &mut Member) {
    member.stop().await;
    copy(&member.data_dir, &member.data_dir.with_extension("copy"));
}

fn revert(member: &Member) {
    member.wipe();
    copy(&member.data_dir.with_extension("copy"), &member.data_dir);
}

/// Starts `member`, and stops it once a put is in the archive. Returns the revision of that put.
async fn run_with_put(archive: &Archive, member: &mut Member, flags: &[&str]) -> i64 {
    archive.start(from_mut(member), flags).await;
    let revision = member.client().put("k", "v").await;
    // A member that has no timeline yet stops without waiting for one.
    member.logs("archiving changes").await;
    member.stop().await;
    revision
}

#[tokio::test]
async fn each_start_on_an_old_copy_raises_the_revision_before_it_serves() {
    let (scratch, bucket) = (tempfile::tempdir().unwrap(), Bucket::start(Provider::S3));
    let archive = bucket.archive(scratch.path());
    let (mut member, _) = archive.single("m", &[]).await;
    take_copy(&mut member).await;
    let mut seen = run_with_put(&archive, &mut member, &[]).await;
    // The flag is left over from an earlier recovery.
    for flags in [&[][..], &["--new-revision=2"]] {
        revert(&member);
        let revision = run_with_put(&archive, &mut member, flags).await;
        assert!(revision > seen + 1 && member.log().matches(READY).count() == 1, "{}", member.log());
        seen = revision;
    }
    assert_eq!(run_with_put(&archive, &mut member, &[]).await, seen + 1);
}

#[tokio::test]
async fn lost_revisions_are_found_in_a_timeline_that_began_after_the_copy() {
    let scratch = tempfile::tempdir().unwrap();
    let archive = Archive::in_directory(scratch.path());
    let [mut member] = cluster(scratch.path(), "m");
    start_all(from_mut(&mut member), &kelson(), &[]).await;
    take_copy(&mut member).await;
    let seen = run_with_put(&archive, &mut member, &[]).await;
    revert(&member);
    assert!(run_with_put(&archive, &mut member, &[]).await > seen);
}

#[tokio::test]
async fn a_member_that_finds_its_archive_ahead_later_restarts_to_raise_its_revision() {
    let (scratch, bucket) = (tempfile::tempdir().unwrap(), Bucket::start(Provider::S3));
    let archive = bucket.archive(scratch.path());
    let (mut member, _) = archive.single("m", &[]).await;
    take_copy(&mut member).await;
    let seen = run_with_put(&archive, &mut member, &[]).await;
    revert(&member);
    bucket.store.lock().refusal = Some(("", 403, usize::MAX));
    archive.start(from_mut(&mut member), &["--worker-threads=2"]).await;
    let client = member.client();
    assert_eq!(client.put("acknowledged", "v").await, seen);
    let mut watch = client.watch();
    watch.created(on_key("k")).await;
    bucket.store.lock().refusal = None;
    eventually("the second start", async || member.log().matches(READY).count() == 2).await;
    assert!(member.client().revision().await > seen);
    assert!(member.client().get("acknowledged").await.is_some());
    member.logs("archived a base").await;
    assert_eq!(member.log().matches(RAISED).count(), 1);
}

#[tokio::test]
async fn the_revision_is_kept_on_request_and_if_no_change_was_lost() {
    let scratch = tempfile::tempdir().unwrap();
    let archive = Archive::in_directory(scratch.path());
    let (mut member, client) = archive.single("m", &[]).await;
    let next = client.put("k", b"v", 0).await + 1;
    take_copy(&mut member).await;
    archive.run("export --at latest s.db").unwrap();
    archive.start(from_mut(&mut member), &[]).await;
    member.stop().await;
    revert(&member);
    assert_eq!(run_with_put(&archive, &mut member, &[]).await, next);
    assert_eq!(run_with_put(&archive, &mut member, &[]).await, next + 1);

    revert(&member);
    assert_eq!(run_with_put(&archive, &mut member, &["--keep-revision"]).await, next);
    member.wipe();
    member.restore_unchanged(&kelson(), "s.db").unwrap();
    assert_eq!(run_with_put(&archive, &mut member, &[]).await, next);
    // The higher revisions are in an earlier timeline.
    assert_eq!(run_with_put(&archive, &mut member, &[]).await, next + 1);
}

#[tokio::test]
async fn a_given_revision_counts_although_an_abandoned_timeline_has_higher_ones() {
    let scratch = tempfile::tempdir().unwrap();
    let archive = Archive::in_directory(scratch.path());
    let (mut member, _) = archive.single("m", &[]).await;
    take_copy(&mut member).await;
    assert!(run_with_put(&archive, &mut member, &["--restored=a"]).await > 1 << 32);
    revert(&member);
    assert_eq!(
        run_with_put(&archive, &mut member, &["--restored=b", "--new-revision=100000"]).await,
        100_001
    );
    assert_eq!(run_with_put(&archive, &mut member, &[]).await, 100_002);
}

#[tokio::test]
async fn a_voter_with_a_replica_raises_its_revision_only_on_an_old_copy() {
    let scratch = tempfile::tempdir().unwrap();
    let archive = Archive::in_directory(scratch.path());
    let (mut voter, _) = archive.single("m", &[]).await;
    let [mut replica] = cluster(scratch.path(), "replica");
    let added = voter.client().add_learner(&[&replica.peer_url]).await.unwrap();
    replica.initial_cluster = initial_cluster(&added, &replica.name);
    archive.start(from_mut(&mut replica), &["--replica"]).await;
    take_copy(&mut voter).await;

    archive.start(from_mut(&mut voter), &[]).await;
    let seen = voter.client().put("k", "v").await;
    archive.reaches(seen).await;
    assert!(replica.client().get("k").await.is_some() && !voter.log().contains(RAISED));
    voter.stop().await;

    revert(&voter);
    archive.start(from_mut(&mut voter), &[]).await;
    assert!(voter.client().put("k", "other").await > seen);
    // The replica has the lost write, so it must not follow the voter.
    replica.logs("has another history").await;
}
