//! An encrypted member begins no plaintext backups, and its restore leaves no plaintext.

use std::fs;
use std::path::Path;
use std::process::{Command, Stdio};

use kelson_launcher::{Member, command_in, eventually};

use crate::backup::data::{Client, save};
use crate::backup::member::{cluster, start_all};
use crate::backup::tools::{kelson, shell, tree};

const KEY: &str = "--encryption-key-file=keys";
const SCHEDULE: [&str; 2] = ["--auto-backup-dir=backups", "--auto-backup-interval=1s"];

fn encrypted_member(scratch: &Path) -> [Member; 1] {
    shell(scratch, "umask 077; head -c 32 /dev/urandom | base64 > keys");
    cluster(scratch, "m")
}

fn count_files(directory: &Path, ending: &str) -> usize {
    let files = if directory.exists() { tree(directory) } else { Default::default() };
    files.keys().filter(|path| path.to_string_lossy().ends_with(ending)).count()
}

#[tokio::test]
async fn only_a_new_destination_is_refused() {
    for is_archive in [false, true] {
        let scratch = tempfile::tempdir().unwrap();
        let mut members = encrypted_member(scratch.path());
        let url = format!("--archive-url=file://{}/backups", scratch.path().display());
        let (flags, ending) = match is_archive {
            true => (vec![KEY, &url], ".zst"),
            false => ([&[KEY][..], &SCHEDULE].concat(), ".db"),
        };
        for heals in ["--self-heal=false", "--self-heal"] {
            members[0].start_with(command_in(&kelson(), scratch.path()).args(&flags).arg(heals));
            assert!(!members[0].ended().await.success());
            assert!(members[0].log().contains("--allow-plaintext-backups"), "{}", members[0].log());
        }
        let backups = scratch.path().join("backups");
        assert_eq!(count_files(&backups, ending), 0);

        // The second start stands for one after an upgrade.
        for flags in [[&flags[..], &["--allow-plaintext-backups"]].concat(), flags.clone()] {
            let before = backups.exists().then(|| tree(&backups));
            start_all(&mut members, &kelson(), &flags).await;
            members[0].client().put("k", "v").await;
            let has_new_backup = async || count_files(&backups, ending) > 0 && Some(tree(&backups)) != before;
            eventually("a backup", has_new_backup).await;
            let doctor = ["doctor", "--endpoints", &members[0].client_url];
            let findings = command_in(&kelson(), scratch.path()).args(doctor).output().unwrap().stdout;
            let is_reported = String::from_utf8(findings).unwrap().contains("--archive-recipient");
            assert_eq!(is_reported, !flags.contains(&"--allow-plaintext-backups"));
            members[0].stop().await;
        }
    }
}

#[tokio::test]
async fn an_emptied_directory_is_no_new_destination() {
    for is_archive in [false, true] {
        let scratch = tempfile::tempdir().unwrap();
        let mut members = encrypted_member(scratch.path());
        let url = format!("--archive-url=file://{}/backups", scratch.path().display());
        let (flags, ending) = match is_archive {
            true => (vec![KEY, &url], ".zst"),
            false => ([&[KEY][..], &SCHEDULE].concat(), ".db"),
        };
        start_all(&mut members, &kelson(), &[KEY]).await;
        members[0].client().put("k", "v").await;
        members[0].stop().await;
        members[0].start_with(command_in(&kelson(), scratch.path()).args(&flags));
        assert!(!members[0].ended().await.success(), "the destination is new");
        // Release 0.10.0 does not write this file.
        fs::remove_file(scratch.path().join("m0/member/plaintext-backups")).unwrap();
        for _ in 0..2 {
            shell(scratch.path(), "rm -rf backups");
            start_all(&mut members, &kelson(), &flags).await;
            members[0].client().put("k", "v").await;
            eventually("a backup", async || count_files(&scratch.path().join("backups"), ending) > 0).await;
            members[0].stop().await;
        }
    }
}

#[tokio::test]
async fn a_restored_member_serves_and_writes_plaintext_only_beside_earlier_plaintext() {
    for is_archive in [false, true] {
        let scratch = tempfile::tempdir().unwrap();
        let (mut members, backups) = (encrypted_member(scratch.path()), scratch.path().join("backups"));
        let url = format!("--archive-url=file://{}", backups.display());
        let (flags, saved) = match is_archive {
            true => (vec![KEY, &url], "archived a base"),
            false => ([&[KEY][..], &SCHEDULE].concat(), "saved a scheduled backup"),
        };
        start_all(&mut members, &kelson(), &[&flags[..], &["--allow-plaintext-backups"]].concat()).await;
        members[0].logs(saved).await;
        save(&members[0], "s.db").await;
        members[0].stop().await;
        shell(scratch.path(), "mv backups earlier");

        members[0].restore(&kelson(), &format!("s.db --replace {KEY}")).unwrap();
        // A restart neither stops the member nor begins the backups.
        for _ in 0..2 {
            start_all(&mut members, &kelson(), &flags).await;
            members[0].client().put("k", "v").await;
            members[0].logs("Set --archive-recipient").await;
            let doctor = ["doctor", "--endpoints", &members[0].client_url];
            let findings = command_in(&kelson(), scratch.path()).args(doctor).output().unwrap();
            assert!(String::from_utf8(findings.stdout).unwrap().contains("a new destination gets none"));
            members[0].kill();
            assert_eq!(count_files(&backups, ""), 0);
        }

        shell(scratch.path(), "rm -rf backups; mv earlier backups");
        members[0].restore(&kelson(), &format!("s.db --replace {KEY}")).unwrap();
        start_all(&mut members, &kelson(), &flags).await;
        members[0].logs(saved).await;
    }
}

