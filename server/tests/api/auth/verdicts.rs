//! The audit log's decision for every RPC of the client API, for three kinds of caller.

use std::collections::BTreeSet;

use bytes::{Buf, BufMut};
use kelson_launcher::client::{put, request_op, single, with_metadata};
use kelson_launcher::membership::{added_id, unused_url};
use kelson_launcher::watching::on_key;
use kelson_launcher::{in_time, soon};
use kelson_proto::etcdserverpb as pb;
use kelson_proto::{authpb, v3electionpb as election};
use prost::Message;
use serde_json::{Value, json};
use tempfile::NamedTempFile;
use tonic::Code;
use tonic::codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};

use self::Needs::{Nothing, Permission, User};
use super::session::{Session, password_of, start};
use crate::api::differences::Difference;
use crate::api::harness::Cluster;

/// The least that a caller must have to be allowed a request.
#[derive(Clone, Copy, PartialEq, PartialOrd)]
enum Needs {
    Nothing,
    /// Any credentials.
    User,
    /// More than the test's `user` has.
    Permission,
}

/// Sends a message that is already encoded, and ignores the content of the responses.
#[derive(Clone, Copy)]
struct Encoded;

impl Codec for Encoded {
    type Encode = Vec<u8>;
    type Decode = ();
    type Encoder = Self;
    type Decoder = Self;

    fn encoder(&mut self) -> Self {
        Self
    }

    fn decoder(&mut self) -> Self {
        Self
    }
}

impl Encoder for Encoded {
    type Item = Vec<u8>;
    type Error = tonic::Status;

    fn encode(&mut self, message: Vec<u8>, out: &mut EncodeBuf<'_>) -> Result<(), tonic::Status> {
        out.put_slice(&message);
        Ok(())
    }
}

impl Decoder for Encoded {
    type Item = ();
    type Error = tonic::Status;

    fn decode(&mut self, message: &mut DecodeBuf<'_>) -> Result<Option<()>, tonic::Status> {
        message.advance(message.remaining());
        Ok(Some(()))
    }
}

/// Sends one message to the RPC at `path`, and waits for its first response.
async fn call(session: &Session, path: &str, message: &[u8]) -> Result<(), tonic::Status> {
    let mut grpc = tonic::client::Grpc::new(session.client.channel());
    grpc.ready().await.expect("connected");
    let token = session.token.as_deref().map(|token| ("token", token));
    let request = with_metadata(message.to_vec(), token);
    let responses = grpc.server_streaming(request, path.parse().expect("a path"), Encoded).await?;
    in_time(path, responses.into_inner().message()).await.map(drop)
}

/// A member's audit log, read line by line.
struct Log {
    file: NamedTempFile,
    read: usize,
}

impl Log {
    /// Starts a member that writes one, and skips the lines of its setup.
    async fn start() -> (Self, Cluster, Session, Session) {
        let file = NamedTempFile::new().expect("scratch space");
        let flag = format!("--audit-log={}", file.path().display());
        let (cluster, root, user) = start(1, &[&flag]).await;
        let mut log = Self { file, read: 0 };
        log.skip(&root).await;
        (log, cluster, root, user)
    }

    async fn next(&mut self) -> Value {
        let line = soon("a line of the audit log", || async {
            let text = std::fs::read_to_string(&self.file).expect("text");
            Some(text[self.read..].split_once('\n')?.0.to_owned())
        });
        let line = line.await;
        self.read += line.len() + 1;
        serde_json::from_str(&line).expect("a line of JSON")
    }

    /// Skips the lines of all earlier requests.
    async fn skip(&mut self, root: &Session) {
        root.send("KV/Range", single("marker")).await.expect("a range");
        while self.next().await["targets"][0]["key"] != "marker" {}
    }
}

/// Returns the path of every RPC in the `.proto` files of the client API.
fn declared_rpcs() -> BTreeSet<String> {
    let mut paths = BTreeSet::new();
    for file in
        prost_types::FileDescriptorSet::decode(kelson_proto::DESCRIPTORS).expect("valid descriptors").file
    {
        for service in &file.service {
            let path = |method: &prost_types::MethodDescriptorProto| {
                format!("/{}.{}/{}", file.package(), service.name(), method.name())
            };
            paths.extend(service.method.iter().map(path));
        }
    }
    paths
}

/// The lease that root has attached the key `x` to.
const LEASE: i64 = 7;

