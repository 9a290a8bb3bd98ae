//! `docs/recovery/member-down.md`: files vanish under a running member.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use kelson_launcher::client::{put, put_leased};
use kelson_launcher::{Member, command, eventually, outcome};
use kelson_proto::etcdserverpb as pb;
use tonic::Code;

use crate::cluster::members::Members;
use crate::cluster::settings::{MEMBERS, kelson};

const NOTICED: &str = "deleted, moved or replaced";
const COUNTS_AS_PURGED: &str = "it counts as purged";

async fn started(scratch: &Path) -> Member {
    let mut member = Member::new(scratch, "m", &[]);
    member.start(&kelson(), &[]);
    member.ready().await;
    member.client().put("k", "v").await;
    member
}

async fn assert_refuses_writes(member: &Member) {
    member.logs(NOTICED).await;
    eventually("a refusal", async || {
        let result = member.client().put_request(put("other", "v")).await;
        result.is_err_and(|error| error.code() == Code::Unavailable && error.message().contains(NOTICED))
    })
    .await;
}

/// Lets `harm` change the directory `member` of a single member, and then rescues the data.
async fn assert_is_rescued_after(harm: impl AsyncFnOnce(&Member, &Path)) {
    let scratch = tempfile::tempdir().expect("a scratch directory");
    let mut member = started(scratch.path()).await;
    harm(&member, &member.data_dir.join("member")).await;
    assert_refuses_writes(&member).await;
    let doctor = command(kelson())
        .args(["doctor", "--endpoints", member.endpoint()])
        .output()
        .expect("the doctor runs");
    assert!(!doctor.status.success() && String::from_utf8_lossy(&doctor.stdout).contains(NOTICED));

    assert_snapshot_has_the_key(&member).await;
    member.stop().await;
    assert!(member.log().contains("the data directory is incomplete"));
}

/// Saves a snapshot of `member` as the manual says, restores it, and reads the key `k`.
async fn assert_snapshot_has_the_key(member: &Member) {
    let scratch = tempfile::tempdir().expect("a scratch directory");
    let snapshot = scratch.path().join("snapshot.db");
    let mut save = command(kelson());
    save.args(["snapshot", "save", "--allow-stale", "--endpoints", member.endpoint()]);
    outcome(save.arg(&snapshot)).expect("a snapshot");
    let mut restored = Member::new(scratch.path(), "restored", &[]);
    restored.restore(&kelson(), &snapshot.display().to_string()).expect("a restore");
    restored.start(&kelson(), &[]);
    restored.ready().await;
    assert!(restored.client().get("k").await.is_some());
}

#[tokio::test]
async fn a_member_whose_directory_is_deleted_refuses_writes_and_serves_a_snapshot() {
    assert_is_rescued_after(async |member, directory| {
        // The member may create a spare segment meanwhile.
        eventually("the deletion", async || fs::remove_dir_all(directory).is_ok()).await;
        // These fill a segment, so that the log needs its directory, usually before the member has noticed.
        let client = member.client();
        for _ in 0..20 {
            let large = client.put_request(put_leased("large", noise(), 0));
            if !matches!(tokio::time::timeout(Duration::from_secs(1), large).await, Ok(Ok(_))) {
                break;
            }
        }
    })
    .await;
}

pub(super) fn noise() -> Vec<u8> {
    let mut random = kelson_storage::testing::Random::new(1);
    (0..1 << 17).flat_map(|_| random.number().to_le_bytes()).collect()
}

#[tokio::test]
async fn a_member_whose_database_is_replaced_by_a_copy_refuses_writes_and_serves_a_snapshot() {
    assert_is_rescued_after(async |_, directory| {
        fs::copy(directory.join("snap/db"), directory.join("copy")).unwrap();
        fs::rename(directory.join("copy"), directory.join("snap/db")).unwrap();
    })
    .await;
}

#[tokio::test]
async fn a_member_resumes_when_its_database_is_moved_back() {
    let scratch = tempfile::tempdir().unwrap();
    let member = started(scratch.path()).await;
    let (database, moved) = (member.data_dir.join("member/snap/db"), scratch.path().join("moved"));
    fs::rename(&database, &moved).unwrap();
    assert_refuses_writes(&member).await;
    fs::rename(&moved, &database).unwrap();
    eventually("a write", async || member.client().put_request(put("k", "w")).await.is_ok()).await;
}

/// Returns the segments of the WAL of `member`, oldest first.
pub(super) fn segments(member: &Member) -> Vec<PathBuf> {
    let files = fs::read_dir(member.data_dir.join("member/wal")).expect("a WAL directory");
    let mut segments: Vec<_> = files.map(|file| file.expect("a file").path()).collect();
    let is_segment = |name: &str| name.starts_with('0') && name.ends_with(".wal");
    segments.retain(|path| is_segment(&path.file_name().expect("a name").to_string_lossy()));
    segments.sort();
    segments
}

/// Returns a stopped member that purges nothing by itself, and has two full segments that its database
/// covers.
async fn stopped_with_old_segments(scratch: &Path) -> Member {
    let mut member = Member::new(scratch, "m", &["--max-wals=0"]);
    member.start(&kelson(), &[]);
    member.ready().await;
    let (client, value) = (member.client(), bytes::Bytes::from(noise()));
    while segments(&member).len() < 3 {
        // Under load a put may time out, and the next one fills the segment.
        drop(client.put_request(put_leased("large", value.clone(), 0)).await);
    }
    eventually("a write", async || client.put_request(put("k", "v")).await.is_ok()).await;
    assert!(member.stop().await.success());
    member
}

async fn assert_starts_with(member: &mut Member, value: &str) {
    member.start(&kelson(), &[]);
    member.ready().await;
    assert_eq!(member.client().get("k").await.expect("the key").value, value);
}

