//! [`Member`]: the name, ports, directories and log on which Kelson or etcd can be started.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus};

use rustix::process::Signal;
use tonic::transport::{Channel, Endpoint};

use crate::membership::unused_url;
use crate::process::print_tail_on_panic;
use crate::{Client, PATIENCE, Process, command, command_in, eventually, http, member_flags, outcome};

/// One member, running or not. A change to a field takes effect at the next start. If the test fails,
/// dropping the member prints the end of its log.
pub struct Member {
    /// The value of `--name`.
    pub name: String,
    /// The directory that holds the log. The members of a test share it.
    pub scratch: PathBuf,
    /// The value of `--data-dir`.
    pub data_dir: PathBuf,
    /// The value of `--wal-dir`, if any.
    pub wal_dir: Option<PathBuf>,
    /// The URL that it listens on and advertises for clients.
    pub client_url: String,
    /// The URL that it listens on and advertises for peers.
    pub peer_url: String,
    /// The value of `--initial-cluster`. If it is empty, the flag is left out.
    pub initial_cluster: String,
    /// Whether it has `--witness` in place of `--advertise-client-urls`.
    pub is_witness: bool,
    /// Further flags, which override the others.
    pub flags: Vec<String>,
    /// The variables that [`Member::command`] sets.
    pub environment: BTreeMap<&'static str, String>,
    /// The network namespace in which [`Member::command`] runs, if not the test's own.
    #[cfg(target_os = "linux")]
    pub namespace: Option<std::sync::Arc<crate::Namespace>>,
    process: Option<Process>,
}

impl Member {
    /// Returns a member with free ports of loopback and a data directory below `scratch`. It is not started.
    pub fn new(scratch: &Path, name: &str, flags: &[&str]) -> Self {
        Self {
            name: name.to_owned(),
            scratch: scratch.to_owned(),
            data_dir: scratch.join(name),
            wal_dir: None,
            client_url: unused_url(),
            peer_url: unused_url(),
            initial_cluster: String::new(),
            is_witness: false,
            flags: flags.iter().map(|&flag| flag.to_owned()).collect(),
            environment: BTreeMap::new(),
            #[cfg(target_os = "linux")]
            namespace: None,
            process: None,
        }
    }

    /// Makes `members` the initial cluster of each of them.
    pub fn bootstrap(members: &mut [Self]) {
        let entries = members.iter().map(|member| format!("{}={}", member.name, member.peer_url));
        let all = entries.collect::<Vec<_>>().join(",");
        for member in members {
            member.initial_cluster.clone_from(&all);
        }
    }

    /// Returns the flags with which the member is started.
    pub fn server_flags(&self) -> Vec<String> {
        let mut flags = member_flags(&self.name, &self.data_dir, &self.client_url, &self.peer_url);
        if self.is_witness {
            flags.retain(|flag| !flag.starts_with("--advertise-client-urls="));
            flags.push("--witness".to_owned());
        }
        if !self.initial_cluster.is_empty() {
            flags.push(format!("--initial-cluster={}", self.initial_cluster));
        }
        flags.extend(self.wal_dir.iter().map(|path| format!("--wal-dir={}", path.display())));
        [&flags[..], &self.flags].concat()
    }

    /// Returns a command for `program` with the member's environment and namespace, and without flags.
    pub fn command(&self, program: &Path) -> Command {
        let mut launch = command(program);
        #[cfg(target_os = "linux")]
        if let Some(namespace) = &self.namespace {
            launch = namespace.command(program);
        }
        launch.envs(&self.environment);
        launch
    }

    /// Adds the member's flags to `command` and starts it, without waiting. Its output is appended to the
    /// log.
    pub fn spawn(&mut self, command: &mut Command) {
        assert!(self.process.is_none(), "{} is running", self.name);
        self.process = Some(Process::spawn(command.args(self.server_flags()), &self.log_path()));
    }

    /// Like [`Member::spawn`], but empties the log first.
    pub fn start_with(&mut self, command: &mut Command) {
        fs::write(self.log_path(), "").expect("a log file");
        self.spawn(command);
    }

    /// Like [`Member::start_with`], for `program` with `flags`, which runs in the scratch directory.
    pub fn start(&mut self, program: &Path, flags: &[&str]) {
        self.start_with(self.command(program).current_dir(&self.scratch).args(flags));
    }

