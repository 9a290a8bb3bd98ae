//! Scenarios of the Maintenance service and of the snapshot tools.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use kelson_proto::etcdserverpb::alarm_request::AlarmAction;
use kelson_proto::etcdserverpb::downgrade_request::DowngradeAction;
use kelson_proto::etcdserverpb::maintenance_client::MaintenanceClient;
use kelson_proto::etcdserverpb::{
    AlarmRequest, AlarmType, DowngradeRequest, HashKvRequest, HashRequest, StatusRequest,
};
use kelson_proto::health::HealthCheckRequest;
use kelson_proto::health::health_check_response::ServingStatus;
use kelson_proto::health::health_client::HealthClient;
use tokio::process::Command;
use tonic::Code;

use crate::client::rpc;
use crate::suite::waits::background::start_writes;
use crate::suite::waits::data::PODS;
use crate::suite::waits::scenario::Condition::{Idle, Proxy, SlowLink, Writes};
use crate::suite::waits::scenario::{ALL, DIRECT, IDLE, Scenario};
use crate::suite::waits::target::{Target, connect};
use crate::workload::calls::{check_count, put, timed, timed_rpc};

const TOOL_STEPS: [&str; 4] =
    ["snapshot save", "snapshot status", "snapshot restore", "the first start after a restore"];

#[rustfmt::skip] // One line for each scenario.
pub(super) fn scenarios() -> Vec<Scenario> {
    vec![
        Scenario::one("Status", ALL, status),
        Scenario::one("a gRPC health check", IDLE, health),
        Scenario::steps(["raise an alarm", "list the alarms", "disarm an alarm"], IDLE, alarms),
        Scenario::one("Downgrade refuses a version", IDLE, downgrade),
        Scenario::one("Hash", DIRECT, hash),
        Scenario::one("HashKV", DIRECT, hash_kv),
        Scenario::one("HashKV at an old revision", IDLE, old_hash_kv),
        Scenario::one("the slowest put during HashKV", IDLE, async |t| slowest_put_during(t, hash_kv).await),
        Scenario::one("Snapshot", &[Idle, Writes, Proxy], snapshot),
        Scenario::one("the slowest put during Snapshot", IDLE, async |t| slowest_put_during(t, snapshot).await),
        Scenario::steps(TOOL_STEPS, IDLE, backup_and_restore),
    ]
}

/// Returns the scenarios that read the whole database, for a member so small that only their fixed cost
/// remains.
pub(super) fn whole_database() -> Vec<Scenario> {
    vec![
        Scenario::one("Hash", IDLE, hash),
        Scenario::one("HashKV", IDLE, hash_kv),
        Scenario::one("Snapshot", &[Idle, SlowLink], snapshot),
        Scenario::steps(TOOL_STEPS, IDLE, backup_and_restore),
    ]
}

/// Returns the longest latency of 200 puts a second while `operation` runs.
pub(super) async fn slowest_put_during<T>(
    target: &mut Target,
    operation: impl AsyncFn(&mut Target) -> anyhow::Result<T>,
) -> anyhow::Result<Duration> {
    let writes = start_writes(&target.endpoint).await;
    operation(target).await?;
    let latencies = writes.stop().await?.into_iter().map(|write| write.latency);
    latencies.max().context("no put was sent")
}

async fn status(target: &mut Target) -> anyhow::Result<Duration> {
    let (time, status) =
        timed_rpc(MaintenanceClient::new(target.channel.clone()).status(StatusRequest {})).await?;
    ensure!(status.leader != 0 && status.db_size > 0, "the status is {status:?}");
    Ok(time)
}

async fn health(target: &mut Target) -> anyhow::Result<Duration> {
    let mut client = HealthClient::new(target.channel.clone());
    let (time, health) = timed_rpc(client.check(HealthCheckRequest::default())).await?;
    ensure!(health.status() == ServingStatus::Serving, "the member is {:?}", health.status());
    Ok(time)
}

async fn alarms(target: &mut Target) -> anyhow::Result<[Duration; 3]> {
    let member_id = target.cluster.member_id(0).await?;
    let call = async |action: AlarmAction| {
        let request = AlarmRequest { action: action.into(), member_id, alarm: AlarmType::Nospace.into() };
        let (time, response) =
            timed_rpc(MaintenanceClient::new(target.channel.clone()).alarm(request)).await?;
        ensure!(response.alarms.len() == 1, "{action:?} returns {:?}", response.alarms);
        Ok(time)
    };
    Ok([
        call(AlarmAction::Activate).await?,
        call(AlarmAction::Get).await?,
        call(AlarmAction::Deactivate).await?,
    ])
}

