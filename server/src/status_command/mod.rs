//! `kelson status`: prints the data of a running member's status page.
//!
//! `options.rs` reads the flags, `client.rs` fetches the report, and `text.rs` formats it.

mod client;
mod options;
mod text;

use std::io::{self, Write};
use std::process::ExitCode;

use self::options::{Options, USAGE};
use crate::config::flags::parse::GrammarError;
use crate::key_text::printable;
use crate::status_page::report::{Login, Report};

/// Exit code of a command line that cannot be read, as the server's.
const EXIT_SYNTAX: u8 = 2;

/// Runs the subcommand with the `arguments` after its name. Exits with 0 if it has printed a report, whatever that says.
pub fn run(arguments: &[String]) -> ExitCode {
    let (result, failure) = match Options::parse(arguments, |name| std::env::var(name).ok()) {
        Ok(options) => (output(&options), ExitCode::FAILURE),
        Err(GrammarError::Help) => (Ok(USAGE.to_owned()), ExitCode::FAILURE),
        Err(error) => (
            Err(format!("{error}; see kelson status --help")),
            ExitCode::from(EXIT_SYNTAX),
        ),
    };
    let printed = result.and_then(|text| match io::stdout().write_all(text.as_bytes()) {
        Err(error) if error.kind() != io::ErrorKind::BrokenPipe => {
            Err(format!("cannot write the output: {error}"))
        }
        _ => Ok(()),
    });
    let Err(cause) = printed else {
        return ExitCode::SUCCESS;
    };
    // There is no other place to report a failure of stderr.
    let _ = writeln!(io::stderr(), "kelson status: {}", printable(&cause));
    failure
}

fn output(options: &Options) -> Result<String, String> {
    let login = options
        .connection
        .credentials()?
        .map(|(name, password)| Login { name, password });
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(|error| format!("cannot start the runtime: {error}"))?;
    let fetched = runtime.block_on(client::fetch(options, login.as_ref()));
    // A name lookup that has timed out may still block a thread.
    runtime.shutdown_background();
    let json = String::from_utf8_lossy(&fetched?).into_owned();
    let report: Report =
        serde_json::from_str(&json).map_err(|error| format!("the response is no status report: {error}"))?;
    Ok(if options.is_json {
        json
    } else {
        text::render(&report)
    })
}
