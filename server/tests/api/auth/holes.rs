//! etcd's past security holes, one test each. The TLS tests of `tests/daemon` cover those that involve
//! certificates.

use kelson_launcher::client::{assert_refused, between, bytes, delete, put, request_op, single};
use kelson_launcher::membership::{added_id, unused_url};
use kelson_launcher::soon;
use kelson_launcher::watching::{on_key, on_range};
use kelson_proto::authpb::permission::Type;
use kelson_proto::etcdserverpb::{self as pb, request_op::Request as Op};
use tonic::Code;

use super::session::{Session, assert_denied, assert_invalid_token, password_of, start};
use crate::api::differences::Difference;

/// A transaction that has `op` in the branch that is not taken, `depth` levels down.
fn hiding(op: Op, depth: usize) -> pb::TxnRequest {
    let txn = pb::TxnRequest { failure: vec![request_op(op)], ..Default::default() };
    if depth == 0 { txn } else { hiding(Op::RequestTxn(txn), depth - 1) }
}

#[tokio::test]
async fn cve_2026_33343_nested_transactions_are_checked() {
    let (_cluster, _, user) = start(1, &[]).await;
    let ops = |key: &str| {
        let compare = vec![pb::Compare { key: bytes(key), ..Default::default() }];
        [
            Op::RequestRange(single(key)),
            Op::RequestPut(put(key, "v")),
            Op::RequestDeleteRange(delete(key)),
            Op::RequestTxn(pb::TxnRequest { compare, ..Default::default() }),
        ]
    };
    for depth in 0..3 {
        for (own, foreign) in ops("a").into_iter().zip(ops("x")) {
            user.send("KV/Txn", hiding(own, depth)).await.unwrap();
            assert_denied(user.send("KV/Txn", hiding(foreign, depth)).await);
        }
    }
}

#[tokio::test]
async fn cve_2026_44283_prev_kv_and_lease_are_checked_inside_transactions() {
    let (_cluster, root, user) = start(1, &[]).await;
    root.lease_with(7, "x").await;
    user.put("w").await.unwrap();
    for request in
        [pb::PutRequest { prev_kv: true, ..put("w", "v") }, pb::PutRequest { lease: 7, ..put("a", "v") }]
    {
        assert_denied(user.send("KV/Put", request.clone()).await);
        assert_denied(user.send("KV/Txn", hiding(Op::RequestPut(request), 1)).await);
    }
    assert_denied(user.send("KV/DeleteRange", pb::DeleteRangeRequest { prev_kv: true, ..delete("w") }).await);
}

