//! Who owns the paths that root creates.

use std::path::Path;

use kelson_launcher::{command_in, eventually, outcome, skip};

use crate::backup::member::{cluster, start_all};
use crate::backup::tools::{kelson, run, shell};

/// Returns the output of `find` with `arguments`, or its error.
fn find(scratch: &Path, arguments: &str) -> Result<String, String> {
    outcome(command_in(Path::new("find"), scratch).args(arguments.split(' ')))
}

#[tokio::test]
async fn root_keeps_what_it_starts_or_restores_in_a_containers_new_volume() {
    if !rustix::process::geteuid().is_root() {
        return skip("root");
    }
    let (scratch, new_volume) =
        (tempfile::tempdir().unwrap(), "rm -rf m0; mkdir -m 770 m0; chown 65532:0 m0");
    let mut members = cluster::<1>(scratch.path(), "m");
    shell(scratch.path(), new_volume);
    for _ in 0..2 {
        start_all(&mut members, &kelson(), &[]).await;
        members[0].stop().await;
    }
    assert_eq!(find(scratch.path(), "m0 ! -user 0").unwrap(), "m0\n");
    run(&kelson(), scratch.path(), "snapshot export s.db --data-dir m0").unwrap();
    for line in ["s.db", "s.db --replace --new-revision=1000"] {
        shell(scratch.path(), new_volume);
        members[0].restore(&kelson(), line).unwrap();
        assert_eq!(find(scratch.path(), "m0 ! -user 0").unwrap(), "m0\n", "{line}");
    }
}

#[tokio::test]
async fn root_gives_every_new_path_to_the_owner_of_an_existing_member() {
    if !rustix::process::geteuid().is_root() {
        return skip("root");
    }
    let scratch = tempfile::tempdir().unwrap();
    let mut members = cluster::<1>(scratch.path(), "m");
    start_all(&mut members, &kelson(), &[]).await;
    members[0].stop().await;
    shell(scratch.path(), "chown -R 12345 m0/member; mkdir roots; ln -s ../../roots m0/member/link");
    let archive = format!("--archive-url=file://{}/archive", scratch.path().display());
    let flags = [
        "--force-new-cluster",
        "--auto-backup-dir=backups/m0",
        "--auto-backup-interval=1s",
        "--enable-log-rotation",
        "--log-outputs=stderr,logs/kelson.log",
        "--audit-log=m0/member/link/audit.log",
        &archive,
    ];
    start_all(&mut members, &kelson(), &flags).await;
    members[0].client().put("k", "v").await;
    for files in ["backups -name *.db", "archive -path */base/*.zst"] {
        eventually(files, async || find(scratch.path(), files).is_ok_and(|found| !found.is_empty())).await;
    }
    members[0].stop().await;
    let kept = find(scratch.path(), "m0/member backups logs archive roots ! -user 12345 ! -type l");
    assert_eq!(kept.unwrap(), "roots\nroots/audit.log\n");
}

#[tokio::test]
async fn root_gives_away_what_it_starts_or_restores_in_the_private_directory_of_a_service() {
    if !rustix::process::geteuid().is_root() {
        return skip("root");
    }
    let scratch = tempfile::tempdir().unwrap();
    let empty = "rm -rf m0; mkdir -m 700 m0; chown 12345:12345 m0";
    let mut members = cluster::<1>(scratch.path(), "m");
    shell(scratch.path(), empty);
    start_all(&mut members, &kelson(), &[]).await;
    members[0].stop().await;
    assert_eq!(find(scratch.path(), "m0 ! -user 12345").unwrap(), "");
    run(&kelson(), scratch.path(), "snapshot export s.db --data-dir m0").unwrap();
    for mode in [700, 755] {
        shell(scratch.path(), &format!("{empty}; chmod {mode} m0"));
        members[0].restore(&kelson(), "s.db").unwrap();
        assert_eq!(find(scratch.path(), "m0 ! -user 12345").unwrap(), "", "{mode}");
    }
}