/// Times a refusal, because the servers have no version in common to which both can be downgraded.
async fn downgrade(target: &mut Target) -> anyhow::Result<Duration> {
    let request = DowngradeRequest { action: DowngradeAction::Validate.into(), version: "99.0".into() };
    let mut client = MaintenanceClient::new(target.channel.clone());
    match timed(async { Ok(client.downgrade(request).await) }).await? {
        (time, Err(status)) if status.code() == Code::InvalidArgument => Ok(time),
        (_, response) => bail!("Downgrade returns {response:?}"),
    }
}

/// Times Hash after a put, so that no server can return the result of the previous call.
async fn hash(target: &mut Target) -> anyhow::Result<Duration> {
    put(&target.channel, "/hashed", "value").await?;
    let (time, response) =
        timed_rpc(MaintenanceClient::new(target.channel.clone()).hash(HashRequest {})).await?;
    ensure!(response.hash != 0, "the hash is empty");
    Ok(time)
}

/// Times HashKV at the revision of a new put.
pub(super) async fn hash_kv(target: &mut Target) -> anyhow::Result<Duration> {
    let revision = put(&target.channel, "/hashed", "value").await?;
    hash_kv_at(target, revision).await
}

async fn old_hash_kv(target: &mut Target) -> anyhow::Result<Duration> {
    hash_kv_at(target, target.revision_after(PODS, 1)).await
}

async fn hash_kv_at(target: &Target, revision: i64) -> anyhow::Result<Duration> {
    let mut client = MaintenanceClient::new(target.channel.clone());
    let (time, response) = timed_rpc(client.hash_kv(HashKvRequest { revision })).await?;
    ensure!(response.hash != 0 && response.hash_revision == revision, "HashKV returns {response:?}");
    Ok(time)
}

async fn snapshot(target: &mut Target) -> anyhow::Result<Duration> {
    let (time, bytes) = timed(rpc::backup(&target.channel)).await?;
    let tables = target.fixture.tables().iter();
    let loaded: usize = tables.map(|table| table.keys * table.value_bytes).sum();
    ensure!(bytes >= loaded as u64, "the snapshot has only {bytes} bytes");
    Ok(time)
}

/// Times each server's own tools on its own snapshot, and a member's start on the restored directory.
async fn backup_and_restore(target: &mut Target) -> anyhow::Result<[Duration; 4]> {
    let (programs, tables) = (&target.programs, target.fixture.tables());
    let directory = target.cluster.scratch_directory()?;
    let file = directory.path().join("snapshot.db");
    let mut command = snapshot_command(&programs.online_tool, "save", &file);
    let (save, _) = timed(output(command.args(["--endpoints", &target.endpoint]))).await?;

    let mut command = snapshot_command(&programs.offline_tool, "status", &file);
    let (status, json) = timed(output(command.args(["-w", "json"]))).await?;
    let keys = serde_json::from_slice::<serde_json::Value>(&json)?["totalKey"].as_u64();
    let loaded: usize = tables.iter().map(|table| table.keys).sum();
    ensure!(keys >= Some(loaded as u64), "the snapshot has {keys:?} keys");

    let member = target.cluster.single_member()?;
    let (restore, _) = timed(output(&mut member.restore_command(&programs.offline_tool, &file))).await?;
    let (start, restored) = timed(async {
        let restored = member.spawn()?;
        restored.wait_until_serving().await?;
        Ok(restored)
    })
    .await?;
    let channel = connect(&restored.endpoints()[0]).await?;
    for table in tables {
        check_count(&channel, table.prefix, table.keys).await?;
    }
    Ok([save, status, restore, start])
}

fn snapshot_command(tool: &Path, subcommand: &str, file: &Path) -> Command {
    let mut command = Command::new(tool);
    command.args(["snapshot", subcommand]).arg(file);
    command
}

/// Runs `command`, and returns its standard output if it succeeds.
async fn output(command: &mut Command) -> anyhow::Result<Vec<u8>> {
    let output = command.kill_on_drop(true).output().await?;
    let errors = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "{:?} failed: {errors}", command.as_std());
    Ok(output.stdout)
}
