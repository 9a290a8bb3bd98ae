//! What a subcommand prints besides its result, and how it fails.

use std::io::{self, Write};

use kelson_storage::error::Fault;

/// Why a command has failed.
#[derive(Debug, thiserror::Error)]
pub enum CommandError {
    /// The command line is wrong, and nothing was done.
    #[error("{0}")]
    Syntax(String),
    /// The command could not do its work.
    #[error("{0}")]
    Failed(String),
    /// Corrupt or foreign files.
    #[error(transparent)]
    Fault(#[from] Fault),
    /// The output could not be written.
    #[error("cannot write the output: {0}")]
    Output(#[from] io::Error),
    /// A check has found a problem, which the output describes.
    #[error("the check has failed")]
    Reported,
}

impl CommandError {
    pub fn syntax(cause: &str) -> Self {
        Self::Syntax(cause.to_owned())
    }
}

impl From<anyhow::Error> for CommandError {
    /// Joins the error's contexts and causes with colons.
    fn from(error: anyhow::Error) -> Self {
        Self::Failed(format!("{error:#}"))
    }
}

impl From<String> for CommandError {
    fn from(cause: String) -> Self {
        Self::Failed(cause)
    }
}

/// Writes `text` to standard output immediately, for a command that goes on even if its reader has gone away.
pub fn print(text: &str) -> io::Result<()> {
    match io::stdout().write_all(text.as_bytes()) {
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Ok(()),
        result => result,
    }
}

/// Writes `text` to standard error.
pub fn say(text: &str) {
    // There is no other place to report that this has failed.
    let _ = io::stderr().write_all(text.as_bytes());
}
