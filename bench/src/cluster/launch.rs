//! [`Launch`]: the command line, the environment and the volume of one member.

use std::path::{Path, PathBuf};
use std::process::Stdio;

use anyhow::Context;
use kelson_ports::free_ports;
use tokio::process::{Child, Command};

use super::memory_limit::MemoryLimit;
use super::secrets::Secrets;
use super::setup::Setup;
use super::volume::Volume;
use crate::client::tls::{self, CredentialFiles, Credentials};

/// The size of a volume as a multiple of the quota, which allows for the WAL and for a second copy of the
/// database. The image takes only the space that was written.
const VOLUME_BYTES_PER_QUOTA_BYTE: u64 = 2;

/// What a member's command line is made of.
pub(super) struct Launch {
    pub(super) binary: String,
    pub(super) setup: Setup,
    /// The cluster's directory, which holds `data` or the mount point of `volume`.
    directory: PathBuf,
    pub(super) data: PathBuf,
    pub(super) volume: Option<Volume>,
    pub(super) memory_limit: Option<MemoryLimit>,
    pub(super) credentials: Option<CredentialFiles>,
    pub(super) secrets: Secrets,
    /// Whether the member joins a cluster that exists.
    pub(super) joins: bool,
    pub(super) name: String,
    pub(super) ports: Ports,
    initial_cluster: String,
}

#[derive(Clone, Copy)]
pub(super) struct Ports {
    pub(super) client: u16,
    peer: u16,
    pub(super) metrics: u16,
}

impl Ports {
    fn free(members: usize) -> anyhow::Result<Vec<Self>> {
        let of_member = |ports: &[u16]| Self { client: ports[0], peer: ports[1], metrics: ports[2] };
        Ok(free_ports(3 * members)?.chunks(3).map(of_member).collect())
    }
}

/// Creates the files that the members of a new cluster share in `directory`, and returns their command lines.
pub(super) fn of_cluster(binary: &str, directory: &Path, setup: Setup) -> anyhow::Result<Vec<Launch>> {
    let ports = Ports::free(setup.members)?;
    let credentials = setup.mutual_tls.then(|| Credentials::shared()?.write(directory));
    let credentials = credentials.transpose()?;
    let secrets = Secrets::create(directory, setup.extras)?;
    let name = |number: usize| format!("m{number}");
    let all: Vec<String> = ports
        .iter()
        .enumerate()
        .map(|(number, ports)| format!("{}={}", name(number), url(setup, ports.peer)))
        .collect();
    let launches = ports.iter().enumerate().map(|(number, ports)| {
        let (data, volume) = data_directory(setup, directory, &name(number))?;
        Ok(Launch {
            binary: binary.to_owned(),
            setup,
            directory: directory.to_owned(),
            data,
            volume,
            memory_limit: None,
            credentials: credentials.clone(),
            secrets: secrets.clone(),
            joins: false,
            name: name(number),
            ports: *ports,
            initial_cluster: all.join(","),
        })
    });
    launches.collect()
}

/// Returns the path of the data directory of the member `name`, and creates its volume if `setup` has one.
/// The data directory is below the volume's root, because a restore refuses a directory that exists.
fn data_directory(setup: Setup, directory: &Path, name: &str) -> anyhow::Result<(PathBuf, Option<Volume>)> {
    let Some(spec) = setup.volume else {
        return Ok((directory.join(name), None));
    };
    let bytes = VOLUME_BYTES_PER_QUOTA_BYTE * setup.quota_bytes;
    let volume = Volume::create(spec, bytes, directory.join(name).with_extension("volume"))?;
    Ok((volume.mount_point().join(name), Some(volume)))
}

fn url(setup: Setup, port: u16) -> String {
    let scheme = if setup.mutual_tls { tls::SCHEME } else { "http://" };
    format!("{scheme}127.0.0.1:{port}")
}

