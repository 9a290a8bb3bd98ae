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

use clap::Subcommand;
use kelson_commands::common::output::CommandError;

/// Install, change, upgrade or recover a cluster, over SSH.
///
/// DIR is the cluster directory, which `kelson init`, `kelson cluster adopt` or `kelson cluster pull` writes.
/// Each command checks the hosts, prints its plan, and asks for confirmation before it changes anything. If a
/// command is interrupted, run it again.
///
/// Before a member is stopped, the command checks the settings, the certificates' dates, the free disk space
/// and the ports, and lists the clients that a restart would lock out. Unhealthy members restart first, and
/// the leader last.
///
/// A rolling restart ends when a member does not come back. Repair that member first, because the next run
/// does not wait for a member that is already down. The exit status is 1 if anything was left undone.
///
/// New and re-created members get their files from DIR. Every command deploys new revocations to the members
/// that it manages.
#[derive(Subcommand)]
pub enum Command {
    Apply(apply::Apply),
    Upgrade(apply::Upgrade),
    Restart(restart::Restart),
    Pull(pull::Pull),
    Add(members::Add),
    Remove(members::Remove),
    Replace(members::Replace),
    RotateKey(rotate_key::RotateKey),
    RotateCa(rotate_ca::RotateCa),
    Restore(restore::RestoreFlags),
    Recover(recover::Recover),
    Adopt(migration::adopt::Adopt),
    Leave(migration::leave::Leave),
    Start(apply::Start),
    Push(apply::Push),
}

pub fn run(command: &Command) -> Result<(), CommandError> {
    match command {
        Command::Apply(arguments) => apply::apply(arguments),
        Command::Upgrade(arguments) => apply::upgrade(arguments),
        Command::Restart(arguments) => restart::run(arguments),
        Command::Pull(arguments) => pull::run(arguments),
        Command::Add(arguments) => members::add(arguments),
        Command::Remove(arguments) => members::remove(arguments),
        Command::Replace(arguments) => members::replace(arguments),
        Command::RotateKey(arguments) => rotate_key::run(arguments),
        Command::RotateCa(arguments) => rotate_ca::run(arguments),
        Command::Restore(arguments) => restore::run(arguments),
        Command::Recover(arguments) => recover::run(arguments),
        Command::Adopt(arguments) => migration::adopt::run(arguments),
        Command::Leave(arguments) => migration::leave::run(arguments),
        Command::Start(arguments) => apply::start(arguments),
        Command::Push(arguments) => apply::push(arguments),
    }
}
