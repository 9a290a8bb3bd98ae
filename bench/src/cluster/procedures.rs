//! The manual's procedures on a [`Cluster`] that stays in service: restarts, a replacement, a new key and an
//! export.

use std::time::Duration;

use anyhow::Context;
use kelson_proto::etcdserverpb::cluster_client::ClusterClient;
use kelson_proto::etcdserverpb::{MemberAddRequest, MemberRemoveRequest};
use tokio::process::Command;
use tokio::time::Instant;

use super::Cluster;
use super::server::{START_TIMEOUT, Server};

/// How often a step that is waited for is checked.
const POLL_PERIOD: Duration = Duration::from_secs(1);

impl Cluster {
    /// Stops `member` with SIGTERM, and starts it again after `pause`.
    pub async fn restart_gracefully(&mut self, member: usize, pause: Duration) -> anyhow::Result<()> {
        self.members[member].shut_down().await?;
        tokio::time::sleep(pause).await;
        self.restart(member).await
    }

    /// Stops and removes `member`, moves its data away, and adds an empty member with its URLs. Returns when
    /// that serves.
    pub async fn replace(&mut self, member: usize) -> anyhow::Result<()> {
        let client = ClusterClient::new(self.members[(member + 1) % self.members.len()].connect().await?);
        let server = &mut self.members[member];
        let id = server.status().await?.header.context("a reply without a header")?.member_id;
        server.shut_down().await?;
        until_healthy(async || client.clone().member_remove(MemberRemoveRequest { id }).await).await?;
        // Deleting gigabytes would stall the disk, which the members share only in a benchmark.
        std::fs::rename(&server.launch.data, server.launch.data.with_extension("removed"))?;
        let add = MemberAddRequest { peer_ur_ls: vec![server.launch.peer_url()], is_learner: false };
        until_healthy(async || client.clone().member_add(add.clone()).await).await?;
        server.launch.joins = true;
        server.child = server.launch.spawn()?;
        // The transfer of a large snapshot has no time limit, as long as it advances.
        let mut received = 0;
        while let Err(error) = server.wait().await {
            let before = std::mem::replace(&mut received, super::bytes_below(&server.launch.data)?);
            if received <= before {
                return Err(error);
            }
        }
        Ok(())
    }

    /// Puts a new key of encryption at rest first. Each member uses it from its next restart.
    pub fn rotate_key(&self) -> anyhow::Result<()> {
        self.members[0].launch.secrets.rotate()
    }

    /// Waits until all data of `member` has its first key.
    pub async fn wait_until_converted(&self, member: usize) -> anyhow::Result<()> {
        let gauge = self.members[member].gauge();
        while gauge.metrics().await?.sum("kelson_storage_converting") == Some(1.0) {
            tokio::time::sleep(POLL_PERIOD).await;
        }
        Ok(())
    }

    /// Exports the archive's last moment, restores it, and starts a single member on the result.
    pub async fn restore_archive(&self) -> anyhow::Result<Server> {
        let launch = &self.members[0].launch;
        let snapshot = self.directory.path().join("export.db");
        succeed(&mut self.members[0].export_command(&snapshot)?).await?;
        let copy = launch.alone("restored", self.directory.path())?;
        let mut restore = Command::new(&launch.binary);
        restore.args(["snapshot", "restore", "--keep-revision"]).arg(&snapshot);
        succeed(restore.args(copy.identity())).await?;
        std::fs::remove_file(&snapshot)?;
        let server = Server::spawn(copy)?;
        server.wait().await?;
        Ok(server)
    }
}

/// Repeats a membership change while the cluster refuses it for now, as it does just after a member has come
/// or gone.
async fn until_healthy<T>(change: impl AsyncFn() -> Result<T, tonic::Status>) -> anyhow::Result<()> {
    let deadline = Instant::now() + START_TIMEOUT;
    loop {
        match change().await {
            Err(status) if status.message().contains("unhealthy cluster") && Instant::now() < deadline => {
                tokio::time::sleep(POLL_PERIOD).await;
            }
            result => return Ok(result.map(drop)?),
        }
    }
}

async fn succeed(command: &mut Command) -> anyhow::Result<()> {
    let output = command.kill_on_drop(true).output().await?;
    anyhow::ensure!(
        output.status.success(),
        "{:?} failed: {}",
        command.as_std(),
        String::from_utf8_lossy(&output.stderr)
    );
    Ok(())
}
