//! A member that restarts while its peers are down.

use std::io::Write;
use std::process::Stdio;
use std::time::Duration;

use kelson_launcher::client::{assert_refused, put, single, with_metadata};
use kelson_launcher::{Client, command, eventually};
use kelson_proto::etcdserverpb::{self as pb, auth_client::AuthClient};
use tonic::Code;

use crate::cluster::fail_points::ask;
use crate::cluster::members::Members;
use crate::cluster::settings::{MEMBERS, kelson};

const SERVING: &str = "no quorum; serving serializable reads";
const READY: &str = "ready to serve client requests";

/// Well above the 3 s without a leader after which a member serves.
const SILENT_FOR: Duration = Duration::from_secs(8);

fn serializable(key: &str) -> pb::RangeRequest {
    pb::RangeRequest { serializable: true, ..single(key) }
}

/// Returns a cluster in which member 0 has logged the commit of key `k`.
async fn start() -> Members {
    let cluster = Members::start_light(&kelson(), &["--bcrypt-cost=4"]).await;
    cluster.client(0).put("k", "v").await;
    cluster.client(0).put("later", "").await;
    cluster
}

fn kill_all(cluster: &mut Members) {
    (0..MEMBERS).for_each(|member| cluster.kill(member));
}

async fn restart_alone(cluster: &mut Members) -> Client {
    cluster.spawn(0);
    let is_serving = || async { cluster.log(0).contains(SERVING).then_some(()) };
    eventually("the member to serve", is_serving).await;
    cluster.client(0)
}

async fn assert_silent_alone(cluster: &mut Members) {
    cluster.spawn(0);
    let has_started = || async { cluster.log(0).contains("serving peer traffic").then_some(()) };
    eventually("the node", has_started).await;
    tokio::time::sleep(SILENT_FOR).await;
    assert_eq!(cluster[0].exit_status(), None);
    assert_eq!(cluster.status(0).await, None);
    assert!(!cluster.log(0).contains(SERVING));
}

/// Enables auth, and returns root's token.
async fn enable_auth(client: &Client) -> String {
    client.enable_auth("secret").await;
    let token = client.log_in("root", "secret").await.expect("the password");
    write(client, &token).await.expect("a quorum");
    token
}

async fn write(client: &Client, token: &str) -> Result<(), tonic::Status> {
    let request = with_metadata(put("later", ""), Some(("token", token)));
    client.kv().put(request).await.map(drop)
}

async fn read(client: &Client, token: Option<&str>) -> Result<i64, tonic::Status> {
    let request = with_metadata(serializable("k"), token.map(|token| ("token", token)));
    Ok(client.kv().range(request).await?.into_inner().count)
}

#[tokio::test]
async fn it_serves_its_own_data_and_is_ready_only_with_a_quorum() {
    let mut cluster = start().await;
    // So that the newest key is only in the log.
    let stalled = ask(cluster.fail_points(0), "PUT", "backendBeforeCommit", "sleep(90000)").await;
    assert_eq!(stalled.0, 204);
    cluster.client(0).put("logged", "v").await;
    cluster.client(0).put("later", "").await;
    // The member may have applied the last put before its own fsync.
    tokio::time::sleep(Duration::from_secs(1)).await;
    kill_all(&mut cluster);
    let client = restart_alone(&mut cluster).await;

    assert_eq!(client.range(serializable("logged")).await.unwrap().count, 1);
    assert_eq!(client.status().await.unwrap().errors, ["etcdserver: no leader"]);
    let members = client.cluster().member_list(pb::MemberListRequest::default()).await;
    assert_eq!(members.unwrap().into_inner().members.len(), MEMBERS);
    let snapshot = client.maintenance().snapshot(pb::SnapshotRequest {}).await;
    let refusal = snapshot.unwrap().into_inner().message().await.unwrap_err();
    assert_eq!(refusal.code(), Code::FailedPrecondition, "etcdctl would retry forever");
    assert!(refusal.message().contains("--allow-stale"), "{refusal}");
    let endpoint = &cluster.endpoints()[0];
    for (path, code) in [("livez", 200), ("readyz", 503), ("status", 200)] {
        assert_eq!(ask(endpoint, "GET", path, "").await.0, code, "{path}");
    }
    let (written, read) = tokio::join!(client.put_request(put("k", "")), client.range(single("k")));
    assert_refused(written, Code::DeadlineExceeded, "context deadline exceeded");
    assert_refused(read, Code::Unavailable, "etcdserver: request timed out");
    assert_eq!(cluster.log(0).matches(READY).count(), 1);

    cluster.spawn(1);
    let is_ready = || async { (cluster.log(0).matches(READY).count() == 2).then_some(()) };
    eventually("the member to join", is_ready).await;
    client.put("k", "again").await;
}

