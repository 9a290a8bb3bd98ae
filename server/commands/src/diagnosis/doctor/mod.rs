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

use clap::Args;
use kelson_shared::base::runtime::Runtime;
use kelson_shared::rpc::client::{Access, ServerHosts};

use self::finding::Diagnosis;
use crate::common::connection::Connection;
use crate::common::output::{CommandError, print};
use crate::common::values::Format;
use crate::diagnosis::status::client::Reports;

/// Check every member of a running cluster, which it finds through the endpoints.
///
/// Exits with 1 if there is a fault, and with 0 if there is only advice. With auth enabled, this needs the
/// root role.
///
/// Besides each member's own problems, it checks for a split cluster, slow links, clocks or settings that
/// differ, missing backups and unprotected ports. One endpoint is usually enough, but pass all of them if you
/// suspect a split.
#[derive(Args)]
pub struct Doctor {
    /// Output format. table is the same as simple.
    #[arg(short, long, env = "ETCDCTL_WRITE_OUT", value_name = "FORMAT", default_value = "simple")]
    #[arg(value_parser = Format::among(&[Format::Simple, Format::Json, Format::Table]))]
    write_out: Format,
    #[command(flatten)]
    connection: Connection,
}

pub fn run(arguments: &Doctor) -> Result<(), CommandError> {
    examine(&arguments.connection.access()?, ServerHosts::new(), arguments.write_out == Format::Json)
}

/// Runs the command with endpoints at which `server_hosts` are verified, such as the tunnels of
/// `kelson cluster`.
pub fn examine(access: &Access, server_hosts: ServerHosts, is_json: bool) -> Result<(), CommandError> {
    let mut reports = Reports::new(access)?;
    reports.set_server_hosts(server_hosts);
    let survey = Runtime::new()?.block_on(survey::survey(&reports, &access.endpoints));
    let diagnosis = Diagnosis::new(&survey.reports, diagnosis::diagnose(&survey));
    print(&if is_json { diagnosis.json() } else { diagnosis.text(&survey) })?;
    match diagnosis.faults {
        0 => Ok(()),
        _ => Err(CommandError::Reported),
    }
}
