//! The fixtures of release 0.2.0, with users and a changed membership: their tests, and the workload that wrote them.

use std::path::{Path, PathBuf};
use std::process::Command;

use kelson_proto::authpb::{Permission, permission::Type};
use kelson_proto::etcdserverpb::{self as pb, auth_client::AuthClient, cluster_client::ClusterClient};
use tonic::{Code, Request};

use crate::released::fixtures::Fixtures;
use crate::released::member::{Member, put};
use crate::released::report::{report, revision_in};
use crate::released::write::copy;
use crate::released::{BINARY, assert_same, checkpoint_revision};

const ARCHIVE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/released/0.2.0/data.tar.gz");
const STOPPED_REPORT: &str = include_str!("0.2.0/stopped.txt");
const KILLED_REPORT: &str = include_str!("0.2.0/killed.txt");

fn auth(member: &Member) -> AuthClient<tonic::transport::Channel> {
    AuthClient::new(member.channel.clone())
}

/// Logs in as `user`, whose password is its name reversed, and returns `message` as a request of that user.
async fn request_of<T>(member: &Member, user: &str, message: T) -> Request<T> {
    let login = pb::AuthenticateRequest {
        name: user.to_owned(),
        password: user.chars().rev().collect(),
    };
    let token = auth(member)
        .authenticate(login)
        .await
        .expect("the login")
        .into_inner()
        .token;
    let mut request = Request::new(message);
    request
        .metadata_mut()
        .insert("token", token.parse().expect("ASCII"));
    request
}

async fn disable_auth(member: &Member) {
    let request = request_of(member, "root", pb::AuthDisableRequest {}).await;
    auth(member)
        .auth_disable(request)
        .await
        .expect("root may disable auth");
}

/// Requires that auth is enabled, and that `user` may read below `app/` and nothing else.
async fn assert_permissions(member: &Member, user: &str) {
    let range = |key: &'static str| pb::RangeRequest {
        key: key.into(),
        ..Default::default()
    };
    let anonymous = member.kv().range(range("app/config")).await;
    assert_eq!(
        anonymous.expect_err("auth is enabled").code(),
        Code::InvalidArgument
    );
    let allowed = member
        .kv()
        .range(request_of(member, user, range("app/config")).await)
        .await;
    assert_eq!(allowed.expect("the role allows it").into_inner().count, 1);
    let denied = member
        .kv()
        .range(request_of(member, user, range("history")).await)
        .await;
    assert_eq!(
        denied.expect_err("no role allows it").code(),
        Code::PermissionDenied
    );
}

async fn check(data_dir: &Path, user: &str, expected: &str) {
    let member = Member::start(BINARY, data_dir).await;
    assert_permissions(&member, user).await;
    member.kill();
    let member = Member::start(BINARY, data_dir).await;
    assert_permissions(&member, user).await;
    disable_auth(&member).await;
    assert_same(&report(&member).await, expected);
    assert_eq!(
        member.put("new", "written", 0).await as u64,
        revision_in(expected) + 1
    );
}

#[tokio::test]
async fn a_directory_after_a_clean_stop_keeps_its_users_and_members() {
    let fixtures = Fixtures::unpack_from(ARCHIVE);
    check(&fixtures.path("stopped"), "alice", STOPPED_REPORT).await;
}

#[tokio::test]
async fn a_directory_after_sigkill_replays_changes_to_users_and_members() {
    let fixtures = Fixtures::unpack_from(ARCHIVE);
    let data_dir = fixtures.path("killed");
    assert!(checkpoint_revision(&data_dir) < revision_in(KILLED_REPORT));
    check(&data_dir, "bob", KILLED_REPORT).await;
}

#[tokio::test]
async fn a_snapshot_in_etcds_format_is_restored_with_its_users() {
    let fixtures = Fixtures::unpack_from(ARCHIVE);
    let data_dir = fixtures.path("restored");
    let mut restore = Command::new(BINARY);
    restore
        .args(["snapshot", "restore"])
        .arg(fixtures.path("snapshot.db"));
    let output = restore
        .arg("--data-dir")
        .arg(&data_dir)
        .output()
        .expect("the binary starts");
    assert!(output.status.success(), "{output:?}");
    let member = Member::start(BINARY, &data_dir).await;
    assert_permissions(&member, "alice").await;
    disable_auth(&member).await;
    // A restore makes a new cluster.
    let data = |report: &str| {
        let lines = report
            .lines()
            .filter(|line| !line.starts_with("cluster ") && !line.starts_with("listed "));
        lines.collect::<Vec<_>>().join("\n")
    };
    assert_same(&data(&report(&member).await), &data(STOPPED_REPORT));
}

