//! `kelson archive check`, and members, in buckets that refuse some requests.

use kelson_launcher::{Member, eventually};

use super::bucket::{Bucket, Provider};
use super::isolation::on_each_provider;
use crate::backup::member::{cluster, leader_first};

on_each_provider!(the_check_fails_only_if_a_member_could_not_archive);
async fn the_check_fails_only_if_a_member_could_not_archive(provider: Provider) {
    let (scratch, bucket) = (tempfile::tempdir().unwrap(), Bucket::start(provider));
    let archive = bucket.archive(scratch.path());
    let check = |refused: Option<&'static str>| {
        bucket.store.lock().refusal = refused.map(|text| (text, 403, usize::MAX));
        let output = archive.kelson().args(["archive", "check", &archive.url]).output().unwrap();
        (output.status.success(), String::from_utf8(output.stderr).unwrap())
    };
    assert_eq!(check(None), (true, String::new()));
    let (is_usable, said) = check(Some("GET /bucket/cluster/kelson-check"));
    assert!(is_usable && said.contains("warning") && said.contains("cannot read from it"), "{said}");
    let (is_usable, said) =
        check(Some(if provider == Provider::Azure { "comp=block" } else { "partNumber" }));
    assert!(!is_usable && said.contains("multipart upload"), "{said}");
    assert!(bucket.store.lock().files.is_empty());

    bucket.store.lock().is_immutable = true;
    assert_eq!([check(None), check(None)], [(true, String::new()), (true, String::new())]);
    let listed = archive.run("list").unwrap_err();
    assert!(listed.contains("there is no archive at") && !listed.contains("kelson-check"), "{listed}");
}

#[tokio::test]
async fn a_tail_that_an_immutable_bucket_has_already_is_no_failure() {
    let (scratch, bucket) = (tempfile::tempdir().unwrap(), Bucket::start(Provider::S3));
    let archive = bucket.archive(scratch.path());
    bucket.store.lock().is_immutable = true;
    let mut members = cluster::<4>(scratch.path(), "m");
    archive.start(&mut members, &[]).await;
    leader_first(&mut members).await;
    archive.reaches(members[0].client().put("k", "v").await).await;
    let last = members[0].client().put("last", "v").await;
    let (lost, survivors) = members.split_at_mut(2);
    for survivor in &*survivors {
        eventually("the last put", async || survivor.client().get("last").await.is_some()).await;
    }
    lost.iter_mut().for_each(Member::kill);
    archive.reaches(last).await;
    for survivor in survivors {
        survivor.stop().await;
        let log = survivor.log();
        assert!(!log.contains("cannot use the archive") && !log.contains("not in the archive"), "{log}");
        assert!(!log.contains("cannot record the cluster id"), "{log}");
    }
    assert_eq!(archive.run("history --prefix last").unwrap().lines().count(), 1);
}
