//! Kelson on the data directory of a real etcd.

use std::fs;
use std::os::unix::process::ExitStatusExt;
use std::path::Path;

use kelson_launcher::client::put_leased;
use kelson_launcher::{Member, command_in, eventually};
use kelson_proto::etcdserverpb as pb;
use pb::lease_client::LeaseClient;

use crate::backup::check::check;
use crate::backup::data::{Client, State, save, state};
use crate::backup::member::{cluster, start_all};
use crate::backup::restore::saved;
use crate::backup::tools::{etcd, etcdutl, import_points, kelson, run, shell, tree};

/// Makes etcd commit its database only when it must, so that a kill leaves writes that only its WAL has.
const LAZY: &[&str] = &["--backend-batch-interval=1h"];

const WAITS: &str = "it is down or still runs etcd";

/// Writes a few requests after the last one that makes etcd commit, which is a deletion.
async fn write_tail(client: &Client) {
    client.put("tail", b"plain", 0).await;
    client.delete_prefix("bulk/0/2").await;
    let grant = pb::LeaseGrantRequest { id: 40, ttl: 5000 };
    LeaseClient::new(client.0.clone()).lease_grant(grant).await.expect("grant");
    client.put("tail/leased", b"v", 40).await;
    let mut kv = pb::kv_client::KvClient::new(client.0.clone());
    // etcd logs this put and then rejects it.
    kv.put(put_leased("tail", Vec::new(), 12345)).await.expect_err("no such lease");
    let request = Some(pb::request_op::Request::RequestPut(put_leased("tail", b"last".to_vec(), 0)));
    let success = vec![pb::RequestOp { request }];
    kv.txn(pb::TxnRequest { success, ..Default::default() }).await.expect("txn");
}

/// Kills the etcd `members`, and returns the state that etcd recovers from copies of their directories.
/// Reading it before the kill would make etcd commit.
async fn kill_and_recover_copy(members: &mut [Member]) -> State {
    members.iter_mut().for_each(Member::kill);
    for member in &mut *members {
        run(Path::new("cp"), &member.scratch, &format!("-a {0} {0}.copy", member.name)).expect("cp");
        member.data_dir.set_extension("copy");
    }
    start_all(members, &etcd("etcd"), &[]).await;
    let recovered = state(&members[0]).await;
    for member in members {
        member.kill();
        member.data_dir.set_extension("");
    }
    recovered
}

/// The number of log entries that `member` found beyond etcd's database.
pub fn tail_length(member: &Member) -> u64 {
    let log = member.log();
    let line = log.lines().find(|line| line.contains("found etcd's data")).expect("the line");
    let line: serde_json::Value = serde_json::from_str(line).expect("JSON");
    line["last-index"].as_u64().expect("an index") - line["database-index"].as_u64().expect("an index")
}

#[tokio::test]
#[ignore = "needs etcd"]
async fn a_killed_etcd_of_any_version_is_adopted_with_its_tail() {
    let scratch = tempfile::tempdir().unwrap();
    let [mut member] = cluster(scratch.path(), "m");
    member.start(&etcd("etcd"), LAZY);
    member.ready().await;
    let client = Client::of(&member).await;
    client.fill(1).await;
    // A snapshot makes etcd commit.
    save(&member, "unused.db").await;
    write_tail(&client).await;
    client.raise_alarm().await;
    let ids_and_alarms = client.ids_and_alarms().await;
    let expected = (kill_and_recover_copy(std::slice::from_mut(&mut member)).await, ids_and_alarms);
    let before = tree(&member.data_dir.join("member"));
    for is_first in [true, false] {
        member.start(&kelson(), &[]);
        member.ready().await;
        assert!(!is_first || tail_length(&member) >= 3);
        let client = Client::of(&member).await;
        assert_eq!((client.state().await, client.ids_and_alarms().await), expected);
        member.kill();
    }
    assert_eq!(tree(&member.data_dir.join("member.etcd")), before);
}

