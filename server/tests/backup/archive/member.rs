//! A member that archives: restarts, a directory that fails, encryption, and a downgrade.

use std::fs;
use std::path::PathBuf;

use age::secrecy::ExposeSecret;
use kelson_launcher::{Member, copy, eventually, outcome};
use kelson_proto::etcdserverpb::downgrade_request::DowngradeAction;
use kelson_proto::etcdserverpb::lease_client::LeaseClient;
use kelson_proto::etcdserverpb::{DowngradeRequest, LeaseGrantRequest};

use super::{Archive, text};
use crate::backup::data::{Client, state};
use crate::backup::member::cluster;
use crate::backup::tools::{kelson, run, tree};

#[tokio::test]
async fn a_graceful_restart_leaves_no_gap_and_a_crash_is_followed_by_a_base() {
    let scratch = tempfile::tempdir().unwrap();
    let archive = Archive::in_directory(scratch.path());
    let (mut member, client) = archive.single("m", &[]).await;
    client.put("k", b"before the restart", 0).await;
    member.stop().await;
    archive.start(std::slice::from_mut(&mut member), &[]).await;
    let client = Client::of(&member).await;
    let timeline = archive.reaches(client.put("k", b"after it", 0).await).await;
    assert_eq!([&timeline["gaps"], &timeline["bases"]], [0, 1]);
    // The member learns of it from its next listing.
    let command = format!("status --endpoints {}", member.client_url);
    let status = eventually("a restorable time", async || {
        let status = run(&kelson(), scratch.path(), &command).ok();
        status.filter(|status| status.contains("restorable until 20"))
    });
    let status = status.await;
    assert!(status.contains(text(&timeline["timeline"])), "{status}");

    // The physical compaction makes the database newer than the last seal, so no replay rebuilds that
    // segment.
    let lost = client.put("k", b"in the gap", 0).await;
    client.compact(lost).await;
    let last = client.put("k", b"before the crash", 0).await;
    member.kill();
    archive.start(std::slice::from_mut(&mut member), &[]).await;
    member.logs("the archive has a gap").await;
    let after = archive.reaches(last).await;
    assert_eq!((&after["timeline"], after["gaps"].as_u64()), (&timeline["timeline"], Some(1)));
    assert_eq!(member.metric("kelson_archive_gaps_total").await, 1);
    assert!(archive.run(&format!("export --revision {lost} x.db")).unwrap_err().contains("are missing"));
    assert_eq!(state(&archive.restored("r", "--at latest").await).await.keys, state(&member).await.keys);
}

#[tokio::test]
async fn a_graceful_stop_archives_all_also_right_after_a_start_and_while_leases_expire() {
    let scratch = tempfile::tempdir().unwrap();
    let archive = Archive::in_directory(scratch.path());
    let mut members = cluster::<1>(scratch.path(), "m");
    for leases in [0, 0, 100, 0] {
        archive.start(&mut members, &[]).await;
        let client = Client::of(&members[0]).await;
        for id in 1..=leases {
            let mut service = LeaseClient::new(client.0.clone());
            service.lease_grant(LeaseGrantRequest { id, ttl: 2 }).await.unwrap();
            tokio::time::sleep(std::time::Duration::from_millis(30)).await;
        }
        let revision = client.put("k", b"v", 0).await;
        members[0].stop().await;
        let [timeline] = &archive.json("list")[..] else {
            panic!("one timeline");
        };
        assert_eq!([&timeline["gaps"], &timeline["ranges"][0]["to_revision"]], [0, revision]);
    }
    archive.run("verify").unwrap();
}

#[tokio::test]
async fn a_directory_that_fails_costs_no_write_and_no_change() {
    let scratch = tempfile::tempdir().unwrap();
    let (archive, path) = (Archive::in_directory(scratch.path()), scratch.path().join("archive"));
    let (member, client) = archive.single("m", &[]).await;
    archive.reaches(1).await;
    fs::rename(&path, path.with_extension("away")).unwrap();
    fs::write(&path, "not a directory").unwrap();
    client.fill(4).await;
    member.logs("cannot use the archive").await;
    assert!(member.metric("kelson_archive_failures_total").await > 0);
    eventually("a queued segment", async || member.metric("kelson_archive_queue_bytes").await > 0).await;
    let last = client.put("k", b"v", 0).await;
    fs::remove_file(&path).unwrap();
    fs::rename(path.with_extension("away"), &path).unwrap();
    assert_eq!(archive.reaches(last).await["gaps"], 0);
}

