//! A member whose log output is a full pipe keeps serving, and still exits.

use std::fs::{self, OpenOptions};
use std::io::{ErrorKind, PipeReader, Write};
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::fs::OpenOptionsExt;
use std::os::unix::process::ExitStatusExt;
use std::process::ExitStatus;

use kelson_launcher::http::metric;
use kelson_launcher::{PATIENCE, eventually};
use serde_json::Value;
use tempfile::TempDir;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, BufReader};
use tokio::net::unix::pipe::Receiver;
use tokio::process::Child;

use crate::daemon::life::client;
use crate::daemon::process::{Ports, command, healthy, set_soft_limit};
use crate::daemon::secure::put;

const DROPPED: &str = "kelson_log_dropped_lines_total";

/// A member that logs to stderr and stdout, which are one pipe that is full from the start, and to a file.
struct Stalled {
    child: Child,
    ports: Ports,
    pipe: PipeReader,
    scratch: TempDir,
}

impl Stalled {
    fn start(more_flags: &[String], fail_points: &str) -> Self {
        let (scratch, ports) = (tempfile::tempdir().expect("a scratch directory"), Ports::free());
        let (pipe, writer) = std::io::pipe().expect("a pipe");
        // A second open file description, so that the member's end stays blocking.
        let mut filler = OpenOptions::new()
            .write(true)
            .custom_flags(libc::O_NONBLOCK)
            .open(format!("/proc/self/fd/{}", writer.as_raw_fd()))
            .expect("the pipe opens");
        let full = std::iter::repeat_with(|| filler.write(&[b'\n'; 4096])).find_map(Result::err);
        assert_eq!(full.map(|error| error.kind()), Some(ErrorKind::WouldBlock));

        let mut flags = ports.flags(&scratch.path().join("data"));
        flags.push(format!("--log-outputs=stderr,stdout,{}", scratch.path().join("log").display()));
        flags.extend_from_slice(more_flags);
        let child = command(&flags)
            .env("GOFAIL_FAILPOINTS", fail_points)
            .current_dir(scratch.path())
            .stdout(writer.try_clone().expect("a descriptor"))
            .stderr(writer)
            .spawn()
            .expect("to start");
        Self { child, ports, pipe, scratch }
    }

    fn pid(&self) -> libc::pid_t {
        libc::pid_t::try_from(self.child.id().expect("running")).expect("a process id")
    }

    async fn exit(&mut self) -> ExitStatus {
        let exit = tokio::time::timeout(PATIENCE, self.child.wait()).await;
        exit.expect("an exit in spite of the full pipe").expect("a status")
    }

    /// The content of the log file; empty until the member has created it.
    fn log_file(&self) -> String {
        fs::read_to_string(self.scratch.path().join("log")).unwrap_or_default()
    }
}

#[tokio::test]
async fn the_member_serves_and_stops_on_sigterm() {
    let mut member = Stalled::start(&[], "raftBeforeSave=print");
    healthy(member.ports.metrics).await;
    put(&client(member.ports).await, "key".to_owned()).await.unwrap();
    // SAFETY: a plain system call on a child that has not been waited for.
    assert_eq!(unsafe { libc::kill(member.pid(), libc::SIGTERM) }, 0);
    assert_eq!(member.exit().await.code(), Some(0));
    let log = member.log_file();
    assert!(log.contains("closed etcd server"), "{log}");
    assert_eq!(log.contains("failpoint print: raftBeforeSave"), cfg!(debug_assertions));
}

#[tokio::test]
async fn the_member_exits_on_a_fault() {
    let mut member = Stalled::start(&[], "");
    healthy(member.ports.metrics).await;
    let channel = client(member.ports).await;
    set_soft_limit(member.pid(), libc::RLIMIT_FSIZE, 0);
    put(&channel, "key".to_owned()).await.unwrap_err();
    assert_eq!(member.exit().await.code(), Some(1));
}

#[tokio::test]
#[cfg_attr(not(debug_assertions), ignore = "needs fail points")]
async fn the_member_aborts_on_a_panic() {
    let mut member = Stalled::start(&[], "raftBeforeSave=panic");
    assert_eq!(member.exit().await.signal(), Some(libc::SIGABRT));
    let log = member.log_file();
    assert!(log.contains("failpoint panic: raftBeforeSave"), "{log}");
}

#[tokio::test]
#[cfg_attr(not(debug_assertions), ignore = "needs fail points")]
async fn a_panic_reaches_a_reader_that_resumes_before_the_flush_deadline() {
    const PANIC: &str = "failpoint panic: raftBeforeSave";
    // On a busy machine this reader may miss the deadline. Without a flush, every attempt fails.
    for _ in 0..5 {
        let mut member = Stalled::start(&[], "raftBeforeSave=panic");
        eventually("the panic", async || {
            member.child.try_wait().unwrap().is_some() || member.log_file().contains(PANIC)
        })
        .await;
        let mut pipe = Receiver::from_owned_fd(OwnedFd::from(member.pipe)).unwrap();
        let mut log = String::new();
        let read = tokio::time::timeout(PATIENCE, pipe.read_to_string(&mut log)).await;
        read.unwrap().unwrap();
        if log.contains(PANIC) {
            return;
        }
    }
    panic!("the panic never reached the pipe");
}

#[tokio::test]
async fn dropped_lines_are_counted_and_reported_when_the_reader_resumes() {
    // The arguments are logged on one line, which these make larger than a queue.
    let padding = vec![format!("--initial-cluster-token={}", "x".repeat(100_000)); 11];
    let flags = [padding, vec!["--initial-cluster-token=t".to_owned()]].concat();
    let member = Stalled::start(&flags, "");
    healthy(member.ports.metrics).await;
    assert_eq!(metric(member.ports.metrics, DROPPED).await, 3, "one for each output");
    let is_ready = async || member.log_file().contains("ready to serve client requests");
    eventually("the file is written while the pipe is full", is_ready).await;

    let pipe = Receiver::from_owned_fd(OwnedFd::from(member.pipe)).unwrap();
    let mut lines = BufReader::new(pipe).lines();
    let (mut dropped, mut ready) = (0, 0);
    while ready < 2 {
        let line = tokio::time::timeout(PATIENCE, lines.next_line()).await;
        let line = line.unwrap().unwrap().unwrap();
        if !line.is_empty() {
            let line: Value = serde_json::from_str(&line).unwrap();
            dropped += line["dropped-lines"].as_u64().unwrap_or(0);
            ready += u32::from(line["msg"] == "ready to serve client requests");
        }
    }
    assert_eq!(dropped, 2, "one each for stderr and stdout");
}
