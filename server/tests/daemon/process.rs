//! A `kelson` process with any command line, whose log is a pipe that the test reads line by line.

use std::path::{Path, PathBuf};
use std::process::ExitStatus;

use kelson_launcher::http::get;
use kelson_launcher::{PATIENCE, Process, eventually, member_flags};
use serde_json::Value;
use tokio::io::{AsyncBufReadExt, BufReader, Lines};
use tokio::net::TcpStream;
use tokio::process::{ChildStderr, Command};

use crate::KELSON;

/// What a process that has ended left behind.
pub struct Ended {
    pub code: Option<i32>,
    pub stdout: String,
    pub stderr: String,
}

/// A command without the environment's settings.
pub fn command(arguments: &[String]) -> Command {
    let mut command = Command::from(kelson_launcher::command(KELSON));
    command.args(arguments).kill_on_drop(true);
    command
}

/// As [`run_owned`], on a file system without any room: no write to a file succeeds.
pub async fn run_without_space(arguments: &[String]) -> Ended {
    let mut command = command(arguments);
    let no_room = || {
        let none = libc::rlimit { rlim_cur: 0, rlim_max: 0 };
        // SAFETY: a plain system call with a pointer to a live value of the right type.
        match unsafe { libc::setrlimit(libc::RLIMIT_FSIZE, &raw const none) } {
            0 => Ok(()),
            _ => Err(std::io::Error::last_os_error()),
        }
    };
    // SAFETY: the closure makes one system call and allocates nothing.
    unsafe { command.pre_exec(no_room) };
    ended(command).await
}

/// Runs a command line that is not expected to serve.
pub async fn run(arguments: &[&str], environment: &[(&str, &str)]) -> Ended {
    let arguments: Vec<String> = arguments.iter().map(|&argument| argument.to_owned()).collect();
    run_owned(&arguments, environment).await
}

/// As [`run`].
pub async fn run_owned(arguments: &[String], environment: &[(&str, &str)]) -> Ended {
    let mut command = command(arguments);
    command.envs(environment.iter().copied());
    ended(command).await
}

async fn ended(mut command: Command) -> Ended {
    let output = tokio::time::timeout(PATIENCE, command.output()).await.expect("to end").expect("to run");
    Ended {
        code: output.status.code(),
        stdout: String::from_utf8(output.stdout).expect("text"),
        stderr: String::from_utf8(output.stderr).expect("text"),
    }
}

/// Three ports that nobody uses at the moment.
#[derive(Clone, Copy, Debug)]
pub struct Ports {
    pub client: u16,
    pub peer: u16,
    pub metrics: u16,
}

impl Ports {
    pub fn free() -> Self {
        let ports = kelson_ports::free_ports(3).expect("a machine has free ports");
        let [client, peer, metrics] = ports.try_into().expect("as many as asked for");
        Self { client, peer, metrics }
    }

    /// Flags of a member called `m` that is its whole cluster.
    pub fn flags(self, data_dir: &Path) -> Vec<String> {
        let url = |port: u16| format!("http://127.0.0.1:{port}");
        let mut flags = member_flags("m", data_dir, &url(self.client), &url(self.peer));
        flags.extend([
            format!("--listen-metrics-urls={}", url(self.metrics)),
            "--heartbeat-interval=50".to_owned(),
            "--election-timeout=250".to_owned(),
        ]);
        flags
    }
}

/// A running process.
pub struct Daemon {
    child: Process,
    log: Lines<BufReader<ChildStderr>>,
    /// Lines read so far.
    pub seen: Vec<Value>,
}

impl Daemon {
    pub fn start(arguments: &[String], environment: &[(&str, PathBuf)]) -> Self {
        let mut command = command(arguments);
        command.envs(environment.iter().map(|(name, value)| (*name, value)));
        Self::spawn(command)
    }

    /// Starts `command` and captures its log.
    pub fn spawn(mut command: Command) -> Self {
        let (child, log) = Process::spawn_piped(command.as_std_mut());
        let log = BufReader::new(ChildStderr::from_std(log).expect("a pipe")).lines();
        Self { child, log, seen: Vec::new() }
    }

    /// Starts a member that is its whole cluster and waits until it serves.
    pub async fn serving(ports: Ports, data_dir: &Path) -> Self {
        let mut daemon = Self::start(&ports.flags(data_dir), &[]);
        daemon.line("ready to serve client requests").await;
        daemon
    }

    /// Reads the log up to the line with that message.
    pub async fn line(&mut self, message: &str) -> Value {
        let search = async {
            while let Some(line) = self.log.next_line().await.expect("readable") {
                let line: Value =
                    serde_json::from_str(&line).unwrap_or_else(|_| panic!("no line of JSON: {line}"));
                self.seen.push(line.clone());
                if line["msg"] == message {
                    return Some(line);
                }
            }
            None
        };
        let found = tokio::time::timeout(PATIENCE, search).await.ok().flatten();
        found.unwrap_or_else(|| panic!("no {message:?} in {:#?}", self.seen))
    }

    /// From now on every write to a file fails.
    #[cfg(target_os = "linux")]
    pub fn refuse_writes(&self) {
        set_soft_limit(self.pid(), libc::RLIMIT_FSIZE, 0);
    }

    pub fn pid(&self) -> libc::pid_t {
        self.child.pid()
    }

    pub fn signal(&self, signal: i32) {
        self.child.signal(signal);
    }

    /// Reads the rest of the log and waits for the end.
    pub async fn end(&mut self) -> ExitStatus {
        let end = async {
            while let Some(line) = self.log.next_line().await.expect("readable") {
                self.seen.push(serde_json::from_str(&line).expect("a line of JSON"));
            }
            eventually("its exit", async || self.child.exit_status()).await
        };
        tokio::time::timeout(PATIENCE, end).await.expect("to end")
    }

    /// Ends it as a service manager does.
    pub async fn stop(mut self) -> Vec<Value> {
        self.signal(libc::SIGTERM);
        let status = self.end().await;
        assert_eq!(status.code(), Some(0), "{status} {:#?}", self.seen);
        self.seen
    }
}

/// Waits until `/health` on `port` reports a healthy member, without reading the member's log.
pub async fn healthy(port: u16) {
    eventually("a healthy member", async || {
        TcpStream::connect(("127.0.0.1", port)).await.is_ok() && get(port, "/health").await.0 == 200
    })
    .await;
}

/// Sets the soft limit on `resource` of a running child process.
#[cfg(target_os = "linux")]
pub fn set_soft_limit(pid: libc::pid_t, resource: libc::__rlimit_resource_t, soft: u64) {
    let mut limit = libc::rlimit { rlim_cur: 0, rlim_max: 0 };
    // SAFETY: each pointer is null or to a live value of the right type.
    unsafe {
        assert_eq!(libc::prlimit(pid, resource, std::ptr::null(), &raw mut limit), 0);
        limit.rlim_cur = soft;
        assert_eq!(libc::prlimit(pid, resource, &raw const limit, std::ptr::null_mut()), 0);
    }
}

/// Replaces `file` in one step, as tools that rotate certificates do.
pub fn replace(file: &Path, contents: impl AsRef<[u8]>) {
    let staged = file.with_extension("new");
    std::fs::write(&staged, contents).expect("writable");
    std::fs::rename(&staged, file).expect("writable");
}