#[tokio::test]
async fn a_recipient_encrypts_the_archive_and_scheduled_backups() {
    let scratch = tempfile::tempdir().unwrap();
    let [key, other] = ["key", "other"].map(|name| {
        let key = age::pq::Identity::generate();
        fs::write(scratch.path().join(name), key.to_string().expose_secret()).unwrap();
        key.to_public().to_string()
    });
    let archive = Archive::in_directory(scratch.path());
    let flags = [
        "--archive-recipient",
        &key,
        "--auto-backup-dir=backups",
        "--auto-backup-interval=1s",
        "--auto-backup-retention=2",
    ];
    let (mut member, client) = archive.single("m", &flags).await;
    let revision = client.put("k", b"v", 0).await;
    archive.reaches(revision).await;
    eventually("four backups", async || member.log().matches("saved a scheduled backup").count() > 3).await;
    member.stop().await;
    let backups =
        tree(&scratch.path().join("backups")).into_keys().filter(|name| name.extension().unwrap() != "part");
    let backups: Vec<_> = backups.map(|name| scratch.path().join("backups").join(name)).collect();
    assert!(backups.len() <= 3 && key != other);
    let mut files = archive.files("");
    files.retain(|path| !archive.files("/cluster-").contains(path));
    for path in files.iter().chain(&backups) {
        assert!(
            path.extension().unwrap() == "age"
                && fs::read(path).unwrap().starts_with(b"age-encryption.org/v1")
        );
    }
    let status = |flags: &str| {
        run(
            &kelson(),
            scratch.path(),
            &format!("snapshot status {} {flags}", backups.last().unwrap().display()),
        )
    };
    assert!(status("--identity key").unwrap().contains(&format!(", {revision}, 1, ")));
    archive.run("export --at latest --identity key x.db").unwrap();
    let verified =
        archive.kelson().args(["archive", "verify", &archive.url, "--identity=other"]).output().unwrap();
    let report = String::from_utf8_lossy(&verified.stdout);
    assert!(
        !verified.status.success()
            && report.contains("damaged files: 0")
            && report.contains("need another key"),
        "{report}"
    );
    let secret = fs::read_to_string(scratch.path().join("key")).unwrap();
    assert!(!archive.run(&format!("verify --identity {secret}")).unwrap_err().contains(&secret));
    for (flags, error) in
        [("", "name a file with its private key"), ("--identity other", "no key of --identity decrypts it")]
    {
        assert!(status(flags).unwrap_err().contains(error));
        assert!(archive.run(&format!("export --at latest {flags} y.db")).unwrap_err().contains(error));
    }
}

#[tokio::test]
async fn the_timeline_continues_through_a_downgrade() {
    let scratch = tempfile::tempdir().unwrap();
    let archive = Archive::in_directory(scratch.path());
    let (member, client) = archive.single("m", &[]).await;
    let downgrade = async |action: DowngradeAction| {
        let request = DowngradeRequest { action: action.into(), version: "3.6".to_owned() };
        client.maintenance().downgrade(request).await.unwrap();
    };
    archive.reaches(1).await;
    downgrade(DowngradeAction::Enable).await;
    member.logs("The server is ready to downgrade").await;
    let revision = client.put("k", b"v", 0).await;
    archive.reaches(revision).await;
    downgrade(DowngradeAction::Cancel).await;
    archive.reaches(client.put("k", b"w", 0).await).await;
    assert_eq!(archive.json("list").len(), 1);
}

#[tokio::test]
async fn a_retention_of_minutes_is_accepted_with_a_warning() {
    for (retention, warns) in [("3m", true), ("1h", false)] {
        let scratch = tempfile::tempdir().unwrap();
        let archive = Archive::in_directory(scratch.path());
        let (member, _) = archive.single("m", &["--archive-retention", retention]).await;
        assert_eq!(member.log().contains("m means minutes"), warns, "{}", member.log());
    }
}

#[tokio::test]
async fn wrong_flags_are_refused_without_their_secrets() {
    let scratch = tempfile::tempdir().unwrap();
    let [mut member] = cluster::<1>(scratch.path(), "m");
    for (flags, error) in [
        ("--archive-url=s3://key:hunter2@bucket", "it cannot have credentials"),
        ("--archive-url=file:///a --archive-recipient=AGE-SECRET-KEY-hunter2", "not a public key of age"),
        ("--archive-url=file:///a --archive-retention=7", "expected a duration"),
        ("--archive-retention=1d", "needs --archive-url"),
    ] {
        member.start(&kelson(), &Vec::from_iter(flags.split(' ')));
        assert_eq!(member.ended().await.code(), Some(1));
        assert!(member.log().contains(error) && !member.log().contains("hunter2"), "{}", member.log());
    }
}

