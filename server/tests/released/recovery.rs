//! The results of a recovery, which must be those of release 0.9.0. Members of both releases can leave or be
//! restored together, and they refuse each other unless their ids and hashes agree.

use std::path::Path;

use aws_lc_rs::digest::{SHA256, digest};
use kelson_launcher::{command, copy, outcome};
use kelson_proto::etcdserverpb::alarm_request::AlarmAction;

use crate::KELSON;
use crate::released::fixtures::{Fixtures, database};
use crate::released::member::Running;
use crate::released::report::report;
use crate::released::since_0_3_0::{RELEASE_0_4_0, restore};

/// Directories of release 0.4.0, with the cluster id and the SHA-256 digest of the database that `kelson
/// leave` of release 0.9.0 has made of each.
const LEFT: [(&str, &str, &str); 2] = [
    ("plain", "9269c69208eb9680", "9cab58e0c29451ce08d22b94a067937b2dc95ec5c4946ba4b3bfd1ea8450885d"),
    ("compressed", "dee045ab7f5618d", "60b6d7b16d2a3c8924fd67c3a400a50ce82ffdec382c60cc348668f43423d78c"),
];

fn leave(data_dir: &Path) -> String {
    outcome(command(KELSON).args(["leave", "--data-dir"]).arg(data_dir)).expect("leave succeeds")
}

#[test]
fn a_leave_derives_the_cluster_id_and_writes_the_database_of_0_9_0() {
    let fixtures = Fixtures::unpack_from(RELEASE_0_4_0);
    for (name, cluster_id, sha256) in LEFT {
        let output = leave(&fixtures.path(name));
        assert!(output.contains(&format!(" of etcd cluster {cluster_id}: ")), "{output}");
        let file = std::fs::read(database(&fixtures.path(name))).unwrap();
        assert_eq!(data_encoding::HEXLOWER.encode(digest(&SHA256, &file).as_ref()), sha256);
    }
}

#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow: run cargo test-all")]
async fn a_restore_and_an_adoption_keep_the_hashes_that_the_release_served() {
    let fixtures = Fixtures::unpack_from(RELEASE_0_4_0);
    let hashes = |report: &str| {
        let lines = report.lines().filter(|line| line.starts_with("HashKV at "));
        Vec::from_iter(lines.map(str::to_owned))
    };
    let expected = hashes(&std::fs::read_to_string(fixtures.path("compressed.txt")).unwrap());
    assert!(expected.len() > 100);
    let (left, restored) = (fixtures.path("compressed"), fixtures.path("restored"));
    leave(&left);
    restore(KELSON, &database(&left), &restored, &["--skip-hash-check"]);
    for data_dir in [restored, left] {
        let member = Running::start(KELSON, &data_dir).await;
        assert_eq!(hashes(&report(&member).await), expected, "{}", data_dir.display());
    }
}

/// The directory `killed` of release 0.1.0 continues `stopped`, and has no history id.
#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow: run cargo test-all")]
async fn without_a_history_id_a_snapshot_must_continue_the_members_keys() {
    let fixtures = Fixtures::unpack();
    let run = |words: &[&str], file: &str, data_dir: &Path| {
        let mut kelson = command(KELSON);
        kelson.args(words).arg(fixtures.path(file).with_extension("db"));
        outcome(kelson.arg("--data-dir").arg(data_dir))
    };
    for (name, source, puts) in [("other", "stopped", 30), ("shorter", "stopped", 0), ("newer", "killed", 1)]
    {
        let data_dir = fixtures.path(name);
        copy(&fixtures.path(source), &data_dir);
        // Each start adds to the term, so that the position is no reason for a refusal.
        for _ in 0..2 {
            Running::start(KELSON, &data_dir).await.stop().await;
        }
        let member = Running::start(KELSON, &data_dir).await;
        for alarm in member.alarm(AlarmAction::Get, 0).await {
            member.alarm(AlarmAction::Deactivate, alarm.member_id).await;
        }
        for _ in 0..puts {
            member.put("k", name, 0).await;
        }
        member.stop().await;
        run(&["snapshot", "export"], name, &data_dir).unwrap();
    }
    let own = fixtures.path("killed");
    for name in ["other", "shorter"] {
        let refusal = run(&["leave"], name, &own).unwrap_err();
        assert!(refusal.contains("another history"), "{refusal}");
    }
    run(&["leave"], "newer", &own).unwrap();
}
