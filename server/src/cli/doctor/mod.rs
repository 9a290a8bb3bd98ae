//! `kelson doctor`: checks every member of a running cluster, and says what to do about each finding.
//!
//! `survey.rs` fetches each member's status report, `checks.rs` judges them, and `finding.rs` prints the result.

mod checks;
mod finding;
mod survey;

use std::process::ExitCode;

use self::finding::Diagnosis;
use crate::cli::command;
use crate::cli::connection_flags::{self, ConnectionFlags, is_json, value_of};
use crate::cli::status::client::Reports;
use crate::config::flags::parse::GrammarError;

const USAGE: &str = "Usage: kelson doctor [flags]
  Check every member of a running cluster. Exits with 1 if there is a fault, and with 0 if there is only advice.
  With auth enabled, this needs the root role.

  --endpoints '127.0.0.1:2379'        Client URLs, separated by commas. The other members are found through them.
  -w, --write-out 'simple'            Output format: simple or json.
";

/// Runs the subcommand with the `arguments` after its name.
pub fn run(arguments: &[String]) -> ExitCode {
    let options = connection_flags::parse(arguments, &["w", "write-out"]).and_then(|flags| {
        let text = |name: &str| value_of(&flags, name);
        let connection = ConnectionFlags::new(text).map_err(GrammarError::Value)?;
        Ok((
            connection,
            is_json(text("write-out")).map_err(GrammarError::Value)?,
        ))
    });
    command::run("doctor", USAGE, options, |(connection, is_json)| {
        let reports = Reports::new(&connection)?;
        let survey = command::block_on(async { Ok(survey::survey(&reports, &connection.endpoints).await) })?;
        let diagnosis = Diagnosis::new(&survey.reports, checks::check(&survey));
        command::print(&if is_json {
            diagnosis.json()
        } else {
            diagnosis.text()
        })?;
        Ok(if diagnosis.faults > 0 {
            ExitCode::FAILURE
        } else {
            ExitCode::SUCCESS
        })
    })
}