/// Adds `user` with `role`, as root if auth `is_enabled`.
async fn add_user(member: &Member, user: &str, role: &str, is_enabled: bool) {
    let add = pb::AuthUserAddRequest {
        name: user.to_owned(),
        password: user.chars().rev().collect(),
        ..Default::default()
    };
    let grant = pb::AuthUserGrantRoleRequest {
        user: user.to_owned(),
        role: role.to_owned(),
    };
    let (add, grant) = match is_enabled {
        true => (
            request_of(member, "root", add).await,
            request_of(member, "root", grant).await,
        ),
        false => (Request::new(add), Request::new(grant)),
    };
    auth(member).user_add(add).await.expect("a new user");
    auth(member)
        .user_grant_role(grant)
        .await
        .expect("the role exists");
}

fn addition(port: u16, is_learner: bool) -> pb::MemberAddRequest {
    pb::MemberAddRequest {
        peer_ur_ls: vec![format!("http://127.0.0.1:{port}")],
        is_learner,
    }
}

/// Writes what `binary` serves from a copy of `data_dir`, once auth is disabled, next to that directory.
async fn write_report(binary: &str, data_dir: &Path) {
    let scratch = data_dir.with_extension("copy");
    copy(data_dir, &scratch);
    let member = Member::start(binary, &scratch).await;
    disable_auth(&member).await;
    std::fs::write(data_dir.with_extension("txt"), report(&member).await).expect("the report is written");
}

#[tokio::test]
#[ignore = "writes fixtures; see README.md"]
async fn write_fixtures() {
    let binary = std::env::var("KELSON_RELEASED_BIN").expect("the released binary");
    let output = PathBuf::from(std::env::var("KELSON_FIXTURES_DIR").expect("an empty directory"));
    let (stopped, killed) = (output.join("stopped"), output.join("killed"));

    let member = Member::start(&binary, &stopped).await;
    member.put("history", "compacted", 0).await;
    member.compact(member.put("history", "first", 0).await).await;
    member.put("history", "second", 0).await;
    member.put("app/config", "readable", 0).await;
    let mut cluster = ClusterClient::new(member.channel.clone());
    let added = cluster.member_add(addition(1, true)).await.unwrap().into_inner();
    let id = added.member.unwrap().id;
    cluster
        .member_remove(pb::MemberRemoveRequest { id })
        .await
        .unwrap();
    cluster.member_add(addition(2, true)).await.unwrap();
    auth(&member)
        .role_add(pb::AuthRoleAddRequest { name: "app".into() })
        .await
        .unwrap();
    let permission = pb::AuthRoleGrantPermissionRequest {
        name: "app".into(),
        perm: Some(Permission {
            perm_type: Type::Readwrite.into(),
            key: "app/".into(),
            range_end: "app0".into(),
        }),
    };
    auth(&member).role_grant_permission(permission).await.unwrap();
    add_user(&member, "root", "root", false).await;
    add_user(&member, "alice", "app", false).await;
    auth(&member).auth_enable(pb::AuthEnableRequest {}).await.unwrap();
    let request = request_of(&member, "root", pb::SnapshotRequest {}).await;
    let mut chunks = member.maintenance().snapshot(request).await.unwrap().into_inner();
    let mut snapshot = Vec::new();
    while let Some(chunk) = chunks.message().await.unwrap() {
        snapshot.extend_from_slice(&chunk.blob);
    }
    std::fs::write(output.join("snapshot.db"), snapshot).unwrap();
    member.stop().await;
    write_report(&binary, &stopped).await;

    copy(&stopped, &killed);
    let member = Member::start(&binary, &killed).await;
    let change = request_of(&member, "root", addition(3, false)).await;
    let write = request_of(&member, "alice", put("app/config", "rewritten", 0)).await;
    add_user(&member, "bob", "app", true).await;
    ClusterClient::new(member.channel.clone())
        .member_add(change)
        .await
        .unwrap();
    member.kv().put(write).await.unwrap();
    member.kill();
    write_report(&binary, &killed).await;
}
