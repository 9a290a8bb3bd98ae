//! [`Group`]: a command with subcommands such as `kelson snapshot`.

use std::io::{self, Write};
use std::process::ExitCode;

use super::arguments::{Arguments, Syntax};
use super::offline::{Ran, ToolError, exit_code};

/// A command with subcommands.
pub(super) struct Group {
    pub name: &'static str,
    pub usage: &'static str,
    /// The flags that all subcommands take, each with a value.
    pub shared: &'static [&'static str],
    pub commands: &'static [Command],
}

/// A subcommand.
pub(super) struct Command {
    pub name: &'static str,
    pub usage: &'static str,
    /// What its one or two operands are called in messages.
    pub operands: &'static [&'static str],
    /// The flags that take a value, and those that do not.
    pub valued: &'static [&'static str],
    pub boolean: &'static [&'static str],
    /// Whether it also takes etcdctl's flags for reaching a cluster.
    pub connects: bool,
    pub run: fn(&Arguments, &mut dyn Write) -> Result<(), ToolError>,
}

impl Group {
    /// Runs the subcommand that the first of `arguments` names.
    pub(super) fn run(&self, arguments: &[String]) -> ExitCode {
        let name = arguments.first().map_or("", String::as_str);
        let Some(command) = self.commands.iter().find(|command| command.name == name) else {
            let result = match name {
                "-h" | "-help" | "--help" | "help" => Ok(Ran::HelpWanted),
                "" => Err(ToolError::Syntax("a command is required".to_owned())),
                _ => Err(ToolError::Syntax(format!("unknown command {name:?}"))),
            };
            return exit_code(self.name, self.usage, result);
        };
        let name = format!("{} {name}", self.name);
        exit_code(
            &name,
            command.usage,
            self.run_command(&name, command, &arguments[1..]),
        )
    }

    fn run_command(&self, name: &str, command: &Command, arguments: &[String]) -> Result<Ran, ToolError> {
        let mut syntax = Syntax {
            valued: [command.valued, self.shared].concat(),
            boolean: command.boolean.to_vec(),
            name,
            operands: command.operands,
        };
        if command.connects {
            syntax.valued.extend(crate::cli::connection_flags::VALUED);
            syntax.boolean.push(crate::cli::connection_flags::SKIP_VERIFY);
        }
        let Some(arguments) = Arguments::parse(&syntax, arguments)? else {
            return Ok(Ran::HelpWanted);
        };
        #[cfg(debug_assertions)]
        arm_fail_points()?;
        let mut output = io::BufWriter::new(io::stdout().lock());
        (command.run)(&arguments, &mut output)?;
        output.flush()?;
        Ok(Ran::Done)
    }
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
