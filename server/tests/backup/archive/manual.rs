//! Runs the manual's shell blocks that read or maintain the archive, with the real `age`, `zstd` and
//! `etcdutl`, and restores the export with etcd.

use std::path::Path;

use kelson_launcher::{Page, command_in, outcome};

use super::{Archive, text};
use crate::backup::data::Client;
use crate::backup::member::cluster;
use crate::backup::tools::{etcd, etcdutl, kelson};

#[tokio::test]
#[ignore = "needs etcd, and age and zstd beside it"]
async fn the_manual_of_the_archive() {
    let scratch = tempfile::tempdir().unwrap();
    let archive = Archive::in_directory(scratch.path());
    let backups = include_str!("../../../../docs/backup.md");
    let sections = [
        Page::section(backups, "Check that it works"),
        Page::section(backups, "Find out who changed a key"),
        Page::section(include_str!("../../../../docs/by-hand.md"), "Restore from the archive"),
        include_str!("../../../../docs/reference/buckets.md"),
    ];
    let page = Page::new(&sections.concat(), "sh");
    let directories = [kelson(), etcd("etcd")].map(|path| path.parent().unwrap().display().to_string());
    let path = format!("{}:/usr/bin:/bin", directories.join(":"));
    let run = |name: &str, variables: &[(&str, &str)]| {
        let mut shell = command_in(Path::new("sh"), scratch.path());
        shell
            .args(["-euc", page.block(name)])
            .envs([("PATH", &path), ("ARCHIVE", &archive.url)])
            .envs(variables.iter().copied());
        outcome(&mut shell)
    };
    let recipient = run("Encryption 1", &[]).unwrap();
    let (mut member, client) = archive.single("m", &["--archive-recipient", recipient.trim()]).await;
    client.fill(1).await;
    crate::backup::auth::etcdctl(&member, "user add app:s3cret").unwrap();
    client.put("/app/shop", b"active", 0).await;
    client.put("/app/pods/a", b"a pod", 0).await;
    let deleted = client.delete_prefix("/app/").await;
    let after = client.state().await;
    let timeline = archive.reaches(deleted).await;
    assert!(run("Check that it works 1", &[]).unwrap().contains(&format!("revisions 1 to {deleted}")));
    assert!(
        run("Find out who changed a key 1", &[]).unwrap().contains(&format!("{deleted}\tDELETE\t/app/shop"))
    );

    run("Restore from the archive 1", &[("TIME", "latest")]).unwrap();
    let [mut control] = cluster::<1>(scratch.path(), "etcd");
    control.restore(&etcdutl(), "backup.db").unwrap();
    control.start(&etcd("etcd"), &[]);
    control.ready().await;
    let restored = Client::of(&control).await.state().await;
    assert_eq!((restored.revision, restored.keys, restored.leases), (deleted, after.keys, after.leases));
    assert_eq!(crate::backup::auth::etcdctl(&control, "user list").unwrap(), "app\n");

    run("Read a backup without Kelson 1", &[("BASE", archive.files("/base/")[0].to_str().unwrap())]).unwrap();
    control.kill();
    control.wipe();
    control.restore(&etcdutl(), "base.db").unwrap();

    member.stop().await;
    assert!(run("Check that it works 2", &[]).unwrap().contains("damaged files: 0, gaps: 0"));
    // It was written to just now.
    assert!(
        run("Delete old timelines 1", &[("TIMELINE", text(&timeline["timeline"]))])
            .unwrap_err()
            .contains("--force deletes it anyway")
    );
    page.assert_all_used();
}
