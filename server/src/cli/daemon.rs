//! `kelson` without a subcommand: loads the settings, starts logging and the runtime, and runs a member.

use std::process::ExitCode;
use std::sync::Arc;

use kelson_commands::common::output::{print, say};
use kelson_deployment::pod_launch::Launch;
use kelson_member::logging::{self, FATAL};
use kelson_member::server;
use kelson_shared::base::descriptors;
use kelson_shared::base::runtime::Runtime;
use kelson_shared::config;
use kelson_shared::config::diagnostics::Note;
use kelson_shared::config::flags::usage;
use kelson_shared::config::{Config, Ending, LogSettings, inline_comments};
use kelson_shared::data::owner::follow_member;

use super::EXIT_SYNTAX;

/// `help` is what `--help` prints.
pub(super) fn run(arguments: &[String], environment: &[(String, String)], help: fn() -> String) -> ExitCode {
    if arguments.first().is_some_and(|first| first == "-V") {
        return end(Ending::Version);
    }
    let launch = match Launch::begin(arguments, environment) {
        Ok(launch) => launch.map(Arc::new),
        Err(cause) => return end(Ending::Invalid(format!("{cause:#}"))),
    };
    let arguments = launch.as_deref().map_or_else(|| arguments.to_vec(), Launch::arguments);
    match Config::load(&arguments, environment, config::default_route_address) {
        Ok((mut config, notes)) => {
            config.settings_directory = launch.clone().map(|launch| launch as _);
            let code = serve(config, &notes, environment, launch.as_deref());
            logging::flush();
            launch.inspect(|launch| launch.restart_if_requested());
            code
        }
        Err(Ending::Help) => printed(&help()),
        Err(Ending::Invalid(message)) => {
            log_to_stderr();
            inline_comments::warn(environment);
            refuse(&message)
        }
        Err(ending) => end(ending),
    }
}

fn serve(
    config: Config,
    notes: &[Note],
    environment: &[(String, String)],
    launch: Option<&Launch>,
) -> ExitCode {
    // Before the log files are created.
    follow_member(&config.data_dir);
    if let Err(cause) = logging::start(&config.log, config.log_rotation.as_ref()) {
        log_to_stderr();
        inline_comments::warn(environment);
        return refuse(&cause);
    }
    logging::die_of_panics();
    launch.inspect(|launch| launch.log());
    for note in notes {
        note.log();
    }
    inline_comments::warn(environment);
    if let Err(cause) = inline_comments::check_data_dir(environment) {
        return refuse(&cause);
    }
    tracing::info!(args = ?config.arguments, "Running: ");
    #[cfg(debug_assertions)]
    if let Err(cause) = server::fail_points::start() {
        return end(Ending::Invalid(cause));
    }
    descriptors::start(config.extra_descriptors());
    match Runtime::new() {
        Ok(runtime) => runtime.block_on(server::run(config)),
        Err(error) => {
            tracing::error!(target: FATAL, error, "cannot start the runtime");
            ExitCode::FAILURE
        }
    }
}

fn printed(text: &str) -> ExitCode {
    print(text).map_or(ExitCode::FAILURE, |()| ExitCode::SUCCESS)
}

/// Ends without a member.
fn end(ending: Ending) -> ExitCode {
    match ending {
        Ending::Version => printed(&usage::version()),
        Ending::Help => printed(&usage::usage()),
        Ending::Syntax(cause) => {
            say(&format!("kelson: {cause}; see 'kelson help flags'\n"));
            ExitCode::from(EXIT_SYNTAX)
        }
        Ending::Shadowed { variable } => {
            log_to_stderr();
            tracing::error!(
                target: FATAL,
                { "environment-variable" = variable },
                "conflicting environment variable is shadowed by corresponding command-line flag \
                 (either unset environment variable or disable flag)"
            );
            ExitCode::FAILURE
        }
        Ending::Invalid(message) => {
            log_to_stderr();
            refuse(&message)
        }
    }
}

/// Ends because of invalid settings. Logging must have started.
fn refuse(message: &str) -> ExitCode {
    // A warning, as in etcd: Bitnami's start script deletes the data directory after a fatal line.
    tracing::warn!(error = message, "failed to verify flags");
    ExitCode::FAILURE
}

fn log_to_stderr() {
    if let Err(cause) = logging::start(&LogSettings::default(), None) {
        say(&format!("{cause}\n"));
    }
}
