//! Compression and encryption at rest, with real members: runs the shell blocks of `docs/by-hand.md`,
//! "Encrypt the data", and searches the files for planted text.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use kelson_launcher::{Member, Page, command_in, eventually, outcome};
use kelson_proto::etcdserverpb as pb;

use crate::backup::data::{Client, save, state};
use crate::backup::member::{cluster, start_all};
use crate::backup::tools::{kelson, run, tree};

const KEY: &str = "Qz7/Xw9Kp2-vN4mJ";
const VALUE: &str = "Rt5+Yb8Lc3_hG6sD";
const KEY_FILE: &str = "--encryption-key-file=keys";
const CONVERTED: &str = "converted the stored data";

/// The manual's block that writes the first key.
const FIRST_KEY: &str = "Encrypt the data 1";
/// The manual's block that waits for the end of a conversion.
const WAIT: &str = "Encrypt the data 2";

fn manual() -> Page {
    Page::new(Page::section(include_str!("../../../docs/by-hand.md"), "Encrypt the data"), "sh")
}

/// Runs a shell block of the manual for `member`.
fn run_block(script: &str, member: &Member) -> String {
    let path = format!("{}:/usr/bin:/bin", kelson().parent().expect("a file").display());
    let mut shell = command_in(Path::new("sh"), &member.scratch);
    shell.args(["-euc", script]).envs([("KEYS", "keys"), ("PATH", &path), ("ENDPOINT", &member.client_url)]);
    outcome(&mut shell).unwrap_or_else(|error| panic!("{script}{error}"))
}

/// Returns the files of `member` that contain the planted key or value.
fn leaks(member: &Member) -> Vec<String> {
    let mut grep = command_in(Path::new("grep"), &member.scratch);
    grep.args(["-rlF", "-e", KEY, "-e", VALUE]).arg(&member.data_dir).env("LC_ALL", "C");
    // A running member renames its spare segments. A search that has missed a file for that reason proves
    // nothing.
    let found = (0..20)
        .map(|_| grep.output().expect("grep"))
        .find(|found| !String::from_utf8_lossy(&found.stderr).contains("No such file"))
        .expect("a search during which no file is renamed");
    assert!(matches!(found.status.code(), Some(0 | 1)), "{found:?}");
    String::from_utf8_lossy(&found.stdout).lines().map(str::to_owned).collect()
}

/// Puts enough rows for a dictionary, each of which compresses about tenfold.
async fn plant(member: &Member, rows: usize) -> i64 {
    let (client, mut revision) = (Client::of(member).await, 0);
    client.put(KEY, VALUE.as_bytes(), 0).await;
    for number in 0..rows {
        let line = |line| format!("{VALUE} line {line} of the specification of an object\n");
        let value: String = (0..500).map(line).collect();
        revision = client.put(&format!("{KEY}/{number}"), value.as_bytes(), 0).await;
    }
    revision
}

async fn restart(member: &mut Member, flags: &[&str]) {
    member.stop().await;
    member.start(&kelson(), flags);
    member.ready().await;
}

fn file_bytes(member: &Member) -> i64 {
    let file = fs::metadata(member.data_dir.join("member/snap/db")).expect("a database");
    file.blocks().cast_signed() * 512
}

async fn status(member: &Member) -> pb::StatusResponse {
    let response = Client::of(member).await.maintenance().status(pb::StatusRequest {}).await;
    response.expect("a status").into_inner()
}

async fn defragment(member: &Member) {
    let mut client = Client::of(member).await.maintenance();
    client.defragment(pb::DefragmentRequest {}).await.expect("a defragmentation");
}

