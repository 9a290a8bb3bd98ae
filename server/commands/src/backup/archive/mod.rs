//! `kelson archive`: the subcommands that read an archive, and put keys from it back into a running cluster.

mod check;
mod delete;
mod export;
mod history;
mod list;
mod put_back;
pub(super) mod source;
mod undo;
mod verify;

use std::io::Write;

use clap::Subcommand;

use crate::common::cluster_directory::Pause;
use crate::common::output::CommandError;

/// Read the continuous archive, and restore a moment or some keys from it.
///
/// URL is the members' --archive-url: s3://bucket/path, az://container/path, gs://bucket/path or
/// file:///path. S3 is configured by AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY, AWS_REGION and
/// AWS_ENDPOINT_URL; Azure by AZURE_STORAGE_ACCOUNT_NAME and AZURE_STORAGE_ACCOUNT_KEY; Google Cloud by
/// GOOGLE_APPLICATION_CREDENTIALS.
///
/// In a cluster directory, list, history, undo, put-back and verify need neither URL nor --identity.
///
/// A time has a zone, as in 2026-03-08T09:02:10Z, '2026-03-08 09:02:10 UTC', '2026-03-08 10:02 +0100' or
/// 20260308T090210Z. Or it is relative: `now`, '10m ago', '2 hours ago', or 09:02Z for the last such time.
#[derive(Subcommand)]
pub enum Command {
    List(list::List),
    History(history::ListHistory),
    Export(export::Export),
    Undo(undo::UndoChanges),
    PutBack(put_back::PutKeysBack),
    Verify(verify::Verify),
    Check(check::Check),
    Delete(delete::Delete),
}

impl Command {
    /// Whether the command line leaves the archive's URL to the cluster directory.
    pub fn lacks_url(&self) -> bool {
        match self {
            Self::List(list::List { archive, .. })
            | Self::History(history::ListHistory { archive, .. })
            | Self::Undo(undo::UndoChanges { archive, .. })
            | Self::PutBack(put_back::PutKeysBack { archive, .. })
            | Self::Verify(verify::Verify { archive, .. }) => archive.url.is_none(),
            Self::Export(_) | Self::Check(_) | Self::Delete(_) => false,
        }
    }
}

pub fn run(command: &Command, pause: Pause, output: &mut dyn Write) -> Result<(), CommandError> {
    match command {
        Command::List(arguments) => list::run(arguments, output),
        Command::History(arguments) => history::run(arguments, output),
        Command::Export(arguments) => export::run(arguments, output),
        Command::Undo(arguments) => undo::run(arguments, pause, output),
        Command::PutBack(arguments) => put_back::run(arguments, pause, output),
        Command::Verify(arguments) => verify::run(arguments, output),
        Command::Check(arguments) => check::run(arguments, output),
        Command::Delete(arguments) => delete::run(arguments, output),
    }
}
