//! The subcommands of `kelson cluster`. Each plans its change of the directory, describes the desired result
//! as a `Goal`, and hands both to a `Run`.

mod apply;
mod members;
mod migration;
mod pull;
mod recover;
mod restart;
mod restore;
mod rotate_ca;
mod rotate_key;
mod settings;
mod shared;

use kelson_commands::common::command::{Command, Takes};

#[rustfmt::skip]
pub const GROUP: Command = Command {
    name: "cluster",
    synopsis: "COMMAND DIR [flags]",
    summary: "Install, change, upgrade or recover a cluster, over SSH.",
    about: "DIR is the cluster directory, which `kelson init`, `kelson cluster adopt` or `kelson cluster \
         pull` writes. Each command checks the hosts, prints its plan, and asks for confirmation before it \
         changes anything. If a command is interrupted, run it again.\n\
         Before a member is stopped, the command checks the settings, the certificates' dates, the free \
         disk space and the ports, and lists the clients that a restart would lock out. Unhealthy members \
         restart first, and the leader last.\n\
         A rolling restart ends when a member does not come back. Repair that member first, because the \
         next run does not wait for a member that is already down. The exit status is 1 if anything was \
         left undone.\n\
         New and re-created members get their files from DIR. Every command deploys new revocations to the \
         members that it manages.",
    takes: Takes::Subcommand(&[
        apply::APPLY,
        apply::UPGRADE,
        restart::COMMAND,
        pull::COMMAND,
        members::ADD,
        members::REMOVE,
        members::REPLACE,
        rotate_key::COMMAND,
        rotate_ca::COMMAND,
        restore::COMMAND,
        recover::COMMAND,
        migration::adopt::COMMAND,
        migration::leave::COMMAND,
        apply::START,
        apply::PUSH,
    ]),
    ..Command::GROUP
};
