//! The generated clients of one member, and the few calls nearly every test makes.

use bytes::Bytes;
use kelson_proto::authpb::UserAddOptions;
use kelson_proto::etcdserverpb::{self as pb, request_op::Request as Op};
use kelson_proto::health::health_client::HealthClient;
use kelson_proto::mvccpb::KeyValue;
use kelson_proto::v3electionpb::election_client::ElectionClient;
use kelson_proto::v3lockpb::lock_client::LockClient;
use pb::{
    auth_client::AuthClient, cluster_client::ClusterClient, kv_client::KvClient, lease_client::LeaseClient,
    maintenance_client::MaintenanceClient, watch_client::WatchClient,
};
use prost::Message;
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Request, Response, Status};

use crate::PROMPTLY;
use crate::watching::Watching;

/// A lazily connected client of one member.
#[derive(Clone)]
pub struct Client {
    channel: Channel,
}

impl From<Channel> for Client {
    fn from(channel: Channel) -> Self {
        Self { channel }
    }
}

impl Client {
    /// A client of `endpoint` (`host:port`). Every unary call fails after [`PROMPTLY`].
    pub fn of(endpoint: &str) -> Client {
        let endpoint = Endpoint::from_shared(format!("http://{endpoint}")).expect("host:port is a valid URI");
        Client { channel: endpoint.connect_timeout(PROMPTLY).timeout(PROMPTLY).connect_lazy() }
    }

    /// A client of `endpoint` that calls itself `agent`.
    pub fn with_user_agent(endpoint: &str, agent: &str) -> Client {
        let endpoint = Endpoint::from_shared(format!("http://{endpoint}")).expect("host:port is a valid URI");
        Client { channel: endpoint.user_agent(agent).expect("ASCII").connect_lazy() }
    }

    /// Returns the connection, for a service that has no method here.
    pub fn channel(&self) -> Channel {
        self.channel.clone()
    }

    /// Returns the KV service, without limits on the size of messages.
    pub fn kv(&self) -> KvClient<Channel> {
        KvClient::new(self.channel())
            .max_decoding_message_size(usize::MAX)
            .max_encoding_message_size(usize::MAX)
    }

    /// Returns the Watch service, without a limit on the size of responses.
    pub fn watch_service(&self) -> WatchClient<Channel> {
        WatchClient::new(self.channel()).max_decoding_message_size(usize::MAX)
    }

    /// Returns the Auth service.
    pub fn auth(&self) -> AuthClient<Channel> {
        AuthClient::new(self.channel())
    }

    /// Returns the Lease service.
    pub fn lease(&self) -> LeaseClient<Channel> {
        LeaseClient::new(self.channel())
    }

    /// Returns the Cluster service.
    pub fn cluster(&self) -> ClusterClient<Channel> {
        ClusterClient::new(self.channel())
    }

    /// Returns the Maintenance service.
    pub fn maintenance(&self) -> MaintenanceClient<Channel> {
        MaintenanceClient::new(self.channel())
    }

    /// Returns the Lock service.
    pub fn lock(&self) -> LockClient<Channel> {
        LockClient::new(self.channel())
    }

    /// Returns the Election service.
    pub fn election(&self) -> ElectionClient<Channel> {
        ElectionClient::new(self.channel())
    }

    /// Returns gRPC's Health service.
    pub fn health(&self) -> HealthClient<Channel> {
        HealthClient::new(self.channel())
    }

    /// Opens a watch stream.
    pub fn watch(&self) -> Watching {
        Watching::open(self)
    }

    /// Puts a pair and returns the new revision.
    pub async fn put(&self, key: &str, value: &str) -> i64 {
        self.put_request(put(key, value)).await.expect("put succeeds").header.expect("header").revision
    }

    /// Calls Put.
    pub async fn put_request(&self, request: pb::PutRequest) -> Result<pb::PutResponse, Status> {
        self.kv().put(request).await.map(Response::into_inner)
    }

    /// Calls Range.
    pub async fn range(&self, request: pb::RangeRequest) -> Result<pb::RangeResponse, Status> {
        self.kv().range(request).await.map(Response::into_inner)
    }

