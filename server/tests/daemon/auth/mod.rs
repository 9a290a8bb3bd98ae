//! Auth across the life of a cluster: copies of its data, removed members, and a lost root password.

#[cfg(target_os = "linux")]
mod clocks;
mod copies;
mod root_reset;

use std::path::{Path, PathBuf};

use kelson_launcher::client::with_metadata;
use kelson_launcher::{copy, eventually};
use kelson_proto::etcdserverpb as pb;
use prost::Message;
use serde_json::Value;
use tonic::Status;

use crate::KELSON;

/// Root's password when auth is enabled.
const FIRST: &str = "the first password";

/// A member, and the calls of root.
struct Member {
    inner: kelson_launcher::Member,
    /// Number of log lines that [`Member::line`] has read since the start.
    lines_read: usize,
}

extends!(Member, inner: kelson_launcher::Member);

/// Returns the members of a new cluster below `scratch`. None is running.
fn cluster<const N: usize>(scratch: &Path, prefix: &str) -> [Member; N] {
    let flags = ["--bcrypt-cost=4", "--strict-reconfig-check=false", "--election-timeout=1000"];
    crate::backup::member::cluster(scratch, prefix).map(|mut inner| {
        inner.flags.extend(flags.map(String::from));
        Member { inner, lines_read: 0 }
    })
}

/// The feature level that a cluster of this build reaches.
const NEWEST_LEVEL: u64 = kelson_storage::feature_level::FeatureLevel::MAX.number() as u64;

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
        eventually("the feature level", async || {
            member.metric("kelson_cluster_feature_level").await == level
        })
        .await;
    }
}

#[track_caller]
fn assert_invalid(result: Result<(), Status>) {
    assert_eq!(result.expect_err("the token is void").message(), "etcdserver: invalid auth token");
}

impl Member {
    fn spawn(&mut self, program: &str, flags: &[&str]) {
        self.lines_read = 0;
        self.inner.start(Path::new(program), flags);
    }

    /// Starts `program` and waits until it serves.
    async fn start(&mut self, program: &str, flags: &[&str]) {
        self.spawn(program, flags);
        self.line("ready to serve client requests").await;
    }

    /// Reads the log up to the next line with that message.
    async fn line(&mut self, message: &str) -> Value {
        eventually(message, async || {
            let log = self.log();
            let lines = log.split_inclusive('\n').filter(|line| line.ends_with('\n'));
            let unread = lines.skip(self.lines_read).inspect(|_| self.lines_read += 1);
            let mut unread = unread.map(|line| serde_json::from_str::<Value>(line).expect(line));
            unread.find(|line| line["msg"] == message)
        })
        .await
    }

    async fn stop(&mut self) {
        assert_eq!(self.inner.stop().await.code(), Some(0));
    }

    /// Calls `/etcdserverpb.{method}`, with `token` unless it is empty.
    async fn call<R: Message + Default + 'static>(
        &self,
        token: &str,
        method: &str,
        request: impl Message + 'static,
    ) -> Result<R, Status> {
        let mut grpc = tonic::client::Grpc::new(self.channel().await);
        grpc.ready().await.expect("connected");
        let request = with_metadata(request, (!token.is_empty()).then_some(("token", token)));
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
        self.client().log_in("root", password).await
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
        self.call(token, "Maintenance/Status", ()).await.expect("a status")
    }
}

/// Kills `members`, and requires that their replicated states are equal. `password` is root's.
async fn assert_same_state(members: &mut [Member], password: &str) {
    for member in &*members {
        member.log_in(password).await.expect("a login");
    }
    // A graceful stop would add the entries of a new leader on some of them.
    for member in &mut *members {
        member.kill();
    }
    let hash = |member: &Member| {
        let identity = kelson_shared::data::data_dir::identity_in(&member.data_dir);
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
