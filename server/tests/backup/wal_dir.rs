//! Restores of a member that runs with `--wal-dir`, which keep its ids.

use std::path::Path;

use crate::backup::data::{Client, save, state};
use crate::backup::member::cluster;
use crate::backup::tools::{etcd, etcdutl, kelson, run, shell, tree};

/// Runs `server` with a separate WAL, restores it with `tool` without that flag, and starts Kelson.
async fn restore_without_the_flag(server: &Path, tool: &Path) {
    let scratch = tempfile::tempdir().expect("a directory");
    let (scratch, wal) = (scratch.path(), scratch.path().join("wal"));
    let [mut member] = cluster(scratch, "m");
    member.wal_dir = Some(wal.clone());
    member.start(server, &[]);
    member.ready().await;
    let client = Client::of(&member).await;
    client.put("k", b"backed up", 0).await;
    save(&member, "s.db").await;
    let expected = client.state().await;
    client.put("k", b"a mistake", 0).await;
    // In the second round, the old WAL is itself from a restore.
    for _ in 0..2 {
        member.kill();
        member.wipe();
        member.wal_dir = None;
        member.restore_unchanged(tool, "s.db").expect("restore");
        member.wal_dir = Some(wal.clone());
        let before = tree(&wal);
        let log = member.refusal(&kelson()).await;
        assert!(log.contains("a restore without --wal-dir"), "{log}");
        assert_eq!(tree(&wal), before);
        for line in ["snapshot export e.db", "db-hash"] {
            run(&kelson(), scratch, &format!("{line} --data-dir m0 --wal-dir wal")).expect_err(line);
        }

        // The remedy that the refusal gives.
        shell(scratch, "rm -r wal/*");
        assert!(member.refusal(&kelson()).await.contains("a restore without --wal-dir"));
        shell(scratch, "mv m0/member/wal/* wal");
        member.start(&kelson(), &[]);
        member.ready().await;
        assert_eq!(state(&member).await, expected);
        Client::of(&member).await.put("k", b"another mistake", 0).await;
    }
}

#[tokio::test]
async fn the_old_wal_is_refused_after_a_restore() {
    restore_without_the_flag(&kelson(), &kelson()).await;
}

#[tokio::test]
#[ignore = "needs etcd"]
async fn the_old_wal_of_either_server_is_refused_after_a_restore_by_etcdutl() {
    restore_without_the_flag(&kelson(), &etcdutl()).await;
    restore_without_the_flag(&etcd("etcd"), &etcdutl()).await;
}

#[tokio::test]
async fn the_old_data_directory_is_refused_with_the_restored_wal() {
    let scratch = tempfile::tempdir().unwrap();
    let [mut member] = cluster(scratch.path(), "m");
    member.wal_dir = Some(scratch.path().join("wal"));
    member.start(&kelson(), &[]);
    member.ready().await;
    save(&member, "s.db").await;
    member.stop().await;
    shell(scratch.path(), "mv m0 old; rm -r wal");
    member.restore_unchanged(&kelson(), "s.db").unwrap();
    shell(scratch.path(), "rm -r m0; mv old m0");
    assert!(member.refusal(&kelson()).await.contains("does not belong to the database"));
}