    /// The newest pair of one key.
    pub async fn get(&self, key: &str) -> Option<KeyValue> {
        let reply = self.range(single(key)).await.expect("range succeeds");
        kv_pairs(&reply.kvs).pop()
    }

    /// Deletes one key and returns the revision after.
    pub async fn delete(&self, key: &str) -> i64 {
        self.delete_request(delete(key)).await.expect("delete succeeds").header.expect("header").revision
    }

    /// Calls DeleteRange.
    pub async fn delete_request(
        &self,
        request: pb::DeleteRangeRequest,
    ) -> Result<pb::DeleteRangeResponse, Status> {
        self.kv().delete_range(request).await.map(Response::into_inner)
    }

    /// Calls Txn.
    pub async fn txn(&self, request: pb::TxnRequest) -> Result<pb::TxnResponse, Status> {
        self.kv().txn(request).await.map(Response::into_inner)
    }

    /// Runs `ops` unconditionally.
    pub async fn run(&self, ops: Vec<Op>) -> Result<pb::TxnResponse, Status> {
        self.txn(pb::TxnRequest { success: ops.into_iter().map(request_op).collect(), ..Default::default() })
            .await
    }

    /// Calls Compact, without waiting for the rows to be deleted.
    pub async fn compact(&self, revision: i64) -> Result<pb::CompactionResponse, Status> {
        self.kv().compact(pb::CompactionRequest { revision, physical: false }).await.map(Response::into_inner)
    }

    /// The newest revision of the cluster.
    pub async fn revision(&self) -> i64 {
        self.range(single("no such key")).await.expect("range succeeds").header.expect("header").revision
    }

    /// Grants a lease for `ttl` seconds with an id of the server's choice, and returns that.
    pub async fn grant(&self, ttl: i64) -> i64 {
        self.grant_request(ttl, 0).await.expect("grant succeeds").id
    }

    /// Calls LeaseGrant. `ttl` is in seconds.
    pub async fn grant_request(&self, ttl: i64, id: i64) -> Result<pb::LeaseGrantResponse, Status> {
        self.lease().lease_grant(pb::LeaseGrantRequest { ttl, id }).await.map(Response::into_inner)
    }

    /// Calls LeaseRevoke.
    pub async fn revoke(&self, id: i64) -> Result<pb::LeaseRevokeResponse, Status> {
        self.lease().lease_revoke(pb::LeaseRevokeRequest { id }).await.map(Response::into_inner)
    }

    /// What is left of a lease, with its keys.
    pub async fn time_to_live(&self, id: i64) -> Result<pb::LeaseTimeToLiveResponse, Status> {
        let request = pb::LeaseTimeToLiveRequest { id, keys: true };
        self.lease().lease_time_to_live(request).await.map(Response::into_inner)
    }

    /// Calls Status.
    pub async fn status(&self) -> Result<pb::StatusResponse, Status> {
        self.maintenance().status(pb::StatusRequest {}).await.map(Response::into_inner)
    }

    /// Lists the members, linearizably.
    pub async fn member_list(&self) -> pb::MemberListResponse {
        let request = pb::MemberListRequest { linearizable: true };
        self.cluster().member_list(request).await.expect("member list succeeds").into_inner()
    }

    /// Calls HashKV.
    pub async fn hash_kv(&self, revision: i64) -> Result<pb::HashKvResponse, Status> {
        self.maintenance().hash_kv(pb::HashKvRequest { revision }).await.map(Response::into_inner)
    }

    /// Adds root, without a password if `password` is empty, and enables auth.
    pub async fn enable_auth(&self, password: &str) {
        let request = pb::AuthUserAddRequest {
            name: "root".into(),
            password: password.into(),
            options: password.is_empty().then_some(UserAddOptions { no_password: true }),
            ..Default::default()
        };
        self.auth().user_add(request).await.expect("a new user");
        let (user, role) = ("root".into(), "root".into());
        let request = pb::AuthUserGrantRoleRequest { user, role };
        self.auth().user_grant_role(request).await.expect("the user exists");
        self.auth().auth_enable(pb::AuthEnableRequest {}).await.expect("root exists");
    }

