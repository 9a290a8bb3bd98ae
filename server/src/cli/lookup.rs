//! Finds the command that a line names. clap cannot, because etcdctl's flags may stand before the command,
//! and a line without a command starts a member.

use std::ffi::OsString;

use clap::{Arg, Command};
use kelson_commands::common::hint;
use kelson_commands::common::output::CommandError;
use kelson_commands::common::syntax::{first_operand, is_switch, without_password};
use kelson_commands::common::values::text;
use kelson_shared::config::flags;

/// The commands of etcdctl that this program lacks.
const ETCDCTL_COMMANDS: [&str; 5] = ["check", "elect", "lock", "make-mirror", "txn"];

/// The groups whose commands may be abbreviated, as in `user del`, because etcdctl allows that.
const ABBREVIATED_GROUPS: [&str; 8] =
    ["alarm", "auth", "downgrade", "endpoint", "lease", "member", "role", "user"];

/// Whether `words` are for a command of `program`, as opposed to a member.
pub(super) fn names_a_command(program: &Command, words: &[OsString]) -> bool {
    let Some(index) = first_operand(&flags_of_tree(program), words) else {
        return false;
    };
    match &*words[index].to_string_lossy() {
        // The settings refuse etcd's two proxies with a message of their own.
        "gateway" | "grpc-proxy" => false,
        word => {
            index == 0
                || ETCDCTL_COMMANDS.contains(&word)
                || program.find_subcommand(word).is_some()
                || flag_names(&words[..index])
                    .any(|name| flags::find(&name).is_none() && flags::renamed(&name).is_none())
        }
    }
}

/// Returns the command or group that `words` name, and the other words. It adds the full names to `path`,
/// which after an error names the group that lacks the command.
pub(super) fn find<'a>(
    program: &'a Command,
    words: &[OsString],
    path: &mut Vec<String>,
) -> Result<(&'a Command, Vec<OsString>), CommandError> {
    let mut command = program;
    let mut words = words.to_vec();
    while command.has_subcommands()
        && let Some(index) = first_operand(&flags_of_tree(command), &words)
    {
        let word = text(words.remove(index));
        match command.find_subcommand(&word).or_else(|| abbreviated(command, &word)) {
            Some(subcommand) => {
                command = subcommand;
                path.push(subcommand.get_name().to_owned());
            }
            None if word == "help" => words.push("--help".into()),
            None => return Err(unknown(command, path, &word, &words[..index])),
        }
    }
    Ok((command, words))
}

/// Returns the flags of `command` and of all commands below it. Those that take a value come first, so before
/// the name of a command, `--prefix` is that of `status` and not that of `get`.
pub(super) fn flags_of_tree(command: &Command) -> Vec<&Arg> {
    let own = command.get_arguments().filter(|arg| !arg.is_positional());
    let mut flags: Vec<_> = command.get_subcommands().flat_map(flags_of_tree).chain(own).collect();
    flags.sort_by_key(|flag| is_switch(flag));
    flags
}

/// Returns the name in each of `words` that has the form of a flag.
fn flag_names(words: &[OsString]) -> impl Iterator<Item = String> {
    words.iter().filter_map(|word| {
        Some(word.to_string_lossy().strip_prefix('-')?.trim_start_matches('-').split('=').next()?.to_owned())
    })
}

/// Returns the only command of `group` that begins with `word`, if the group allows abbreviations.
fn abbreviated<'a>(group: &'a Command, word: &str) -> Option<&'a Command> {
    let mut fitting = group.get_subcommands().filter(|command| command.get_name().starts_with(word));
    match (fitting.next(), fitting.next()) {
        (only, None) if ABBREVIATED_GROUPS.contains(&group.get_name()) => only,
        _ => None,
    }
}

/// Returns the error for a `word` that is not a command of the `group` at `path`, and that follows `flags`.
fn unknown(group: &Command, path: &[String], word: &str, flags: &[OsString]) -> CommandError {
    if path.is_empty() && ETCDCTL_COMMANDS.contains(&word) {
        return CommandError::Syntax(format!(
            "`etcdctl {word}` does that, and works with Kelson; `kelson help` lists this program's commands"
        ));
    }
    let suggestion = match &hint::commands_for(group, path, word)[..] {
        names @ [_, ..] => format!(" (did you mean {}?)", names.join(" or ")),
        // The word may be a password, as in `--user root secret`.
        [] if flag_names(flags).any(|name| name == "user" || name == "password") => {
            return CommandError::syntax("unknown command after the flags");
        }
        [] => String::new(),
    };
    CommandError::Syntax(format!("unknown command {:?}{suggestion}", without_password(word)))
}
