//! One server process: its command line, readiness check, signals and restarts.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use anyhow::Context;
use kelson_ports::free_ports;
use kelson_proto::etcdserverpb::kv_client::KvClient;
use kelson_proto::etcdserverpb::maintenance_client::MaintenanceClient;
use kelson_proto::etcdserverpb::{RangeRequest, StatusRequest, StatusResponse};
use procfs::process::Process;
use rustix::process::{Pid, Signal, kill_process};
use tokio::process::{Child, Command};
use tokio::time::Instant;

use super::usage::{BLOCK_BYTES, Usage, cpu_of};
use crate::client::connection::{self, Channel};

/// How long a server may take to serve.
pub(super) const START_TIMEOUT: Duration = Duration::from_secs(120);

/// One member, killed when dropped.
pub struct Server {
    pub(super) binary: String,
    pub(super) data: PathBuf,
    _directory: Option<tempfile::TempDir>,
    name: String,
    ports: Ports,
    initial_cluster: String,
    pub(super) child: Child,
}

#[derive(Clone, Copy)]
struct Ports {
    client: u16,
    peer: u16,
}

impl Server {
    /// Starts one member alone and waits until it answers a linearizable read.
    pub async fn start_one(binary: &str) -> anyhow::Result<Self> {
        let directory = tempfile::tempdir()?;
        let mut servers = start(binary, directory.path(), 1)?;
        let mut server = servers.pop().context("one was started")?;
        server._directory = Some(directory);
        server.wait().await?;
        Ok(server)
    }

    /// Where clients find it.
    pub fn endpoint(&self) -> String {
        format!("127.0.0.1:{}", self.ports.client)
    }

    /// A connection to it.
    pub async fn connect(&self) -> anyhow::Result<Channel> {
        let channels = connection::connect(&[self.endpoint()], 1).await?;
        channels
            .into_iter()
            .next()
            .context("one endpoint gives one connection")
    }

    /// Kills it as a power cut would kill the process, starts it again, and returns how long it took to answer.
    pub async fn restart(&mut self) -> anyhow::Result<Duration> {
        self.child.kill().await?;
        let started = Instant::now();
        self.child = self.spawn()?;
        self.wait().await?;
        Ok(started.elapsed())
    }

    /// Stops it in order, starts it again, and returns how long it took from the signal until it answered.
    pub async fn stop_and_start(&mut self) -> anyhow::Result<Duration> {
        let stopped = Instant::now();
        self.stop().await?;
        self.child = self.spawn()?;
        self.wait().await?;
        Ok(stopped.elapsed())
    }

    /// Stops it in order.
    pub(super) async fn stop(&mut self) -> anyhow::Result<()> {
        self.signal(Signal::TERM)?;
        self.child.wait().await?;
        Ok(())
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
            cpu: cpu_of(&process)?,
            resident_bytes: bytes(status.vmrss)?,
            peak_resident_bytes: bytes(status.vmhwm)?,
        })
    }

    /// Opens the process's directory in `/proc`.
    pub(super) fn process(&self) -> anyhow::Result<Process> {
        let pid = self.child.id().with_context(|| self.has_ended())?;
        Ok(Process::new(pid.cast_signed())?)
    }

    fn has_ended(&self) -> String {
        format!("{} {} has ended", self.binary, self.name)
    }

    pub(super) async fn status(&self) -> anyhow::Result<StatusResponse> {
        let mut client = MaintenanceClient::new(self.connect().await?);
        Ok(client.status(StatusRequest {}).await?.into_inner())
    }

    /// What its database takes of the disk, and what of that it says it has in use; both in bytes.
    pub(super) async fn database_bytes(&self) -> anyhow::Result<(u64, u64)> {
        let in_use = self.status().await?.db_size_in_use;
        let file = std::fs::metadata(self.data.join("member/snap/db"))?;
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
                let request = RangeRequest {
                    key: "ready".into(),
                    ..RangeRequest::default()
                };
                if KvClient::new(channel).range(request).await.is_ok() {
                    return Ok(());
                }
            }
            anyhow::ensure!(
                Instant::now() < deadline,
                "{} did not serve within {START_TIMEOUT:?}",
                self.binary
            );
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }

    pub(super) fn spawn(&self) -> anyhow::Result<Child> {
        spawn(
            &self.binary,
            &self.data,
            &self.name,
            self.ports,
            &self.initial_cluster,
        )
    }
}

pub(super) fn start(binary: &str, directory: &Path, members: usize) -> anyhow::Result<Vec<Server>> {
    // What was written and deleted before is not their business. The command is POSIX'; without it the disk may be busier.
    let _ = std::process::Command::new("sync").status();
    let ports = free_ports(2 * members)?;
    let ports: Vec<Ports> = ports
        .chunks_exact(2)
        .map(|pair| Ports {
            client: pair[0],
            peer: pair[1],
        })
        .collect();
    let name = |number: usize| format!("m{number}");
    let all: Vec<String> = ports
        .iter()
        .enumerate()
        .map(|(number, ports)| format!("{}=http://127.0.0.1:{}", name(number), ports.peer))
        .collect();
    let initial_cluster = all.join(",");
    let servers = ports.iter().enumerate().map(|(number, ports)| {
        let (name, data) = (name(number), directory.join(name(number)));
        Ok(Server {
            child: spawn(binary, &data, &name, *ports, &initial_cluster)?,
            binary: binary.to_owned(),
            data,
            _directory: None,
            name,
            ports: *ports,
            initial_cluster: initial_cluster.clone(),
        })
    });
    servers.collect()
}

fn spawn(
    binary: &str,
    data: &Path,
    name: &str,
    ports: Ports,
    initial_cluster: &str,
) -> anyhow::Result<Child> {
    let (client, peer) = (
        format!("http://127.0.0.1:{}", ports.client),
        format!("http://127.0.0.1:{}", ports.peer),
    );
    Command::new(binary)
        .args(["--name", name, "--data-dir"])
        .arg(data)
        .args([
            "--listen-client-urls",
            &client,
            "--advertise-client-urls",
            &client,
        ])
        .args([
            "--listen-peer-urls",
            &peer,
            "--initial-advertise-peer-urls",
            &peer,
        ])
        .args(["--initial-cluster", initial_cluster])
        .args(["--quota-backend-bytes", "17179869184", "--log-level", "error"])
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .kill_on_drop(true)
        .spawn()
        .with_context(|| format!("cannot start {binary}"))
}