/// Returns a request for each RPC, in an order in which root's succeed. `learner` has never started.
fn requests(own_id: u64, learner: u64, leader: &election::LeaderKey) -> Vec<(&'static str, Needs, Vec<u8>)> {
    // A string or a number is sent as field 1, which is the key, name or id of most requests.
    let named = |name: &str| name.to_owned().encode_to_vec();
    let (leader, name, role) = (Some(leader.clone()), || "new".to_owned(), || "new".to_owned());
    macro_rules! requests {
        ($($path:literal, $needs:ident, $request:expr;)*) => { vec![$(($path, $needs, $request)),*] };
    }
    macro_rules! encoded {
        ($($type:ident)::+ { $($fields:tt)* }) => { $($type)::+ { $($fields)* }.encode_to_vec() };
    }
    let put_op = request_op(pb::request_op::Request::RequestPut(put("y", "v")));
    let create = pb::watch_request::RequestUnion::CreateRequest(on_key("x"));
    // Field 7 of a reflection request, empty.
    let list_services = vec![7 << 3 | 2, 0];
    let perm = Some(authpb::Permission { key: "k".into(), ..Default::default() });
    requests! {
        "/etcdserverpb.KV/Put", Permission, named("y");
        "/etcdserverpb.KV/Range", Permission, named("y");
        "/etcdserverpb.KV/RangeStream", Permission, named("y");
        "/etcdserverpb.KV/Txn", Permission, encoded!(pb::TxnRequest { success: vec![put_op], ..Default::default() });
        "/etcdserverpb.KV/DeleteRange", Permission, named("y");
        "/etcdserverpb.KV/Compact", Permission, 2_i64.encode_to_vec();
        "/etcdserverpb.Watch/Watch", Permission, encoded!(pb::WatchRequest { request_union: Some(create) });
        "/etcdserverpb.Lease/LeaseGrant", User, 600_i64.encode_to_vec();
        "/etcdserverpb.Lease/LeaseKeepAlive", Permission, LEASE.encode_to_vec();
        "/etcdserverpb.Lease/LeaseTimeToLive", User, LEASE.encode_to_vec();
        "/etcdserverpb.Lease/LeaseTimeToLive", Permission, encoded!(pb::LeaseTimeToLiveRequest { id: LEASE, keys: true });
        "/etcdserverpb.Lease/LeaseLeases", Permission, Vec::new();
        "/etcdserverpb.Lease/LeaseRevoke", Permission, LEASE.encode_to_vec();
        "/etcdserverpb.Maintenance/Status", User, Vec::new();
        "/etcdserverpb.Maintenance/Alarm", User, Vec::new();
        "/etcdserverpb.Maintenance/Alarm", Permission, encoded!(pb::AlarmRequest { action: 2, member_id: 1, alarm: 1 });
        "/etcdserverpb.Maintenance/Defragment", Permission, Vec::new();
        "/etcdserverpb.Maintenance/Hash", Permission, Vec::new();
        "/etcdserverpb.Maintenance/HashKV", Permission, Vec::new();
        "/etcdserverpb.Maintenance/Snapshot", Permission, Vec::new();
        "/etcdserverpb.Maintenance/MoveLeader", Permission, own_id.encode_to_vec();
        "/etcdserverpb.Maintenance/Downgrade", Permission,
            encoded!(pb::DowngradeRequest { action: 0, version: "3.6".into() });
        "/v3lockpb.Lock/Lock", Permission, named("lock");
        "/v3lockpb.Lock/Unlock", Permission, named("lock/1");
        "/v3electionpb.Election/Campaign", Permission, named("other");
        "/v3electionpb.Election/Leader", Permission, named("election");
        "/v3electionpb.Election/Observe", Permission, named("election");
        "/v3electionpb.Election/Proclaim", Permission,
            encoded!(election::ProclaimRequest { leader: leader.clone(), value: "v".into() });
        "/v3electionpb.Election/Resign", Permission, encoded!(election::ResignRequest { leader });
        "/grpc.health.v1.Health/Check", Nothing, Vec::new();
        "/grpc.health.v1.Health/List", Nothing, Vec::new();
        "/grpc.health.v1.Health/Watch", Nothing, Vec::new();
        "/grpc.reflection.v1.ServerReflection/ServerReflectionInfo", Nothing, list_services.clone();
        "/grpc.reflection.v1alpha.ServerReflection/ServerReflectionInfo", Nothing, list_services.clone();
        "/etcdserverpb.Auth/AuthStatus", Nothing, Vec::new();
        "/etcdserverpb.Auth/Authenticate", Nothing,
            encoded!(pb::AuthenticateRequest { name: "user".into(), password: password_of("user") });
        "/etcdserverpb.Auth/AuthEnable", Permission, Vec::new();
        "/etcdserverpb.Auth/UserAdd", Permission, named("new");
        "/etcdserverpb.Auth/UserGet", User, named("user");
        "/etcdserverpb.Auth/UserGet", Permission, named("new");
        "/etcdserverpb.Auth/UserList", Permission, Vec::new();
        "/etcdserverpb.Auth/UserChangePassword", Permission,
            encoded!(pb::AuthUserChangePasswordRequest { name: name(), password: name(), ..Default::default() });
        "/etcdserverpb.Auth/RoleAdd", Permission, named("new");
        "/etcdserverpb.Auth/RoleGet", User, named("user");
        "/etcdserverpb.Auth/RoleGet", Permission, named("new");
        "/etcdserverpb.Auth/RoleList", Permission, Vec::new();
        "/etcdserverpb.Auth/RoleGrantPermission", Permission,
            encoded!(pb::AuthRoleGrantPermissionRequest { name: name(), perm });
        "/etcdserverpb.Auth/RoleRevokePermission", Permission,
            encoded!(pb::AuthRoleRevokePermissionRequest { role: role(), key: "k".into(), ..Default::default() });
        "/etcdserverpb.Auth/UserGrantRole", Permission, encoded!(pb::AuthUserGrantRoleRequest { user: name(), role: role() });
        "/etcdserverpb.Auth/UserRevokeRole", Permission, encoded!(pb::AuthUserRevokeRoleRequest { name: name(), role: role() });
        "/etcdserverpb.Auth/RoleDelete", Permission, named("new");
        "/etcdserverpb.Auth/UserDelete", Permission, named("new");
        "/etcdserverpb.Cluster/MemberList", User, Vec::new();
        "/etcdserverpb.Cluster/MemberUpdate", Permission,
            encoded!(pb::MemberUpdateRequest { id: learner, peer_ur_ls: vec![unused_url()] });
        "/etcdserverpb.Cluster/MemberPromote", Permission, learner.encode_to_vec();
        "/etcdserverpb.Cluster/MemberRemove", Permission, learner.encode_to_vec();
        "/etcdserverpb.Cluster/MemberAdd", Permission,
            encoded!(pb::MemberAddRequest { peer_ur_ls: vec![unused_url()], is_learner: true });
        "/etcdserverpb.Auth/AuthDisable", Permission, Vec::new();
    }
}

