//! Scheduled backups.

use std::fs;

use crate::data::{Client, state};
use crate::member::{cluster, eventually, start_all};
use crate::tools::{kelson, tree};

const LAST_SUCCESS: &str = "kelson_backup_last_success_timestamp_seconds";

#[tokio::test]
async fn backups_outlast_a_failing_directory_and_the_newest_are_kept() {
    let scratch = tempfile::tempdir().unwrap();
    let directory = scratch.path().join("backups");
    fs::write(&directory, b"not a directory").unwrap();
    let [mut member] = cluster(scratch.path(), "m");
    member.start(
        &kelson(),
        &[
            "--auto-backup-dir=backups",
            "--auto-backup-interval=1s",
            "--auto-backup-retention=2",
        ],
    );
    member.logs("scheduled backup failed").await;
    Client::of(&member).await.fill(1).await;
    let expected = state(&member).await;
    assert!(member.metric("kelson_backup_failures_total").await > 0);
    assert_eq!(member.metric(LAST_SUCCESS).await, 0);

    fs::remove_file(&directory).unwrap();
    eventually(async || (member.log().matches("saved a scheduled backup").count() >= 4).then_some(()))
        .await
        .unwrap();
    member.stop().await;

    // The schedule continues from the newest file, so no backup is due.
    member.start(
        &kelson(),
        &["--auto-backup-dir=backups", "--auto-backup-interval=1h"],
    );
    member.ready().await;
    eventually(async || (member.metric(LAST_SUCCESS).await > 0).then_some(()))
        .await
        .unwrap();
    assert_eq!(member.metric("kelson_backup_interval_seconds").await, 3600);
    member.stop().await;
    assert!(!member.log().contains("saved a scheduled backup"));
    let names: Vec<_> = tree(&directory).into_keys().collect();
    // The first shutdown can fall between a rename and the deletion that follows it.
    assert!((2..=3).contains(&names.len()), "{names:?}");

    let mut copy = cluster::<1>(scratch.path(), "copy");
    copy[0]
        .restore(&kelson(), &format!("backups/{}", names[1].display()))
        .unwrap();
    start_all(&mut copy, &kelson(), &[]).await;
    assert_eq!(state(&copy[0]).await, expected);
}
