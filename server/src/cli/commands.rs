//! [`Kelson`]: the table of commands. Each declares its flags and its help in its own module.

use std::ffi::OsString;
use std::io::Write;

use clap::{Command, Subcommand};
use kelson_commands::backup::{archive, snapshot};
use kelson_commands::client::admin::{
    alarm, auth, downgrade, endpoint, lease, member, move_leader, role, space, user,
};
use kelson_commands::client::keys::{get, watch, write};
use kelson_commands::common::connection;
use kelson_commands::common::output::{CommandError, print};
use kelson_commands::diagnosis::{doctor, status};
use kelson_commands::migration::{check_adoption, leave, shadow};
use kelson_commands::offline::{db_hash, reset_root, wal_dump};
use kelson_deployment::setup::{certs, init};
use kelson_deployment::{cluster, shrink};
use kelson_shared::config::flags::usage;

use super::{completion, dev, directory, help};

pub(super) const START_CHECKS: check_adoption::StartChecks = check_adoption::StartChecks {
    token_keys: kelson_member::server::check_token_keys,
    data_directory: kelson_member::server::refusal_before_claim,
};

/// The commands, in the order of `docs/cli.md`.
#[derive(Subcommand)]
#[allow(clippy::large_enum_variant, reason = "a process has one value")]
pub(super) enum Kelson {
    Dev(dev::Dev),
    Get(get::Get),
    Put(write::Put),
    Del(write::Delete),
    Watch(watch::Watch),
    #[command(subcommand)]
    Lease(lease::Command),
    Init(init::Init),
    #[command(subcommand)]
    Certs(certs::Command),
    #[command(subcommand)]
    Cluster(cluster::Command),
    #[command(subcommand)]
    Auth(auth::Command),
    #[command(subcommand)]
    User(user::Command),
    #[command(subcommand)]
    Role(role::Command),
    Status(status::Status),
    Doctor(doctor::Doctor),
    #[command(subcommand)]
    Endpoint(endpoint::Command),
    #[command(subcommand)]
    Snapshot(snapshot::Command),
    #[command(subcommand)]
    Archive(archive::Command),
    CheckAdoption(check_adoption::CheckAdoption),
    Shadow(shadow::Shadow),
    #[command(subcommand)]
    Member(member::Command),
    MoveLeader(move_leader::MoveLeader),
    Compact(space::Compact),
    Defrag(space::Defragment),
    #[command(subcommand)]
    Alarm(alarm::Command),
    #[command(subcommand)]
    Downgrade(downgrade::Command),
    Shrink(shrink::Shrink),
    Leave(leave::LeaveFlags),
    WalDump(wal_dump::WalDump),
    DbHash(db_hash::DbHash),
    ResetRootPassword(reset_root::ResetRoot),
    Completion(completion::Completion),
    /// Show the version of etcd's API, and Kelson's own version and commit. So do -V and --version.
    Version,
    /// List the commands, or show the help of one. `kelson help flags` lists the flags of a member.
    #[command(hide = true, override_usage = "kelson help [COMMAND | flags]")]
    Help {
        #[arg(allow_hyphen_values = true)]
        words: Vec<OsString>,
    },
}

impl Kelson {
    /// Returns the declarations of all commands.
    pub(super) fn program() -> Command {
        let program = Command::new("kelson").disable_help_flag(true).disable_help_subcommand(true);
        connection::accept_etcdctl_flags(Self::augment_subcommands(program))
    }

    pub(super) fn run(&self, output: &mut dyn Write) -> Result<(), CommandError> {
        match self {
            Self::Dev(arguments) => dev::run(arguments, output),
            Self::Get(arguments) => get::run(arguments, output),
            Self::Put(arguments) => write::put(arguments, output),
            Self::Del(arguments) => write::delete(arguments, output),
            Self::Watch(arguments) => watch::run(arguments, output),
            Self::Lease(command) => lease::run(command, output),
            Self::Init(arguments) => init::run(arguments, output),
            Self::Certs(command) => certs::run(command, output),
            Self::Cluster(command) => cluster::run(command),
            Self::Auth(command) => auth::run(command, output),
            Self::User(command) => user::run(command, output),
            Self::Role(command) => role::run(command, output),
            Self::Status(arguments) => status::run(arguments, output),
            Self::Doctor(arguments) => doctor::run(arguments),
            Self::Endpoint(command) => endpoint::run(command, output),
            Self::Snapshot(command) => snapshot::run(command, cluster::pause_controllers, output),
            Self::Archive(command) => {
                if command.lacks_url() {
                    directory::load_variables()?;
                }
                archive::run(command, cluster::pause_controllers, output)
            }
            Self::CheckAdoption(arguments) => check_adoption::run(arguments, START_CHECKS),
            Self::Shadow(arguments) => shadow::run(arguments),
            Self::Member(command) => member::run(command, output),
            Self::MoveLeader(arguments) => move_leader::run(arguments, output),
            Self::Compact(arguments) => space::compact(arguments, output),
            Self::Defrag(arguments) => space::defragment(arguments),
            Self::Alarm(command) => alarm::run(command, output),
            Self::Downgrade(command) => downgrade::run(command, output),
            Self::Shrink(arguments) => shrink::run(arguments),
            Self::Leave(arguments) => leave::run(arguments, output),
            Self::WalDump(arguments) => wal_dump::run(arguments, output),
            Self::DbHash(arguments) => db_hash::run(arguments, output),
            Self::ResetRootPassword(arguments) => reset_root::run(arguments, output),
            Self::Completion(arguments) => completion::run(arguments, &Self::program()),
            Self::Version => Ok(print(&usage::version())?),
            Self::Help { words } => help::run(&Self::program(), words),
        }
    }
}
