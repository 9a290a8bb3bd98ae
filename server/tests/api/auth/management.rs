//! Users and roles: their errors, the auth revision, and who may read them.
//!
//! A request whose only field is a name is sent as a `String`, which has the same encoding.

use kelson_launcher::client::assert_refused;
use kelson_launcher::soon;
use kelson_proto::authpb::{UserAddOptions, permission::Type};
use kelson_proto::etcdserverpb as pb;
use tonic::Code::{FailedPrecondition, InvalidArgument, Unknown};

use super::session::{LOW_COST, Session, assert_denied, start};
use crate::api::harness::Cluster;

async fn status(session: &Session) -> (bool, u64) {
    let status: pb::AuthStatusResponse = session.call("Auth/AuthStatus", ()).await.expect("status");
    (status.enabled, status.auth_revision)
}

#[tokio::test]
async fn invalid_changes_get_etcds_errors_and_only_valid_ones_count() {
    let cluster = Cluster::fresh(1, &[LOW_COST]).await;
    let admin = Session::anonymous(cluster.client(0));
    let name = |name: &str| name.to_owned();
    let refused =
        |result, code, text: &str| assert_refused::<()>(result, code, &format!("etcdserver: {text}"));
    assert_eq!(status(&admin).await, (false, 1));
    refused(admin.auth("AuthEnable", ()).await, FailedPrecondition, "root user does not exist");
    admin.add_user("root").await.unwrap();
    refused(admin.auth("AuthEnable", ()).await, FailedPrecondition, "root user does not have root role");
    refused(admin.add_user("root").await, FailedPrecondition, "user name already exists");
    refused(admin.add_user("").await, InvalidArgument, "user name is empty");
    refused(admin.auth("RoleAdd", name("")).await, InvalidArgument, "role name is empty");
    admin.auth("RoleAdd", name("r")).await.unwrap();
    refused(admin.auth("RoleAdd", name("r")).await, FailedPrecondition, "role name already exists");
    refused(admin.grant_role("nobody", "none").await, FailedPrecondition, "user name not found");
    refused(admin.grant_role("root", "none").await, FailedPrecondition, "role name not found");
    refused(admin.change_password("nobody", "p").await, FailedPrecondition, "user name not found");
    refused(admin.auth("UserDelete", name("nobody")).await, FailedPrecondition, "user name not found");
    refused(admin.auth("RoleDelete", name("none")).await, FailedPrecondition, "role name not found");
    refused(admin.auth("RoleGrantPermission", name("r")).await, InvalidArgument, "permission not given");
    for (key, end) in [("", ""), ("b", "a"), ("a", "a")] {
        refused(admin.grant("r", Type::Read, key, end).await, InvalidArgument, "invalid auth management");
    }
    refused(admin.revoke("r", "a", "").await, FailedPrecondition, "permission is not granted to the role");
    let revoke = |role: &str| pb::AuthUserRevokeRoleRequest { name: name("root"), role: name(role) };
    refused(
        admin.auth("UserRevokeRole", revoke("r")).await,
        FailedPrecondition,
        "role is not granted to the user",
    );
    let too_long = admin.change_password("root", &"p".repeat(73)).await;
    assert_refused(too_long, Unknown, "bcrypt: password length exceeds 72 bytes");
    for _twice in 0..2 {
        admin.grant_role("root", "root").await.unwrap();
    }
    admin.auth("AuthEnable", ()).await.unwrap();
    assert_eq!(status(&admin).await, (true, 4));

    let root = admin.login("root").await;
    refused(root.auth("UserDelete", name("root")).await, InvalidArgument, "invalid auth management");
    refused(root.auth("RoleDelete", name("root")).await, InvalidArgument, "invalid auth management");
    refused(root.auth("UserRevokeRole", revoke("root")).await, InvalidArgument, "invalid auth management");
    root.auth("AuthDisable", ()).await.unwrap();
    assert_eq!(status(&admin).await, (false, 5));
    root.put("a token is ignored").await.unwrap();
}

#[tokio::test]
async fn a_user_reads_only_itself_and_its_roles() {
    let (_cluster, root, user) = start(1, &[]).await;
    let own: pb::AuthUserGetResponse = user.call("Auth/UserGet", "user".to_owned()).await.unwrap();
    assert_eq!(own.roles, ["user"]);
    let role: pb::AuthRoleGetResponse = user.call("Auth/RoleGet", "user".to_owned()).await.unwrap();
    let keys: Vec<_> = role.perm.iter().map(|held| (held.perm_type(), &held.key[..])).collect();
    assert_eq!(keys, [(Type::Readwrite, &b"a"[..]), (Type::Read, b"r"), (Type::Write, b"w")]);
    assert_denied(user.auth("UserGet", "root".to_owned()).await);
    assert_denied(user.auth("RoleGet", "root".to_owned()).await);
    let users: pb::AuthUserListResponse = root.call("Auth/UserList", ()).await.unwrap();
    assert_eq!(users.users, ["root", "user"]);

    root.auth("RoleDelete", "user".to_owned()).await.unwrap();
    let roles: pb::AuthRoleListResponse = root.call("Auth/RoleList", ()).await.unwrap();
    let own: pb::AuthUserGetResponse = user.call("Auth/UserGet", "user".to_owned()).await.unwrap();
    assert_eq!((roles.roles, own.roles), (vec!["root".to_owned()], Vec::new()));
    assert_denied(user.put("a").await);
}

#[tokio::test]
async fn a_login_needs_the_password_of_a_user_who_has_one() {
    let (_cluster, root, _) = start(1, &[]).await;
    let failed = "etcdserver: authentication failed, invalid user ID or password";
    for name in ["user", "nobody"] {
        assert_refused(root.try_login(name, "wrong").await.map(drop), InvalidArgument, failed);
    }
    let options = Some(UserAddOptions { no_password: true });
    let request = pb::AuthUserAddRequest { name: "certified".into(), options, ..Default::default() };
    root.auth("UserAdd", request).await.unwrap();
    root.change_password("certified", "").await.unwrap();
    let text = "auth: authentication failed, password was given for no password user";
    assert_refused(root.try_login("certified", "ignored").await.map(drop), Unknown, text);
}

#[tokio::test]
async fn users_can_be_changed_before_and_during_a_downgrade() {
    use pb::downgrade_request::DowngradeAction;
    let cluster = Cluster::fresh(1, &[LOW_COST]).await;
    let admin = Session::anonymous(cluster.client(0));
    let request = pb::DowngradeRequest { action: DowngradeAction::Enable.into(), version: "3.6".into() };
    admin.add_user("u").await.unwrap();
    // The cluster version is set in the background.
    soon("the downgrade", || async { admin.send("Maintenance/Downgrade", request.clone()).await.ok() }).await;
    admin.add_user("v").await.unwrap();
    admin.auth("UserDelete", "u".to_owned()).await.unwrap();
}
