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
mod undo;
mod unpack;
pub mod users;

pub use self::restore::read_users;
use crate::common::command::{Command, Takes};

pub const GROUP: Command = Command {
    name: "snapshot",
    synopsis: "COMMAND FILE [flags]",
    summary: "Fetch, inspect or restore a snapshot, or put keys from it back.",
    about: "A snapshot is in etcd's format. A FILE that is read may be compressed with gzip, zstd or zip, or be - for \
            standard input. It may also be the data directory of a stopped member, or a copy of its member/snap/db.",
    takes: Takes::Subcommand(&[
        save::COMMAND,
        status::COMMAND,
        restore::COMMAND,
        history::COMMAND,
        undo::COMMAND,
        put_back::COMMAND,
        inspect::COMMAND,
        export::COMMAND,
    ]),
    ..Command::GROUP
};
