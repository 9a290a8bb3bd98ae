//! An operator's slips: a command on the wrong member, a cancelled one, and a file of an earlier attempt.

use std::path::Path;
use std::process::Stdio;

use kelson_launcher::{Member, command, eventually};

use crate::backup::data::Client;
use crate::backup::member::{cluster, start_all};
use crate::backup::tools::{kelson, run, shell};

/// Runs a command of `kelson` on the directories of `member`, or on the kept directory `kept` among them.
fn tool(member: &Member, kept: &str, line: &str) -> Result<String, String> {
    let wal_dir = member.wal_dir.as_ref().map_or(String::new(), |path| path.display().to_string());
    let data_dir = member.data_dir.join(kept);
    let line = format!("{line} --data-dir={} --wal-dir={wal_dir}", data_dir.display());
    run(&kelson(), &member.scratch, &line)
}

/// Returns a stopped member, and the revision of its last put. `old.db` is a snapshot from before that put.
async fn killed(scratch: &Path, has_wal_dir: bool) -> (Member, i64) {
    let mut members = cluster::<1>(scratch, "m");
    members[0].wal_dir = has_wal_dir.then(|| scratch.join("wal"));
    start_all(&mut members, &kelson(), &[]).await;
    let [mut member] = members;
    let save = format!("snapshot save old.db --endpoints={}", member.client_url);
    run(&kelson(), scratch, &save).expect("a snapshot");
    let revision = Client::of(&member).await.put("newer", b"v", 0).await;
    member.kill();
    (member, revision)
}

#[tokio::test]
async fn the_files_that_a_restore_has_replaced_are_read_with_their_log() {
    for has_wal_dir in [false, true] {
        let scratch = tempfile::tempdir().unwrap();
        let (member, revision) = killed(scratch.path(), has_wal_dir).await;
        member.restore(&kelson(), "old.db --replace --new-revision=1000").unwrap();
        let exported = tool(&member, "member.replaced", "snapshot export kept.db").unwrap();
        assert!(exported.contains(&format!("exported revision {revision} ")), "{exported}");
        assert!(!exported.contains("warning"), "{exported}");
        assert!(tool(&member, "member.replaced", "wal-dump --all").unwrap().contains(r#""kind":"put""#));
    }
}

#[tokio::test]
async fn a_restore_that_is_cancelled_before_any_change_leaves_a_member_that_starts() {
    let scratch = tempfile::tempdir().unwrap();
    let (mut member, revision) = killed(scratch.path(), true).await;
    let mut restoring = member.restoring(&kelson(), "- --replace --new-revision=1000");
    let mut restore = restoring.stdin(Stdio::piped()).spawn().unwrap();
    eventually("the staging", async || scratch.path().join("wal/wal.restoring").exists()).await;
    assert!(member.refusal(&kelson()).await.contains("a restore is running"));
    restore.kill().and_then(|()| restore.wait()).unwrap();
    start_all(std::slice::from_mut(&mut member), &kelson(), &[]).await;
    assert_eq!(Client::of(&member).await.put("next", b"v", 0).await, revision + 1);
}

#[tokio::test]
async fn a_member_that_was_forced_out_cannot_leave() {
    let scratch = tempfile::tempdir().unwrap();
    let mut members = cluster::<3>(scratch.path(), "m");
    start_all(&mut members, &kelson(), &[]).await;
    members.iter_mut().for_each(Member::kill);
    let [survivor, removed, other] = &mut members;
    start_all(std::slice::from_mut(survivor), &kelson(), &["--force-new-cluster"]).await;
    for member in [&mut *removed, &mut *other] {
        member.start(&kelson(), &[]);
        member.ended().await;
    }
    survivor.stop().await;
    // A start that meets no peer must not forget the removal.
    removed.start(&kelson(), &[]);
    removed.ended().await;
    let refusal = tool(removed, "", "leave").unwrap_err();
    assert!(refusal.contains("member/removed") && refusal.contains("was removed"), "{refusal}");
    // An operator takes the removal back, and without the survivor both are a quorum of the old cluster.
    for member in [&mut *removed, &mut *other] {
        shell(&member.data_dir, "mv member/removed member/was-removed");
        member.start(&kelson(), &[]);
    }
    removed.ready().await;
    removed.stop().await;
    let refusal = tool(removed, "", "leave").unwrap_err();
    assert!(refusal.contains("member/was-removed"), "{refusal}");
    tool(survivor, "", "leave").unwrap();
}

#[tokio::test]
async fn the_refusal_of_an_emptied_member_names_its_leftover_wal_directory() {
    let scratch = tempfile::tempdir().unwrap();
    let (mut member, _) = killed(scratch.path(), true).await;
    member.wipe();
    let refusal = member.refusal(&kelson()).await;
    let named = format!("--wal-dir {} has a write-ahead log", scratch.path().join("wal").display());
    assert!(refusal.contains(&named), "{refusal}");
}

#[tokio::test]
async fn the_doctor_advises_replacing_a_member_that_has_left_alone() {
    let scratch = tempfile::tempdir().unwrap();
    let mut members = cluster::<3>(scratch.path(), "m");
    start_all(&mut members, &kelson(), &[]).await;
    members[2].stop().await;
    tool(&members[2], "", "leave").unwrap();
    members[2].start(&kelson(), &[]);
    members[2].logs("waiting for a member").await;
    eventually("the remedy", async || {
        let doctor = command(kelson()).args(["doctor", "--endpoints", members[0].endpoint()]).output();
        String::from_utf8_lossy(&doctor.unwrap().stdout).contains("on this member alone, replace it")
    })
    .await;
}
