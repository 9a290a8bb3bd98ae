//! `kelson snapshot`: the subcommands that fetch, inspect, restore and write snapshot files, and put keys
//! from one back into a running cluster. `status` and `restore` take the flags of `etcdutl snapshot`.

pub mod access;
mod export;
mod history;
pub mod input;
mod inspect;
mod put_back;
mod replaced;
mod rescue;
mod restore;
pub mod revision;
mod save;
mod status;
pub mod throwaway;
mod undo;
mod unpack;
pub mod users;

use std::io::Write;

use clap::Subcommand;

pub use self::restore::read_users;
use crate::common::cluster_directory::Pause;
use crate::common::output::CommandError;

/// Fetch, inspect or restore a snapshot, or put keys from it back.
///
/// A snapshot is in etcd's format. A FILE that is read may be compressed with gzip, zstd or zip, or be - for
/// standard input. It may also be the data directory of a stopped member, or a copy of its member/snap/db.
#[derive(Subcommand)]
pub enum Command {
    Save(save::Save),
    Status(status::ShowStatus),
    Restore(restore::RestoreFlags),
    History(history::ListHistory),
    Undo(undo::UndoChanges),
    PutBack(put_back::PutKeysBack),
    Inspect(inspect::Inspect),
    Export(export::Export),
}

pub fn run(command: &Command, pause: Pause, output: &mut dyn Write) -> Result<(), CommandError> {
    match command {
        Command::Save(arguments) => save::run(arguments, output),
        Command::Status(arguments) => status::run(arguments, output),
        Command::Restore(arguments) => restore::run(arguments, output),
        Command::History(arguments) => history::run(arguments, output),
        Command::Undo(arguments) => undo::run(arguments, pause, output),
        Command::PutBack(arguments) => put_back::run(arguments, pause, output),
        Command::Inspect(arguments) => inspect::run(arguments, output),
        Command::Export(arguments) => export::run(arguments, output),
    }
}
