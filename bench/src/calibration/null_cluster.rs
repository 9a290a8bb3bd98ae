//! Starts [`crate::null_server`] processes and runs load against them. The results are the ceiling that the
//! load generator, the loopback network and the cores impose on any real server.

use std::path::Path;
use std::time::Duration;

use kelson_ports::free_ports;
use tokio::process::{Child, Command};
use tokio::time::Instant;

use super::{TIME, WRITERS};
use crate::client::connection;
use crate::stats::latency::Summary;
use crate::workload::etcd_tool;
use crate::workload::kv::{self, Length, Load, Work};

/// How long the server that does nothing may take to listen.
const START_TIMEOUT: Duration = Duration::from_secs(10);

/// A row in which something goes on beside the load that is measured.
#[derive(Clone, Debug)]
pub struct BesideRow<'a> {
    pub name: &'static str,
    pub load: &'a Load,
    pub beside: &'a Load,
    pub connections: usize,
    pub beside_connections: usize,
}

/// A row that takes etcd's tool.
#[derive(Clone, Debug)]
pub struct ToolRow<'a> {
    pub name: &'static str,
    pub tool: &'a Path,
    pub words: &'a [String],
    pub clients: usize,
    pub connections: usize,
}

/// One request after the other.
pub(super) fn lone_load(work: Work) -> Load {
    Load { work, clients: 1, keys: 1_000_000, value_bytes: 256, rate: None, length: Length::Time(TIME) }
}

/// Servers that do nothing, each in a process of its own, as servers are.
pub(super) struct NullCluster {
    endpoints: Vec<String>,
    pub(super) channels: Vec<connection::Channel>,
    /// Killed when it goes.
    _servers: Vec<Child>,
}

impl NullCluster {
    /// One that answers at once.
    pub(super) async fn start() -> anyhow::Result<Self> {
        let port = free_ports(1)?[0];
        Self::reach(vec![port], vec![spawn_null_server(port, None)?]).await
    }

    /// Three that answer a read only when they have asked another one. What a member of a cluster asks for is
    /// whether there is a later leader: a follower asks the leader, and the leader a follower.
    pub(super) async fn three() -> anyhow::Result<Self> {
        let ports = free_ports(WRITERS)?;
        let (leader, follower) = (ports[0], ports[1]);
        let asked = |port| Some(if port == leader { follower } else { leader });
        let servers = ports.iter().map(|port| spawn_null_server(*port, asked(*port)));
        let servers = servers.collect::<anyhow::Result<_>>()?;
        Self::reach(ports, servers).await
    }

    async fn reach(ports: Vec<u16>, servers: Vec<Child>) -> anyhow::Result<Self> {
        let endpoints: Vec<String> = ports.iter().map(|port| format!("127.0.0.1:{port}")).collect();
        let started = Instant::now();
        let channels = loop {
            match connection::connect(&endpoints, 10).await {
                Ok(channels) => break channels,
                Err(error) if started.elapsed() > START_TIMEOUT => return Err(error),
                Err(_) => tokio::time::sleep(Duration::from_millis(10)).await,
            }
        };
        Ok(Self { endpoints, channels, _servers: servers })
    }

    /// One client, and a thousand.
    pub(super) async fn loaded(&self) -> anyhow::Result<(Summary, Summary)> {
        let lone = lone_load(Work::Put);
        let load = Load { clients: 1000, ..lone.clone() };
        Ok((kv::run(&self.channels[..1], &lone).await?, kv::run(&self.channels, &load).await?))
    }

    /// The row's load beside its other one.
    pub(super) async fn loaded_beside(&self, row: &BesideRow<'_>) -> anyhow::Result<Summary> {
        let endpoints = &self.endpoints;
        let channels = connection::connect(endpoints, row.connections).await?;
        let (summary, beside) = tokio::join!(
            kv::run(&channels, row.load),
            kv::run_beside(endpoints, row.beside_connections, row.beside)
        );
        beside?;
        summary
    }

    /// Requests a second.
    pub(super) async fn loaded_by_tool(&self, row: &ToolRow<'_>) -> anyhow::Result<f64> {
        let endpoints = &self.endpoints;
        let report =
            etcd_tool::run(row.tool, endpoints, None, row.connections, row.clients, row.words).await?;
        anyhow::ensure!(
            report.errors == 0,
            "{}: {} requests to a server that does nothing failed",
            row.name,
            report.errors
        );
        Ok(report.rate)
    }
}

fn spawn_null_server(port: u16, asked: Option<u16>) -> anyhow::Result<Child> {
    let mut command = Command::new(std::env::current_exe()?);
    command.args(["nothing", "--port", &port.to_string()]);
    if let Some(asked) = asked {
        command.args(["--asked", &asked.to_string()]);
    }
    Ok(command.kill_on_drop(true).spawn()?)
}