#[tokio::test]
async fn encryption_is_turned_on_rotated_and_turned_off_one_member_at_a_time() {
    let scratch = tempfile::tempdir().unwrap();
    let mut members = cluster::<3>(scratch.path(), "m");
    start_all(&mut members, &kelson(), &["--worker-threads=2"]).await;
    plant(&members[0], 120).await;
    let expected = state(&members[0]).await;
    let page = manual();
    for (change, encrypts) in [(FIRST_KEY, true), ("Encrypt the data 3", true), ("Encrypt the data 4", false)]
    {
        run_block(page.block(change), &members[0]);
        for member in &mut members {
            member.stop().await;
            let leaked = leaks(member);
            let is_in = |part| leaked.iter().any(|path| path.contains(part));
            assert_eq!([is_in("snap/db"), is_in(".wal")], [change == FIRST_KEY; 2]);
            member.start(&kelson(), &[KEY_FILE]);
            member.ready().await;
            assert_eq!(run_block(page.block(WAIT), member).contains("encryption key"), encrypts);
            assert!(!encrypts || leaks(member).is_empty(), "{:?}", leaks(member));
            assert_eq!(state(member).await, expected);
        }
        let keys = fs::read_to_string(scratch.path().join("keys")).unwrap();
        fs::write(scratch.path().join("keys"), keys.lines().next().unwrap()).unwrap();
    }
    restart(&mut members[0], &[]).await;
    assert_eq!(state(&members[0]).await, expected);
    page.assert_all_used();
}

#[tokio::test]
async fn an_encrypted_member_never_writes_plaintext_and_a_wrong_key_changes_nothing() {
    let scratch = tempfile::tempdir().unwrap();
    let [mut member] = cluster(scratch.path(), "m");
    run_block(manual().block(FIRST_KEY), &member);
    member.start(&kelson(), &["--encryption-key-command=cat keys"]);
    member.ready().await;
    plant(&member, 120).await;
    let expected = state(&member).await;
    save(&member, "saved.db").await;
    member.kill();
    assert_eq!(leaks(&member), [""; 0]);

    let before = tree(&member.data_dir);
    fs::write(scratch.path().join("wrong"), format!("{}=", "A".repeat(43))).unwrap();
    for (flag, why) in [
        ("--compression", "no key was given"),
        ("--encryption-key-file=wrong", "the keys given are 66687aadf862bd77"),
        ("--encryption-key-file=absent", "No such file"),
    ] {
        member.start(&kelson(), &[flag]);
        assert_eq!(member.ended().await.code(), Some(1));
        assert!(member.log().contains(why), "{}", member.log());
    }
    for tool in [
        "wal-dump --data-dir m0",
        "db-hash --data-dir m0",
        "snapshot export out.db --data-dir m0",
        "snapshot status m0",
    ] {
        let refusal = run(&kelson(), scratch.path(), tool).unwrap_err();
        assert!(refusal.contains("no key was given"), "{refusal}");
        run(&kelson(), scratch.path(), &format!("{tool} {KEY_FILE}")).unwrap();
    }
    assert_eq!(tree(&member.data_dir), before);

    // A restore writes an index file, too.
    member.wipe();
    member.restore_unchanged(&kelson(), &format!("saved.db {KEY_FILE}")).unwrap();
    assert!(member.data_dir.join("member/snap/db.index").exists());
    assert_eq!(leaks(&member), [""; 0]);
    member.start(&kelson(), &[KEY_FILE]);
    member.logs("\"from_index_file\":true").await;
    member.ready().await;
    assert_eq!(state(&member).await, expected);
}

#[tokio::test]
async fn a_crash_at_each_step_of_a_conversion_loses_nothing() {
    let scratch = tempfile::tempdir().unwrap();
    let [mut member] = cluster(scratch.path(), "m");
    member.start(&kelson(), &[]);
    member.ready().await;
    plant(&member, 120).await;
    let expected = state(&member).await;
    save(&member, "saved.db").await;
    member.stop().await;
    member.wipe();
    member.restore_unchanged(&kelson(), "saved.db").unwrap();
    assert!(leaks(&member).iter().any(|path| path.ends_with("db.index")));
    run_block(manual().block(FIRST_KEY), &member);
    for point in ["defragAfterCopyStep", "defragBeforeRename", "defragAfterRename"] {
        let mut command = command_in(&kelson(), scratch.path());
        member.start_with(command.arg(KEY_FILE).env("GOFAIL_FAILPOINTS", format!("{point}=panic")));
        assert!(!member.ended().await.success() && member.log().contains(point));
    }
    member.start(&kelson(), &[KEY_FILE]);
    member.ready().await;
    run_block(manual().block(WAIT), &member);
    assert_eq!(state(&member).await, expected);
    assert_eq!(leaks(&member), [""; 0]);
}

