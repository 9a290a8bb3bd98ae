//! The server process: builds, connects, owns and stops every part of a member.
//!
//! Startup (`startup.rs`) binds the ports (`listeners.rs`), and runs one loop (`prepare.rs`) that gathers
//! facts (`gather/`, `discovery/`), decides (`decision/`) and acts, until the member has a directory to start
//! on. It then starts the Raft node (`plan.rs`), the watch hub and the lease keeper, and publishes the
//! member's name and client URLs (`publish.rs`). Probes are served from the start, and say what the member
//! waits for (`waiting.rs`). Other client connections are held until publication has been applied; then
//! [`systemd`] is notified and `auto_compaction.rs` starts. A member that restarts without a quorum accepts
//! clients earlier (`without_quorum.rs`), but is not reported as ready. The only voter of a cluster starts
//! a second time if its archive shows that its data is an old copy (`reverted.rs`).
//!
//! `lifecycle/` has one attempt to start, serve and stop, and this file repeats the attempts. A fault ends
//! the process with exit code 1. `host.rs` separates what only a whole process may do from what an embedded
//! member does.

mod auto_compaction;
mod configuration_log;
mod decision;
mod discovery;
#[cfg(debug_assertions)]
pub mod fail_points;
mod gather;
mod host;
mod inheritance;
mod lifecycle;
mod listeners;
mod lone_start;
mod plaintext_backups;
mod plan;
mod prepare;
mod publish;
mod reverted;
mod startup;
pub mod systemd;
mod waiting;
mod without_quorum;

use std::process::ExitCode;

use kelson_raft::config::RecoveryRevision;
use kelson_shared::base::signals::Signals;
use kelson_shared::config::Config;
use kelson_shared::data::owner::follow_member;
use kelson_storage::error::Fault;
use tracing::error;

use self::configuration_log::log_configuration;
use self::decision::Mark;
pub use self::gather::refusal_before_claim;
pub use self::host::Host;
use self::lifecycle::{Server, Startup};
use crate::logging::FATAL;
use crate::security::auth::Authenticator;

/// The cause of an unrequested stop.
#[derive(Debug, thiserror::Error)]
pub enum ServerError {
    /// Startup failed. The text gives the cause and the remedy.
    #[error("{0}")]
    Start(String),
    /// The member failed: its disk, its data, or its consensus.
    #[error(transparent)]
    Fault(#[from] Fault),
    /// An essential task panicked. The log has the message.
    #[error("a server task panicked")]
    TaskPanicked,
}

/// Returns why a start would fail on the keys of `--auth-token`.
pub fn check_token_keys(config: &Config) -> Option<String> {
    Authenticator::new(&config.auth, None).err()
}

/// Runs a member until a signal stops it or it fails. It logs any failure, and returns the process's exit
/// code.
pub async fn run(config: Config) -> ExitCode {
    follow_member(&config.data_dir);
    let exit = match Signals::listen() {
        Ok(signals) => run_in(Host::Process(signals), config).await,
        Err(cause) => failed(&ServerError::Start(format!("cannot listen for signals: {cause}"))),
    };
    exit.map_or(ExitCode::FAILURE, |()| ExitCode::SUCCESS)
}

/// How a member ended: gracefully, or with a failure that has been logged.
pub type Exit = Result<(), String>;

/// Runs a member until `host` stops it, it is removed from its cluster, or it fails.
pub async fn run_in(mut host: Host, mut config: Config) -> Exit {
    log_configuration(&config);
    let withheld = match plaintext_backups::refuse_new_destination(&config, false).await {
        Ok(withheld) => withheld,
        Err(cause) => return failed(&ServerError::Start(cause)),
    };
    let has_run = reverted::has_run(&config);
    let (mut found, mut may_discard) = (None, true);
    loop {
        let ending =
            match Server::start(&config, &mut host, found.take(), may_discard, withheld, has_run).await {
                Ok(Startup::Serving(server)) => server.serve(&config, &mut host).await,
                Ok(Startup::Ended(ending)) => ending,
                Err(cause) => return failed(&cause),
            };
        match ending {
            Ending::Exit(exit) => return exit,
            Ending::DecideAgain(mark) => {
                may_discard &= !matches!(mark, Some(Mark::RefusedEmpty(_)));
                found = mark;
            }
            Ending::Raise(revision) => {
                config.recovery_revision = revision;
                host.node_stopped();
                reverted::await_closed_database(&config).await;
            }
        }
    }
}

/// What follows once a member has released its ports and its directory.
enum Ending {
    /// The member was stopped, or has failed.
    Exit(Exit),
    /// Its node has found out something about the directory, which is this mark if the directory may lack it.
    DecideAgain(Option<Mark>),
    /// Its data is an old copy, and it starts again with this setting to raise its revision.
    Raise(RecoveryRevision),
}

fn failed(cause: &ServerError) -> Exit {
    match cause {
        ServerError::Start(why) => {
            // The console format prints the message as it is, and a cause can quote a flag.
            let why = why.replace(char::is_control, " ");
            error!(target: FATAL, error = %cause, "failed to start: {why}");
        }
        cause => error!(target: FATAL, error = %cause, "stopping after a fatal error"),
    }
    Err(cause.to_string())
}