#[tokio::test]
async fn it_checks_logins_and_tokens_by_itself() {
    let mut cluster = start().await;
    let earlier = enable_auth(&cluster.client(0)).await;
    kill_all(&mut cluster);
    let client = restart_alone(&mut cluster).await;
    let refused = read(&client, None).await;
    assert_refused(refused, Code::InvalidArgument, "etcdserver: user name is empty");
    assert_eq!(client.log_in("root", "wrong").await.unwrap_err().code(), Code::InvalidArgument);
    for token in [earlier, client.log_in("root", "secret").await.unwrap()] {
        assert_eq!(read(&client, Some(&token)).await.unwrap(), 1);
    }
}

#[tokio::test]
async fn a_login_without_a_token_key_is_valid_until_a_quorum_draws_one() {
    let mut cluster = start().await;
    let removed = cluster.client(2).member_id().await;
    let token = enable_auth(&cluster.client(0)).await;
    // A removal discards the key.
    eventually("the removal", || async {
        let request = with_metadata(pb::MemberRemoveRequest { id: removed }, Some(("token", &token)));
        cluster.client(0).cluster().member_remove(request).await.ok()
    })
    .await;
    cluster.kill(2);
    cluster[0].signal(libc::SIGTERM);
    while cluster[0].exit_status().is_none() {
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    cluster.kill(1);
    let client = restart_alone(&mut cluster).await;
    assert_eq!(read(&client, Some(&token)).await.unwrap_err().code(), Code::Unauthenticated);
    let local = client.log_in("root", "secret").await.unwrap();
    assert_eq!(read(&client, Some(&local)).await.unwrap(), 1);

    cluster.spawn(1);
    let is_ready = || async { (cluster.log(0).matches(READY).count() == 2).then_some(()) };
    eventually("the member to join", is_ready).await;
    write(&client, &client.log_in("root", "secret").await.unwrap()).await.unwrap();
    assert_eq!(read(&client, Some(&local)).await.unwrap_err().code(), Code::Unauthenticated);
}

#[tokio::test]
async fn a_pending_root_reset_keeps_it_silent() {
    let mut cluster = start().await;
    enable_auth(&cluster.client(0)).await;
    kill_all(&mut cluster);
    let mut reset = command(kelson());
    reset.args(["reset-root-password", "--bcrypt-cost=4", "--data-dir"]);
    let mut reset = reset.arg(cluster.data(0)).stdin(Stdio::piped()).spawn().unwrap();
    reset.stdin.take().unwrap().write_all(b"new").unwrap();
    assert!(reset.wait().unwrap().success());
    assert_silent_alone(&mut cluster).await;
}

#[tokio::test]
async fn a_restored_copy_stays_silent() {
    let mut cluster = start().await;
    kill_all(&mut cluster);
    std::fs::remove_file(cluster.data(0).join("member/incarnations")).unwrap();
    assert_silent_alone(&mut cluster).await;
    cluster.kill(0);
    assert_silent_alone(&mut cluster).await;
}

#[tokio::test]
async fn a_quarantined_member_stays_silent() {
    let mut cluster = start().await;
    kill_all(&mut cluster);
    std::fs::write(cluster.data(0).join("member/diverged"), "undecided\nby the test\n").unwrap();
    assert_silent_alone(&mut cluster).await;
}

#[tokio::test]
async fn an_empty_member_stays_silent() {
    assert_silent_alone(&mut Members::prepared(&kelson(), &[])).await;
}

/// The commit index is saved a moment after the acknowledgment, so a kill can miss that window on a busy
/// machine.
#[tokio::test]
async fn it_serves_nothing_while_a_change_to_auth_may_be_committed() {
    const REFUSAL: &str = "holds a change to auth";
    for _ in 0..3 {
        let mut cluster = start().await;
        let mut auth = AuthClient::new(cluster.client(0).channel());
        let change = auth.role_add(pb::AuthRoleAddRequest { name: "new".into() });
        change.await.unwrap();
        kill_all(&mut cluster);
        cluster.spawn(0);
        let decides = || async {
            let log = cluster.log(0);
            [REFUSAL, SERVING].into_iter().find(|line| log.contains(line))
        };
        if eventually("its decision", decides).await == REFUSAL {
            assert_eq!(cluster.status(0).await, None);
            cluster.spawn(1);
            return cluster.wait_until_healthy().await;
        }
    }
    panic!("the member has served each time");
}
