//! `kelson snapshot save`.

use std::fs;

use kelson_launcher::eventually;

use crate::backup::data::{Client, state};
use crate::backup::member::{cluster, start_all};
use crate::backup::tools::{kelson, run};

#[tokio::test]
async fn a_save_skips_dead_endpoints_and_replaces_no_file_with_a_stale_one() {
    let scratch = tempfile::tempdir().unwrap();
    let mut members = cluster::<3>(scratch.path(), "m");
    start_all(&mut members, &kelson(), &[]).await;
    Client::of(&members[1]).await.fill(3).await;
    let wanted = state(&members[1]).await;
    members[0].kill();
    let endpoints = members
        .each_ref()
        .map(|member| member.client_url.clone())
        .join(",");
    let save = |flags: &str| {
        run(
            &kelson(),
            scratch.path(),
            &format!("snapshot save {flags} --endpoints {endpoints}"),
        )
    };
    let saved = eventually("a snapshot", async || save("backup.db").ok()).await;
    assert!(
        saved.starts_with(&format!("saved revision {} from http", wanted.revision)),
        "{saved}"
    );
    let [mut restored] = cluster::<1>(scratch.path(), "r");
    restored.restore(&kelson(), "backup.db").unwrap();
    start_all(std::slice::from_mut(&mut restored), &kelson(), &[]).await;
    assert_eq!(state(&restored).await, wanted);

    members[1].kill();
    eventually("the loss of the leader", async || {
        members[2].metric("etcd_server_has_leader").await == 0
    })
    .await;
    let good = fs::read(scratch.path().join("backup.db")).unwrap();
    assert!(
        save("backup.db")
            .unwrap_err()
            .contains("--allow-stale saves it anyway")
    );
    assert!(
        fs::read(scratch.path().join("backup.db")).unwrap() == good
            && !scratch.path().join("backup.db.part").exists()
    );
    assert!(save(".").unwrap_err().contains("must be a regular file"));
    save("stale.db --allow-stale").unwrap();
}
