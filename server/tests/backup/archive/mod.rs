//! The continuous archive, with real members. The simulation has the schedules; these tests have the
//! commands, the files and the flags.

mod bucket;
#[cfg(test)]
mod check;
mod clouds;
mod commands;
mod credentials;
mod emptied;
mod gaps;
mod init;
mod isolation;
mod manual;
mod member;
mod outages;
mod put_back;
mod reading;
mod reverted;
mod s3;
// The attribute lets clippy see that the functions for `on_each_provider!` are tests.
#[cfg(test)]
mod stores;
mod undo;
#[cfg(test)]
mod upkeep;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;

use kelson_launcher::{Member, command_in, eventually, outcome};
use rand::{Rng, SeedableRng};
use serde_json::Value;

use crate::backup::data::Client;
use crate::backup::member::{LOST_DATA, cluster};
use crate::backup::tools::kelson;

/// How the names of the variables begin, in upper case, that could lead a test to a real bucket, identity or
/// proxy.
const FOREIGN_VARIABLES: [&str; 9] =
    ["AWS_", "AZURE_", "GCE_", "GOOGLE_", "IDENTITY_", "ALL_PROXY", "HTTP_PROXY", "HTTPS_PROXY", "NO_PROXY"];

/// An archive, and how to reach it.
struct Archive {
    scratch: PathBuf,
    url: String,
    variables: BTreeMap<String, String>,
}

impl Archive {
    fn in_directory(scratch: &Path) -> Self {
        Self {
            scratch: scratch.to_owned(),
            url: format!("file://{}/archive", scratch.display()),
            variables: BTreeMap::new(),
        }
    }

    fn kelson(&self) -> Command {
        let mut command = command_in(&kelson(), &self.scratch);
        for (name, _) in std::env::vars_os() {
            let upper = name.to_string_lossy().to_uppercase();
            if FOREIGN_VARIABLES.iter().any(|prefix| upper.starts_with(prefix)) {
                command.env_remove(name);
            }
        }
        // The real home directory may have a login of `gcloud`.
        command.env("HOME", &self.scratch).envs(&self.variables);
        command
    }

    /// Sets variables for the members and commands that start from now on.
    fn set(&mut self, variables: &[(&str, &str)]) {
        let owned = variables.iter().map(|(name, value)| (name.to_string(), value.to_string()));
        self.variables.extend(owned);
    }

    /// Returns all that `kelson doctor` prints about `member`, whatever it finds.
    fn doctor(&self, member: &Member) -> String {
        let output = self.kelson().args(["doctor", "--endpoints", &member.client_url]).output();
        let output = output.expect("it starts");
        String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned()
    }

    /// Starts `members` with this archive, and waits until they serve.
    async fn start(&self, members: &mut [Member], flags: &[&str]) {
        for member in members.iter_mut() {
            member.start_with(self.kelson().args(["--archive-url", &self.url]).args(flags));
        }
        for member in members {
            member.ready().await;
        }
    }

    /// Starts `member` on an empty directory, which must refuse to bootstrap. It is then killed and wiped.
    async fn refuses_bootstrap(&self, member: &mut Member) {
        member.start_with(self.kelson().args(["--archive-url", &self.url]));
        member.logs(LOST_DATA).await;
        member.kill();
        member.wipe();
    }

    /// Starts a single member, and waits for its first base.
    async fn single(&self, name: &str, flags: &[&str]) -> (Member, Client) {
        let mut members = cluster::<1>(&self.scratch, name);
        self.start(&mut members, flags).await;
        let [member] = members;
        member.logs("archived a base").await;
        let client = Client::of(&member).await;
        (member, client)
    }

    /// Runs `kelson archive` with the first word of `line`, the URL and the other words.
    fn run(&self, line: &str) -> Result<String, String> {
        let (subcommand, flags) = line.split_once(' ').unwrap_or((line, ""));
        outcome(self.kelson().args(["archive", subcommand, &self.url]).args(flags.split_whitespace()))
    }

    fn json(&self, line: &str) -> Vec<Value> {
        let lines = self.run(&format!("{line} -w json")).unwrap_or_default();
        lines.lines().map(|line| serde_json::from_str(line).expect(line)).collect()
    }

    /// Waits until the newest timeline can be restored up to `revision`, and returns its line of `list`.
    async fn reaches(&self, revision: i64) -> Value {
        let has = |timeline: &Value| timeline["ranges"].as_array()?.last()?["to_revision"].as_i64();
        eventually(&format!("revision {revision} in the archive"), async || {
            tokio::time::sleep(std::time::Duration::from_millis(200)).await;
            self.json("list").pop().filter(|timeline| has(timeline) >= Some(revision))
        })
        .await
    }

    /// Returns the files of an archive in a directory whose path has `part`, in order.
    fn files(&self, part: &str) -> Vec<PathBuf> {
        let root = self.scratch.join("archive");
        let files = crate::backup::tools::tree(&root).into_iter().filter(|(_, checksum)| checksum.is_some());
        let paths = files.map(|(path, _)| root.join(path));
        paths.filter(|path| path.to_string_lossy().contains(part)).collect()
    }

    /// Exports the moment that `flags` select, and starts a member named `name` on the result.
    async fn restored(&self, name: &str, flags: &str) -> Member {
        self.run(&format!("export {flags} {name}.db")).expect(flags);
        let [mut member] = cluster::<1>(&self.scratch, name);
        member.restore_unchanged(&kelson(), &format!("{name}.db")).expect("a restore");
        member.start(&kelson(), &[]);
        member.ready().await;
        member
    }
}

fn noise(bytes: usize) -> Vec<u8> {
    let mut noise = vec![0; bytes];
    rand::rngs::StdRng::seed_from_u64(1).fill_bytes(&mut noise);
    noise
}

fn text(value: &Value) -> &str {
    value.as_str().expect("a string")
}
