//! `kelson snapshot`: the subcommands that fetch, inspect, restore and write snapshot files. `status` and `restore`
//! take the flags of `etcdutl snapshot`.

mod export;
mod history;
mod input;
mod rescue;
mod restore;
mod revision;
mod save;
mod status;
mod unpack;

use super::arguments::Arguments;
use super::group::{Command, Group};
use crate::base::encryption::KEY_FLAGS;

pub(super) const GROUP: Group = Group {
    name: "snapshot",
    usage: "Usage: kelson snapshot COMMAND FILE [flags]

  save      Fetch a snapshot from a running member.
  status    Verify a snapshot, and print its hash, revision, keys and size.
  restore   Create a member's data directory from a snapshot.
  history   List the changes in a snapshot.
  export    Write a snapshot from the data directory of a stopped member.

A snapshot is in etcd's format.
The FILE that is read may be compressed with gzip, zstd or zip, or be - for standard input. It may also be the
data directory of a stopped member, or a copy of its member/snap/db.
For an encrypted member, every command takes --encryption-key-file or --encryption-key-command.
For a backup that is encrypted with age, every command takes --identity, a file with the private key.
Run `kelson snapshot COMMAND --help` for the flags.
",
    shared: &[KEY_FLAGS[0], KEY_FLAGS[1], "identity"],
    commands: &[
        save::COMMAND,
        status::COMMAND,
        restore::COMMAND,
        history::COMMAND,
        export::COMMAND,
    ],
};