async fn add_learner(root: &Session, url: &str) -> u64 {
    let request = pb::MemberAddRequest { peer_ur_ls: vec![url.to_owned()], is_learner: true };
    added_id(&root.call("Cluster/MemberAdd", request).await.expect("the addition"))
}

#[tokio::test]
async fn every_rpc_is_logged_with_the_decision_that_its_caller_got() {
    if !Difference::AuditLog.applies() {
        return;
    }
    let (mut log, _cluster, root, _) = Log::start().await;
    root.lease_with(LEASE, "x").await;
    let status: pb::StatusResponse = root.call("Maintenance/Status", ()).await.unwrap();
    let campaign =
        root.call::<election::CampaignResponse>("/v3electionpb.Election/Campaign", "election".to_owned());
    let leader = campaign.await.unwrap().leader.unwrap();
    let requests = requests(status.leader, add_learner(&root, &unused_url()).await, &leader);
    let tested: BTreeSet<_> = requests.iter().map(|(path, ..)| (*path).to_owned()).collect();
    let declared = declared_rpcs();
    assert!(declared.len() > 50, "{declared:?}");
    assert_eq!(declared.difference(&tested).next(), None, "an RPC lacks a request");

    let anonymous = Session::anonymous(root.client.clone());
    for (path, needs, request) in requests {
        // A member's removal ends all tokens.
        let (user, root) = (anonymous.login("user").await, anonymous.login("root").await);
        log.skip(&root).await;
        for (session, name, has) in
            [(&anonymous, None, Nothing), (&user, Some("user"), User), (&root, Some("root"), Permission)]
        {
            let outcome = call(session, path, &request).await;
            let expected = match outcome {
                _ if has < needs => "denied",
                // Only a denied renewal has a line.
                Ok(()) if path.ends_with("LeaseKeepAlive") => continue,
                Ok(()) => "allowed",
                Err(ref status) => {
                    assert!(path.ends_with("MemberPromote"), "{path} as {name:?}: {status}");
                    assert_eq!(status.code(), Code::FailedPrecondition);
                    "unknown"
                }
            };
            let line = log.next().await;
            assert_eq!([&line["rpc"], &line["decision"]], [path, expected], "as {name:?}: {line}");
            assert!(needs == Nothing || line["user"] == json!(name), "{line}");
            // A watch stream outlives a denial.
            if !path.ends_with("Watch/Watch") {
                assert_eq!(
                    line["error"],
                    json!(outcome.err().as_ref().map(tonic::Status::message)),
                    "{line}"
                );
            }
        }
    }
}

#[tokio::test]
async fn a_membership_change_is_logged_with_the_peer_urls() {
    if !Difference::AuditLog.applies() {
        return;
    }
    let (mut log, _cluster, root, _) = Log::start().await;
    let (first, peer_ur_ls) = (unused_url(), vec![unused_url()]);
    let id = add_learner(&root, &first).await;
    assert_eq!(log.next().await["targets"], json!([{ "peer_url": first }]));
    let expected = json!([{ "member": format!("{id:x}"), "peer_url": peer_ur_ls[0] }]);
    let update = pb::MemberUpdateRequest { id, peer_ur_ls };
    root.send("Cluster/MemberUpdate", update).await.unwrap();
    root.send("Cluster/MemberPromote", id).await.unwrap_err();
    root.send("Cluster/MemberRemove", id).await.unwrap();
    for _ in 0..3 {
        assert_eq!(log.next().await["targets"], expected);
    }
}
