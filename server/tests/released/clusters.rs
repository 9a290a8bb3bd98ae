//! Whole clusters that an earlier release has left, and that start together on this build. `record.sh` wrote
//! them.

use std::net::TcpListener;
use std::path::Path;
use std::time::Duration;

use kelson_launcher::client::{everything, put};
use kelson_launcher::{Member, command, eventually, outcome};
use kelson_proto::etcdserverpb as pb;
use kelson_proto::mvccpb::KeyValue;
use kelson_storage::feature_level::FeatureLevel;
use prost::Message;
use serde_json::Value;

use crate::KELSON;
use crate::released::fixtures::Fixtures;
use crate::released::member::Running;

/// The peer port of member `m0`, which is stored in the data. Those of the others follow it.
const FIRST_PEER_PORT: u16 = 32380;

/// The port that a test holds while it uses the peer ports, so that tests in any process take turns.
const TURN_PORT: u16 = 32383;

/// Returns what the release's `db-hash` printed for `data_dir`, and checks that this build replays the WAL to
/// the same state.
fn assert_same_replay(data_dir: &Path) -> Value {
    let recorded = std::fs::read(data_dir.with_extension("json")).expect("the release's hashes");
    let recorded: Value = serde_json::from_slice(&recorded).expect("JSON");
    let found = outcome(command(KELSON).args(["db-hash", "--data-dir"]).arg(data_dir));
    let found: Value = serde_json::from_str(&found.expect("db-hash succeeds")).expect("JSON");
    for field in ["applied", "revision", "hash", "rolling_hash", "leases", "members"] {
        assert!(!recorded[field].is_null(), "{field}");
        assert_eq!(found[field], recorded[field], "{field} of {}", data_dir.display());
    }
    recorded
}

/// Checks that `member` is at the newest level without a downgrade, and serves the `acknowledged` keys and
/// the history of each of the `recorded` states.
async fn assert_serves(member: &Member, acknowledged: &str, recorded: &[Value]) {
    member.ready().await;
    let client = member.client();
    let all = eventually("a linearizable read", async || client.range(everything()).await.ok()).await;
    let level = member.metric("kelson_cluster_feature_level").await;
    assert!(level >= FeatureLevel::BASELINE.number().into(), "{level}");
    let status = client.status().await.expect("a status");
    assert!(!status.downgrade_info.expect("always present").enabled);
    assert_eq!(status.errors, [""; 0]);

    let decode = |pair| KeyValue::decode(pair).expect("a valid pair");
    let pairs: Vec<_> = all.kvs.into_iter().map(decode).collect();
    assert!(acknowledged.lines().count() >= 5);
    for key in acknowledged.lines() {
        assert!(pairs.iter().any(|pair| pair.key == key && pair.value == key), "{key}");
    }
    for state in recorded {
        let hash = client.hash_kv(state["revision"].as_i64().expect("a revision")).await;
        assert_eq!(hash.expect("HashKV succeeds").hash, state["hash"]);
    }
    let lease = client.time_to_live(recorded[0]["leases"][0]["id"].as_i64().expect("an id")).await;
    assert_eq!(lease.expect("the lease exists").keys, ["leased"]);
}

/// Writes through each member, and waits until all have the same hash of their whole state.
async fn assert_agree(members: &[Member]) {
    for member in members {
        let client = member.client();
        eventually("a write", async || client.put_request(put("new", &member.name)).await.ok()).await;
    }
    eventually("equal state hashes", async || {
        let mut hashes = Vec::new();
        for member in members {
            let response = member.client().maintenance().hash(pb::HashRequest {}).await.ok()?;
            hashes.push(response.into_inner().hash);
        }
        hashes.iter().all(|hash| *hash == hashes[0]).then_some(())
    })
    .await;
}