    /// Logs in, and returns the token.
    pub async fn log_in(&self, user: &str, password: &str) -> Result<String, Status> {
        let (name, password) = (user.into(), password.into());
        let response = self.auth().authenticate(pb::AuthenticateRequest { name, password }).await?;
        Ok(response.into_inner().token)
    }

    /// Empties a store that other tests have used.
    pub async fn wipe(&self) {
        self.delete_request(delete_all()).await.expect("delete succeeds");
        let leases = self.lease().lease_leases(pb::LeaseLeasesRequest {}).await.expect("leases are listed");
        for lease in leases.into_inner().leases {
            let _expired_meanwhile = self.revoke(lease.id).await;
        }
    }
}

/// A put of a pair without any option.
pub fn put(key: &str, value: &str) -> pb::PutRequest {
    pb::PutRequest { key: bytes(key), value: bytes(value), ..Default::default() }
}

/// A put of any bytes, attached to `lease` unless that is 0.
pub fn put_leased(key: &str, value: impl Into<Bytes>, lease: i64) -> pb::PutRequest {
    pb::PutRequest { value: value.into(), lease, ..put(key, "") }
}

/// A read of one key.
pub fn single(key: &str) -> pb::RangeRequest {
    pb::RangeRequest { key: bytes(key), ..Default::default() }
}

/// A read of every key `from <= key < to`.
pub fn between(from: &str, to: &str) -> pb::RangeRequest {
    pb::RangeRequest { key: bytes(from), range_end: bytes(to), ..Default::default() }
}

/// A read of every key.
pub fn everything() -> pb::RangeRequest {
    between("\0", "\0")
}

/// A deletion of one key.
pub fn delete(key: &str) -> pb::DeleteRangeRequest {
    pb::DeleteRangeRequest { key: bytes(key), ..Default::default() }
}

/// A deletion of every key `from <= key < to`.
pub fn delete_between(from: &str, to: &str) -> pb::DeleteRangeRequest {
    pb::DeleteRangeRequest { key: bytes(from), range_end: bytes(to), ..Default::default() }
}

/// A deletion of every key.
pub fn delete_all() -> pb::DeleteRangeRequest {
    delete_between("\0", "\0")
}

/// An operation as a transaction carries it.
pub fn request_op(op: Op) -> pb::RequestOp {
    pb::RequestOp { request: Some(op) }
}

/// Returns a copy of `text` as bytes.
pub fn bytes(text: &str) -> Bytes {
    Bytes::copy_from_slice(text.as_bytes())
}

/// The pairs of a reply.
pub fn kv_pairs(encoded: &[Bytes]) -> Vec<KeyValue> {
    encoded.iter().map(|pair| KeyValue::decode(pair.clone()).expect("a reply holds valid pairs")).collect()
}

/// The keys of a reply, as text.
pub fn keys(reply: &pb::RangeResponse) -> Vec<String> {
    kv_pairs(&reply.kvs).iter().map(|pair| text(&pair.key)).collect()
}

/// Returns `bytes`, which must be UTF-8, as text.
pub fn text(bytes: &Bytes) -> String {
    String::from_utf8(bytes.to_vec()).expect("tests use text")
}

/// One optional pair of a reply.
pub fn pair(encoded: &Bytes) -> Option<KeyValue> {
    (!encoded.is_empty()).then(|| KeyValue::decode(encoded.clone()).expect("a reply holds valid pairs"))
}

/// A call with one piece of metadata, or none.
pub fn with_metadata<T>(message: T, metadata: Option<(&'static str, &str)>) -> Request<T> {
    let mut request = Request::new(message);
    if let Some((name, value)) = metadata {
        request.metadata_mut().insert(name, value.parse().expect("tests use ASCII metadata"));
    }
    request
}

/// Asserts that a call was refused with exactly this code and text.
#[track_caller]
pub fn assert_refused<T: std::fmt::Debug>(result: Result<T, Status>, code: Code, text: &str) {
    match result {
        Ok(reply) => panic!("expected {code:?} \"{text}\", got a reply: {reply:?}"),
        Err(status) => assert_eq!((status.code(), status.message()), (code, text)),
    }
}
