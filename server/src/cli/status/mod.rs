//! `kelson status`: prints the data of a running member's status page, or serves that page on loopback.
//!
//! `options.rs` reads the flags, `client.rs` fetches the report, `text.rs` formats it, and `serve.rs` shows it to a browser.

pub(crate) mod client;
mod options;
mod serve;
mod text;

use std::process::ExitCode;

use self::client::{Reports, parse};
use self::options::{Options, USAGE};
use crate::cli::command;

/// Runs the subcommand with the `arguments` after its name. Exits with 0 if it has printed a report, whatever that says.
pub fn run(arguments: &[String]) -> ExitCode {
    command::run("status", USAGE, Options::parse(arguments), |options| {
        let reports = Reports::new(&options.connection)?;
        if let Some(port) = options.serve {
            command::block_on(serve::serve(reports, port))?;
        } else {
            let json = command::block_on(reports.first(&options.prefix))?;
            let report = parse(&json)?;
            command::print(&if options.is_json {
                String::from_utf8_lossy(&json).into_owned()
            } else {
                text::render(&report)
            })?;
        }
        Ok(ExitCode::SUCCESS)
    })
}