#[tokio::test]
#[ignore = "needs etcd"]
async fn an_adoption_that_crashes_at_any_step_can_be_repeated() {
    let scratch = tempfile::tempdir().unwrap();
    let [mut member] = cluster(scratch.path(), "m");
    member.start(&etcd("etcd"), LAZY);
    member.ready().await;
    let client = Client::of(&member).await;
    client.fill(1).await;
    write_tail(&client).await;
    let expected = kill_and_recover_copy(std::slice::from_mut(&mut member)).await;
    let original = tree(&member.data_dir.join("member/wal"));
    for (point, has_wal_dir) in import_points().flat_map(|point| [(point, false), (point, true)]) {
        if point == "importAfterMoveSegment" && !has_wal_dir {
            continue;
        }
        run(Path::new("cp"), scratch.path(), "-a m0 copy").unwrap();
        member.data_dir = scratch.path().join("copy");
        member.wal_dir = has_wal_dir.then(|| member.data_dir.join("wal"));
        if let Some(wal_dir) = &member.wal_dir {
            fs::rename(member.data_dir.join("member/wal"), wal_dir).unwrap();
        }
        // The second crash is in the repetition.
        for _ in 0..if point == "importAfterInstall" { 1 } else { 2 } {
            member.start_with(
                command_in(&kelson(), scratch.path()).env("GOFAIL_FAILPOINTS", format!("{point}=panic")),
            );
            assert_eq!(member.ended().await.signal(), Some(libc::SIGABRT), "{point}");
        }
        member.start(&kelson(), &[]);
        member.ready().await;
        assert_eq!(state(&member).await, expected, "{point}");
        member.kill();
        let kept = tree(&member.data_dir.join(if has_wal_dir { "wal/wal.etcd" } else { "member.etcd/wal" }));
        let mut segments =
            original.iter().filter(|(name, _)| name.extension().is_some_and(|end| end == "wal"));
        assert!(segments.all(|(name, checksum)| kept.get(name) == Some(checksum)), "{point}");
        fs::remove_dir_all(&member.data_dir).unwrap();
    }
}

#[tokio::test]
#[ignore = "needs etcd"]
async fn a_cluster_of_any_version_waits_for_all_and_keeps_the_most_recent_log() {
    let scratch = tempfile::tempdir().unwrap();
    let mut members = cluster::<3>(scratch.path(), "m");
    start_all(&mut members, &etcd("etcd"), LAZY).await;
    Client::of(&members[0]).await.fill(1).await;
    let mut ids = Vec::new();
    for member in &members {
        save(member, "unused.db").await;
        ids.push(Client::of(member).await.ids_and_alarms().await);
    }
    // The lowest id would win a tie, so it gets the oldest log.
    let oldest = (0..3).min_by_key(|place| ids[*place].0).unwrap();
    members.swap(0, oldest);
    ids.swap(0, oldest);
    members[0].kill();
    let before = tree(&members[0].data_dir);
    members[0].start(&kelson(), &[]);
    members[0].logs(WAITS).await;
    let client = Client::of(&members[1]).await;
    write_tail(&client).await;
    let expected = kill_and_recover_copy(&mut members[1..]).await;
    members[1].start(&kelson(), &[]);
    members[1].logs(WAITS).await;
    assert!(tail_length(&members[1]) > 0);
    members[0].stop().await;
    assert_eq!(tree(&members[0].data_dir), before);

    members[0].start(&kelson(), &[]);
    members[2].start(&kelson(), &[]);
    for (member, ids) in members.iter().zip(ids) {
        member.ready().await;
        let client = Client::of(member).await;
        assert_eq!(client.state().await, expected);
        assert_eq!(client.ids_and_alarms().await, ids);
    }
    assert!(members[0].log().contains("took the missing entries"));
    assert!(members.iter().all(|member| !member.log().contains("starts empty")));
    members[1].kill();
    assert!(Client::of(&members[0]).await.put("after", b"adoption", 0).await > expected.revision);
}

