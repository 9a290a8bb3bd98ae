//! A single-member cluster on a given binary and data directory, with a client.

use std::path::Path;

use bytes::Bytes;
use kelson_launcher::client::put_leased;
use kelson_launcher::{Client, Member, command};
use kelson_proto::etcdserverpb::alarm_request::AlarmAction;
use kelson_proto::etcdserverpb::{self as pb, AlarmType};
use serde_json::Value;
use tempfile::TempDir;

/// A running member, killed when dropped, and a client of it.
pub struct Running {
    pub process: Member,
    client: Client,
    _scratch: TempDir,
}

extends!(Running, client: Client);

impl Running {
    /// Starts `binary` and waits until it serves. The peer URL differs each time, so ids that stay the same
    /// come from the data.
    pub async fn start(binary: &str, data_dir: &Path) -> Self {
        Self::start_with(binary, data_dir, &[]).await
    }

    /// As [`Running::start`], with further `flags`.
    pub async fn start_with(binary: &str, data_dir: &Path, flags: &[&str]) -> Self {
        let _scratch = tempfile::tempdir().expect("scratch space is writable");
        let mut process = Member::new(_scratch.path(), "released", flags);
        process.data_dir = data_dir.to_owned();
        process.spawn(&mut command(binary));
        process.ready().await;
        Self { client: process.client(), process, _scratch }
    }

    /// Whether startup loaded the index from the index file, according to the log.
    pub fn used_index_file(&self) -> bool {
        let log = self.process.log();
        let line = log.lines().find(|line| line.contains("opened the database"));
        let line: Value = serde_json::from_str(line.expect("startup logs it")).expect("a line of JSON");
        line["from_index_file"].as_bool().expect("a boolean field")
    }

    /// Stops it with SIGTERM and expects a clean exit.
    pub async fn stop(mut self) {
        assert!(self.process.stop().await.success());
    }

    /// Ends it with SIGKILL.
    pub fn kill(mut self) {
        self.process.kill();
    }

    /// Writes a key and returns the new revision.
    pub async fn put(&self, key: &str, value: impl Into<Bytes>, lease: i64) -> i64 {
        let response = self.kv().put(put_leased(key, value, lease)).await.expect("put succeeds");
        response.into_inner().header.expect("a header").revision
    }

    /// Compacts and waits until the rows are deleted.
    pub async fn compact(&self, revision: i64) {
        let request = pb::CompactionRequest { revision, physical: true };
        self.kv().compact(request).await.expect("compaction succeeds");
    }

    /// Lists, raises or clears NOSPACE alarms.
    pub async fn alarm(&self, action: AlarmAction, member_id: u64) -> Vec<pb::AlarmMember> {
        let request = pb::AlarmRequest { action: action.into(), member_id, alarm: AlarmType::Nospace.into() };
        self.maintenance().alarm(request).await.expect("alarm succeeds").into_inner().alarms
    }
}
