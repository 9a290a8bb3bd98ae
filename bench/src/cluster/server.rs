//! One server process: its readiness check, signals and restarts.

use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::Duration;

use anyhow::Context;
use kelson_proto::etcdserverpb::kv_client::KvClient;
use kelson_proto::etcdserverpb::maintenance_client::MaintenanceClient;
use kelson_proto::etcdserverpb::{RangeRequest, StatusRequest, StatusResponse};
use procfs::process::Process;
use rustix::process::{Pid, Signal, kill_process};
use tokio::process::Child;
use tokio::time::Instant;

use super::gauge::Gauge;
use super::launch::{self, Launch};
use super::setup::Setup;
use super::usage::{BLOCK_BYTES, Usage, cpu_of};
use crate::client::connection::{self, Channel};
use crate::client::tls;

/// How long a server may take to serve.
pub(super) const START_TIMEOUT: Duration = Duration::from_secs(120);

/// One member, killed when dropped.
pub struct Server {
    /// Declared before `launch`, so that the process is killed before its volume waits for it.
    pub(super) child: Child,
    pub(super) launch: Launch,
    _directory: Option<tempfile::TempDir>,
    /// What the processes that [`Server::shut_down`] has ended used.
    earlier: Usage,
}

impl Server {
    /// Starts one member alone and waits until it answers a linearizable read.
    pub async fn start_one(binary: &str) -> anyhow::Result<Self> {
        let directory = tempfile::tempdir()?;
        let mut servers = start(binary, directory.path(), Setup::of(1))?;
        let mut server = servers.pop().context("one was started")?;
        server._directory = Some(directory);
        server.wait().await?;
        Ok(server)
    }

    pub(super) fn spawn(launch: Launch) -> anyhow::Result<Self> {
        Ok(Self { child: launch.spawn()?, launch, _directory: None, earlier: Usage::default() })
    }

    /// Where clients find it.
    pub fn endpoint(&self) -> String {
        let scheme = if self.launch.setup.mutual_tls { tls::SCHEME } else { "" };
        format!("{scheme}127.0.0.1:{}", self.launch.ports.client)
    }

    /// A connection to it.
    pub async fn connect(&self) -> anyhow::Result<Channel> {
        let channels = connection::connect(&[self.endpoint()], 1).await?;
        channels.into_iter().next().context("one endpoint gives one connection")
    }

    /// Kills it as a power cut would kill the process, starts it again, and returns how long it took to
    /// answer.
    pub async fn restart(&mut self) -> anyhow::Result<Duration> {
        self.child.kill().await?;
        let started = Instant::now();
        self.child = self.launch.spawn()?;
        self.wait().await?;
        Ok(started.elapsed())
    }

    /// Stops it in order, starts it again, and returns how long it took from the signal until it answered.
    pub async fn stop_and_start(&mut self) -> anyhow::Result<Duration> {
        let stopped = Instant::now();
        self.stop().await?;
        self.child = self.launch.spawn()?;
        self.wait().await?;
        Ok(stopped.elapsed())
    }

    /// Stops it in order.
    pub(super) async fn stop(&mut self) -> anyhow::Result<()> {
        self.signal(Signal::TERM)?;
        self.child.wait().await?;
        Ok(())
    }

    /// Stops it with SIGTERM. [`Server::usage`] goes on to count the CPU time and the peak of memory that it
    /// had.
    pub(super) async fn shut_down(&mut self) -> anyhow::Result<()> {
        self.earlier = self.usage()?;
        self.stop().await
    }

    /// Returns a reader of its metrics and files, which outlives restarts.
    pub(crate) fn gauge(&self) -> Gauge {
        Gauge::new(self.launch.ports.metrics, self.launch.data.clone())
    }

    pub(super) fn signal(&self, signal: Signal) -> anyhow::Result<()> {
        let pid = self.child.id().and_then(|id| Pid::from_raw(id.cast_signed()));
        let pid = pid.with_context(|| self.has_ended())?;
        Ok(kill_process(pid, signal)?)
    }

    /// Resident memory, in bytes.
    pub fn resident_bytes(&self) -> anyhow::Result<u64> {
        Ok(self.usage()?.resident_bytes)
    }

    /// Returns the CPU time and memory that the process has used so far.
    pub fn usage(&self) -> anyhow::Result<Usage> {
        let process = self.process()?;
        let status = process.status()?;
        // A zombie process still has a status file, but without the memory fields.
        let bytes = |kib: Option<u64>| kib.map(|kib| kib * 1024).with_context(|| self.has_ended());
        Ok(Usage {
            cpu: self.earlier.cpu + cpu_of(&process)?,
            resident_bytes: bytes(status.vmrss)?,
            peak_resident_bytes: bytes(status.vmhwm)?.max(self.earlier.peak_resident_bytes),
        })
    }

    /// Opens the process's directory in `/proc`.
    pub(crate) fn process(&self) -> anyhow::Result<Process> {
        let pid = self.child.id().with_context(|| self.has_ended())?;
        Ok(Process::new(pid.cast_signed())?)
    }

    fn has_ended(&self) -> String {
        format!("{} {} has ended", self.launch.binary, self.launch.name)
    }

    pub(crate) async fn status(&self) -> anyhow::Result<StatusResponse> {
        let mut client = MaintenanceClient::new(self.connect().await?);
        Ok(client.status(StatusRequest {}).await?.into_inner())
    }

    /// What its database takes of the disk, and what of that it says it has in use; both in bytes.
    pub(super) async fn database_bytes(&self) -> anyhow::Result<(u64, u64)> {
        let in_use = self.status().await?.db_size_in_use;
        let file = std::fs::metadata(self.launch.data.join("member/snap/db"))?;
        Ok((file.blocks() * BLOCK_BYTES, in_use.try_into()?))
    }

    pub(super) async fn leads(&self) -> anyhow::Result<bool> {
        let status = self.status().await?;
        let id = status.header.context("a reply without a header")?.member_id;
        Ok(status.leader == id)
    }

    pub(super) async fn wait(&self) -> anyhow::Result<()> {
        let deadline = Instant::now() + START_TIMEOUT;
        loop {
            if let Ok(channel) = self.connect().await {
                let request = RangeRequest { key: "ready".into(), ..RangeRequest::default() };
                if KvClient::new(channel).range(request).await.is_ok() {
                    return Ok(());
                }
            }
            anyhow::ensure!(
                Instant::now() < deadline,
                "{} did not serve within {START_TIMEOUT:?}",
                self.launch.binary
            );
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }
}

pub(super) fn start(binary: &str, directory: &Path, setup: Setup) -> anyhow::Result<Vec<Server>> {
    // What was written and deleted before is not their business. The command is POSIX'; without it the disk
    // may be busier.
    let _ = std::process::Command::new("sync").status();
    let launches = launch::of_cluster(binary, directory, setup)?;
    launches.into_iter().map(Server::spawn).collect()
}
