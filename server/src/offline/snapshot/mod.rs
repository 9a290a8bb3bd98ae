//! `kelson snapshot`: the subcommands that inspect, restore and write snapshot files. `status` and `restore`
//! take the flags of `etcdutl snapshot`.

mod arguments;
mod export;
mod history;
mod input;
mod rescue;
mod restore;
mod revision;
mod status;
mod unpack;

use std::io::{self, Write};
use std::process::ExitCode;

use self::arguments::Arguments;
use super::{Ran, ToolError, exit_code};

const USAGE: &str = "Usage: kelson snapshot COMMAND FILE [flags]

  status    Verify a snapshot, and print its hash, revision, keys and size.
  restore   Create a member's data directory from a snapshot.
  history   List the changes in a snapshot.
  export    Write a snapshot from the data directory of a stopped member.

A snapshot is in etcd's format. Take one from a running member with `etcdctl snapshot save`.
The FILE that is read may be compressed with gzip, zstd or zip, or be - for standard input. It may also be the
data directory of a stopped member, or a copy of its member/snap/db.
For an encrypted member, every command takes --encryption-key-file or --encryption-key-command.
Run `kelson snapshot COMMAND --help` for the flags.
";

/// A subcommand.
struct Command {
    name: &'static str,
    usage: &'static str,
    /// The flags that take a value, and those that do not.
    valued: &'static [&'static str],
    boolean: &'static [&'static str],
    run: fn(&Arguments, &mut dyn Write) -> Result<(), ToolError>,
}

const COMMANDS: [Command; 4] = [
    status::COMMAND,
    restore::COMMAND,
    history::COMMAND,
    export::COMMAND,
];

/// Runs the subcommand that the first of `arguments` names.
pub(super) fn run(arguments: &[String]) -> ExitCode {
    let name = arguments.first().map_or("", String::as_str);
    let Some(command) = COMMANDS.iter().find(|command| command.name == name) else {
        let result = match name {
            "-h" | "-help" | "--help" | "help" => Ok(Ran::HelpWanted),
            "" => Err(ToolError::Syntax("a command is required".to_owned())),
            _ => Err(ToolError::Syntax(format!("unknown command {name:?}"))),
        };
        return exit_code("snapshot", USAGE, result);
    };
    exit_code(
        &format!("snapshot {name}"),
        command.usage,
        run_command(command, &arguments[1..]),
    )
}

fn run_command(command: &Command, arguments: &[String]) -> Result<Ran, ToolError> {
    let Some(arguments) = Arguments::parse(command, arguments)? else {
        return Ok(Ran::HelpWanted);
    };
    #[cfg(debug_assertions)]
    arm_fail_points()?;
    let mut output = io::BufWriter::new(io::stdout().lock());
    (command.run)(&arguments, &mut output)?;
    output.flush()?;
    Ok(Ran::Done)
}

/// Arms the fail points that the environment names. Their panic must end the process as a crash does, without
/// running destructors.
#[cfg(debug_assertions)]
fn arm_fail_points() -> Result<(), ToolError> {
    use kelson_storage::instrument::failpoint;
    failpoint::arm_from_environment().map_err(|refused| ToolError::Data(refused.to_string()))?;
    if failpoint::any_armed() {
        crate::logging::die_of_panics();
    }
    Ok(())
}
