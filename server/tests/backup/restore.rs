//! `Maintenance.Snapshot` and `kelson snapshot`, without etcd.

use std::fs;
use std::os::unix::process::{CommandExt, ExitStatusExt};

use kelson_launcher::{Member, command_in, eventually, outcome};
use kelson_proto::etcdserverpb as pb;
use tempfile::TempDir;

use crate::backup::data::{Client, State, save, state};
use crate::backup::member::{cluster, start_all};
use crate::backup::tools::{import_points, kelson, run, tree};

/// Returns a running member with data, whose snapshot is `s.db`, and its state.
pub async fn saved() -> (TempDir, Member, State) {
    let scratch = tempfile::tempdir().expect("a directory");
    let mut source = cluster::<1>(scratch.path(), "source");
    start_all(&mut source, &kelson(), &[]).await;
    let [source] = source;
    Client::of(&source).await.fill(2).await;
    save(&source, "s.db").await;
    let state = state(&source).await;
    (scratch, source, state)
}

/// The imported state is in no log, so the learner must get it as a snapshot.
#[tokio::test]
async fn a_restored_cluster_serves_the_same_and_gives_it_to_a_learner() {
    let (scratch, _source, expected) = saved().await;
    let mut members = cluster::<3>(scratch.path(), "m");
    for member in &members {
        member.restore_unchanged(&kelson(), "s.db").unwrap();
    }
    start_all(&mut members[..2], &kelson(), &[]).await;
    start_all(&mut members[2..], &kelson(), &[]).await;
    for member in &members {
        assert_eq!(state(member).await, expected);
    }

    let [mut learner] = cluster(scratch.path(), "learner");
    learner.initial_cluster += &format!(",{}", members[0].initial_cluster);
    let add = pb::MemberAddRequest { peer_ur_ls: vec![learner.peer_url.clone()], is_learner: true };
    let mut client = pb::cluster_client::ClusterClient::new(members[0].channel().await);
    eventually("the addition", async || client.member_add(add.clone()).await.ok()).await;
    learner.start(&kelson(), &["--initial-cluster-state=existing"]);
    learner.ready().await;
    Client::of(&members[1]).await.put("after", b"restore", 0).await;
    save(&learner, "learner.db").await;
    let mut copy = cluster::<1>(scratch.path(), "copy");
    copy[0].restore_unchanged(&kelson(), "learner.db").unwrap();
    start_all(&mut copy, &kelson(), &[]).await;
    assert_eq!(state(&copy[0]).await, state(&members[0]).await);

    members[1..].iter_mut().for_each(Member::kill);
    let rescue = format!("snapshot save alone.db --allow-stale --endpoints {}", members[0].client_url);
    run(&kelson(), scratch.path(), &rescue).unwrap();
}

#[tokio::test]
async fn an_export_has_the_last_write_of_a_killed_member_and_changes_nothing() {
    let (scratch, mut source, _) = saved().await;
    let export = || run(&kelson(), scratch.path(), "snapshot export e.db --data-dir source0");
    assert!(export().unwrap_err().contains("another process"));
    let client = Client::of(&source).await;
    client.put("last", b"write", 0).await;
    let expected = client.state().await;
    source.kill();
    let before = tree(&source.data_dir);
    export().unwrap();
    assert!(export().unwrap_err().contains("already exists"));
    assert_eq!(tree(&source.data_dir), before);
    let mut copy = cluster::<1>(scratch.path(), "copy");
    copy[0].restore_unchanged(&kelson(), "e.db").unwrap();
    start_all(&mut copy, &kelson(), &[]).await;
    assert_eq!(state(&copy[0]).await, expected);
}

#[tokio::test]
async fn history_finds_the_revision_to_roll_back_to() {
    let (scratch, source, _) = saved().await;
    let client = Client::of(&source).await;
    let kept = client.put("shop/\x1b[2J\n", b"v", 0).await;
    let deleted = client.delete_prefix("shop/").await;
    let newest = client.put("later", b"v", 0).await;
    save(&source, "s.db").await;
    assert_eq!(
        run(&kelson(), scratch.path(), r"snapshot history s.db --prefix shop/\x1b[2J\n").unwrap(),
        format!("{kept}\tCREATE\tshop/\\x1b[2J\\n\n{deleted}\tDELETE\tshop/\\x1b[2J\\n\n")
    );

    let mut copy = cluster::<1>(scratch.path(), "copy");
    copy[0].restore(&kelson(), &format!("s.db --to-revision {kept} --bump-revision 1000000000")).unwrap();
    start_all(&mut copy, &kelson(), &[]).await;
    let (restored, bumped) = (state(&copy[0]).await, newest + 1_000_000_000);
    assert_eq!(restored.keys, client.keys_at(kept).await);
    assert_eq!((restored.revision, restored.compact_revision), (bumped, bumped));
    let client = Client::of(&copy[0]).await;
    assert_eq!(client.put("next", b"v", 0).await, bumped + 1);
    let expected = client.state().await;
    copy[0].kill();
    start_all(&mut copy, &kelson(), &[]).await;
    assert_eq!(state(&copy[0]).await, expected);
}

