//! The last changes before a lost quorum, and the gaps that remain.

use std::fs;

use kelson_launcher::eventually;

use super::Archive;
use crate::backup::data::Client;
use crate::backup::member::{cluster, leader_first};

#[tokio::test]
async fn a_forced_survivor_leaves_no_gap() {
    let scratch = tempfile::tempdir().unwrap();
    let archive = Archive::in_directory(scratch.path());
    let mut members = cluster::<3>(scratch.path(), "m");
    archive.start(&mut members, &[]).await;
    leader_first(&mut members).await;
    let survivor = Client::of(&members[2]).await;
    archive.reaches(survivor.put("before", b"v", 0).await).await;
    let last = survivor.put("acknowledged", b"v", 0).await;
    members[0].kill();
    members[1].kill();
    archive.reaches(last).await;
    members[2].stop().await;
    archive.start(&mut members[2..], &["--force-new-cluster"]).await;
    archive.reaches(Client::of(&members[2]).await.put("after", b"v", 0).await).await;
    eventually("a sound archive", async || archive.run("verify").ok()).await;
    assert_eq!(archive.run("history --prefix acknowledged").unwrap().lines().count(), 1);
    let restored = archive.restored("r", "--at latest").await;
    assert!(restored.client().get("after").await.is_some());
}

#[tokio::test]
async fn an_accepted_gap_hides_no_other() {
    let scratch = tempfile::tempdir().unwrap();
    let archive = Archive::in_directory(scratch.path());
    let (member, client) = archive.single("m", &[]).await;
    let mut members = [member];
    archive.reaches(client.put("k", b"v", 0).await).await;
    // Each stop ends a segment.
    for _ in 0..4 {
        Client::of(&members[0]).await.put("k", b"v", 0).await;
        members[0].stop().await;
        archive.start(&mut members, &[]).await;
    }
    members[0].stop().await;
    let segments = archive.files("/log/");
    // The first segments belong to the base.
    fs::remove_file(&segments[segments.len() - 5]).unwrap();
    let output = archive.kelson().args(["archive", "verify", &archive.url]).output().unwrap();
    assert!(!output.status.success());
    let advice = String::from_utf8(output.stdout).unwrap();
    let (_, rest) = advice.split_once("accept it with ").expect(&advice);
    let verify = format!("verify {}", rest.lines().next().unwrap());
    archive.run(&verify).unwrap();
    fs::remove_file(&segments[segments.len() - 3]).unwrap();
    archive.run(&verify).unwrap_err();
}