#[tokio::test]
#[ignore = "waits for the listing of the archive, once a minute; .ci/run release runs it"]
async fn an_older_disk_leaves_alone_an_archive_that_is_mounted_late() {
    let scratch = tempfile::tempdir().unwrap();
    let (archive, path) = (Archive::in_directory(scratch.path()), |name| scratch.path().join(name));
    let (mut member, _) = archive.single("m", &[]).await;
    member.stop().await;
    copy(&member.data_dir, &path("older"));
    archive.start(std::slice::from_mut(&mut member), &[]).await;
    archive.reaches(Client::of(&member).await.put("k", b"original", 0).await).await;
    member.stop().await;

    fs::rename(path("archive"), path("volume")).unwrap();
    member.wipe();
    fs::rename(path("older"), &member.data_dir).unwrap();
    archive.start(std::slice::from_mut(&mut member), &[]).await;
    let (client, mut revision) = (Client::of(&member).await, 0);
    for _ in 0..40 {
        revision = client.put("k", b"of the older disk", 0).await;
    }
    archive.reaches(revision).await;
    fs::rename(path("archive"), path("hidden")).unwrap();
    fs::rename(path("volume"), path("archive")).unwrap();
    client.put("k", b"after the mount", 0).await;
    // The member looks for its base once a minute.
    let noticed = async {
        while !member.log().contains("changes that this cluster has not made") {
            tokio::time::sleep(std::time::Duration::from_millis(200)).await;
        }
    };
    tokio::time::timeout(std::time::Duration::from_secs(120), noticed).await.expect("another timeline");
}

fn recipient_flag() -> String {
    let key = age::pq::Identity::generate().to_public();
    format!("--archive-recipient={key}")
}

fn move_leader(archive: &Archive, members: &[Member], name: &str) {
    let endpoints: Vec<_> = members.iter().map(|member| member.client_url.as_str()).collect();
    let words = ["move-leader", name, "--endpoints", &endpoints.join(",")];
    outcome(archive.kelson().args(words)).expect("a transfer");
}

fn has_plaintext(archive: &Archive) -> bool {
    let is_plain = |path: &PathBuf| path.extension().is_some_and(|extension| extension == "zst");
    archive.files("").iter().any(is_plain)
}

#[tokio::test]
async fn a_member_without_a_recipient_warns_and_writes_no_plaintext() {
    let scratch = tempfile::tempdir().unwrap();
    let archive = Archive::in_directory(scratch.path());
    let mut members = cluster::<3>(scratch.path(), "m");
    archive.start(&mut members[..2], &[&recipient_flag()]).await;
    archive.reaches(1).await;
    archive.start(&mut members[2..], &[]).await;
    members[2].logs("to stop encrypting").await;
    move_leader(&archive, &members, "m2");
    archive.reaches(members[2].client().put("k", "secret").await).await;
    assert!(!has_plaintext(&archive));
}

#[tokio::test]
async fn a_member_that_has_listed_the_empty_timeline_writes_no_plaintext() {
    loop {
        let scratch = tempfile::tempdir().unwrap();
        let archive = Archive::in_directory(scratch.path());
        let mut members = cluster::<3>(scratch.path(), "m");
        let flags = ["--archive-url", &archive.url, "--election-timeout=5000"];
        members[2].start_with(archive.kelson().args(flags));
        archive.start(&mut members[..2], &[&recipient_flag()]).await;
        archive.reaches(1).await;
        if has_plaintext(&archive) {
            // m2 has become the first leader despite its long timeout, so the timeline is not encrypted.
            continue;
        }
        move_leader(&archive, &members, "m2");
        archive.reaches(members[2].client().put("k", "secret").await).await;
        return assert!(!has_plaintext(&archive));
    }
}

#[tokio::test]
async fn the_archive_continues_when_the_first_member_with_a_recipient_fails() {
    let scratch = tempfile::tempdir().unwrap();
    let archive = Archive::in_directory(scratch.path());
    let mut members = cluster::<3>(scratch.path(), "m");
    archive.start(&mut members, &[]).await;
    archive.reaches(1).await;
    members[0].stop().await;
    archive.start(&mut members[..1], &[&recipient_flag()]).await;
    move_leader(&archive, &members, "m0");
    members[0].client().put("k", "encrypted").await;
    for member in &members[1..] {
        member.logs("other members encrypt the archive").await;
    }
    move_leader(&archive, &members, "m1");
    members[0].kill();
    archive.reaches(members[1].client().put("k", "plain").await).await;
}