#[tokio::test]
async fn a_running_member_purges_an_old_segment_that_is_deleted() {
    let scratch = tempfile::tempdir().unwrap();
    let mut member = stopped_with_old_segments(scratch.path()).await;
    assert_starts_with(&mut member, "v").await;
    let [oldest, deleted] = [0, 1].map(|place| segments(&member).swap_remove(place));
    fs::remove_file(deleted).unwrap();
    member.logs(COUNTS_AS_PURGED).await;
    member.client().put("k", "w").await;
    eventually("the purge", async || !oldest.exists()).await;
    member.client().put("k", "x").await;
    assert!(!member.log().contains(NOTICED));
    member.kill();
    assert_starts_with(&mut member, "x").await;
}

#[tokio::test]
async fn a_stopped_member_does_without_old_segments_but_not_without_the_newest() {
    let scratch = tempfile::tempdir().unwrap();
    let mut member = stopped_with_old_segments(scratch.path()).await;
    let (files, aside) = (segments(&member), scratch.path().join("aside"));
    fs::remove_file(&files[0]).unwrap();
    for tool in ["wal-dump", "db-hash"] {
        outcome(command(kelson()).args([tool, "--data-dir"]).arg(&member.data_dir)).expect(tool);
    }

    let newest = files.last().unwrap();
    fs::rename(newest, &aside).unwrap();
    assert!(member.refusal(&kelson()).await.contains("missing"));
    fs::rename(&aside, newest).unwrap();
    assert_starts_with(&mut member, "v").await;
    member.logs(COUNTS_AS_PURGED).await;
}

#[tokio::test]
async fn a_killed_member_misses_a_newest_segment_that_no_checkpoint_has_reached() {
    let scratch = tempfile::tempdir().unwrap();
    let mut member = started(scratch.path()).await;
    let (client, value) = (member.client(), bytes::Bytes::from(noise()));
    while segments(&member).len() < 2 {
        drop(client.put_request(put_leased("large", value.clone(), 0)).await);
    }
    eventually("a write", async || client.put_request(put("k", "w")).await.is_ok()).await;
    member.kill();

    let (newest, aside) = (segments(&member).pop().unwrap(), scratch.path().join("aside"));
    fs::rename(&newest, &aside).unwrap();
    let log = member.refusal(&kelson()).await;
    assert!(log.contains("the newest segment of the log is missing"), "{log}");
    assert!(log.contains(newest.to_str().unwrap()), "{log}");
    fs::rename(&aside, newest).unwrap();
    assert_starts_with(&mut member, "w").await;
}

#[tokio::test]
async fn a_member_takes_its_own_rewrites_for_no_loss() {
    let scratch = tempfile::tempdir().unwrap();
    let member = started(scratch.path()).await;
    let client = member.client();
    let rewriting = async {
        loop {
            client.maintenance().defragment(pb::DefragmentRequest {}).await.unwrap();
            client.put("k", "v").await;
        }
    };
    tokio::time::timeout(Duration::from_secs(3), rewriting).await.ok();
    assert!(!member.log().contains(NOTICED));
}

#[tokio::test]
async fn a_leader_whose_wal_is_deleted_gives_way_and_counts_for_no_quorum() {
    let mut cluster = Members::start_light(&kelson(), &[]).await;
    let harmed = cluster.leader(0).await;
    let wal = cluster.data(harmed).join("member/wal");
    eventually("the deletion", async || fs::remove_dir_all(&wal).is_ok()).await;
    let other = (harmed + 1) % MEMBERS;
    eventually(NOTICED, async || cluster.log(harmed).contains(NOTICED)).await;
    let leader = cluster.leader_after(other, harmed).await;
    let client = cluster.client(leader);
    client.put("k", "v").await;

    cluster.kill((0..MEMBERS).find(|it| ![harmed, leader].contains(it)).unwrap());
    let write = tokio::time::timeout(Duration::from_secs(2), client.put_request(put("k", "w"))).await;
    assert!(!matches!(write, Ok(Ok(_))));
    assert!(cluster.status(harmed).await.is_some(), "it keeps running");
}

#[tokio::test]
async fn a_leader_that_gave_way_over_deleted_files_serves_the_last_snapshot() {
    let mut cluster = Members::start_light(&kelson(), &[]).await;
    let harmed = cluster.leader(0).await;
    cluster.client(harmed).put("k", "v").await;
    let directory = cluster.data(harmed).join("member");
    eventually("the deletion", async || fs::remove_dir_all(&directory).is_ok()).await;
    let others = [(harmed + 1) % MEMBERS, (harmed + 2) % MEMBERS];
    cluster.leader_after(others[0], harmed).await;
    others.into_iter().for_each(|other| cluster.kill(other));
    assert_snapshot_has_the_key(&cluster[harmed]).await;
}

#[tokio::test]
async fn a_follower_whose_directory_is_moved_is_unable_to_serve_and_outlasts_the_restart_of_a_peer() {
    let mut cluster = Members::start_light(&kelson(), &[]).await;
    let leader = cluster.leader(0).await;
    let (harmed, restarted) = ((leader + 1) % MEMBERS, (leader + 2) % MEMBERS);
    let (directory, moved) = (cluster.data(harmed).join("member"), cluster.data(harmed).join("moved"));
    fs::rename(&directory, &moved).unwrap();
    eventually("the inability", async || cluster.log(harmed).contains("a file of its data is missing")).await;

    cluster.kill(restarted);
    cluster.spawn(restarted);
    eventually("the peer", async || cluster.is_healthy(restarted).await).await;
    // In this time the restarted member also dials the harmed one, which cannot record it.
    tokio::time::sleep(Duration::from_secs(2)).await;
    assert!(cluster.status(harmed).await.is_some(), "it keeps running");
}
