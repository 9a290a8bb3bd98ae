//! The fixtures of the small files that 0.12.0 has added: their tests, and the workload that wrote them.

use std::fs;
use std::path::{Path, PathBuf};

use kelson_launcher::membership::initial_cluster;
use kelson_launcher::{Member, command, eventually, outcome};

use crate::KELSON;
use crate::released::fixtures::Fixtures;
use crate::released::member::Running;

const DIRECTORY: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/released/small-files");

const KEY: &str = "--encryption-key-command=echo AQEBAQEBAQEBAQEBAQEBAQEBAQEBAQEBAQEBAQEBAQE=";

/// The flags that give the archiving member its cluster id. A single member never dials this URL.
const CLUSTER: [&str; 2] =
    ["--initial-advertise-peer-urls=http://127.0.0.1:1", "--initial-cluster=released=http://127.0.0.1:1"];

/// The values of the member that was forced. They exceed the first step of its copy.
const LARGE_VALUES: i64 = 6;

fn unpack() -> Fixtures {
    Fixtures::unpack_from(&format!("{DIRECTORY}/data.tar.gz"))
}

fn url(root: &Path) -> String {
    format!("file://{}", root.join("archive").display())
}

/// Starts the member `kept` in `root` with the archive there.
async fn archiving(root: &Path, flag: &str) -> Running {
    let flags = [KEY, CLUSTER[0], CLUSTER[1], "--archive-url", &url(root), flag];
    Running::start_with(KELSON, &root.join("kept"), &flags).await
}

/// Runs `member` once, and then puts the fixture `name` among its files.
async fn add_fixture(member: &mut Member, name: &str) {
    member.start(Path::new(KELSON), &[]);
    member.ready().await;
    member.stop().await;
    fs::copy(Path::new(DIRECTORY).join(name), member.data_dir.join("member").join(name)).expect("a fixture");
}

#[tokio::test]
async fn kept_changes_reach_the_archive() {
    let fixtures = unpack();
    let (root, key) = (fixtures.path(""), fixtures.path("key").display().to_string());
    let _member = archiving(&root, "--allow-plaintext-backups").await;
    eventually("the delivery", async || !fixtures.path("kept/member/unarchived").exists()).await;
    let run =
        |name| outcome(command(KELSON).args(["archive", name, &url(&root), "--identity", &key])).unwrap();
    let history = run("history");
    assert!(history.contains("for-the-members-key") && history.contains("for-a-recipient"), "{history}");
    run("verify");
}

#[tokio::test]
async fn an_id_file_keeps_an_empty_member_from_bootstrapping_its_cluster() {
    let fixtures = unpack();
    let mut member = Member::new(&fixtures.path(""), "released", &CLUSTER);
    member.start(Path::new(KELSON), &["--archive-url", &url(&fixtures.path(""))]);
    member.logs("the archive has its keys").await;
}

#[tokio::test]
async fn an_unfinished_copy_from_before_a_raise_is_completed() {
    let fixtures = unpack();
    let member = Running::start(KELSON, &fixtures.path("raised")).await;
    member.process.logs("kept a copy of the database").await;
    let copy = fixtures.path(&format!("raised/member/before-raise-{}.db", LARGE_VALUES + 1));
    let status = outcome(command(KELSON).args(["snapshot", "status"]).arg(copy)).unwrap();
    assert!(status.contains(&format!(", {}, {LARGE_VALUES}, ", LARGE_VALUES + 1)), "{status}");
}

#[tokio::test]
async fn a_forced_start_that_was_refused_does_not_count_as_one() {
    let scratch = tempfile::tempdir().unwrap();
    let mut member = Member::new(scratch.path(), "released", &[]);
    add_fixture(&mut member, "forced").await;
    member.start(Path::new(KELSON), &["--force-new-cluster"]);
    member.ready().await;
    assert!(member.client().revision().await > 1 << 32);
}

#[tokio::test]
async fn a_replica_remembers_that_it_is_superseded() {
    let scratch = tempfile::tempdir().unwrap();
    let voter = Running::start(KELSON, &scratch.path().join("voter")).await;
    let mut replica = Member::new(scratch.path(), "replica", &["--replica"]);
    let added = voter.add_learner(&[&replica.peer_url]).await.unwrap();
    replica.initial_cluster = initial_cluster(&added, &replica.name);
    add_fixture(&mut replica, "superseded").await;
    voter.kill();
    replica.start(Path::new(KELSON), &[]);
    replica.logs("another cluster has replaced the voters of this replica").await;
}

#[tokio::test]
async fn a_withheld_directory_gets_no_plaintext_backups() {
    let scratch = tempfile::tempdir().unwrap();
    let mut member = Member::new(scratch.path(), "released", &[KEY]);
    add_fixture(&mut member, "plaintext-backups").await;
    let flags = ["--auto-backup-dir=backups", "--auto-backup-interval=1s"];
    member.start(Path::new(KELSON), &flags);
    member.ready().await;
    eventually("a refused backup", async || member.metric("kelson_backup_failures_total").await > 0).await;
    assert!(!member.log().contains("saved a scheduled backup"));
}

#[tokio::test]
#[ignore = "writes the fixture; see README.md"]
async fn write_fixture() {
    use age::secrecy::ExposeSecret;
    let output = PathBuf::from(std::env::var("KELSON_FIXTURES_DIR").expect("an empty directory"));
    let (archive, away, key) = (output.join("archive"), output.join("away"), age::pq::Identity::generate());
    fs::write(output.join("key"), key.to_string().expose_secret()).unwrap();
    let member = archiving(&output, "--allow-plaintext-backups").await;
    member.put("archived", "v", 0).await;
    member.process.logs("archived a base").await;
    member.stop().await;
    let member = archiving(&output, "--allow-plaintext-backups").await;
    fs::rename(&archive, &away).unwrap();
    fs::write(&archive, "not a directory").unwrap();
    member.put("for-the-members-key", "v", 0).await;
    member.stop().await;
    let member = archiving(&output, &format!("--archive-recipient={}", key.to_public())).await;
    member.put("for-a-recipient", "v", 0).await;
    member.stop().await;
    fs::remove_file(&archive).unwrap();
    fs::rename(away, archive).unwrap();

    let member = Running::start(KELSON, &output.join("raised")).await;
    for number in 0..LARGE_VALUES {
        member.put(&number.to_string(), vec![0; 1 << 20], 0).await;
    }
    member.stop().await;
    Running::start_with(KELSON, &output.join("raised"), &["--force-new-cluster"]).await.kill();
}
