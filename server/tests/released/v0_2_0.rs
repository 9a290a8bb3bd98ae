//! The fixtures of release 0.2.0, with users and a changed membership: their tests, and the workload that
//! wrote them.

use std::path::{Path, PathBuf};

use kelson_launcher::client::{put_leased, single, with_metadata};
use kelson_launcher::copy;
use kelson_proto::authpb::{Permission, permission::Type};
use kelson_proto::etcdserverpb::{self as pb};
use tonic::{Code, Request};

use crate::KELSON;
use crate::released::fixtures::Fixtures;
use crate::released::member::Running;
use crate::released::report::{report, revision_in};
use crate::released::since_0_3_0::restore;
use crate::released::{assert_same, checkpoint_revision};

const ARCHIVE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/released/0.2.0/data.tar.gz");
const STOPPED_REPORT: &str = include_str!("0.2.0/stopped.txt");
const KILLED_REPORT: &str = include_str!("0.2.0/killed.txt");

/// Logs in as `user`, whose password is its name reversed, and returns `message` as a request of that user.
async fn request_of<T>(member: &Running, user: &str, message: T) -> Request<T> {
    let token = member.log_in(user, &user.chars().rev().collect::<String>()).await;
    with_metadata(message, Some(("token", &token.expect("the login"))))
}

async fn disable_auth(member: &Running) {
    let request = request_of(member, "root", pb::AuthDisableRequest {}).await;
    member.auth().auth_disable(request).await.expect("root may disable auth");
}

/// Requires that auth is enabled, and that `user` may read below `app/` and nothing else.
async fn assert_permissions(member: &Running, user: &str) {
    let anonymous = member.kv().range(single("app/config")).await;
    assert_eq!(anonymous.expect_err("auth is enabled").code(), Code::InvalidArgument);
    let allowed = member.kv().range(request_of(member, user, single("app/config")).await).await;
    assert_eq!(allowed.expect("the role allows it").into_inner().count, 1);
    let denied = member.kv().range(request_of(member, user, single("history")).await).await;
    assert_eq!(denied.expect_err("no role allows it").code(), Code::PermissionDenied);
}

async fn check(data_dir: &Path, user: &str, expected: &str) {
    let member = Running::start(KELSON, data_dir).await;
    assert_permissions(&member, user).await;
    member.kill();
    let member = Running::start(KELSON, data_dir).await;
    assert_permissions(&member, user).await;
    disable_auth(&member).await;
    assert_same(&report(&member).await, expected);
    assert_eq!(member.put("new", "written", 0).await as u64, revision_in(expected) + 1);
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
    restore(KELSON, &fixtures.path("snapshot.db"), &data_dir, &[]);
    let member = Running::start(KELSON, &data_dir).await;
    assert_permissions(&member, "alice").await;
    disable_auth(&member).await;
    // A restore makes a new cluster.
    let data = |report: &str| {
        let lines =
            report.lines().filter(|line| !line.starts_with("cluster ") && !line.starts_with("listed "));
        lines.collect::<Vec<_>>().join("\n")
    };
    assert_same(&data(&report(&member).await), &data(STOPPED_REPORT));
}

/// Adds `user` with `role`, as root if auth `is_enabled`.
async fn add_user(member: &Running, user: &str, role: &str, is_enabled: bool) {
    let add = pb::AuthUserAddRequest {
        name: user.to_owned(),
        password: user.chars().rev().collect(),
        ..Default::default()
    };
    let grant = pb::AuthUserGrantRoleRequest { user: user.to_owned(), role: role.to_owned() };
    let (add, grant) = match is_enabled {
        true => (request_of(member, "root", add).await, request_of(member, "root", grant).await),
        false => (Request::new(add), Request::new(grant)),
    };
    member.auth().user_add(add).await.expect("a new user");
    member.auth().user_grant_role(grant).await.expect("the role exists");
}

fn addition(port: u16, is_learner: bool) -> pb::MemberAddRequest {
    pb::MemberAddRequest { peer_ur_ls: vec![format!("http://127.0.0.1:{port}")], is_learner }
}

/// Writes what `binary` serves from a copy of `data_dir`, once auth is disabled, next to that directory.
async fn write_report(binary: &str, data_dir: &Path) {
    let scratch = data_dir.with_extension("copy");
    copy(data_dir, &scratch);
    let member = Running::start(binary, &scratch).await;
    disable_auth(&member).await;
    std::fs::write(data_dir.with_extension("txt"), report(&member).await).expect("the report is written");
}

#[tokio::test]
#[ignore = "writes fixtures; see README.md"]
async fn write_fixtures() {
    let binary = std::env::var("KELSON_RELEASED_BIN").expect("the released binary");
    let output = PathBuf::from(std::env::var("KELSON_FIXTURES_DIR").expect("an empty directory"));
    let (stopped, killed) = (output.join("stopped"), output.join("killed"));

    let member = Running::start(&binary, &stopped).await;
    member.put("history", "compacted", 0).await;
    member.compact(member.put("history", "first", 0).await).await;
    member.put("history", "second", 0).await;
    member.put("app/config", "readable", 0).await;
    let mut cluster = member.cluster();
    let added = cluster.member_add(addition(1, true)).await.unwrap().into_inner();
    let id = added.member.unwrap().id;
    cluster.member_remove(pb::MemberRemoveRequest { id }).await.unwrap();
    cluster.member_add(addition(2, true)).await.unwrap();
    member.auth().role_add(pb::AuthRoleAddRequest { name: "app".into() }).await.unwrap();
    let permission = pb::AuthRoleGrantPermissionRequest {
        name: "app".into(),
        perm: Some(Permission {
            perm_type: Type::Readwrite.into(),
            key: "app/".into(),
            range_end: "app0".into(),
        }),
    };
    member.auth().role_grant_permission(permission).await.unwrap();
    add_user(&member, "root", "root", false).await;
    add_user(&member, "alice", "app", false).await;
    member.auth().auth_enable(pb::AuthEnableRequest {}).await.unwrap();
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
    let member = Running::start(&binary, &killed).await;
    let change = request_of(&member, "root", addition(3, false)).await;
    let write = request_of(&member, "alice", put_leased("app/config", "rewritten", 0)).await;
    add_user(&member, "bob", "app", true).await;
    member.cluster().member_add(change).await.unwrap();
    member.kv().put(write).await.unwrap();
    member.kill();
    write_report(&binary, &killed).await;
}
