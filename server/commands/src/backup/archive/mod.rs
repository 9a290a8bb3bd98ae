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

use crate::common::output::CommandError;

/// Read the continuous archive, and restore a moment or some keys from it.
///
/// URL is the members' --archive-url: s3://bucket/path, az://container/path, gs://bucket/path or
/// file:///path. S3 is configured by AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY, AWS_REGION and
/// AWS_ENDPOINT_URL; Azure by AZURE_STORAGE_ACCOUNT_NAME and AZURE_STORAGE_ACCOUNT_KEY; Google Cloud by
/// GOOGLE_APPLICATION_CREDENTIALS.
///
/// A time is in RFC 3339, such as 2026-03-08T09:02:10Z, or relative, such as '10m ago'.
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

pub fn run(command: &Command, output: &mut dyn Write) -> Result<(), CommandError> {
    match command {
        Command::List(arguments) => list::run(arguments, output),
        Command::History(arguments) => history::run(arguments, output),
        Command::Export(arguments) => export::run(arguments, output),
        Command::Undo(arguments) => undo::run(arguments, output),
        Command::PutBack(arguments) => put_back::run(arguments, output),
        Command::Verify(arguments) => verify::run(arguments, output),
        Command::Check(arguments) => check::run(arguments, output),
        Command::Delete(arguments) => delete::run(arguments, output),
    }
}