#[tokio::test]
async fn bad_input_is_named_and_leaves_nothing_behind() {
    let (scratch, mut source, _) = saved().await;
    source.stop().await;
    let directory = scratch.path().join("files");
    fs::create_dir_all(directory.join("full")).unwrap();
    let sound = fs::read(scratch.path().join("s.db")).unwrap();
    let changed = |at: usize| [&sound[..at], &[!sound[at]], &sound[at + 1..]].concat();
    for (name, bytes) in [
        ("s.db", sound.clone()),
        ("full/file", Vec::new()),
        ("empty.db", Vec::new()),
        ("half.db", sound[..sound.len() / 2].to_vec()),
        ("bare.db", sound[..sound.len() - 32].to_vec()),
        ("value.db", changed(sound.len() / 2)),
        // The id of the first page of `key`, after two meta pages and five buckets.
        ("page.db", changed(7 * 4096)),
    ] {
        fs::write(directory.join(name), bytes).unwrap();
    }
    let before = tree(&directory);
    for (line, expected) in [
        ("missing.db", "No such file"),
        ("full", "not a member's data directory"),
        ("empty.db", "not an etcd snapshot"),
        ("s.db --from-wal-dir full", "only be read with a data directory"),
        ("s.db --new-revision 3", "must be above"),
        ("s.db --new-revision 18446744073709551615", "cannot be raised"),
        ("s.db --new-revision 9999 --bump-revision 5", "exclude each other"),
        ("s.db --new-revision 9999 --mark-compacted=false", "always compacts"),
        ("half.db", "truncated"),
        ("bare.db", "needs --skip-hash-check"),
        ("value.db", "digest does not match"),
        ("page.db --skip-hash-check", "invalid header"),
        ("s.db --data-dir full", "not empty"),
        ("s.db --wal-dir full", "not empty"),
        ("s.db --wal-dir ../source0/member/wal", "not empty"),
        ("s.db --wal-dir new/data/member/../../../full", "has `..`"),
        ("s.db --to-revision 2", "has been compacted"),
        ("s.db --to-revision 9999", "not in this snapshot"),
        ("s.db --keep-revision --new-revision 9999", "excludes the flags"),
        ("s.db --bump-revision 5", "must be given together"),
        ("s.db --mark-compacted --bump-revision 18446744073709551615", "cannot be raised"),
        ("s.db --name other --initial-cluster m=http://127.0.0.1:1", "couldn't find local name"),
        ("s.db s.db", "it takes only FILE"),
    ] {
        let line = format!("snapshot restore --data-dir new/data --wal-dir new/wal {line}");
        let error = run(&kelson(), &directory, &line).unwrap_err();
        assert!(error.contains(expected), "{line}: {error}");
        assert_eq!(tree(&directory), before, "{line}");
    }
    let error = run(&kelson(), &directory, "snapshot status value.db").unwrap_err();
    assert!(error.contains("digest does not match"), "{error}");

    for line in ["restore s.db", "export e.db --data-dir ../source0"] {
        let mut command = command_in(&kelson(), &directory);
        let limit = libc::rlimit { rlim_cur: 1 << 20, rlim_max: 1 << 20 };
        // SAFETY: the closure makes one system call, with a pointer to a live value, and allocates nothing.
        unsafe {
            command.pre_exec(move || {
                libc::setrlimit(libc::RLIMIT_FSIZE, &raw const limit);
                Ok(())
            })
        };
        let error = outcome(command.arg("snapshot").args(line.split(' '))).unwrap_err();
        assert!(error.contains("File too large"), "{line}: {error}");
        assert_eq!(tree(&directory), before, "{line}");
    }
    run(&kelson(), &directory, "snapshot restore bare.db --skip-hash-check").unwrap();
}

#[tokio::test]
#[cfg_attr(not(debug_assertions), ignore = "needs fail points")]
async fn a_restore_that_crashes_at_any_step_can_be_repeated() {
    let (scratch, _source, expected) = saved().await;
    for point in import_points().filter(|point| *point != "importAfterSetAside") {
        let [mut member] = cluster(scratch.path(), point);
        member.wal_dir = Some(member.data_dir.with_extension("wal"));
        let mut restoring = member.restoring(&kelson(), "s.db --keep-revision");
        let crashed = restoring.env("GOFAIL_FAILPOINTS", format!("{point}=panic")).output().unwrap();
        assert_eq!(crashed.status.signal(), Some(libc::SIGABRT), "{point}");
        if point != "importAfterInstall" {
            assert!(member.refusal(&kelson()).await.contains("was interrupted"), "{point}");
            member.restore_unchanged(&kelson(), "s.db").unwrap();
        }
        member.start(&kelson(), &[]);
        member.ready().await;
        assert_eq!(state(&member).await, expected, "{point}");
    }
}

#[tokio::test]
async fn a_fifth_snapshot_waits_and_a_client_that_leaves_frees_its_slot() {
    let (_scratch, source, _) = saved().await;
    let client = Client::of(&source).await;
    // More than fits the buffers between the member and a client that does not read.
    for _ in 0..8 {
        client.put("large", &vec![1; 1_400_000], 0).await;
    }
    let open = async || Client::of(&source).await.maintenance().snapshot(pb::SnapshotRequest {}).await;
    let unread = [open().await.unwrap(), open().await.unwrap(), open().await.unwrap(), open().await.unwrap()];
    let leaving = async {
        let is_waiting = async || source.metric("kelson_fairness_backlog_bytes").await > 0;
        kelson_launcher::soon("a snapshot that waits", is_waiting).await;
        client.put("still", b"writable", 0).await;
        drop(unread);
    };
    tokio::join!(open(), leaving).0.unwrap();
    save(&source, "s.db").await;
}
