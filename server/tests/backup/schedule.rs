//! Scheduled backups.

use std::fs;
use std::path::PathBuf;

use kelson_launcher::{Member, eventually};

use crate::backup::data::{Client, state};
use crate::backup::member::{LOST_DATA, cluster, leader_first, start_all};
use crate::backup::tools::{kelson, run, shell, tree};

const LAST_SUCCESS: &str = "kelson_backup_last_success_timestamp_seconds";
const FAILURES: &str = "kelson_backup_failures_total";
const OTHER_HISTORY: &str = "kelson_backup_other_history_files";

const EVERY_SECOND: [&str; 3] =
    ["--auto-backup-dir=backups", "--auto-backup-interval=1s", "--auto-backup-retention=2"];

/// The complete backups in the directory `backups`, oldest first.
fn backups(member: &Member) -> Vec<PathBuf> {
    let entries = fs::read_dir(member.scratch.join("backups")).expect("a directory");
    let mut paths: Vec<_> = entries.map(|entry| entry.expect("an entry").path()).collect();
    paths.retain(|path| path.extension().is_some_and(|end| end != "part"));
    paths.sort();
    paths
}

/// Waits until `member` has saved `count` more backups.
async fn saves(member: &Member, count: usize) {
    let saved = || member.log().matches("saved a scheduled backup").count();
    let wanted = saved() + count;
    eventually("backups", async || saved() >= wanted).await;
}

/// Runs `member`, puts `key` `puts` times, and stops it after 3 more backups. Returns its count of other
/// files.
async fn run_with_backups(member: &mut Member, key: &str, puts: usize) -> usize {
    member.start(&kelson(), &EVERY_SECOND);
    member.ready().await;
    let client = Client::of(member).await;
    for _ in 0..puts {
        client.put(key, b"v", 0).await;
    }
    saves(member, 3).await;
    let others = member.metric(OTHER_HISTORY).await;
    member.stop().await;
    others as usize
}

/// Fails unless the directory has all of `kept`, and otherwise only the retention. A shutdown can fall
/// between a rename and the deletion that follows it.
fn assert_kept(member: &Member, kept: &[PathBuf]) {
    let found = backups(member);
    assert!(kept.iter().all(|path| found.contains(path)), "{kept:?} {found:?}");
    assert!((2..=3).contains(&(found.len() - kept.len())), "{kept:?} {found:?}");
}

#[tokio::test]
async fn a_forced_member_still_deletes_its_earlier_backups() {
    let scratch = tempfile::tempdir().unwrap();
    let [mut member] = cluster(scratch.path(), "m");
    run_with_backups(&mut member, "original", 2).await;
    member.flags.push("--force-new-cluster".to_owned());
    assert_eq!(run_with_backups(&mut member, "forced", 1).await, 0);
    assert_kept(&member, &[]);
}

/// Each new history has the same ids, and passes the revision of the old one.
#[tokio::test]
async fn the_backups_of_another_history_are_kept() {
    let scratch = tempfile::tempdir().unwrap();
    let [mut member] = cluster(scratch.path(), "m");
    assert_eq!(run_with_backups(&mut member, "original", 2).await, 0);
    shell(scratch.path(), "cp -a m0 copy");
    assert_eq!(run_with_backups(&mut member, "after-the-copy", 2).await, 0);
    assert_kept(&member, &[]);
    for (round, change) in ["revert", "empty", "restore", "rollback"].into_iter().enumerate() {
        let kept = backups(&member);
        let newest = kept.last().unwrap().display();
        member.wipe();
        match change {
            "revert" => shell(scratch.path(), "mv copy m0"),
            "restore" => drop(member.restore_unchanged(&kelson(), &newest.to_string()).unwrap()),
            "rollback" => drop(member.restore(&kelson(), &format!("{newest} --to-revision 3")).unwrap()),
            // With its backups, the member would refuse to bootstrap.
            _ => {
                start_all(std::slice::from_mut(&mut member), &kelson(), &[]).await;
                member.stop().await;
            }
        }
        assert_eq!(run_with_backups(&mut member, change, 10 * (round + 1)).await, kept.len(), "{change}");
        assert!(member.log().contains("keeping backups of another history"));
        assert_kept(&member, &kept);
    }
}