/// Starts the cluster `name` of `release`, first without `m0` and then with it, and again after SIGKILL.
/// Returns the log of `m2`.
async fn check(release: &str, name: &str) -> String {
    let fixtures = Fixtures::unpack_release(release, "clusters");
    let directory = fixtures.path(name);
    let _turn = loop {
        match TcpListener::bind(("127.0.0.1", TURN_PORT)) {
            Err(error) if error.kind() == std::io::ErrorKind::AddrInUse => {
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
            bound => break bound.expect("a port of loopback"),
        }
    };
    let mut members = [0, 1, 2].map(|number| {
        let mut member = Member::new(&directory, &format!("m{number}"), &[]);
        member.peer_url = format!("http://127.0.0.1:{}", FIRST_PEER_PORT + number);
        member
    });
    Member::bootstrap(&mut members);
    let recorded = members.each_ref().map(|member| assert_same_replay(&member.data_dir));
    let acknowledged = std::fs::read_to_string(directory.join("acknowledged.txt")).expect("a list of keys");

    // A member that is down does not hold the level back.
    for member in &mut members[1..] {
        member.start(Path::new(KELSON), &[]);
    }
    for member in &members[1..] {
        assert_serves(member, &acknowledged, &recorded).await;
    }
    members[0].start(Path::new(KELSON), &[]);
    assert_serves(&members[0], &acknowledged, &recorded).await;
    assert_agree(&members).await;
    let log = members[2].log();
    for member in &members {
        assert!(!member.log().contains("was restored"), "{}", member.name);
    }

    members.iter_mut().for_each(Member::kill);
    for member in &mut members {
        member.start(Path::new(KELSON), &[]);
    }
    for member in &members {
        assert_serves(member, &acknowledged, &recorded).await;
    }
    assert_agree(&members).await;
    log
}

#[tokio::test]
async fn a_cluster_of_0_1_0_that_was_killed_under_load_rises_from_level_1() {
    let log = check("0.1.0", "killed").await;
    assert!(log.contains("receiving database snapshot"), "{log}");
}

#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow: run cargo test-all")]
async fn a_cluster_of_0_10_0_that_was_killed_under_load_loses_nothing() {
    check("0.10.0", "killed").await;
}

#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow: run cargo test-all")]
async fn a_cluster_that_was_left_at_a_lower_level_rises_again() {
    for name in ["level-1", "level-2", "level-3"] {
        check("0.10.0", name).await;
    }
}

#[tokio::test]
async fn unapplied_lowerings_and_raises_are_replayed_as_the_release_did() {
    let fixtures = Fixtures::unpack_release("0.10.0", "clusters");
    let data_dir = fixtures.path("unapplied/m0");
    let tail = outcome(command(KELSON).args(["wal-dump", "--all", "--data-dir"]).arg(&data_dir)).unwrap();
    let checkpoint = assert_same_replay(&data_dir)["checkpoint"]["index"].as_u64();
    let changes = tail.lines().filter(|line| line.contains("feature_level_set"));
    let index = |line| serde_json::from_str::<Value>(line).unwrap()["index"].as_u64();
    assert_eq!(changes.filter(|line| index(line) > checkpoint).count(), 6);
    check("0.10.0", "unapplied").await;
}

#[tokio::test]
async fn a_database_of_0_9_0_with_16_dictionaries_is_served_without_a_rewrite() {
    let fixtures = Fixtures::unpack_release("0.9.0", "data");
    let data_dir = fixtures.path("dictionaries/m0");
    let recorded = assert_same_replay(&data_dir);
    for _ in 0..2 {
        let member = Running::start(KELSON, &data_dir).await;
        let hash = member.hash_kv(recorded["revision"].as_i64().unwrap()).await;
        assert_eq!(hash.unwrap().hash, recorded["hash"]);
        for kind in 1..=16 {
            let value = member.get(&format!("kind/{kind}")).await.expect("a key of each kind").value;
            member.put("copy", value, 0).await;
        }
        let report = outcome(command(KELSON).args(["status", "--endpoints", member.process.endpoint()]));
        let report = report.expect("a status");
        assert!(report.contains("Database") && !report.contains("converting"), "{report}");
        member.stop().await;
    }
}
