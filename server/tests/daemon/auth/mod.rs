//! Auth across the life of a cluster: copies of its data, removed members, a lost root password, and two releases.

mod copies;
mod releases;
mod root_reset;

use std::path::{Path, PathBuf};

use kelson_proto::authpb::UserAddOptions;
use kelson_proto::etcdserverpb as pb;
use prost::Message;
use tonic::Status;
use tonic::transport::Channel;

use crate::daemon::process::{Daemon, PATIENCE, Ports, eventually, metric};

const KELSON: &str = env!("CARGO_BIN_EXE_kelson");

/// Root's password when auth is enabled.
const FIRST: &str = "the first password";

/// A data directory and its ports, on which a binary can be started.
struct Member {
    flags: Vec<String>,
    data_dir: PathBuf,
    ports: Ports,
    daemon: Option<Daemon>,
}

/// Returns the members of a new cluster below `scratch`. None is running.
fn cluster<const N: usize>(scratch: &Path, prefix: &str) -> [Member; N] {
    let ports: [Ports; N] = std::array::from_fn(|_| Ports::free());
    let peers = (0..N).map(|number| format!("{prefix}{number}=http://127.0.0.1:{}", ports[number].peer));
    let peers = peers.collect::<Vec<_>>().join(",");
    std::array::from_fn(|number| {
        let data_dir = scratch.join(format!("{prefix}{number}"));
        let mut flags = ports[number].flags(&data_dir);
        flags.extend([
            format!("--name={prefix}{number}"),
            format!("--initial-cluster={peers}"),
            "--bcrypt-cost=4".to_owned(),
            "--strict-reconfig-check=false".to_owned(),
            "--election-timeout=1000".to_owned(),
        ]);
        Member {
            flags,
            data_dir,
            ports: ports[number],
            daemon: None,
        }
    })
}

/// Starts `program` on all `members`, and waits until they serve at feature level `level`.
async fn start_all(members: &mut [Member], program: &str, level: u64) {
    members.iter_mut().for_each(|member| member.spawn(program, &[]));
    for member in &mut *members {
        member.line("ready to serve client requests").await;
    }
    all_reach(members, level).await;
}

async fn all_reach(members: &[Member], level: u64) {
    for member in members {
        eventually("the feature level", async || member.level().await == level).await;
    }
}

#[track_caller]
fn assert_invalid(result: Result<(), Status>) {
    assert_eq!(
        result.expect_err("the token is void").message(),
        "etcdserver: invalid auth token"
    );
}

impl Member {
    fn spawn(&mut self, program: &str, flags: &[&str]) {
        let mut command = tokio::process::Command::new(program);
        command
            .env_clear()
            .args(&self.flags)
            .args(flags)
            .kill_on_drop(true);
        self.daemon = Some(Daemon::spawn(command));
    }

    /// Starts `program` and waits until it serves.
    async fn start(&mut self, program: &str, flags: &[&str]) {
        self.spawn(program, flags);
        self.line("ready to serve client requests").await;
    }

    async fn line(&mut self, message: &str) -> serde_json::Value {
        self.daemon.as_mut().expect("running").line(message).await
    }

    async fn stop(&mut self) {
        self.daemon.take().expect("running").stop().await;
    }

    async fn kill(&mut self) {
        let mut daemon = self.daemon.take().expect("running");
        daemon.signal(libc::SIGKILL);
        daemon.end().await;
    }

    /// Copies the directory of this stopped member to that of `clone`.
    fn copy_to(&self, clone: &Self) {
        let mut copy = std::process::Command::new("cp");
        let status = copy.arg("-a").args([&self.data_dir, &clone.data_dir]).status();
        assert!(status.expect("cp is installed").success());
    }

    async fn level(&self) -> u64 {
        metric(self.ports.metrics, "kelson_cluster_feature_level").await
    }

    /// Calls `/etcdserverpb.{method}`, with `token` unless it is empty.
    async fn call<R: Message + Default + 'static>(
        &self,
        token: &str,
        method: &str,
        request: impl Message + 'static,
    ) -> Result<R, Status> {
        let endpoint = Channel::from_shared(format!("http://127.0.0.1:{}", self.ports.client));
        let channel = endpoint.expect("a URL").timeout(PATIENCE).connect().await;
        let mut grpc = tonic::client::Grpc::new(channel.expect("listening"));
        grpc.ready().await.expect("connected");
        let mut request = tonic::Request::new(request);
        if !token.is_empty() {
            request
                .metadata_mut()
                .insert("token", token.parse().expect("ASCII"));
        }
        let path = format!("/etcdserverpb.{method}").parse().expect("a path");
        let response = grpc.unary(request, path, tonic_prost::ProstCodec::default());
        Ok(response.await?.into_inner())
    }

    async fn must(&self, token: &str, method: &str, request: impl Message + 'static) {
        self.call::<()>(token, method, request).await.expect(method);
    }

    async fn put(&self, token: &str) -> Result<(), Status> {
        self.call(token, "KV/Put", "key".to_owned()).await
    }

    /// Returns a token of root, once this member has applied all that is committed.
    async fn log_in(&self, password: &str) -> Result<String, Status> {
        let (name, password) = ("root".into(), password.into());
        let request = pb::AuthenticateRequest { name, password };
        let response: pb::AuthenticateResponse = self.call("", "Auth/Authenticate", request).await?;
        Ok(response.token)
    }

    /// Adds root, without a password if `password` is empty, and enables auth.
    async fn enable_auth(&self, password: &str) {
        let request = pb::AuthUserAddRequest {
            name: "root".into(),
            password: password.into(),
            options: Some(UserAddOptions {
                no_password: password.is_empty(),
            }),
            ..Default::default()
        };
        self.must("", "Auth/UserAdd", request).await;
        let (user, role) = ("root".into(), "root".into());
        self.must(
            "",
            "Auth/UserGrantRole",
            pb::AuthUserGrantRoleRequest { user, role },
        )
        .await;
        self.must("", "Auth/AuthEnable", ()).await;
    }

    async fn change_password(&self, old: &str, new: &str) {
        let request = pb::AuthUserChangePasswordRequest {
            name: "root".into(),
            password: new.into(),
            ..Default::default()
        };
        let token = self.log_in(old).await.expect("a login");
        self.must(&token, "Auth/UserChangePassword", request).await;
    }

    async fn status(&self, token: &str) -> pb::StatusResponse {
        self.call(token, "Maintenance/Status", ())
            .await
            .expect("a status")
    }
}

/// Kills `members`, and requires that their replicated states are equal. `password` is root's.
async fn assert_same_state(members: &mut [Member], password: &str) {
    for member in &*members {
        member.log_in(password).await.expect("a login");
    }
    // A graceful stop would add the entries of a new leader on some of them.
    for member in &mut *members {
        member.kill().await;
    }
    let hash = |member: &Member| {
        let identity = kelson_server::data_dir::identity_in(&member.data_dir);
        let ids = identity.expect("readable").expect("a member");
        let disk = std::sync::Arc::new(kelson_storage::disk::read_only::ReadOnlyDisk::new());
        let [wal, database] = ["member/wal", "member/snap/db"].map(|name| member.data_dir.join(name));
        let log = kelson_raft::offline::Log::open(disk.clone(), &wal, ids.cluster_id, ids.member_id);
        let store = log.expect("a log").replay_all(disk, &database).expect("a state");
        store.rolling_hash()
    };
    let hashes: Vec<_> = members.iter().map(hash).collect();
    assert!(hashes.iter().all(|hash| *hash == hashes[0]), "{hashes:?}");
}
