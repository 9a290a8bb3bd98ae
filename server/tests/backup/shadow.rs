//! `kelson shadow` beside a real etcd.

use std::fs;

use kelson_launcher::http::metric;
use kelson_launcher::{Member, outcome};
use kelson_proto::etcdserverpb as pb;

use crate::backup::auth::{enable, etcdctl};
use crate::backup::data::Client;
use crate::backup::member::{cluster, leader_first, start_all};
use crate::backup::shadow_process::{EQUAL, Shadow, directory, shadow_command};
use crate::backup::tools::{etcd, etcdutl, tree};
use crate::backup::traffic::Traffic;

/// Sends mixed requests through `member` and compacts. Each of `shadows` must find that revision equal.
async fn stay_equal(shadows: &mut [Shadow], member: &Member, seed: u64, has_auth: bool) {
    let mut traffic = Traffic::new(member, seed, has_auth).await;
    let succeeded = traffic.send(300).await;
    assert!((100..300).contains(&succeeded), "{succeeded} requests have succeeded");
    let line = format!("revision {}: {EQUAL}", traffic.compact().await);
    for shadow in shadows {
        shadow.prints(&line).await;
    }
}

/// Returns a single member that runs etcd.
pub async fn lone_etcd(scratch: &std::path::Path, prefix: &str, flags: &[&str]) -> Member {
    let [mut member] = cluster(scratch, prefix);
    member.start(&etcd("etcd"), flags);
    member.ready().await;
    member
}

/// Replaces a value in the database of the stopped `member`. bbolt has no checksums, so etcd serves it.
pub fn damage(member: &Member, value: &[u8]) {
    let path = member.data_dir.join("member/snap/db");
    let mut bytes = fs::read(&path).expect("a database");
    let places: Vec<usize> = (0..bytes.len()).filter(|place| bytes[*place..].starts_with(value)).collect();
    assert!(!places.is_empty());
    places.into_iter().for_each(|place| bytes[place] ^= 1);
    fs::write(path, bytes).expect("writable");
}

#[tokio::test]
#[ignore = "needs etcd"]
async fn shadows_of_any_version_stay_equal_with_auth_and_leader_kills() {
    let flags = ["--bcrypt-cost=4", "--snapshot-count=100"];
    let scratch = tempfile::tempdir().unwrap();
    let mut members = cluster::<3>(scratch.path(), "m");
    start_all(&mut members, &etcd("etcd"), &flags).await;
    let mut shadows = Vec::new();
    for member in &members {
        shadows.push(Shadow::of(member, &["--user=root:r00t"]).await);
    }
    stay_equal(&mut shadows, &members[0], 1, false).await;
    assert!(shadows.iter().all(|shadow| !shadow.log().contains("copying again")));
    enable(&members[0]);
    for seed in 2..4 {
        leader_first(&mut members).await;
        let (leader, followers) = members.split_first_mut().unwrap();
        let mut traffic = Traffic::new(&followers[0], 100 + seed, true).await;
        traffic.send(50).await;
        tokio::join!(traffic.send(30), async {
            tokio::task::yield_now().await;
            leader.kill();
        });
        leader.start(&etcd("etcd"), &flags);
        leader.ready().await;
        stay_equal(&mut shadows, &members[1], seed, true).await;
    }
    for shadow in shadows {
        // etcd 3.4 logs passwords in plain text, which takes another copy. Its snapshot does not say which
        // changes to auth it has, so one that is taken among them can need a further copy.
        let log = shadow.stop().await;
        let is_excused = |line: &str| {
            line.contains("not hashed") || log.contains("not hashed") && line.contains("user or role")
        };
        assert!(log.lines().all(|line| !line.contains("copying again") || is_excused(line)), "{log}");
    }
}

