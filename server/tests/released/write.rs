//! The workload that makes the fixtures. `make-fixtures.sh` runs it against a released binary.

use std::path::PathBuf;
use std::time::Duration;

use bytes::Bytes;
use kelson_launcher::client::{delete_between, put_leased};
use kelson_launcher::copy;
use kelson_proto::etcdserverpb::{self as pb, alarm_request::AlarmAction, request_op::Request};

use crate::released::member::Running;
use crate::released::report::{report, revision_in};

/// The lease of the keys `leased/1` and `leased/2`.
pub const LEASE_WITH_KEYS: i64 = 1001;
const LEASE_WITHOUT_KEYS: i64 = 1002;
const LEASE_REVOKED: i64 = 1003;
const LEASE_IN_TAIL: i64 = 1004;
/// One day, in seconds. A restart renews every lease, so none expires in a test.
const TTL: i64 = 86_400;

/// 1.1 MB: many overflow pages, and more than one snapshot frame. It compresses well, but no two pages are
/// equal.
pub fn large_value() -> Bytes {
    (0..1_100).flat_map(|line| format!("{line:.>1000}").into_bytes()).collect()
}

#[tokio::test]
#[ignore = "writes fixtures; run by make-fixtures.sh"]
async fn fixtures() {
    let binary = std::env::var("KELSON_RELEASED_BIN").expect("the released binary");
    let output = PathBuf::from(std::env::var("KELSON_FIXTURES_DIR").expect("an empty directory"));
    let (stopped, killed) = (output.join("stopped"), output.join("killed"));

    let member = Running::start(&binary, &stopped).await;
    let compact_at = before_the_index_file(&member).await;
    member.stop().await;
    let member = Running::start(&binary, &stopped).await;
    assert!(member.used_index_file());
    after_the_index_file(&member, compact_at).await;
    std::fs::write(output.join("stopped.txt"), report(&member).await).unwrap();
    member.stop().await;

    copy(&stopped, &killed);
    let member = Running::start(&binary, &killed).await;
    tail(&member, compact_at + 1).await;
    let acknowledged = report(&member).await;
    member.kill();
    let checkpoint = crate::released::checkpoint_revision(&killed);
    assert!(checkpoint < revision_in(&acknowledged), "a checkpoint covered the tail; run it again");
    std::fs::write(output.join("killed.txt"), acknowledged).unwrap();
}

/// Writes the state that the index file holds. Returns the revision to compact at.
async fn before_the_index_file(member: &Running) -> i64 {
    // A member writes an index file only from 20,000 rows on. The compaction removes these rows again.
    for _ in 0..160 {
        let puts = (0..128).map(|key| Request::RequestPut(put_leased(&format!("filler/{key}"), "", 0)));
        txn(member, puts).await;
    }
    delete(member, "filler/", "filler0").await;
    for (id, ttl) in [(LEASE_WITH_KEYS, TTL), (LEASE_WITHOUT_KEYS, TTL + 1), (LEASE_REVOKED, TTL)] {
        member.grant_request(ttl, id).await.expect("a grant");
    }
    member.put("history", "compacted", 0).await;
    member.put("history", "first", 0).await;
    member.put("unchanged", "old", 0).await;
    member.put("empty", "", 0).await;
    member.put("binary\0\u{7f}é", &b"\x00\xff\x80"[..], 0).await;
    member.put("deleted", "doomed", 0).await;
    member.put("recreated", "first", 0).await;
    let compact_at = member.put("leased/1", "one", LEASE_WITH_KEYS).await;
    member.put("history", "second", 0).await;
    member.put("large", large_value(), 0).await;
    delete(member, "deleted", "").await;
    delete(member, "recreated", "").await;
    member.put("revoked", "doomed", LEASE_REVOKED).await;
    let puts = ["txn/a", "txn/b", "txn/c"].map(|key| Request::RequestPut(put_leased(key, key, 0)));
    txn(member, puts).await;
    compact_at
}

/// Writes rows that startup applies on top of the index file. A compaction below its revision leaves the file
/// valid.
async fn after_the_index_file(member: &Running, compact_at: i64) {
    member.compact(compact_at).await;
    member.put("history", "third", 0).await;
    member.put("recreated", "second", 0).await;
    member.put("leased/2", "two", LEASE_WITH_KEYS).await;
    delete(member, "txn/a", "txn/c").await;
    member.revoke(LEASE_REVOKED).await.expect("the lease exists");
    member.alarm(AlarmAction::Activate, 0xa1).await;
    // Time for the member to punch holes where the filler was.
    tokio::time::sleep(Duration::from_secs(10)).await;
}

/// Writes one command of each kind, faster than the next checkpoint comes.
async fn tail(member: &Running, compact_at: i64) {
    member.alarm(AlarmAction::Deactivate, 0xa1).await;
    member.grant_request(TTL + 2, LEASE_IN_TAIL).await.expect("a grant");
    member.put("tail/leased", "three", LEASE_IN_TAIL).await;
    member.put("tail/overflows", large_value().slice(..10_000), 0).await;
    let puts = ["history", "tail/txn"].map(|key| Request::RequestPut(put_leased(key, "tail", 0)));
    txn(member, puts).await;
    delete(member, "empty", "").await;
    member.revoke(LEASE_WITHOUT_KEYS).await.expect("the lease exists");
    let request = pb::CompactionRequest { revision: compact_at, physical: false };
    member.kv().compact(request).await.expect("compaction succeeds");
    member.alarm(AlarmAction::Activate, 0xa2).await;
}

async fn txn(member: &Running, requests: impl IntoIterator<Item = Request>) {
    member.run(requests.into_iter().collect()).await.expect("txn succeeds");
}

async fn delete(member: &Running, key: &'static str, range_end: &'static str) {
    member.delete_request(delete_between(key, range_end)).await.expect("delete succeeds");
}
