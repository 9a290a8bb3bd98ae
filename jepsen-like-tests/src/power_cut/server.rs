//! [`Server`]: a member under test, started and killed; it ends with the test, however that ends.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::bail;
use kelson_launcher::{Member, end_with_this_thread};
use kelson_proto::etcdserverpb::RangeRequest;
use kelson_proto::etcdserverpb::kv_client::KvClient;
use tokio::time::Instant;

use super::load::connect;

/// How long a member may take to serve.
const START_TIMEOUT: Duration = Duration::from_secs(60);
/// How long one question may take before it is asked again.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);
/// Pause between two questions.
const POLL_EVERY: Duration = Duration::from_millis(20);

/// A member, with the binary that it runs and the number of its starts.
pub(super) struct Server {
    binary: PathBuf,
    member: Member,
    starts: usize,
}

/// Members of one cluster, not started: one per data directory, with their logs in `logs`.
pub(super) fn cluster(binary: &Path, data: &[&Path], logs: &Path) -> Vec<Server> {
    let member = |(index, data): (usize, &&Path)| {
        // Often enough for cuts to meet checkpoints and purges.
        let mut member = Member::new(logs, &format!("m{index}"), &["--snapshot-count=2000"]);
        member.data_dir = data.join("data");
        member
    };
    let mut members: Vec<Member> = data.iter().enumerate().map(member).collect();
    Member::bootstrap(&mut members);
    let server = |(index, member)| Server { binary: binary.to_owned(), member, starts: index };
    members.into_iter().enumerate().map(server).collect()
}

/// Returns the key command of a member's start. Every second start turns encryption on, rotates the key or
/// turns it off, so that cuts meet conversions. etcd ignores the variable.
fn key_command(start: usize) -> String {
    let [one, two] = ["A", "B"].map(|digit| format!("{}A=", digit.repeat(42)));
    let lines = [format!("plaintext {one} {two}"), format!("{one} {two}"), format!("{two} {one}")];
    format!("printf '%s\\n' {}", lines[start / 2 % lines.len()])
}

impl Server {
    /// Where clients reach it.
    pub(super) fn endpoint(&self) -> String {
        self.member.client_url.clone()
    }

    /// Starts the process and does not wait for it.
    pub(super) fn start(&mut self) {
        let mut command = self.member.command(&self.binary);
        command.env("ETCD_ENCRYPTION_KEY_COMMAND", key_command(self.starts));
        end_with_this_thread(&mut command);
        self.member.spawn(&mut command);
        self.starts += 1;
    }

    /// SIGSTOP: it does nothing any more from now on. A call to the kernel that is under way goes on, and
    /// whoever made it never learns how it ended.
    pub(super) fn freeze(&self) {
        self.member.signal(libc::SIGSTOP);
    }

    /// SIGKILL, and waits for the end. One that has ended by itself meanwhile is as good.
    pub(super) fn kill(&mut self) {
        self.member.kill();
    }

    /// Waits until it answers a linearizable read.
    pub(super) async fn wait_until_it_serves(&mut self) -> anyhow::Result<()> {
        let deadline = Instant::now() + START_TIMEOUT;
        let mut client = KvClient::new(connect(&self.endpoint())?);
        let log = format!("{}/{}.log", self.member.scratch.display(), self.member.name);
        loop {
            let request = RangeRequest { key: "serves?".into(), ..RangeRequest::default() };
            if let Ok(Ok(_)) = tokio::time::timeout(ANSWER_TIMEOUT, client.range(request)).await {
                return Ok(());
            }
            if let Some(status) = self.member.exit_status() {
                bail!("the member did not start: {status}; its log is {log}");
            }
            if Instant::now() > deadline {
                bail!("the member does not serve after {START_TIMEOUT:?}; its log is {log}");
            }
            tokio::time::sleep(POLL_EVERY).await;
        }
    }
}
