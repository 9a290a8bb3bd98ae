//! The `kelson` program: the table of its subcommands, their help, and the one place where they end.
//!
//! Each subcommand declares itself as a [`Command`], gets its command line as
//! [`kelson_commands::common::arguments::Arguments`], and returns a [`CommandError`]. A command line that
//! names none starts a member (`daemon.rs`).

mod daemon;
mod dev;
#[cfg(test)]
mod reference;
#[cfg(test)]
mod tests;

use std::io::{self, Write};
use std::os::unix::process::CommandExt;
use std::process::ExitCode;

use kelson_commands::backup::{archive, snapshot};
use kelson_commands::client::{admin, keys};
use kelson_commands::common::arguments::{environment, first_operand, text, without_password};
use kelson_commands::common::command::{Command, Takes};
use kelson_commands::common::output::{CommandError, print, say};
use kelson_commands::common::{completion, hint};
use kelson_commands::diagnosis::{doctor, status};
use kelson_commands::migration::{check_adoption, leave, shadow};
use kelson_commands::offline;
use kelson_deployment::{cluster, host_migration, setup, shrink};
use kelson_shared::base::key_text::printable;
use kelson_shared::config::flags;
use kelson_shared::config::flags::usage;

/// Exit code of a command line that cannot be read. Source: Go's `flag` package.
const EXIT_SYNTAX: u8 = 2;

const START_CHECKS: check_adoption::StartChecks = check_adoption::StartChecks {
    token_keys: kelson_member::server::check_token_keys,
    data_directory: kelson_member::server::refusal_before_claim,
};

static KELSON: Command = Command {
    synopsis: "[COMMAND] [flags]",
    about: "Without a command, start a member. For more, see `kelson help flags` and `kelson help COMMAND`.",
    takes: Takes::Subcommand(&[
        dev::COMMAND,
        keys::get::COMMAND,
        keys::write::PUT,
        keys::write::DELETE,
        keys::watch::COMMAND,
        admin::lease::GROUP,
        setup::init::COMMAND,
        cluster::GROUP,
        setup::certs::GROUP,
        status::COMMAND,
        doctor::COMMAND,
        admin::endpoint::GROUP,
        admin::member::GROUP,
        shrink::COMMAND,
        admin::move_leader::COMMAND,
        admin::space::COMPACT,
        admin::space::COMPACTION,
        admin::space::DEFRAG,
        admin::alarm::GROUP,
        admin::downgrade::GROUP,
        admin::auth::GROUP,
        admin::user::GROUP,
        admin::role::GROUP,
        Command {
            run: |arguments, _| check_adoption::run(arguments, START_CHECKS),
            ..check_adoption::COMMAND
        },
        shadow::COMMAND,
        leave::COMMAND,
        snapshot::GROUP,
        archive::GROUP,
        offline::wal_dump::COMMAND,
        offline::db_hash::COMMAND,
        offline::reset_root::COMMAND,
        COMPLETION,
        VERSION,
        HELP,
    ]),
    ..Command::GROUP
};

const COMPLETION: Command = Command {
    name: "completion",
    synopsis: "bash | zsh | fish",
    summary: "Print the completion script for bash, zsh or fish.",
    about: "Print a script that completes commands and flags. To load it, put one of these into the shell's startup file:\n\
            bash, or zsh after compinit: source <(kelson completion SHELL)\n\
            fish: kelson completion fish | source",
    takes: Takes::Operands(&["shell"]),
    flags: &[],
    run: |arguments, _| match completion::script(&KELSON, &arguments.operands[0]) {
        Some(script) => Ok(print(&script)?),
        None => Err(CommandError::Syntax(format!("expected one of {}", completion::SHELLS.join(", ")))),
    },
};

const VERSION: Command = Command {
    name: "version",
    synopsis: "",
    summary: "Show the version.",
    about: "Show the version of etcd's API, and Kelson's own version and commit. So do -V and --version.",
    takes: Takes::Operands(&[]),
    flags: &[],
    run: |_, _| Ok(print(&usage::version())?),
};

const HELP: Command = Command {
    name: "help",
    synopsis: "[COMMAND | flags]",
    summary: "",
    about: "List the commands, or show the help of one. `kelson help flags` lists the flags of a member.",
    takes: Takes::Words,
    flags: &[],
    run: |arguments, _| match &arguments.operands[..] {
        [topic] if topic == "flags" => Ok(print(&usage::usage())?),
        words => {
            let (command, _) = find(words).map_err(|(_, error)| error)?;
            Ok(print(&command.help())?)
        }
    },
};

/// The commands of etcdctl that this program lacks.
const ETCDCTL_COMMANDS: &str = "check elect lock make-mirror txn";

/// The groups whose commands may be abbreviated, as in `user del`, because etcdctl allows that.
const ABBREVIATED_GROUPS: [&str; 8] =
    ["alarm", "auth", "downgrade", "endpoint", "lease", "member", "role", "user"];

