//! The `kelson` program: decides what a command line asks for, and is the one place where commands end.
//!
//! `lookup.rs` finds the command in the table of `commands.rs`, and [`syntax`] parses its words into its
//! struct. The command returns a [`CommandError`]. A line that names none starts a member (`daemon.rs`).

mod commands;
mod completion;
mod daemon;
mod dev;
mod directory;
mod help;
mod lookup;
#[cfg(test)]
mod reference;
#[cfg(test)]
mod tests;

use std::ffi::OsString;
use std::io::{self, Write};
use std::os::unix::process::CommandExt;
use std::process::ExitCode;

use clap::Command;
use kelson_commands::common::output::{CommandError, print, say};
use kelson_commands::common::syntax;
use kelson_commands::common::values::{environment, text};
use kelson_deployment::host_migration;
use kelson_shared::base::key_text::printable;
use kelson_shared::config::flags::usage;

use self::commands::{Kelson, START_CHECKS};

/// Exit code of a command line that cannot be read. Source: Go's `flag` package.
const EXIT_SYNTAX: u8 = 2;

/// What a line that names a command asks for.
#[allow(clippy::large_enum_variant, reason = "a process has one value")]
enum Request {
    Run(Kelson),
    /// The line asks for this help.
    Help(String),
    /// The line ends with the name of a group, whose help this is.
    Incomplete(String),
}

/// Runs the `kelson` program with this process's arguments and environment.
pub fn main() -> ExitCode {
    let mut words = std::env::args_os();
    let mut is_etcd = words.next().is_some_and(|path| file_name(&text(path)) == "etcd");
    let mut words: Vec<_> = words.collect();
    let mut texts: Vec<_> = words.iter().cloned().map(text).collect();
    // This program is the image's entrypoint, and etcd's image has none. So `docker run IMAGE etcd --name a`
    // passes the program that it means as the first argument.
    match texts.first().filter(|first| !first.starts_with('-')).map(|path| file_name(path)) {
        Some(name @ ("etcd" | "kelson")) => {
            is_etcd = name == "etcd";
            words.remove(0);
            texts.remove(0);
        }
        Some("etcdctl" | "etcdutl") => return execute_etcd_tool(&texts[0]),
        Some(host_migration::script::COMMAND) => return host_migration::script::main(&texts[1..]),
        Some(host_migration::protocol::AGENT_COMMAND) => {
            return host_migration::agent::main(&texts[1..], START_CHECKS);
        }
        _ => {}
    }
    let program = Some(Kelson::program()).filter(|program| lookup::names_a_command(program, &words));
    let is_member = program.is_none();
    let code = match program {
        Some(program) => run(program, &words),
        // Scripts search etcd's help for the flags that it supports.
        None if is_etcd => daemon::run(&texts, &environment(), usage::usage),
        None => daemon::run(&texts, &environment(), || help::OVERVIEW.to_owned()),
    };
    kelson_member::logging::flush();
    if is_member && code == ExitCode::SUCCESS {
        kelson_member::server::systemd::end_by_signal_if_service();
    }
    code
}

fn file_name(path: &str) -> &str {
    path.rsplit('/').next().unwrap_or_default()
}

/// Runs the command that `words` name, and reports its failure in one line.
fn run(program: Command, words: &[OsString]) -> ExitCode {
    let mut path = Vec::new();
    let result = parse(program, words, &mut path).and_then(execute);
    let name: String = path.iter().map(|name| format!(" {name}")).collect();
    match result {
        Ok(code) => code,
        // A reader that has gone away, as `head` does, has read enough.
        Err(CommandError::Output(error)) if error.kind() == io::ErrorKind::BrokenPipe => ExitCode::SUCCESS,
        Err(CommandError::Reported) => ExitCode::FAILURE,
        Err(CommandError::Syntax(cause)) => {
            say(&format!("kelson{name}: {}; see 'kelson help{name}'\n", printable(&cause)));
            ExitCode::from(EXIT_SYNTAX)
        }
        Err(cause) => {
            say(&format!("kelson{name}: {}\n", printable(&cause.to_string())));
            ExitCode::FAILURE
        }
    }
}

/// Parses `words`, and adds the names of their command to `path`.
fn parse(program: Command, words: &[OsString], path: &mut Vec<String>) -> Result<Request, CommandError> {
    let (command, words) = lookup::find(&program, words, path)?;
    if command.has_subcommands() && words.is_empty() {
        return Ok(Request::Incomplete(help::of(command, path)));
    }
    let command = command.clone();
    Ok(match syntax::parse(program, path, &words)? {
        Some(parsed) => Request::Run(parsed),
        None => Request::Help(help::of(&command, path)),
    })
}

fn execute(request: Request) -> Result<ExitCode, CommandError> {
    match request {
        Request::Run(command) => {
            #[cfg(debug_assertions)]
            arm_fail_points()?;
            let mut output = io::BufWriter::new(io::stdout());
            command.run(&mut output)?;
            output.flush()?;
        }
        Request::Help(help) => print(&help)?,
        // A script whose variable is not set must not take this for a success.
        Request::Incomplete(help) => return Ok(print(&help).map(|()| ExitCode::from(EXIT_SYNTAX))?),
    }
    Ok(ExitCode::SUCCESS)
}

/// Arms the fail points that the environment names. Their panic must end the process as a crash does, without
/// running destructors.
#[cfg(debug_assertions)]
fn arm_fail_points() -> anyhow::Result<()> {
    use kelson_storage::instrument::failpoint;
    failpoint::arm_from_environment().map_err(anyhow::Error::msg)?;
    if failpoint::any_armed() {
        kelson_member::logging::die_of_panics();
    }
    Ok(())
}

/// Replaces this process with `etcdctl` or `etcdutl`, which an image may have been built with. Returns only
/// if that fails, with the shell's exit code for a missing command.
fn execute_etcd_tool(program: &str) -> ExitCode {
    let error = std::process::Command::new(program).args(std::env::args_os().skip(2)).exec();
    say(&format!("kelson: cannot run {program:?}, which is etcd's tool and not part of Kelson: {error}\n"));
    ExitCode::from(127)
}
