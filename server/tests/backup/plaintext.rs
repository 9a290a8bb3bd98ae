//! An encrypted member begins no plaintext backups, and its restore leaves no plaintext.

use std::fs;
use std::path::Path;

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
    let files = if directory.exists() {
        tree(directory)
    } else {
        Default::default()
    };
    files
        .keys()
        .filter(|path| path.to_string_lossy().ends_with(ending))
        .count()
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
            assert!(
                members[0].log().contains("--allow-plaintext-backups"),
                "{}",
                members[0].log()
            );
        }
        let backups = scratch.path().join("backups");
        assert_eq!(count_files(&backups, ending), 0);

        // The second start stands for one after an upgrade.
        for flags in [
            [&flags[..], &["--allow-plaintext-backups"]].concat(),
            flags.clone(),
        ] {
            let before = backups.exists().then(|| tree(&backups));
            start_all(&mut members, &kelson(), &flags).await;
            members[0].client().put("k", "v").await;
            let has_new_backup = async || count_files(&backups, ending) > 0 && Some(tree(&backups)) != before;
            eventually("a backup", has_new_backup).await;
            let doctor = ["doctor", "--endpoints", &members[0].client_url];
            let findings = command_in(&kelson(), scratch.path())
                .args(doctor)
                .output()
                .unwrap()
                .stdout;
            let is_reported = String::from_utf8(findings)
                .unwrap()
                .contains("--archive-recipient");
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
            eventually("a backup", async || {
                count_files(&scratch.path().join("backups"), ending) > 0
            })
            .await;
            members[0].stop().await;
        }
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
    assert!(
        members[0]
            .restore(&kelson(), "s.db --replace")
            .unwrap_err()
            .contains("--encryption-key-file")
    );
    shell(scratch.path(), "mv lost.db m0/member/snap/db");

    // The temporary file has no name, so only the system calls show its contents.
    let restore = members[0].restoring(&kelson(), &format!("- --replace {KEY}"));
    let mut strace = command_in(Path::new("strace"), scratch.path());
    strace.args([
        "-f",
        "-s",
        "2000000",
        "-e",
        "trace=write,pwrite64,writev,pwritev",
        "-o",
        "calls",
    ]);
    strace.arg(restore.get_program()).args(restore.get_args());
    let Ok(output) = strace
        .stdin(fs::File::open(scratch.path().join("s.db")).unwrap())
        .output()
    else {
        return kelson_launcher::skip("strace");
    };
    assert!(output.status.success(), "{output:?}");
    assert!(
        !fs::read_to_string(scratch.path().join("calls"))
            .unwrap()
            .contains(SECRET)
    );
    start_all(&mut members, &kelson(), &[KEY]).await;
    assert_eq!(members[0].client().get("password").await.unwrap().value, SECRET);
}
