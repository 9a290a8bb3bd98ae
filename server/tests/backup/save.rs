//! `kelson snapshot save`.

use std::fs;

use kelson_launcher::{command_in, eventually, outcome};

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
    let endpoints = members.each_ref().map(|member| member.client_url.clone()).join(",");
    let save = |flags: &str| {
        run(&kelson(), scratch.path(), &format!("snapshot save {flags} --endpoints {endpoints}"))
    };
    let saved = eventually("a snapshot", async || save("backup.db").ok()).await;
    assert!(saved.starts_with(&format!("saved revision {} from http", wanted.revision)), "{saved}");
    let [mut restored] = cluster::<1>(scratch.path(), "r");
    restored.restore_unchanged(&kelson(), "backup.db").unwrap();
    start_all(std::slice::from_mut(&mut restored), &kelson(), &[]).await;
    assert_eq!(state(&restored).await, wanted);

    members[1].kill();
    eventually("the loss of the leader", async || members[2].metric("etcd_server_has_leader").await == 0)
        .await;
    let good = fs::read(scratch.path().join("backup.db")).unwrap();
    assert!(save("backup.db").unwrap_err().contains("--allow-stale saves it anyway"));
    assert!(
        fs::read(scratch.path().join("backup.db")).unwrap() == good
            && !scratch.path().join("backup.db.part").exists()
    );
    assert!(save(".").unwrap_err().contains("must be a regular file"));
    save("stale.db --allow-stale").unwrap();
}

#[tokio::test]
async fn no_command_that_writes_a_snapshot_takes_a_stream_for_a_file_or_overwrites_the_target_of_a_link() {
    let scratch = tempfile::tempdir().unwrap();
    let scratch = scratch.path();
    let mut members = cluster::<1>(scratch, "m");
    start_all(&mut members, &kelson(), &[]).await;
    let save = format!("snapshot save --endpoints {}", members[0].client_url);
    fs::create_dir(scratch.join("volume")).unwrap();
    // No case names a path under /dev itself, which a regression would replace.
    for (link, target) in [
        ("stream", "/dev/fd/1"),
        ("second", "stream"),
        ("descriptors", "/dev/fd"),
        ("loop", "loop"),
        ("volume/backup.db", "real.db"),
    ] {
        std::os::unix::fs::symlink(target, scratch.join(link)).unwrap();
    }
    let export = format!("snapshot export --data-dir {}", members[0].data_dir.display());
    for command in [&save, &export, "archive export file:///nowhere --at latest"] {
        for file in ["stream", "second", "descriptors/1", "loop", "-"] {
            let mut process = command_in(&kelson(), scratch);
            process.args(command.split(' ')).arg(file);
            let error = outcome(process.stdout(fs::File::create(scratch.join("out")).unwrap())).unwrap_err();
            let causes = ["must be a regular file", "already exists", "too many levels"];
            assert!(causes.iter().any(|cause| error.contains(cause)), "{command} {file}: {error}");
        }
    }
    assert!(scratch.join("stream").is_symlink() && !scratch.join("-").exists());

    fs::write(scratch.join("volume/real.db"), "an older backup").unwrap();
    run(&kelson(), scratch, &format!("{save} volume/backup.db")).unwrap();
    run(&kelson(), scratch, "snapshot status volume/backup.db").unwrap();
    assert_eq!(fs::read(scratch.join("volume/real.db")).unwrap(), b"an older backup");
}