#[tokio::test]
async fn cve_2026_33413_every_rpc_checks_its_caller() {
    let (_cluster, root, user) = start(1, &[]).await;
    let (anonymous, forged) = (Session::anonymous(root.client.clone()), root.with_token("forged.1"));
    let unidentified = async |method: &str, request: Vec<u8>| {
        let result = anonymous.send(method, request.clone()).await;
        assert_eq!(result.expect_err(method).message(), "etcdserver: user name is empty", "{method}");
        let result = forged.send(method, request).await;
        assert_eq!(result.expect_err(method).message(), "etcdserver: invalid auth token", "{method}");
    };
    // A `Vec<u8>` is sent as field 1, which is the key or name of these requests. An empty one is an empty
    // message.
    let named = "KV/Range KV/RangeStream KV/Put KV/DeleteRange Auth/UserAdd Auth/UserGet Auth/UserDelete \
        Auth/UserChangePassword Auth/UserGrantRole Auth/UserRevokeRole Auth/RoleAdd Auth/RoleGet Auth/RoleDelete \
        Auth/RoleRevokePermission /v3lockpb.Lock/Lock /v3lockpb.Lock/Unlock /v3electionpb.Election/Campaign \
        /v3electionpb.Election/Leader";
    let for_root = "KV/Compact Cluster/MemberRemove Cluster/MemberPromote Maintenance/Defragment Maintenance/Hash \
        Maintenance/HashKV Maintenance/Snapshot Maintenance/MoveLeader Maintenance/Downgrade Auth/AuthEnable \
        Auth/AuthDisable Auth/UserList Auth/RoleList";
    let requests = named.split(' ').map(|method| (method, b"x".to_vec()));
    for (method, request) in requests.chain(for_root.split(' ').map(|method| (method, Vec::new()))) {
        unidentified(method, request.clone()).await;
        let result = user.send(method, request).await;
        assert_eq!(result.expect_err(method).message(), "etcdserver: permission denied", "{method}");
    }
    let for_users = "Cluster/MemberList Maintenance/Status Maintenance/Alarm Lease/LeaseGrant Lease/LeaseTimeToLive \
        Lease/LeaseKeepAlive Lease/LeaseLeases";
    for method in for_users.split(' ') {
        unidentified(method, Vec::new()).await;
        user.send(method, ()).await.expect(method);
    }
    unidentified("Lease/LeaseRevoke", Vec::new()).await;
    unidentified("Cluster/MemberAdd", b"http://127.0.0.1:1".to_vec()).await;
    let peer_ur_ls = vec![unused_url()];
    assert_denied(user.send("Cluster/MemberUpdate", pb::MemberUpdateRequest { id: 1, peer_ur_ls }).await);
    assert_denied(user.send("Cluster/MemberAdd", unused_url()).await);
    assert_denied(
        user.send("Maintenance/Alarm", pb::AlarmRequest { action: 1, member_id: 1, alarm: 1 }).await,
    );
    assert_denied(user.grant("user", Type::Read, "x", "").await);
    anonymous.auth("AuthStatus", ()).await.unwrap();
    assert_invalid_token(forged.auth("AuthStatus", ()).await);
    anonymous.send("/grpc.health.v1.Health/Check", ()).await.unwrap();
    forged.login("user").await;
}

#[tokio::test]
async fn ghsa_xg4h_6gfc_h4m8_a_watch_is_checked_for_its_whole_range() {
    let (_cluster, root, user) = start(1, &[]).await;
    let mut watch = user.watch();
    for request in [on_range("a", "\0"), on_range("r", "\0"), on_range("a", "d"), on_key("w"), on_key("")] {
        let response = watch.create(request).await;
        assert_eq!((response.watch_id, response.created, response.canceled), (-1, true, true));
        assert_eq!(
            response.cancel_reason,
            "rpc error: code = PermissionDenied desc = etcdserver: permission denied"
        );
    }
    root.grant("user", Type::Read, "c", "d").await.unwrap();
    watch.created(on_range("a", "d")).await;
    user.send("KV/Range", between("a", "d")).await.unwrap();
    assert_denied(user.send("KV/Range", between("a", "\0")).await);

    let response = root.with_token("forged.1").watch().create(on_key("a")).await;
    assert_eq!(
        response.cancel_reason,
        "rpc error: code = Unauthenticated desc = etcdserver: invalid auth token"
    );
    let response = root.client.watch().create(on_key("a")).await;
    assert_eq!(
        response.cancel_reason,
        "rpc error: code = InvalidArgument desc = etcdserver: user name is empty"
    );
}

#[tokio::test]
async fn cve_2023_32082_leases_neither_show_nor_touch_foreign_keys() {
    let (_cluster, root, user) = start(1, &[]).await;
    user.lease_with(7, "a").await;
    let with_keys = |keys| pb::LeaseTimeToLiveRequest { id: 7, keys };
    let own: pb::LeaseTimeToLiveResponse = user.call("Lease/LeaseTimeToLive", with_keys(true)).await.unwrap();
    assert_eq!(own.keys, ["a"]);
    user.send("Lease/LeaseKeepAlive", 7_i64).await.unwrap();
    root.send("KV/Put", pb::PutRequest { lease: 7, ..put("x", "v") }).await.unwrap();
    user.send("Lease/LeaseTimeToLive", with_keys(false)).await.unwrap();
    assert_denied(user.send("Lease/LeaseTimeToLive", with_keys(true)).await);
    assert_denied(user.send("Lease/LeaseLeases", ()).await);
    assert_denied(user.send("Lease/LeaseKeepAlive", 7_i64).await);
    assert_denied(user.send("Lease/LeaseRevoke", 7_i64).await);
}

