//! Members that start on an empty data directory beside an archive.

use std::fs;
use std::slice::from_mut;

use kelson_launcher::http::get;
use kelson_launcher::{Member, outcome};

use super::bucket::{Bucket, Provider};
use super::{Archive, text};
use crate::backup::member::{LOST_DATA, cluster};
use crate::backup::tools::kelson;

#[tokio::test]
async fn an_emptied_member_waits_for_a_restore_or_a_new_token() {
    let (scratch, bucket) = (tempfile::tempdir().unwrap(), Bucket::start(Provider::S3));
    let archive = bucket.archive(scratch.path());
    let (mut member, client) = archive.single("m", &[]).await;
    let revision = client.put("k", b"v", 0).await;
    member.stop().await;
    let lost = archive.reaches(revision).await;
    member.wipe();
    member.start_with(archive.kelson().args(["--archive-url", &archive.url]));
    member.logs(LOST_DATA).await;
    for advice in [text(&lost["timeline"]), "snapshot restore --replace", "--initial-cluster-token"] {
        assert!(member.log().contains(advice), "{}", member.log());
    }
    let (status, body) = get(member.endpoint(), "/readyz").await;
    assert!(status == 503 && body.contains("lost_data"), "{body}");
    member.stop().await;

    let line = format!("{} --at latest --replace --initial-cluster-token=restored", archive.url);
    outcome(archive.kelson().args(member.restoring(&kelson(), &line).get_args())).unwrap();
    archive.start(from_mut(&mut member), &[]).await;
    assert_eq!(member.client().get("k").await.unwrap().value, "v");
    member.logs("archived a base").await;
    member.stop().await;

    // The only timeline is now that of a cluster whose id is not the one that the flags give.
    archive.run(&format!("delete --force --apply --timeline {}", text(&lost["timeline"]))).unwrap();
    member.wipe();
    archive.refuses_bootstrap(&mut member).await;
    archive.start(from_mut(&mut member), &["--initial-cluster-token=another"]).await;
}

#[tokio::test]
async fn a_first_start_needs_no_working_bucket() {
    let (scratch, bucket) = (tempfile::tempdir().unwrap(), Bucket::start(Provider::S3));
    let mut members = cluster::<1>(scratch.path(), "m");
    bucket.store.lock().hangs_on = Some("");
    bucket.archive(scratch.path()).start(&mut members, &[]).await;
    assert!(members[0].log().contains("cannot check whether this cluster has backups"));
}

#[tokio::test]
async fn a_timeline_proves_a_loss_once_it_has_a_key_and_its_cluster_id() {
    let scratch = tempfile::tempdir().unwrap();
    let archive = Archive::in_directory(scratch.path());
    let recipient = format!("--archive-recipient={}", age::pq::Identity::generate().to_public());
    let (mut member, _) = archive.single("m", &[&recipient]).await;
    member.stop().await;
    member.wipe();
    archive.start(from_mut(&mut member), &[&recipient]).await;
    let header = member.client().status().await.unwrap().header.unwrap();
    member.client().put("k", "v").await;
    member.logs("archived a base").await;
    member.stop().await;

    // Earlier releases write no such files, so a member adds the one of its timeline after an upgrade.
    let id_files = || archive.files(&format!("/cluster-{:016x}", header.cluster_id));
    assert_eq!(id_files().len(), 2);
    id_files().iter().for_each(|path| fs::remove_file(path).unwrap());
    archive.start(from_mut(&mut member), &[&recipient]).await;
    member.logs("archiving changes").await;
    member.stop().await;
    assert_eq!(id_files().len(), 1);
    member.wipe();
    archive.refuses_bootstrap(&mut member).await;
}

#[tokio::test]
async fn a_late_initial_member_joins_and_one_archive_stops_all_emptied_members() {
    let scratch = tempfile::tempdir().unwrap();
    let archive = Archive::in_directory(scratch.path());
    let mut members = cluster::<3>(scratch.path(), "m");
    archive.start(&mut members[..2], &[]).await;
    archive.reaches(members[0].client().put("k", "v").await).await;
    archive.start(&mut members[2..], &[]).await;
    assert!(members[2].client().get("k").await.is_some());

    members.iter_mut().for_each(Member::kill);
    members.iter().for_each(Member::wipe);
    members[0].start_with(archive.kelson().args(["--strict-bootstrap", "--archive-url", &archive.url]));
    members[0].logs(LOST_DATA).await;
    for member in &mut members[1..] {
        member.start(&kelson(), &["--strict-bootstrap"]);
    }
    // Without a response from m0, even members that have met each other do not bootstrap.
    members[2].logs("it has no data either").await;
    assert!(members.iter().all(|member| !member.log().contains("starting local member")));
}