/// Runs the `kelson` program with this process's arguments and environment.
pub fn main() -> ExitCode {
    let words: Vec<String> = std::env::args_os().skip(1).map(text).collect();
    // This program is the image's entrypoint, and etcd's image has none. So `docker run IMAGE etcd --name a`
    // passes the program that it means as the first argument.
    let first = words.first().filter(|first| !first.starts_with('-'));
    let words = match first.and_then(|path| path.rsplit('/').next()) {
        Some("etcd" | "kelson") => &words[1..],
        Some("etcdctl" | "etcdutl") => return execute_etcd_tool(&words[0]),
        Some(host_migration::script::COMMAND) => return host_migration::script::main(&words[1..]),
        Some(host_migration::protocol::AGENT_COMMAND) => {
            return host_migration::agent::main(&words[1..], START_CHECKS);
        }
        _ => &words[..],
    };
    let is_command = names_a_command(words);
    let code = match is_command {
        true => run(words, &environment()),
        false => daemon::run(words, &environment(), &KELSON),
    };
    kelson_member::logging::flush();
    if !is_command && code == ExitCode::SUCCESS {
        kelson_member::server::systemd::end_by_signal_if_service();
    }
    code
}

fn names_a_command(words: &[String]) -> bool {
    match first_operand(&KELSON.flags_of_tree(), words).map(|index| (index, words[index].as_str())) {
        // The settings refuse etcd's two proxies with a message of their own.
        None | Some((_, "gateway" | "grpc-proxy")) => false,
        Some((0, _)) => true,
        Some((index, word)) => {
            is_only_in_etcdctl(word)
                || KELSON.subcommands().iter().any(|command| command.name == word)
                || words[..index].iter().any(|word| is_flag_only_of_commands(word))
        }
    }
}

/// Whether `word`, which stands among the flags of some command, is a flag that a member does not take.
fn is_flag_only_of_commands(word: &str) -> bool {
    flag_name(word).is_some_and(|name| flags::find(name).is_none() && flags::renamed(name).is_none())
}

/// Returns the name in `word`, if that has the form of a flag.
fn flag_name(word: &str) -> Option<&str> {
    word.strip_prefix('-')?.trim_start_matches('-').split('=').next()
}

fn is_only_in_etcdctl(word: &str) -> bool {
    ETCDCTL_COMMANDS.split(' ').any(|command| command == word)
}

/// Returns the command that `words` name, and the other words. An error comes with the group that lacks the
/// command.
fn find(words: &[String]) -> Result<(&'static Command, Vec<String>), (&'static Command, CommandError)> {
    let mut command = &KELSON;
    let mut words = words.to_vec();
    while let Takes::Subcommand(commands) = command.takes
        && let Some(index) = first_operand(&command.flags_of_tree(), &words)
    {
        let word = words.remove(index);
        let exact_match = commands.iter().find(|command| command.word() == word);
        match exact_match.or_else(|| abbreviated(command, &word)) {
            Some(subcommand) => command = subcommand,
            None if word == "help" => words.push("--help".to_owned()),
            None => return Err((command, unknown(command, &word, &words[..index]))),
        }
    }
    Ok((command, words))
}

/// Returns the only command of `group` that begins with `word`, if the group allows abbreviations.
fn abbreviated(group: &Command, word: &str) -> Option<&'static Command> {
    let mut fitting = (group.subcommands().iter()).filter(|command| command.word().starts_with(word));
    match (fitting.next(), fitting.next()) {
        (only, None) if ABBREVIATED_GROUPS.contains(&group.name) => only,
        _ => None,
    }
}

/// Returns the error for a `word` that is no command of `group`, and that follows `flags`.
fn unknown(group: &Command, word: &str, flags: &[String]) -> CommandError {
    if group.name.is_empty() && is_only_in_etcdctl(word) {
        return CommandError::Syntax(format!(
            "`etcdctl {word}` does that, and works with Kelson; `kelson help` lists this program's commands"
        ));
    }
    let suggestion = match &hint::commands_for(group, word)[..] {
        names @ [_, ..] => format!(" (did you mean {}?)", names.join(" or ")),
        // The word may be a password, as in `--user root secret`.
        [] if (flags.iter()).any(|flag| matches!(flag_name(flag), Some("user" | "password"))) => {
            return CommandError::syntax("unknown command after the flags");
        }
        [] => String::new(),
    };
    CommandError::Syntax(format!("unknown command {:?}{suggestion}", without_password(word)))
}

/// Runs the subcommand that `words` name, and reports its failure in one line.
fn run(words: &[String], environment: &[(String, String)]) -> ExitCode {
    let (command, result) = match find(words) {
        Ok((command, words)) => (command, execute(command, &words, environment)),
        Err((group, error)) => (group, Err(error)),
    };
    let name = format!(" {}", command.name);
    let name = name.trim_end();
    match result {
        Ok(()) => ExitCode::SUCCESS,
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

fn execute(
    command: &Command,
    words: &[String],
    environment: &[(String, String)],
) -> Result<(), CommandError> {
    let Some(arguments) = command.parse(words, environment)? else {
        return Ok(print(&command.help())?);
    };
    #[cfg(debug_assertions)]
    arm_fail_points()?;
    let mut output = io::BufWriter::new(io::stdout());
    (command.run)(&arguments, &mut output)?;
    Ok(output.flush()?)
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
