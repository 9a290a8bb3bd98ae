//! The help of the program, and that of each command, which clap writes from the command's doc comments.

use std::ffi::OsString;

use clap::{Arg, Command};
use kelson_commands::common::output::{CommandError, print};
use kelson_commands::common::syntax::{is_switch, operands, value_name};
use kelson_shared::config::flags::usage;

use super::lookup;

/// The help of the program. clap cannot group commands, or put several into one line. The man page is made
/// from the part after the empty line.
pub(super) const OVERVIEW: &str = "\
Usage: kelson COMMAND [flags]    See `kelson help COMMAND`.
       kelson [flags]            Start a member. See `kelson help flags`.

Try it, and work with keys:
  dev                     Start a throwaway cluster on this machine.
  get, put, del, watch    Read, write, delete and watch keys.
  lease                   Grant, renew and revoke leases, whose keys expire.
Run a cluster:
  init, certs             Create a secured cluster's settings and certificates.
  cluster                 Install, change, upgrade or recover it over SSH.
  auth, user, role        Enable auth, and manage users and their permissions.
  doctor                  Check every member, and say what to do.
  status, endpoint        Show the load, the health or the size of members.
Backup and restore:
  snapshot                Save a backup, and restore all or some of its keys.
  archive                 Restore a point in time from the continuous backup.
Migrate from etcd:
  cluster adopt, cluster leave
                          Migrate a running etcd cluster, or roll it back.
  check-adoption, shadow  Before you migrate: check etcd, and compare results.
Rarely needed:
  member, move-leader     Change the members or the leader by hand.
  compact, defrag, alarm  Discard history, free disk space, and clear alarms.
  downgrade               Prepare the cluster for the previous release.
  reset-root-password     Set a new password for root through a stopped member.
  shrink                  Remove members before their pods stop, as Helm does.
  leave                   Convert one stopped member back to etcd's format.
  wal-dump, db-hash       Print the log or the hashes of a stopped member.
  completion, version     Print a shell's completion script, or the version.
";

/// Most characters in a line of a command's help, even if the terminal is wider.
const COLUMNS_MAX: usize = 110;

/// `kelson help`.
pub(super) fn run(program: &Command, words: &[OsString]) -> Result<(), CommandError> {
    if words == ["flags"] {
        return Ok(print(&usage::usage())?);
    }
    let mut path = Vec::new();
    let (command, _) = lookup::find(program, words, &mut path)?;
    Ok(print(&of(command, &path))?)
}

/// Returns the help of the `command` at `path`.
pub(super) fn of(command: &Command, path: &[String]) -> String {
    if path.is_empty() {
        return OVERVIEW.to_owned();
    }
    let mut command = command
        .clone()
        .help_template("Usage: {usage}\n\n{about}\n\n{all-args}")
        .override_usage(usage_line(command, path))
        .about(description(command))
        .max_term_width(COLUMNS_MAX)
        .disable_help_flag(true)
        .disable_help_subcommand(true)
        .mut_args(described);
    command.render_help().to_string()
}

/// Returns the line that shows the operands and the required flags of the `command` at `path`.
pub(super) fn usage_line(command: &Command, path: &[String]) -> String {
    if let Some(line) = command.get_overridden_usage() {
        return line.to_string();
    }
    let mut words = vec![format!("kelson {}", path.join(" ")), operands(command)];
    words.extend(command.has_subcommands().then(|| "COMMAND [flags]".to_owned()));
    let required = flags(command).filter(|flag| flag.is_required_set());
    words.extend(
        required.map(|flag| format!("--{} {}", flag.get_long().unwrap_or_default(), value_name(flag))),
    );
    words.extend(flags(command).next().map(|_| "[flags]".to_owned()));
    words.retain(|word| !word.is_empty());
    words.join(" ")
}

/// Returns all paragraphs of the doc comment of `command`.
pub(super) fn description(command: &Command) -> String {
    match command.get_long_about() {
        Some(paragraphs) => paragraphs.to_string(),
        // clap drops the final period of a single paragraph.
        None => format!("{}.", command.get_about().cloned().unwrap_or_default()),
    }
}

/// Returns the flags of `command` that its help lists.
pub(super) fn flags(command: &Command) -> impl Iterator<Item = &Arg> {
    command.get_arguments().filter(|arg| !arg.is_positional() && !arg.is_hide_set())
}

/// Returns `arg` as the help shows it.
fn described(arg: Arg) -> Arg {
    if arg.is_positional() {
        // The description explains the operands.
        return arg.hide_short_help(true);
    }
    let is_on = is_switch(&arg) && arg.get_default_values() == ["true"];
    let help = format!(
        "{}.{}",
        arg.get_help().cloned().unwrap_or_default(),
        if is_on { " [default: true]" } else { "" }
    );
    let heading = arg.get_help_heading().unwrap_or("Flags").to_owned();
    // A variable can hold a password.
    arg.help(help).help_heading(heading).hide_env_values(true)
}