impl Launch {
    /// Returns the command line of a single member in `directory`, with this one's certificates but without
    /// its secrets.
    pub(super) fn alone(&self, name: &str, directory: &Path) -> anyhow::Result<Self> {
        let ports = Ports::free(1)?[0];
        let (data, volume) = data_directory(self.setup, directory, name)?;
        Ok(Self {
            binary: self.binary.clone(),
            setup: self.setup,
            directory: directory.to_owned(),
            data,
            volume,
            memory_limit: None,
            credentials: self.credentials.clone(),
            secrets: Secrets::default(),
            joins: false,
            name: name.to_owned(),
            ports,
            initial_cluster: format!("{name}={}", url(self.setup, ports.peer)),
        })
    }

    /// Returns the command line of an additional member of this one's cluster, without its secrets.
    pub(super) fn joining(&self, name: &str, directory: &Path) -> anyhow::Result<Self> {
        let mut launch = self.alone(name, directory)?;
        launch.initial_cluster = format!("{},{}", self.initial_cluster, launch.initial_cluster);
        launch.joins = true;
        Ok(launch)
    }

    pub(super) fn peer_url(&self) -> String {
        url(self.setup, self.ports.peer)
    }

    /// Returns the flags that a member shares with the `snapshot restore` that creates its directory.
    pub(super) fn identity(&self) -> [String; 4] {
        [
            format!("--name={}", self.name),
            format!("--data-dir={}", self.data.display()),
            format!("--initial-advertise-peer-urls={}", self.peer_url()),
            format!("--initial-cluster={}", self.initial_cluster),
        ]
    }

    pub(super) fn spawn(&self) -> anyhow::Result<Child> {
        let (client, peer) = (url(self.setup, self.ports.client), self.peer_url());
        let mut command = self.program();
        command
            .args(self.identity())
            .args(["--listen-client-urls", &client])
            .args(["--advertise-client-urls", &client])
            .args(["--listen-peer-urls", &peer])
            .args(["--quota-backend-bytes", &self.setup.quota_bytes.to_string()])
            .arg(format!("--listen-metrics-urls=http://127.0.0.1:{}", self.ports.metrics))
            .args(["--log-level", if self.setup.keeps_logs { "info" } else { "error" }])
            .envs(self.secrets.variables());
        if self.joins {
            command.args(["--initial-cluster-state", "existing"]);
        }
        if let Some(files) = &self.credentials {
            for side in ["", "peer-"] {
                command.arg(format!("--{side}client-cert-auth"));
                command.arg(format!("--{side}trusted-ca-file")).arg(&files.ca);
                command.arg(format!("--{side}cert-file")).arg(&files.certificate);
                command.arg(format!("--{side}key-file")).arg(&files.key);
            }
        }
        if let Some(workers) = self.setup.workers {
            command.env("ETCD_WORKER_THREADS", workers.to_string());
        }
        if let Some(limit) = &self.memory_limit {
            limit.apply_to(&mut command)?;
        }
        command
            .stdout(Stdio::null())
            .stderr(self.log()?)
            .kill_on_drop(true)
            .spawn()
            .with_context(|| format!("cannot start {}", command.as_std().get_program().display()))
    }

    fn program(&self) -> Command {
        if !self.setup.callgrind {
            return Command::new(&self.binary);
        }
        let mut command = Command::new("valgrind");
        command
            .args([
                "--tool=callgrind",
                "--collect-systime=yes",
                "--compress-strings=no",
            ])
            .arg(format!("--callgrind-out-file={}", self.profile().display()))
            .arg(&self.binary)
            .args(["--heartbeat-interval", "1000", "--election-timeout", "10000"])
            // Requests are slow only because of callgrind, so their reports must not be counted.
            .arg("--warning-unary-request-duration=1h");
        command
    }

    /// Returns the path to which callgrind adds `.N` for its Nth profile.
    pub(super) fn profile(&self) -> PathBuf {
        self.data.with_extension("callgrind")
    }

    fn log(&self) -> anyhow::Result<Stdio> {
        let Some(directory) = self.directory.parent().filter(|_| self.setup.keeps_logs) else {
            return Ok(Stdio::null());
        };
        let path = directory.join(&self.name).with_extension("log");
        let file = std::fs::File::options().create(true).append(true).open(&path);
        Ok(file.with_context(|| path.display().to_string())?.into())
    }
}
