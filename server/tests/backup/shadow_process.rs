//! [`Shadow`]: a `kelson shadow` process beside a member.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use kelson_launcher::{Member, Process, command_in, eventually};

use crate::backup::tools::kelson;

pub const EQUAL: &str = "equal to etcd";

pub struct Shadow {
    pub process: Process,
}

/// The directory of the copy of `member`.
pub fn directory(member: &Member) -> PathBuf {
    member.scratch.join(format!("{}.shadow", member.name))
}

/// The command line of a shadow of `member`.
pub fn shadow_command(member: &Member) -> Command {
    let mut command = command_in(&kelson(), &member.scratch);
    command.arg("shadow").env("ETCDCTL_ENDPOINTS", &member.client_url);
    command.arg("--etcd-data-dir").arg(&member.data_dir).arg("--data-dir").arg(directory(member));
    command
}

impl Shadow {
    /// Starts `command` with a new log.
    pub fn spawn(member: &Member, command: &mut Command) -> Self {
        let log = member.scratch.join(format!("{}.shadow.log", member.name));
        fs::write(&log, "").expect("a log file");
        Self { process: Process::spawn(command, &log) }
    }

    /// Starts a shadow of `member`, and waits for its first comparison.
    pub async fn of(member: &Member, flags: &[&str]) -> Self {
        let mut shadow = Self::spawn(member, shadow_command(member).args(flags));
        shadow.prints(EQUAL).await;
        shadow
    }

    pub fn log(&self) -> String {
        self.process.log()
    }

    /// Waits until the output contains `text`. The shadow must not end first.
    pub async fn prints(&mut self, text: &str) {
        eventually(text, async || self.process.has_ended() || self.log().contains(text)).await;
        assert!(self.log().contains(text), "the shadow does not print {text:?}:\n{}", self.log());
    }

    /// Waits for the end, which must have this exit code, and returns the output.
    pub async fn ends_with(mut self, code: i32) -> String {
        let status = eventually("the shadow to exit", async || self.process.exit_status()).await;
        assert_eq!(status.code(), Some(code), "{}", self.log());
        self.log()
    }

    pub async fn stop(self) -> String {
        self.process.signal(libc::SIGTERM);
        self.ends_with(0).await
    }
}
