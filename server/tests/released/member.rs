//! A single-member cluster on a given binary and data directory, with a client.

use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use kelson_launcher::{Process, command, member_flags};
use kelson_proto::etcdserverpb::alarm_request::AlarmAction;
use kelson_proto::etcdserverpb::kv_client::KvClient;
use kelson_proto::etcdserverpb::lease_client::LeaseClient;
use kelson_proto::etcdserverpb::maintenance_client::MaintenanceClient;
use kelson_proto::etcdserverpb::{self as pb, AlarmType};
use kelson_proto::mvccpb::KeyValue;
use prost::Message;
use serde_json::Value;
use tempfile::NamedTempFile;
use tonic::transport::{Channel, Endpoint};

/// Longest wait for anything on a busy machine.
pub const TIMEOUT: Duration = Duration::from_secs(60);

/// A running member, killed when dropped.
pub struct Member {
    child: Process,
    _log: NamedTempFile,
    /// The connection to its client port.
    pub channel: Channel,
}

impl Member {
    /// Starts `binary` and waits until it serves. The peer URL differs each time, so ids that stay the same come from the data.
    pub async fn start(binary: &str, data_dir: &Path) -> Self {
        Self::start_with(binary, data_dir, &[]).await
    }

    /// As [`Member::start`], with further `flags`.
    pub async fn start_with(binary: &str, data_dir: &Path, flags: &[&str]) -> Self {
        let ports = kelson_ports::free_ports(2).expect("a machine has free ports");
        let [client, peer] = [0, 1].map(|at| format!("http://127.0.0.1:{}", ports[at]));
        let log = NamedTempFile::new().expect("scratch space is writable");
        let mut command = command(binary);
        command.args(member_flags("released", data_dir, &client, &peer));
        let child = Process::spawn(command.args(flags), log.path());
        let channel = Endpoint::from_shared(client)
            .expect("a URL")
            .timeout(TIMEOUT)
            .connect_lazy();
        let mut member = Self {
            child,
            _log: log,
            channel,
        };
        let deadline = tokio::time::Instant::now() + TIMEOUT;
        while !member.log().contains("ready to serve client requests") {
            let runs = !member.child.has_ended();
            assert!(
                runs && tokio::time::Instant::now() < deadline,
                "no startup:\n{}",
                member.log()
            );
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        member
    }

    pub fn log(&self) -> String {
        self.child.log()
    }

    /// Whether startup loaded the index from the index file, according to the log.
    pub fn used_index_file(&self) -> bool {
        let log = self.log();
        let line = log.lines().find(|line| line.contains("opened the database"));
        let line: Value = serde_json::from_str(line.expect("startup logs it")).expect("a line of JSON");
        line["from_index_file"].as_bool().expect("a boolean field")
    }

    /// Stops it with SIGTERM and expects a clean exit.
    pub async fn stop(mut self) {
        self.child.signal(libc::SIGTERM);
        let deadline = tokio::time::Instant::now() + TIMEOUT;
        while !self.child.has_ended() && tokio::time::Instant::now() < deadline {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        let status = self.child.exit_status();
        assert!(status.is_some_and(|status| status.success()), "{}", self.log());
    }

    /// Ends it with SIGKILL.
    pub fn kill(self) {
        drop(self.child);
    }

    pub fn kv(&self) -> KvClient<Channel> {
        KvClient::new(self.channel.clone())
    }

    pub fn lease(&self) -> LeaseClient<Channel> {
        LeaseClient::new(self.channel.clone())
    }

    pub fn maintenance(&self) -> MaintenanceClient<Channel> {
        MaintenanceClient::new(self.channel.clone())
    }

    /// Writes a key and returns the new revision.
    pub async fn put(&self, key: &str, value: impl Into<Bytes>, lease: i64) -> i64 {
        let response = self.kv().put(put(key, value, lease)).await.expect("put succeeds");
        response.into_inner().header.expect("a header").revision
    }

    pub async fn get(&self, key: &str) -> Option<KeyValue> {
        let pair = self.range(key).await.kvs.pop()?;
        Some(KeyValue::decode(pair).expect("a valid pair"))
    }

    pub async fn revision(&self) -> i64 {
        self.range("any").await.header.expect("a header").revision
    }

    async fn range(&self, key: &str) -> pb::RangeResponse {
        let request = pb::RangeRequest {
            key: key.to_owned().into(),
            ..Default::default()
        };
        self.kv()
            .range(request)
            .await
            .expect("range succeeds")
            .into_inner()
    }

    /// Compacts and waits until the rows are deleted.
    pub async fn compact(&self, revision: i64) {
        let request = pb::CompactionRequest {
            revision,
            physical: true,
        };
        self.kv().compact(request).await.expect("compaction succeeds");
    }

    pub async fn revoke(&self, id: i64) {
        let request = pb::LeaseRevokeRequest { id };
        self.lease()
            .lease_revoke(request)
            .await
            .expect("the lease exists");
    }

    /// Lists, raises or clears NOSPACE alarms.
    pub async fn alarm(&self, action: AlarmAction, member_id: u64) -> Vec<pb::AlarmMember> {
        let request = pb::AlarmRequest {
            action: action.into(),
            member_id,
            alarm: AlarmType::Nospace.into(),
        };
        self.maintenance()
            .alarm(request)
            .await
            .expect("alarm succeeds")
            .into_inner()
            .alarms
    }
}

pub fn put(key: &str, value: impl Into<Bytes>, lease: i64) -> pb::PutRequest {
    pb::PutRequest {
        key: key.to_owned().into(),
        value: value.into(),
        lease,
        ..Default::default()
    }
}
