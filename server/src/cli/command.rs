//! What the subcommands that call a cluster share: their output, their exit codes and their runtime.

use std::io::{self, Write};
use std::process::ExitCode;

use crate::base::key_text::printable;
use crate::cli::connection_flags;
use crate::config::flags::parse::GrammarError;

/// Exit code of a command line that cannot be read, as the server's.
const EXIT_SYNTAX: u8 = 2;

/// Runs the subcommand `name` with its parsed `options`, and reports a failure in one line. For `--help` it prints `usage`
/// and the connection flags.
pub(crate) fn run<O>(
    name: &str,
    usage: &str,
    options: Result<O, GrammarError>,
    run: impl FnOnce(O) -> Result<ExitCode, String>,
) -> ExitCode {
    let (result, failure) = match options {
        Ok(options) => (run(options), ExitCode::FAILURE),
        Err(GrammarError::Help) => {
            let printed = print(&[usage, connection_flags::USAGE].concat());
            (printed.map(|()| ExitCode::SUCCESS), ExitCode::FAILURE)
        }
        Err(error) => (
            Err(format!("{error}; see kelson {name} --help")),
            ExitCode::from(EXIT_SYNTAX),
        ),
    };
    result.unwrap_or_else(|cause| {
        // There is no other place to report a failure of stderr.
        let _ = writeln!(io::stderr(), "kelson {name}: {}", printable(&cause));
        failure
    })
}

/// Writes `text` to standard output. A reader that has gone away has read enough.
pub(crate) fn print(text: &str) -> Result<(), String> {
    match io::stdout().write_all(text.as_bytes()) {
        Err(error) if error.kind() != io::ErrorKind::BrokenPipe => {
            Err(format!("cannot write the output: {error}"))
        }
        _ => Ok(()),
    }
}

/// Runs `work` on a runtime of its own.
pub(crate) fn block_on<T>(work: impl Future<Output = Result<T, String>>) -> Result<T, String> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(|error| format!("cannot start the runtime: {error}"))?;
    let result = runtime.block_on(work);
    // A name lookup that has timed out may still block a thread.
    runtime.shutdown_background();
    result
}
