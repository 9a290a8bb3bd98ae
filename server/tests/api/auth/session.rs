//! [`Session`]: calls with a token, and the cluster that the auth tests start from.

use kelson_launcher::Client;
use kelson_launcher::client::{assert_refused, bytes, put, with_metadata};
use kelson_launcher::watching::Watching;
use kelson_proto::authpb::{self, permission::Type};
use kelson_proto::etcdserverpb as pb;
use prost::Message;
use tonic::{Code, Status};

use crate::api::harness::Cluster;

/// Makes logins cheap.
pub const LOW_COST: &str = "--bcrypt-cost=4";

/// A client of one member, with or without a token.
#[derive(Clone)]
pub struct Session {
    pub client: Client,
    pub token: Option<String>,
}

pub fn password_of(user: &str) -> String {
    format!("password-of-{user}")
}

#[track_caller]
pub fn assert_denied<T: std::fmt::Debug>(result: Result<T, Status>) {
    assert_refused(result, Code::PermissionDenied, "etcdserver: permission denied");
}

#[track_caller]
pub fn assert_invalid_token<T: std::fmt::Debug>(result: Result<T, Status>) {
    assert_refused(result, Code::Unauthenticated, "etcdserver: invalid auth token");
}

/// Starts a cluster with auth enabled, and returns it with the sessions of root and of `user` on member 0.
/// That user has the role of the same name, which may read and write `[a, c)`, only read `r` and only write
/// `w`.
pub async fn start(size: usize, flags: &[&str]) -> (Cluster, Session, Session) {
    let cluster = Cluster::fresh(size, &[&[LOW_COST], flags].concat()).await;
    let anonymous = Session::anonymous(cluster.client(0));
    for name in ["root", "user"] {
        anonymous.add_user_with_role(name).await;
    }
    for (access, key, end) in [(Type::Readwrite, "a", "c"), (Type::Read, "r", ""), (Type::Write, "w", "")] {
        anonymous.grant("user", access, key, end).await.expect("grant");
    }
    anonymous.auth("AuthEnable", ()).await.expect("enable");
    let (root, user) = (anonymous.login("root").await, anonymous.login("user").await);
    (cluster, root, user)
}

impl Session {
    pub fn anonymous(client: Client) -> Self {
        Self { client, token: None }
    }

    pub fn with_token(&self, token: &str) -> Self {
        let (client, token) = (self.client.clone(), Some(token.to_owned()));
        Self { client, token }
    }

    /// The same credentials on another member.
    pub fn on(&self, client: Client) -> Self {
        let token = self.token.clone();
        Self { client, token }
    }

    fn metadata(&self) -> Option<(&'static str, &str)> {
        self.token.as_deref().map(|token| ("token", token))
    }

    /// Sends one message to the RPC at `path`, and returns the stream of its responses.
    pub async fn open<R: Message + Default + 'static>(
        &self,
        path: &str,
        request: impl Message + 'static,
    ) -> Result<tonic::Streaming<R>, Status> {
        let mut grpc = tonic::client::Grpc::new(self.client.channel());
        grpc.ready().await.map_err(|error| Status::unavailable(error.to_string()))?;
        let request = with_metadata(request, self.metadata());
        let codec = tonic_prost::ProstCodec::default();
        Ok(grpc.server_streaming(request, path.parse().expect("a path"), codec).await?.into_inner())
    }

    /// Returns the first response of the RPC at `/etcdserverpb.{method}`, or at `method` if that is a whole
    /// path.
    pub async fn call<R: Message + Default + 'static>(
        &self,
        method: &str,
        request: impl Message + 'static,
    ) -> Result<R, Status> {
        let package = if method.starts_with('/') { "" } else { "/etcdserverpb." };
        let mut responses = self.open(&format!("{package}{method}"), request).await?;
        Ok(responses.message().await?.expect("a response"))
    }

    /// As [`Self::call`], ignoring the content of the response.
    pub async fn send(&self, method: &str, request: impl Message + 'static) -> Result<(), Status> {
        self.call(method, request).await
    }

    pub async fn auth(&self, method: &str, request: impl Message + 'static) -> Result<(), Status> {
        self.send(&format!("Auth/{method}"), request).await
    }

    pub async fn put(&self, key: &str) -> Result<(), Status> {
        self.send("KV/Put", put(key, "v")).await
    }

    pub fn watch(&self) -> Watching {
        Watching::open_with(&self.client, self.metadata())
    }

    pub async fn try_login(&self, name: &str, password: &str) -> Result<Self, Status> {
        let (name, password) = (name.into(), password.into());
        let request = pb::AuthenticateRequest { name, password };
        let response: pb::AuthenticateResponse = self.call("Auth/Authenticate", request).await?;
        Ok(self.with_token(&response.token))
    }

    pub async fn login(&self, name: &str) -> Self {
        self.try_login(name, &password_of(name)).await.expect("login")
    }

    pub async fn add_user(&self, name: &str) -> Result<(), Status> {
        let (name, password) = (name.into(), password_of(name));
        self.auth("UserAdd", pb::AuthUserAddRequest { name, password, ..Default::default() }).await
    }

    pub async fn change_password(&self, name: &str, password: &str) -> Result<(), Status> {
        let (name, password) = (name.into(), password.into());
        let request = pb::AuthUserChangePasswordRequest { name, password, ..Default::default() };
        self.auth("UserChangePassword", request).await
    }

    pub async fn grant_role(&self, user: &str, role: &str) -> Result<(), Status> {
        let (user, role) = (user.into(), role.into());
        self.auth("UserGrantRole", pb::AuthUserGrantRoleRequest { user, role }).await
    }

    pub async fn add_user_with_role(&self, name: &str) {
        self.add_user(name).await.expect("user");
        self.auth("RoleAdd", name.to_owned()).await.expect("role");
        self.grant_role(name, name).await.expect("grant");
    }

    pub async fn grant(&self, role: &str, access: Type, key: &str, end: &str) -> Result<(), Status> {
        let perm =
            Some(authpb::Permission { perm_type: access.into(), key: bytes(key), range_end: bytes(end) });
        self.auth("RoleGrantPermission", pb::AuthRoleGrantPermissionRequest { name: role.into(), perm }).await
    }

    pub async fn revoke(&self, role: &str, key: &str, end: &str) -> Result<(), Status> {
        let (role, key, range_end) = (role.into(), bytes(key), bytes(end));
        self.auth("RoleRevokePermission", pb::AuthRoleRevokePermissionRequest { role, key, range_end }).await
    }

    /// Grants lease `id` and attaches `key` to it.
    pub async fn lease_with(&self, id: i64, key: &str) {
        self.send("Lease/LeaseGrant", pb::LeaseGrantRequest { id, ttl: 600 }).await.expect("lease");
        self.send("KV/Put", pb::PutRequest { lease: id, ..put(key, "v") }).await.expect("put");
    }
}
