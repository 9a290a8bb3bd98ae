//! HAProxy on loopback, as an HTTP/2 proxy with its default buffers before one member.

use std::io::Write;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, bail};
use kelson_ports::free_ports;
use tempfile::NamedTempFile;
use tokio::net::TcpStream;
use tokio::process::{Child, Command};

/// How often a starting proxy is checked.
const POLL_PERIOD: Duration = Duration::from_millis(5);

/// A running HAProxy, killed when dropped.
pub(super) struct Proxy {
    /// The address on which it listens.
    pub(super) endpoint: String,
    _process: Child,
}

impl Proxy {
    /// Starts `haproxy` before `upstream`, and waits until it listens. It prints its own errors.
    pub(super) async fn start(haproxy: &Path, upstream: &str) -> anyhow::Result<Self> {
        let endpoint = format!("127.0.0.1:{}", free_ports(1)?[0]);
        let mut config = NamedTempFile::new()?;
        config.write_all(configuration(&endpoint, upstream).as_bytes())?;
        let mut command = Command::new(haproxy);
        command.arg("-db").arg("-f").arg(config.path());
        let process = command.stdout(Stdio::null()).kill_on_drop(true).spawn();
        let mut process = process.with_context(|| format!("cannot start {}", haproxy.display()))?;
        while TcpStream::connect(&endpoint).await.is_err() {
            if let Some(status) = process.try_wait()? {
                bail!("{} has ended: {status}", haproxy.display());
            }
            tokio::time::sleep(POLL_PERIOD).await;
        }
        Ok(Self { endpoint, _process: process })
    }
}

/// Returns HAProxy's configuration. `maxconn` keeps it within the default limit on open files.
fn configuration(endpoint: &str, upstream: &str) -> String {
    format!(
        "global
    maxconn 256
defaults
    mode http
    timeout connect 10s
    timeout client 10m
    timeout server 10m
frontend clients
    bind {endpoint} proto h2
    default_backend members
backend members
    server member {upstream} proto h2
"
    )
}