#[tokio::test]
async fn an_emptied_member_with_backups_bootstraps_only_with_a_new_token() {
    let scratch = tempfile::tempdir().unwrap();
    let [mut member] = cluster(scratch.path(), "m");
    // The second time, the backups are those of a restored member, whose ids are not those of its flags.
    for _ in 0..2 {
        member.start(&kelson(), &EVERY_SECOND);
        saves(&member, 1).await;
        member.stop().await;
        member.wipe();
        member.start(&kelson(), &EVERY_SECOND);
        member.logs(LOST_DATA).await;
        member.stop().await;
        shell(scratch.path(), r#"mv "$(ls backups/*.db | tail -n 1)" s.db; rm -r backups"#);
        member.restore(&kelson(), "s.db --replace --initial-cluster-token=restored").unwrap();
    }
    member.start(&kelson(), &EVERY_SECOND);
    saves(&member, 1).await;
    member.stop().await;
    member.wipe();
    member.flags.push("--initial-cluster-token=another".to_owned());
    member.start(&kelson(), &EVERY_SECOND);
    member.ready().await;
}

#[tokio::test]
async fn backups_that_the_data_directory_does_not_list_are_kept() {
    let scratch = tempfile::tempdir().unwrap();
    let [mut member] = cluster(scratch.path(), "m");
    run_with_backups(&mut member, "original", 2).await;

    // Both directories pass the backups' term, index and revision before the schedule sees them.
    for change in ["rm m0/member/backups.json", "rm -r m0"] {
        let kept = backups(&member);
        shell(scratch.path(), change);
        for _ in 0..5 {
            member.start(&kelson(), &[]);
            member.ready().await;
            let client = Client::of(&member).await;
            for _ in 0..30 {
                client.put(change, b"v", 0).await;
            }
            member.stop().await;
        }
        assert_eq!(run_with_backups(&mut member, "later", 1).await, kept.len(), "{change}");
        assert_kept(&member, &kept);
    }
}

#[tokio::test]
async fn a_backup_without_a_leader_is_stale_and_no_success() {
    let scratch = tempfile::tempdir().unwrap();
    let mut members = cluster::<3>(scratch.path(), "m");
    start_all(&mut members, &kelson(), &[]).await;
    leader_first(&mut members).await;
    let (member, others) = members.split_last_mut().unwrap();
    member.stop().await;
    member.start(&kelson(), &EVERY_SECOND);
    member.ready().await;
    Client::of(member).await.put("acknowledged", b"v", 0).await;
    saves(member, 2).await;
    others.iter_mut().for_each(Member::kill);
    member.logs("saved a stale backup").await;
    let (success, files) = (member.metric(LAST_SUCCESS).await, backups(member));
    let failures = member.metric(FAILURES).await;
    eventually("three failures", async || member.metric(FAILURES).await >= failures + 3).await;
    assert_eq!((member.metric(LAST_SUCCESS).await, &backups(member)), (success, &files));
    let endings: Vec<_> = files.iter().map(|path| path.extension().unwrap()).collect();
    assert_eq!(endings, ["db", "db", "stale"]);
    let history = run(&kelson(), scratch.path(), &format!("snapshot history {}", files[2].display()));
    assert!(history.unwrap().contains("acknowledged"));

    member.stop().await;
    member.start(&kelson(), &["--auto-backup-dir=backups", "--auto-backup-interval=1h"]);
    start_all(others, &kelson(), &[]).await;
    member.ready().await;
    let restarted = eventually("the last success", async || {
        Some(member.metric(LAST_SUCCESS).await).filter(|time| *time > 0)
    });
    assert_eq!(restarted.await, success);
    member.stop().await;
    member.start(&kelson(), &EVERY_SECOND);
    saves(member, 1).await;
    assert!(!files[2].exists());
}

#[tokio::test]
async fn backups_outlast_a_failing_directory_and_the_newest_are_kept() {
    let scratch = tempfile::tempdir().unwrap();
    let directory = scratch.path().join("backups");
    fs::write(&directory, b"not a directory").unwrap();
    let [mut member] = cluster(scratch.path(), "m");
    member.start(&kelson(), &EVERY_SECOND);
    member.logs("scheduled backup failed").await;
    Client::of(&member).await.fill(1).await;
    let expected = state(&member).await;
    assert!(member.metric(FAILURES).await > 0);
    assert_eq!(member.metric(LAST_SUCCESS).await, 0);

    fs::remove_file(&directory).unwrap();
    eventually("four backups", async || member.log().matches("saved a scheduled backup").count() >= 4).await;
    member.stop().await;

    // The schedule continues from the newest file, so no backup is due.
    member.start(&kelson(), &["--auto-backup-dir=backups", "--auto-backup-interval=1h"]);
    member.ready().await;
    eventually("a success", async || member.metric(LAST_SUCCESS).await > 0).await;
    assert_eq!(member.metric("kelson_backup_interval_seconds").await, 3600);
    member.stop().await;
    assert!(!member.log().contains("saved a scheduled backup"));
    let names: Vec<_> = tree(&directory).into_keys().collect();
    // The first shutdown can fall between a rename and the deletion that follows it.
    assert!((2..=3).contains(&names.len()), "{names:?}");

    let mut copy = cluster::<1>(scratch.path(), "copy");
    copy[0].restore_unchanged(&kelson(), &format!("backups/{}", names[1].display())).unwrap();
    start_all(&mut copy, &kelson(), &[]).await;
    assert_eq!(state(&copy[0]).await, expected);
}