#[tokio::test]
async fn cve_2021_28235_no_password_hash_or_token_is_logged() {
    // etcd's debug log is its own matter.
    if !Difference::AuditLog.applies() {
        return;
    }
    let flags = ["--log-level=debug", "--audit-log=stderr", "--warning-unary-request-duration=1ns"];
    let (cluster, root, user) = start(1, &flags).await;
    user.try_login("user", "password-that-is-wrong").await.map(drop).unwrap_err();
    root.change_password("user", "password-that-is-new").await.unwrap();
    assert_invalid_token(user.put("a").await);
    root.put("last-request").await.unwrap();
    let log =
        soon("the audit log", || async { Some(cluster.log(0)).filter(|log| log.contains("last-request")) });
    let log = log.await;
    let tokens = [root.token.unwrap(), user.token.unwrap()];
    for secret in ["password-that-is", &password_of(""), "$2a$", "36, 50, 97, 36", &tokens[0], &tokens[1]] {
        assert!(!log.contains(secret), "{secret} is in:\n{log}");
    }
}

#[tokio::test]
async fn a_jwt_without_claims_is_an_invalid_token() {
    let key = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&key, "secret").unwrap();
    let flag = format!("--auth-token=jwt,sign-method=HS256,priv-key={}", key.path().display());
    let (_cluster, root, user) = start(1, &[&flag]).await;
    let key = jsonwebtoken::EncodingKey::from_secret(b"secret").unwrap();
    let empty = jsonwebtoken::encode(&Default::default(), &serde_json::json!({}), &key).unwrap();
    assert_invalid_token(user.with_token(&empty).put("a").await);
    user.put("a").await.unwrap();
    root.auth("RoleAdd", "any change".to_owned()).await.unwrap();
    assert_refused(user.put("a").await, Code::InvalidArgument, "etcdserver: revision of auth store is old");
    user.login("user").await.put("a").await.unwrap();
}

#[tokio::test]
async fn permissions_are_current_after_a_snapshot_install() {
    let (mut cluster, root, user) = start(3, &["--snapshot-count=10", "--snapshot-catchup-entries=1"]).await;
    let stale = user.on(cluster.client(2));
    // An etcd member knows a token only once it has applied the login.
    soon("the token", || async { stale.put("a").await.ok() }).await;
    cluster.kill(2);
    soon("the revocation", || async {
        // An attempt that failed with the leader may have taken effect.
        let _ = root.revoke("user", "a", "c").await;
        user.put("a").await.err().filter(|status| status.code() == Code::PermissionDenied)
    })
    .await;
    let is_kelson = Difference::PeerProtocol.applies();
    for _ in 0..if is_kelson { 200 } else { 30 } {
        root.put("filler").await.unwrap();
    }
    cluster.spawn(2);
    let late = Session::anonymous(cluster.client(2));
    let late = soon("the member", || async { late.try_login("user", &password_of("user")).await.ok() }).await;
    assert_denied(late.send("KV/Range", pb::RangeRequest { serializable: true, ..single("a") }).await);
    assert_denied(late.put("a").await);
    late.put("w").await.unwrap();
}

#[tokio::test]
async fn a_promotion_through_any_member_is_decided_by_its_caller() {
    let (cluster, root, user) = start(3, &["--strict-reconfig-check=false"]).await;
    let request = pb::MemberAddRequest { peer_ur_ls: vec![unused_url()], is_learner: true };
    let id = added_id(&root.call("Cluster/MemberAdd", request).await.unwrap());
    for member in 0..3 {
        let (root, user) = (root.on(cluster.client(member)), user.on(cluster.client(member)));
        root.send("KV/Range", single("caught up")).await.unwrap();
        assert_denied(user.send("Cluster/MemberPromote", id).await);
        let refusal = root.send("Cluster/MemberPromote", id).await.unwrap_err();
        assert!(refusal.message().contains("in sync with leader"), "{refusal}");
    }
}
