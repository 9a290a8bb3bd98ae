//! `kelson doctor`: checks every member of a running cluster, and says what to do about each finding.
//!
//! `survey.rs` fetches each member's status report, `diagnosis.rs` judges them without I/O, and `finding.rs`
//! prints the result.

mod checks;
mod client_certificates;
mod clocks;
mod diagnosis;
mod endpoint;
mod finding;
mod network;
mod problems;
mod replicas;
mod restart;
mod sides;
mod survey;
#[cfg(test)]
mod tests;

use std::io::Write;

use kelson_shared::base::runtime::Runtime;
use kelson_shared::rpc::client::ServerHosts;

use self::finding::Diagnosis;
use crate::common::arguments::Arguments;
use crate::common::command::{Command, Takes};
use crate::common::connection;
use crate::common::flag::{ETCDCTL, Flag, WRITE_OUT};
use crate::common::output::{CommandError, print};
use crate::diagnosis::status::client::Reports;

pub const COMMAND: Command = Command {
    name: "doctor",
    synopsis: "[flags]",
    summary: "Check every member of a running cluster, and say what to do.",
    about: "Check every member of a running cluster, which it finds through the endpoints. Exits with 1 if there is a \
            fault, and with 0 if there is only advice. With auth enabled, this needs the root role.\n\
         Besides each member's own problems, it checks for a split cluster, slow links, clocks or settings \
         that differ, missing backups and unprotected ports. One endpoint is usually enough, but pass all \
         of them if you suspect a split.",
    takes: Takes::Operands(&[]),
    flags: &[&Flag::with_variables(ETCDCTL, [WRITE_OUT]), connection::FLAGS],
    run,
};

fn run(arguments: &Arguments, _: &mut dyn Write) -> Result<(), CommandError> {
    examine(arguments, ServerHosts::new())
}

/// Runs the command with endpoints at which `server_hosts` are verified, such as the tunnels of
/// `kelson cluster`.
pub fn examine(arguments: &Arguments, server_hosts: ServerHosts) -> Result<(), CommandError> {
    let is_json = arguments.choice("write-out", &["simple", "json", "table"])? == "json";
    let access = connection::access(arguments)?;
    let mut reports = Reports::new(&access)?;
    reports.set_server_hosts(server_hosts);
    let survey = Runtime::new()?.block_on(survey::survey(&reports, &access.endpoints));
    let diagnosis = Diagnosis::new(&survey.reports, diagnosis::diagnose(&survey));
    print(&if is_json { diagnosis.json() } else { diagnosis.text() })?;
    match diagnosis.faults {
        0 => Ok(()),
        _ => Err(CommandError::Reported),
    }
}