    /// Starts `program`, which must exit with 1, and returns its log.
    pub async fn refusal(&mut self, program: &Path) -> String {
        self.start(program, &[]);
        assert_eq!(self.ended().await.code(), Some(1), "{}", self.log());
        self.log()
    }

    /// Returns the command with which `tool` restores this member. `line` has the file and further flags.
    pub fn restoring(&self, tool: &Path, line: &str) -> Command {
        let shared = ["--name=", "--data-dir=", "--wal-dir=", "--initial-"];
        let mut flags = self.server_flags();
        flags.retain(|flag| shared.iter().any(|start| flag.starts_with(start)));
        let mut command = command_in(tool, &self.scratch);
        command.args(["snapshot", "restore"]);
        command.args(line.split_whitespace()).args(flags);
        command
    }

    /// Runs [`Member::restoring`], and returns its [`outcome`].
    pub fn restore(&self, tool: &Path, line: &str) -> Result<String, String> {
        outcome(&mut self.restoring(tool, line))
    }

    /// As [`Member::restore`], and keeps the snapshot's revision and history, as etcd's tools do by default.
    pub fn restore_unchanged(&self, tool: &Path, line: &str) -> Result<String, String> {
        let is_of_etcd = tool.ends_with("etcdutl") || tool.ends_with("etcdctl");
        outcome(self.restoring(tool, line).args((!is_of_etcd).then_some("--keep-revision")))
    }

    fn log_path(&self) -> PathBuf {
        self.scratch.join(format!("{}.log", self.name))
    }

    /// Returns the content of the log.
    pub fn log(&self) -> String {
        fs::read_to_string(self.log_path()).unwrap_or_default()
    }

    /// Waits until the log contains `text`.
    pub async fn logs(&self, text: &str) {
        let what = format!("{} to log {text:?}", self.name);
        eventually(&what, async || self.log().contains(text)).await;
    }

    /// Waits until the log reports that the member serves clients.
    pub async fn ready(&self) {
        self.logs("ready to serve client requests").await;
    }

    /// Returns the process, from its start until it is killed or seen to end.
    pub fn process(&self) -> Option<&Process> {
        self.process.as_ref()
    }

    /// Sends the signal with this number to the running member.
    pub fn signal(&self, number: i32) {
        self.process().expect("the member runs").signal(number);
    }

    /// Returns the exit status once, if the process has ended. The member can then be started again.
    pub fn exit_status(&mut self) -> Option<ExitStatus> {
        let status = self.process.as_mut()?.exit_status()?;
        self.process = None;
        Some(status)
    }

    /// Waits until the process has ended.
    pub async fn ended(&mut self) -> ExitStatus {
        eventually(&format!("{} to exit", self.name), async || self.exit_status()).await
    }

    /// Sends SIGTERM, and waits until the process has ended.
    pub async fn stop(&mut self) -> ExitStatus {
        self.signal(Signal::TERM.as_raw());
        let status = self.ended().await;
        assert_ne!(status.signal(), Some(Signal::ABORT.as_raw()), "{} has aborted", self.name);
        status
    }

    /// Ends the process, if there is one, with SIGKILL.
    pub fn kill(&mut self) {
        self.process = None;
    }

    /// Removes the data directory.
    pub fn wipe(&self) {
        fs::remove_dir_all(&self.data_dir).expect("a data directory");
    }

    /// Returns the `host:port` of the client URL.
    pub fn endpoint(&self) -> &str {
        self.client_url.trim_start_matches("http://")
    }

    /// Returns a new client, which connects at its first call.
    pub fn client(&self) -> Client {
        Client::of(self.endpoint())
    }

    /// Connects to the client port. A call on the connection fails after [`PATIENCE`].
    pub async fn channel(&self) -> Channel {
        let endpoint = Endpoint::from_shared(self.client_url.clone()).expect("a URL");
        endpoint.timeout(PATIENCE).connect().await.expect("the member listens")
    }

    /// Returns the [`http::metric`] `series` of the client port.
    pub async fn metric(&self, series: &str) -> u64 {
        http::metric(self.endpoint(), series).await
    }
}

impl Drop for Member {
    fn drop(&mut self) {
        // A running process prints its log itself.
        if self.process.is_none() {
            print_tail_on_panic(&self.log_path());
        }
    }
}