/// Two members go back to a restored etcd, whose log is shorter than the adopted one, and the third is
/// forgotten.
#[tokio::test]
#[ignore = "needs etcd"]
async fn a_member_of_an_earlier_move_gets_no_data_and_is_reported() {
    let scratch = tempfile::tempdir().unwrap();
    let mut members = cluster::<3>(scratch.path(), "m");
    start_all(&mut members, &etcd("etcd"), &[]).await;
    for _ in 0..50 {
        Client::of(&members[0]).await.put("first", b"move", 0).await;
    }
    members.iter_mut().for_each(Member::kill);
    start_all(&mut members, &kelson(), &[]).await;
    save(&members[0], "s.db").await;
    members.iter_mut().for_each(Member::kill);
    for member in &members[..2] {
        member.wipe();
        member.restore(&etcdutl(), "s.db").unwrap();
    }
    start_all(&mut members[..2], &etcd("etcd"), &[]).await;
    Client::of(&members[0]).await.put("second", b"move", 0).await;
    members[2].start(&kelson(), &[]);
    let report = async |member: &Member, text: &str| {
        eventually(text, async || Some(check(member, "")).filter(|(_, report)| report.contains(text))).await
    };
    let left_over = format!("({}): Kelson, left over from an earlier move", members[2].peer_url);
    let (code, _) = report(&members[0], &left_over).await;
    assert_eq!(code, Some(1));

    members[..2].iter_mut().for_each(Member::kill);
    let before = tree(&members[0].data_dir.join("member"));
    for member in &mut members[..2] {
        member.start(&kelson(), &[]);
        member.logs("the data of an earlier move").await;
    }
    let waiting = format!("({}): Kelson, waiting for the move", members[1].peer_url);
    report(&members[0], &waiting).await;
    assert!(members[0].stop().await.success());
    assert_eq!(tree(&members[0].data_dir.join("member")), before);
}

/// The learner has received its data from etcd as a snapshot, and starts after the source has restarted.
#[tokio::test]
#[ignore = "needs etcd"]
async fn a_late_learner_follows_the_adopted_cluster() {
    let scratch = tempfile::tempdir().unwrap();
    let short_log =
        ["--snapshot-count=5", "--snapshot-catchup-entries=2", "--initial-cluster-state=existing"];
    let mut voter = cluster::<1>(scratch.path(), "voter");
    start_all(&mut voter, &etcd("etcd"), &short_log[..2]).await;
    Client::of(&voter[0]).await.fill(1).await;
    let mut learner = cluster::<1>(scratch.path(), "learner");
    learner[0].initial_cluster += &format!(",{}", voter[0].initial_cluster);
    let add = pb::MemberAddRequest { peer_ur_ls: vec![learner[0].peer_url.clone()], is_learner: true };
    let mut members = pb::cluster_client::ClusterClient::new(voter[0].channel().await);
    let id = members.member_add(add).await.unwrap().into_inner().member.unwrap().id;
    start_all(&mut learner, &etcd("etcd"), &short_log).await;
    assert!(learner[0].log().contains("applied snapshot"));
    let expected = state(&voter[0]).await;
    learner[0].kill();
    for _ in 0..2 {
        voter[0].stop().await;
        start_all(&mut voter, &kelson(), &[]).await;
    }
    start_all(&mut learner, &kelson(), &short_log).await;
    let mut members = pb::cluster_client::ClusterClient::new(voter[0].channel().await);
    eventually("the promotion", async || members.member_promote(pb::MemberPromoteRequest { id }).await.ok())
        .await;
    let client = Client::of(&learner[0]).await;
    assert_eq!((client.state().await, client.ids_and_alarms().await.0), (expected, id));
}

#[tokio::test]
#[ignore = "needs etcd"]
async fn a_survivor_is_adopted_alone_with_force_new_cluster() {
    let scratch = tempfile::tempdir().unwrap();
    let mut members = cluster::<2>(scratch.path(), "m");
    start_all(&mut members, &etcd("etcd"), &[]).await;
    Client::of(&members[0]).await.fill(1).await;
    let expected = state(&members[0]).await;
    members.iter_mut().for_each(Member::kill);
    start_all(&mut members[..1], &kelson(), &["--force-new-cluster"]).await;
    let forced = state(&members[0]).await;
    assert_eq!((forced.keys, forced.leases), (expected.keys, expected.leases));
    assert!(forced.compact_revision > expected.revision);
}