#[tokio::test]
async fn sizes_are_plain_bytes_or_the_file_and_a_defragmentation_returns_the_space() {
    let scratch = tempfile::tempdir().unwrap();
    let mut members = cluster::<2>(scratch.path(), "m");
    members[0].start(&kelson(), &[]);
    members[1].start(&kelson(), &["--compression=false", "--reclaim-space=false"]);
    members[0].ready().await;
    plant(&members[0], 400).await;
    for member in &members {
        defragment(member).await;
    }
    let in_use = status(&members[0]).await.db_size_in_use;
    assert_eq!(status(&members[1]).await.db_size_in_use, in_use);
    assert!(file_bytes(&members[0]) < in_use / 4 && file_bytes(&members[1]) > in_use);

    let client = Client::of(&members[1]).await;
    client.compact(client.delete_prefix(&format!("{KEY}/")).await).await;
    let is_compacted = async || status(&members[1]).await.db_size_in_use < in_use / 10;
    eventually("the compaction", is_compacted).await;
    assert!(status(&members[1]).await.db_size > in_use);
    defragment(&members[1]).await;
    assert!((file_bytes(&members[1])..in_use / 10).contains(&status(&members[1]).await.db_size));
}

#[tokio::test]
async fn a_defragmentation_is_carried_out_although_its_client_leaves_during_the_compaction() {
    let scratch = tempfile::tempdir().unwrap();
    let [mut member] = cluster(scratch.path(), "m");
    let slow_compaction = ("GOFAIL_FAILPOINTS", "compactBeforeCommitBatch=sleep(3000)");
    member.start_with(command_in(&kelson(), scratch.path()).envs([slow_compaction]));
    member.ready().await;
    plant(&member, 10).await;
    let inode = || fs::metadata(member.data_dir.join("member/snap/db")).unwrap().ino();
    let (client, before) = (Client::of(&member).await, inode());
    let revision = client.delete_prefix(KEY).await;
    let compaction = pb::CompactionRequest { revision, physical: false };
    pb::kv_client::KvClient::new(client.0).compact(compaction).await.unwrap();
    tokio::time::timeout(std::time::Duration::from_secs(1), defragment(&member)).await.unwrap_err();
    eventually("a new file", async || inode() != before).await;
}

#[tokio::test]
async fn an_idle_member_deletes_the_log_that_its_database_covers() {
    let scratch = tempfile::tempdir().unwrap();
    let [mut member] = cluster(scratch.path(), "m");
    member.start(&kelson(), &["--compression=false"]);
    member.ready().await;
    let client = Client::of(&member).await;
    for _ in 0..40 {
        client.put("large", &vec![7; 1 << 20], 0).await;
    }
    client.compact(client.delete_prefix("large").await).await;
    defragment(&member).await;
    let is_segment =
        |path: &PathBuf| path.file_name().is_some_and(|name| name.to_string_lossy().starts_with('0'));
    let segments = || {
        let entries = fs::read_dir(member.data_dir.join("member/wal")).unwrap();
        entries.map(|entry| entry.unwrap().path()).filter(is_segment).count()
    };
    assert!(segments() > 3);
    eventually("a single segment", async || segments() == 1).await;
}

#[tokio::test]
async fn plain_rows_are_compressed_in_the_background_and_converted_back() {
    const PLAIN: &[&str] = &["--compression=false"];
    let scratch = tempfile::tempdir().expect("scratch space");
    let mut members = cluster::<3>(scratch.path(), "m");
    start_all(&mut members, &kelson(), PLAIN).await;
    plant(&members[0], 400).await;
    for member in &mut members {
        restart(member, &[]).await;
    }
    plant(&members[1], 20).await;
    let expected = state(&members[0]).await;
    for member in &members {
        member.logs(CONVERTED).await;
        assert!(file_bytes(member) < status(member).await.db_size_in_use / 4);
    }
    for member in &mut members {
        restart(member, PLAIN).await;
        member.logs(CONVERTED).await;
        assert!(file_bytes(member) > status(member).await.db_size_in_use);
        assert_eq!(state(member).await, expected);
    }
}