#[tokio::test]
#[ignore = "needs etcd"]
async fn a_shadow_of_any_version_resumes_after_a_stop_and_a_kill() {
    let scratch = tempfile::tempdir().unwrap();
    let mut member = lone_etcd(scratch.path(), "m", &[]).await;
    Client::of(&member).await.fill(1).await;
    let url = format!("http://127.0.0.1:{}", kelson_ports::free_ports(1).unwrap()[0]);
    let flags = ["--listen-metrics-urls", &url];
    let mut shadow = [Shadow::of(&member, &flags).await];
    assert!(shadow[0].log().contains("copying: 0 of"));
    let second = outcome(&mut shadow_command(&member)).unwrap_err();
    assert!(second.contains("another shadow uses"), "{second}");
    for (seed, signal) in [(1, libc::SIGKILL), (2, libc::SIGTERM)] {
        stay_equal(&mut shadow, &member, seed, false).await;
        shadow[0].process.signal(signal);
        Traffic::new(&member, 10 + seed, false).await.send(100).await;
        shadow = [Shadow::of(&member, &flags).await];
        assert!(shadow[0].log().contains("resuming at") && !shadow[0].log().contains("copying"));
    }
    stay_equal(&mut shadow, &member, 3, false).await;
    assert!(metric(&*url, "kelson_shadow_requests_total").await > 200);
    assert_eq!(metric(&*url, r#"kelson_shadow_state{state="following"}"#).await, 1);

    member.kill();
    let before = tree(&member.data_dir);
    shadow[0].prints("waiting for etcd").await;
    assert_eq!(metric(&*url, r#"kelson_shadow_state{state="waiting"}"#).await, 1);
    let [shadow] = shadow;
    shadow.stop().await;
    assert_eq!(tree(&member.data_dir), before);
}

/// A restore with the same flags repeats the ids and the log positions.
#[tokio::test]
#[ignore = "needs etcd"]
async fn a_restore_under_a_shadow_of_any_version_makes_it_copy_again() {
    let scratch = tempfile::tempdir().unwrap();
    let mut member = lone_etcd(scratch.path(), "m", &[]).await;
    Client::of(&member).await.put("a", b"1", 0).await;
    etcdctl(&member, "snapshot save s.db").unwrap();
    let mut shadow = [Shadow::of(&member, &[]).await];
    stay_equal(&mut shadow, &member, 1, false).await;
    member.kill();
    member.wipe();
    member.restore(&etcdutl(), "s.db").unwrap();
    member.start(&etcd("etcd"), &[]);
    member.ready().await;
    shadow[0].prints("copying again").await;
    stay_equal(&mut shadow, &member, 2, false).await;
}

/// etcd 3.4 and 3.5 execute the deletion, and later releases deny it.
#[tokio::test]
#[ignore = "needs etcd"]
async fn a_denied_deletion_during_an_alarm_is_right_for_any_version() {
    let scratch = tempfile::tempdir().unwrap();
    let member = lone_etcd(scratch.path(), "m", &["--bcrypt-cost=4", "--quota-backend-bytes=300000"]).await;
    enable(&member);
    etcdctl(&member, "--user root:r00t put secret 1").unwrap();
    let mut shadow = Shadow::of(&member, &["--user=root:r00t", "--scan-interval=1s"]).await;
    let large = format!("--user root:r00t put large {}", "v".repeat(100_000));
    assert!((0..20).any(|_| etcdctl(&member, &large).is_err()), "no alarm");
    drop(etcdctl(&member, "--user app:s3cret del secret"));
    let deleted = etcdctl(&member, "--user root:r00t del large -w json").unwrap();
    let deleted: serde_json::Value = serde_json::from_str(&deleted).unwrap();
    shadow.prints(&format!("revision {}: {EQUAL}", deleted["header"]["revision"])).await;
    shadow.stop().await;
}

#[tokio::test]
#[ignore = "needs etcd"]
async fn a_difference_is_named_and_keeps_the_copy_from_being_used() {
    let scratch = tempfile::tempdir().unwrap();
    let mut member = lone_etcd(scratch.path(), "m", &[]).await;
    let client = Client::of(&member).await;
    client.fill(2).await;
    let revision = client.put("victim", b"the-right-value", 0).await;
    let shadow = Shadow::of(&member, &["--scan-interval=1s"]).await;
    member.stop().await;
    damage(&member, b"the-right-value");
    member.start(&etcd("etcd"), &[]);
    let difference = format!(r#"differs from etcd at revision {revision}: both have key:"victim""#);
    assert!(shadow.ends_with(1).await.contains(&difference));
    assert!(Shadow::spawn(&member, &mut shadow_command(&member)).ends_with(1).await.contains(&difference));
    member.stop().await;
    member
        .start(&crate::backup::tools::kelson(), &[&format!("--shadow-dir={}", directory(&member).display())]);
    member.logs("it differs from etcd").await;
    member.ready().await;
}

#[tokio::test]
#[ignore = "needs etcd"]
async fn a_wrong_endpoint_directory_or_password_ends_the_shadow() {
    let scratch = tempfile::tempdir().unwrap();
    let member = lone_etcd(scratch.path(), "m", &["--bcrypt-cost=4"]).await;
    let other = lone_etcd(scratch.path(), "other", &[]).await;
    enable(&member);
    for (flag, expected) in [
        (format!("--endpoints={}", other.client_url), "no endpoint is that of member"),
        ("--user=root:wrong".to_owned(), "authentication failed"),
        ("--user=app:s3cret".to_owned(), "root role"),
        ("--data-dir=m0/shadow".to_owned(), "overlaps etcd's directory"),
        ("--data-dir=other0".to_owned(), "a directory of its own"),
        ("--etcd-data-dir=nowhere".to_owned(), "nowhere"),
    ] {
        let log = Shadow::spawn(&member, shadow_command(&member).arg(&flag)).ends_with(1).await;
        assert!(log.contains(expected), "{flag}: {log}");
    }
}

/// With `compare-sees-siblings`, a nested comparison sees the put before it.
/// With `empty-delete-revision`, a deletion of nothing takes a revision.
#[cfg(feature = "mutants")]
#[tokio::test]
#[ignore = "needs etcd"]
async fn a_bug_in_apply_ends_the_shadow() {
    use kelson_launcher::client::put_leased;
    use pb::request_op::Request;

    let operation = |request| pb::RequestOp { request: Some(request) };
    let put = |key, value: &str| operation(Request::RequestPut(put_leased(key, value.to_owned(), 0)));
    let is_absent = pb::Compare {
        key: "a".into(),
        target_union: Some(pb::compare::TargetUnion::Version(0)),
        ..Default::default()
    };
    let nested = pb::TxnRequest {
        compare: vec![is_absent],
        success: vec![put("b", "right")],
        failure: vec![put("b", "wrong")],
    };
    let txn = pb::TxnRequest {
        success: vec![put("a", ""), operation(Request::RequestTxn(nested))],
        ..Default::default()
    };
    for (mutant, difference) in [
        ("compare-sees-siblings", r#"2: both have key:"b""#),
        ("empty-delete-revision", "3: etcd is at revision 2"),
    ] {
        let scratch = tempfile::tempdir().unwrap();
        let member = lone_etcd(scratch.path(), "m", &[]).await;
        let mut shadow = Shadow::spawn(&member, shadow_command(&member).env("KELSON_MUTANT", mutant));
        shadow.prints(EQUAL).await;
        let client = Client::of(&member).await;
        pb::kv_client::KvClient::new(client.0.clone()).txn(txn.clone()).await.unwrap();
        client.delete_prefix("nothing").await;
        let log = shadow.ends_with(1).await;
        assert!(log.contains(&format!("differs from etcd at revision {difference}")), "{log}");
    }
}

#[tokio::test]
#[ignore = "needs etcd"]
async fn odd_histories_of_any_version_leave_the_shadow_comparing() {
    let scratch = tempfile::tempdir().unwrap();
    let member = lone_etcd(scratch.path(), "m", &["--quota-backend-bytes=300000"]).await;
    let client = Client::of(&member).await;
    // etcd 3.4's snapshot names an entry before the put that the alarm has refused.
    let large = format!("put large {}", "v".repeat(100_000));
    assert!((0..20).any(|_| etcdctl(&member, &large).is_err()), "no alarm");
    let revision = client.delete_prefix("large").await;
    etcdctl(&member, "put refused 1").unwrap_err();
    client.compact(revision).await;
    etcdctl(&member, "defrag").unwrap();
    etcdctl(&member, "alarm disarm").unwrap();
    let log = Shadow::of(&member, &[]).await.stop().await;
    assert!(!log.contains("copying again"), "{log}");

    // The watch of an older etcd never delivers a deletion at the compact revision.
    client.put("brief", b"", 0).await;
    Shadow::of(&member, &[]).await.stop().await;
    client.compact(client.delete_prefix("brief").await).await;
    let mut shadow = Shadow::of(&member, &["--scan-interval=1s"]).await;

    let revision = client.put("a", b"", 0).await;
    let corrupt = |action| pb::AlarmRequest { action, member_id: 300, alarm: 2 };
    client.maintenance().alarm(corrupt(1)).await.unwrap();
    etcdctl(&member, &format!("compact {revision}")).unwrap_err();
    client.maintenance().alarm(corrupt(2)).await.unwrap();
    let revision = client.put("b", b"", 0).await;
    shadow.prints(&format!("revision {revision}: {EQUAL}")).await;

    let other = lone_etcd(scratch.path(), "other", &[]).await;
    let mut shadow = Shadow::of(&other, &["--scan-interval=1s"]).await;
    etcdctl(&other, "compact 0").unwrap();
    let revision = Client::of(&other).await.put("a", b"", 0).await;
    shadow.prints(&format!("revision {revision}: {EQUAL}")).await;
}