#[tokio::test]
async fn a_restore_needs_a_key_to_replace_encrypted_data_and_unpacks_no_plaintext() {
    const SECRET: &str = "correct-horse-battery";
    let scratch = tempfile::tempdir().unwrap();
    let mut members = encrypted_member(scratch.path());
    start_all(&mut members, &kelson(), &[KEY]).await;
    let client = Client::of(&members[0]).await;
    client.put("password", SECRET.as_bytes(), 0).await;
    save(&members[0], "s.db").await;
    members[0].stop().await;
    let before = tree(&scratch.path().join("m0"));
    let error = members[0].restore(&kelson(), "s.db --replace").unwrap_err();
    assert!(error.contains("--encryption-key-file"), "{error}");
    assert_eq!(tree(&scratch.path().join("m0")), before);

    shell(scratch.path(), "mv m0/member/snap/db lost.db");
    assert!(members[0].restore(&kelson(), "s.db --replace").unwrap_err().contains("--encryption-key-file"));
    shell(scratch.path(), "mv lost.db m0/member/snap/db");

    let restore = members[0].restoring(&kelson(), &format!("- --replace {KEY}"));
    let snapshot = fs::File::open(scratch.path().join("s.db")).unwrap();
    let Some(written) = writes_of(&restore, snapshot.into(), scratch.path()) else {
        return kelson_launcher::skip("strace");
    };
    assert!(!written.contains(SECRET));
    start_all(&mut members, &kelson(), &[KEY]).await;
    assert_eq!(members[0].client().get("password").await.unwrap().value, SECRET);
}

#[tokio::test]
async fn a_restore_from_the_archive_writes_no_plaintext() {
    const SECRET: &str = "correct-horse-battery";
    let scratch = tempfile::tempdir().unwrap();
    let mut members = encrypted_member(scratch.path());
    let url = format!("file://{}/archive", scratch.path().display());
    // More than the merge keeps in memory. The base has the first values, and segments have the others.
    let value = SECRET.repeat(30_000);
    start_all(&mut members, &kelson(), &[KEY]).await;
    for key in ["a", "b"] {
        members[0].client().put(key, &value).await;
    }
    members[0].stop().await;
    let flags = [KEY, "--allow-plaintext-backups", "--archive-url", &url];
    start_all(&mut members, &kelson(), &flags).await;
    members[0].logs("archived a base").await;
    for key in ["c", "d"] {
        members[0].client().put(key, &value).await;
    }
    members[0].stop().await;

    let several = "--initial-cluster default=http://localhost:2380,b=http://localhost:2381";
    let line = format!("snapshot restore {url} --at latest --data-dir several {several}");
    let refusal = kelson_launcher::outcome(command_in(&kelson(), scratch.path()).args(line.split(' ')));
    assert!(refusal.unwrap_err().contains("kelson archive export"));

    shell(scratch.path(), "rm -r m0");
    let restore = members[0].restoring(&kelson(), &format!("{url} --at latest {KEY}"));
    let Some(written) = writes_of(&restore, Stdio::null(), scratch.path()) else {
        return kelson_launcher::skip("strace");
    };
    assert!(!written.contains(SECRET));
    start_all(&mut members, &kelson(), &[KEY]).await;
    for key in ["a", "b", "c", "d"] {
        assert_eq!(members[0].client().get(key).await.unwrap().value, value);
    }
}

/// Runs `command` in `directory`, and returns its write calls, or `None` without `strace`. A temporary file
/// has no name, so only those calls show its contents.
fn writes_of(command: &Command, input: Stdio, directory: &Path) -> Option<String> {
    let mut strace = command_in(Path::new("strace"), directory);
    strace.args("-f -s 2000000 -e trace=write,pwrite64,writev,pwritev -o calls".split(' '));
    strace.arg(command.get_program()).args(command.get_args());
    let output = strace.stdin(input).output().ok()?;
    assert!(output.status.success(), "{output:?}");
    Some(fs::read_to_string(directory.join("calls")).expect("the trace"))
}
