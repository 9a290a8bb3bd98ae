//! [`Member`]: a set of flags and directories on which Kelson or etcd can be started.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus};
use std::time::Duration;

use kelson_launcher::Process;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tonic::transport::{Channel, Endpoint};

use crate::backup::tools::{command, outcome};

/// How long anything that a test waits for may take on a busy machine.
const TIMEOUT: Duration = Duration::from_secs(90);

pub struct Member {
    pub name: String,
    /// The working directory, which the members of a test share.
    pub scratch: PathBuf,
    pub data_dir: PathBuf,
    pub wal_dir: Option<PathBuf>,
    pub client_url: String,
    pub peer_url: String,
    pub initial_cluster: String,
    child: Option<Process>,
}

/// Returns the members of a new cluster, with names that start with `prefix`. None is running.
pub fn cluster<const N: usize>(scratch: &Path, prefix: &str) -> [Member; N] {
    let ports = kelson_ports::free_ports(2 * N).expect("free ports");
    let url = |place: usize| format!("http://127.0.0.1:{}", ports[place]);
    let peers: Vec<_> = (0..N)
        .map(|number| format!("{prefix}{number}={}", url(N + number)))
        .collect();
    std::array::from_fn(|number| Member {
        name: format!("{prefix}{number}"),
        scratch: scratch.to_owned(),
        data_dir: scratch.join(format!("{prefix}{number}")),
        wal_dir: None,
        client_url: url(number),
        peer_url: url(N + number),
        initial_cluster: peers.join(","),
        child: None,
    })
}

/// Starts `program` on all `members` and waits until they serve.
pub async fn start_all(members: &mut [Member], program: &Path, flags: &[&str]) {
    members.iter_mut().for_each(|member| member.start(program, flags));
    for member in members {
        member.ready().await;
    }
}

/// Moves the leader of the running `members` to the first place.
pub async fn leader_first(members: &mut [Member]) {
    let leader = eventually(async || {
        for (place, member) in members.iter().enumerate() {
            if member.metric("etcd_server_is_leader").await == 1 {
                return Some(place);
            }
        }
        None
    });
    let leader = leader.await.expect("a leader");
    members.swap(0, leader);
}

/// Polls `condition` until it returns a value; `None` after [`TIMEOUT`].
pub async fn eventually<T>(mut condition: impl AsyncFnMut() -> Option<T>) -> Option<T> {
    let polling = async {
        loop {
            match condition().await {
                Some(value) => return value,
                None => tokio::time::sleep(Duration::from_millis(30)).await,
            }
        }
    };
    tokio::time::timeout(TIMEOUT, polling).await.ok()
}

impl Member {
    /// The flags that a restore shares with the server.
    fn flags(&self) -> Vec<String> {
        let mut flags = vec![
            format!("--name={}", self.name),
            format!("--data-dir={}", self.data_dir.display()),
            format!("--initial-advertise-peer-urls={}", self.peer_url),
            format!("--initial-cluster={}", self.initial_cluster),
        ];
        flags.extend(
            self.wal_dir
                .iter()
                .map(|path| format!("--wal-dir={}", path.display())),
        );
        flags
    }

    /// The flags with which this member is started.
    pub fn server_flags(&self) -> Vec<String> {
        let mut flags = self.flags();
        flags.extend([
            format!("--listen-client-urls={}", self.client_url),
            format!("--advertise-client-urls={}", self.client_url),
            format!("--listen-peer-urls={}", self.peer_url),
            "--heartbeat-interval=50".to_owned(),
            "--election-timeout=500".to_owned(),
        ]);
        flags
    }

    /// The process id, if it runs.
    pub fn pid(&self) -> Option<i32> {
        self.child.as_ref().map(Process::pid)
    }

    /// The command with which `tool` restores this member. `line` has the file and further flags.
    pub fn restoring(&self, tool: &Path, line: &str) -> Command {
        let mut command = command(tool, &self.scratch);
        command
            .args(["snapshot", "restore"])
            .args(line.split_whitespace())
            .args(self.flags());
        command
    }

    pub fn restore(&self, tool: &Path, line: &str) -> Result<String, String> {
        outcome(&mut self.restoring(tool, line))
    }

    pub fn start(&mut self, program: &Path, flags: &[&str]) {
        self.start_with(command(program, &self.scratch).args(flags));
    }

    /// Adds the member's flags to `command` and starts it, with a new log.
    pub fn start_with(&mut self, command: &mut Command) {
        assert!(self.child.is_none(), "{} is running", self.name);
        command.args(self.server_flags());
        fs::write(self.log_path(), "").expect("a log file");
        self.child = Some(Process::spawn(command, &self.log_path()));
    }

    fn log_path(&self) -> PathBuf {
        self.scratch.join(format!("{}.log", self.name))
    }

    pub fn log(&self) -> String {
        fs::read_to_string(self.log_path()).unwrap_or_default()
    }

    /// Waits until the log of the current run contains `text`.
    pub async fn logs(&self, text: &str) {
        let found = eventually(async || self.log().contains(text).then_some(())).await;
        assert!(
            found.is_some(),
            "{} does not log {text:?}:\n{}",
            self.name,
            self.log()
        );
    }

    pub async fn ready(&self) {
        self.logs("ready to serve client requests").await;
    }

    /// Waits until the process has ended.
    pub async fn ended(&mut self) -> ExitStatus {
        let child = self.child.as_mut().expect("running");
        let status = eventually(async || child.exit_status()).await;
        let status = status.unwrap_or_else(|| panic!("{} does not end:\n{}", self.name, self.log()));
        self.child = None;
        status
    }

    /// Starts `program`, which must refuse to run, and returns its log.
    pub async fn refusal(&mut self, program: &Path) -> String {
        self.start(program, &[]);
        assert_eq!(self.ended().await.code(), Some(1), "{}", self.log());
        self.log()
    }

    pub fn signal(&self, signal: i32) {
        self.child.as_ref().expect("running").signal(signal);
    }

    pub async fn stop(&mut self) {
        self.signal(libc::SIGTERM);
        self.ended().await;
    }

    /// Removes the data directory.
    pub fn wipe(&self) {
        fs::remove_dir_all(&self.data_dir).expect("a data directory");
    }

    pub fn kill(&mut self) {
        self.child = None;
    }

    pub async fn channel(&self) -> Channel {
        let endpoint = Endpoint::from_shared(self.client_url.clone())
            .expect("a URL")
            .timeout(TIMEOUT);
        endpoint.connect().await.expect("the member listens")
    }

    /// The value of a metric without labels.
    pub async fn metric(&self, name: &str) -> u64 {
        metric(&self.client_url, name).await
    }
}

/// The value of the series `name` at `url`.
pub async fn metric(url: &str, name: &str) -> u64 {
    let address = url.trim_start_matches("http://");
    let mut stream = TcpStream::connect(address).await.expect("the member listens");
    stream
        .write_all(b"GET /metrics HTTP/1.0\r\n\r\n")
        .await
        .expect("writable");
    let mut text = String::new();
    stream.read_to_string(&mut text).await.expect("text");
    let value = text
        .lines()
        .find_map(|line| line.strip_prefix(name)?.trim().parse().ok());
    value.expect(name)
}

impl Drop for Member {
    fn drop(&mut self) {
        self.kill();
        if std::thread::panicking() {
            let last = kelson_launcher::tail(&self.log());
            eprintln!("the last lines of {}:\n{last}", self.name);
        }
    }
}