#[tokio::test]
#[ignore = "needs etcd"]
async fn force_new_cluster_is_refused_while_etcd_of_any_version_has_a_quorum() {
    let scratch = tempfile::tempdir().unwrap();
    let mut members = cluster::<3>(scratch.path(), "m");
    start_all(&mut members, &etcd("etcd"), &[]).await;
    Client::of(&members[0]).await.put("a", b"1", 0).await;
    members[0].stop().await;
    members[0].start(&kelson(), &["--force-new-cluster"]);
    assert_eq!(members[0].ended().await.code(), Some(1));
    assert!(members[0].log().contains("3 of 3 voters are running"));
}

#[tokio::test]
#[ignore = "needs etcd"]
async fn restores_that_replace_only_member_keep_the_files_of_earlier_adoptions() {
    let (scratch, _source, expected) = saved().await;
    let [mut member] = cluster(scratch.path(), "m");
    let volume = scratch.path().join("volume");
    let mut originals = Vec::new();
    for _ in 0..3 {
        member.data_dir = scratch.path().join("fresh");
        member.restore(&etcdutl(), "s.db").unwrap();
        originals.push(tree(&member.data_dir.join("member")));
        shell(scratch.path(), "mkdir -p volume; rm -rf volume/member; mv fresh/member volume");
        member.data_dir = volume.clone();
        member.start(&kelson(), &[]);
        member.ready().await;
        assert_eq!(state(&member).await, expected);
        Client::of(&member).await.put("a", b"mistake", 0).await;
        member.stop().await;
    }
    let kept = ["member.etcd.1", "member.etcd.2", "member.etcd"].map(|name| tree(&volume.join(name)));
    assert_eq!(originals, kept);
}

#[tokio::test]
#[ignore = "needs etcd"]
async fn a_running_etcd_and_corruption_are_refused_without_a_change() {
    let scratch = tempfile::tempdir().unwrap();
    let [mut member] = cluster(scratch.path(), "m");
    let [mut other] = cluster(scratch.path(), "other");
    other.data_dir = member.data_dir.clone();
    let url = member.client_url.clone();
    let etcdctl =
        |line: &str| run(&etcd("etcdctl"), scratch.path(), &format!("--endpoints {url} {line}")).unwrap();
    let mut refuses = async |expected: &str| {
        let before = tree(&other.data_dir);
        let log = other.refusal(&kelson()).await;
        assert!(log.contains(expected), "{log}");
        assert_eq!(tree(&other.data_dir), before, "{expected}");
    };
    member.start(&etcd("etcd"), LAZY);
    member.ready().await;
    etcdctl("put key value-in-the-wal");
    let [mut second] = cluster(scratch.path(), "second");
    second.data_dir = member.data_dir.clone();
    assert!(second.refusal(&kelson()).await.contains("stop etcd first"));
    member.stop().await;

    let segment = member.data_dir.join("member/wal/0000000000000000-0000000000000000.wal");
    let sound = fs::read(&segment).unwrap();
    let mut corrupt = sound.clone();
    corrupt[sound.windows(16).position(|bytes| bytes == b"value-in-the-wal").unwrap()] ^= 1;
    fs::write(&segment, corrupt).unwrap();
    refuses("fails its checksum").await;
    fs::write(&segment, sound).unwrap();
    let (own, kept) = (member.data_dir.join("member"), member.data_dir.join("member.etcd"));
    fs::rename(&own, &kept).unwrap();
    refuses("no `member` directory").await;
    fs::rename(&kept, &own).unwrap();
    member.start(&kelson(), &[]);
    member.ready().await;
    assert_eq!(etcdctl("get key --print-value-only"), "value-in-the-wal\n");
}
