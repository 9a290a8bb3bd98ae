//! Runs the checks of `kelson check-adoption` in a child process, as the user that Kelson will run as.

use std::io::Write;
use std::process::{Command, Stdio};

use anyhow::{Context, anyhow};
use serde::de::DeserializeOwned;

use super::account::Account;
use super::invocation::ServerInvocation;
use super::protocol::{AGENT_COMMAND, Call, Findings, Options, REPLY, Request};
use super::{paths, system};
use kelson_commands::migration::check_adoption::{Finding, Severity};

/// The topics of `check-adoption` that need no data.
pub(super) const SETTINGS_TOPICS: [&str; 2] = ["flags", "certificates"];

/// Sends `request` to a further agent, which `program` starts, and returns its reply.
pub(super) fn ask_child<T: DeserializeOwned>(mut program: Command, request: Request) -> anyhow::Result<T> {
    program.arg(AGENT_COMMAND).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = program.spawn().context("cannot start a process")?;
    let call = serde_json::to_string(&Call { options: Options::default(), request })?;
    // A child that has failed to start says why in its error output.
    let _ = writeln!(child.stdin.take().expect("piped"), "{call}");
    let result = child.wait_with_output()?;
    let output = String::from_utf8_lossy(&result.stdout);
    let reply = output.lines().find_map(|line| line.strip_prefix(REPLY));
    let reply = reply.ok_or_else(|| anyhow!(system::failure("kelson", &result.stderr)))?;
    serde_json::from_str::<Result<T, String>>(reply)?.map_err(anyhow::Error::msg)
}

/// Adds the problems that a member with `settings` would have as `account`, if their topic `is_wanted`.
/// Returns whether there are any.
pub(super) fn inspect(
    settings: &ServerInvocation,
    account: &Account,
    is_wanted: impl Fn(&str) -> bool,
    findings: &mut Findings,
) -> bool {
    let ask = || {
        let mut program = account.command(system::own_path()?);
        program.current_dir(paths::existing_ancestor(&settings.directory)).env_remove("TMPDIR");
        let request =
            Request::Inspect { flags: settings.flags.clone(), variables: settings.variables.clone() };
        ask_child::<Vec<Finding>>(program, request)
    };
    let problems_before = findings.problems.len();
    match ask() {
        Err(cause) => {
            findings.problem(format!("cannot run kelson as the user with the id {}: {cause:#}", account.uid))
        }
        Ok(all) => {
            for Finding { topic, severity, text } in
                all.into_iter().filter(|finding| is_wanted(&finding.topic))
            {
                let list = match severity {
                    Severity::Problem => &mut findings.problems,
                    Severity::Expiry | Severity::Warning => &mut findings.warnings,
                };
                list.push(format!("{topic}: {text}"));
            }
        }
    }
    findings.problems.len() > problems_before
}
