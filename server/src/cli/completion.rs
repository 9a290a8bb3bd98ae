//! `kelson completion`: prints the script that clap_complete generates for a shell.

use clap::{Arg, ArgAction, Args, Command, ValueEnum, ValueHint};
use kelson_commands::common::connection::Connection;
use kelson_commands::common::output::{CommandError, print};
use kelson_shared::config::flags;
use kelson_shared::config::flags::parse::Arity;

/// Print a script that completes commands and flags.
///
/// To load it, put one of these into the shell's startup file:
///
/// bash, or zsh after compinit: `source <(kelson completion SHELL)`
///
/// fish: `kelson completion fish | source`
#[derive(Args)]
#[command(override_usage = "kelson completion (bash | zsh | fish)")]
pub(super) struct Completion {
    shell: Shell,
}

#[derive(Clone, Copy, ValueEnum)]
enum Shell {
    Bash,
    Zsh,
    Fish,
}

pub(super) fn run(arguments: &Completion, program: &Command) -> Result<(), CommandError> {
    let shell = match arguments.shell {
        Shell::Bash => clap_complete::Shell::Bash,
        Shell::Zsh => clap_complete::Shell::Zsh,
        Shell::Fish => clap_complete::Shell::Fish,
    };
    // The script for fish offers no values of operands, so these words are declared as subcommands.
    let topics = program.get_subcommands().map(|command| command.get_name().to_owned());
    let topics = topics.chain(["flags".to_owned()]).map(Command::new);
    let help = Command::new("help").about("Show the help of a command").subcommands(topics);
    let shells = Shell::value_variants().iter().filter_map(Shell::to_possible_value);
    let shells = shells.map(|shell| Command::new(shell.get_name().to_owned()));
    let member_flags = flags::all().filter(|flag| !flag.usage.is_empty()).map(|flag| {
        let action = if flag.arity() == Arity::Boolean { ArgAction::SetTrue } else { ArgAction::Set };
        completed(Arg::new(flag.name).long(flag.name).action(action).help(flag.usage))
    });
    let program = visible(program).disable_help_subcommand(true).subcommand(help).args(member_flags);
    let program = program.mut_subcommand("completion", |completion| {
        let about = completion.get_about().cloned().unwrap_or_default();
        Command::new("completion").about(about).subcommands(shells)
    });
    // zsh and fish find a command only if they know the flags before it.
    let connection = visible(&Connection::augment_args(Command::new("connection")));
    let mut program = program.args(
        connection.get_arguments().filter(|flag| flags::find(flag.get_long().unwrap_or_default()).is_none()),
    );
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut program, "kelson", &mut script);
    // For an empty word, bash would offer the flags instead of the names of files.
    let script = String::from_utf8_lossy(&script)
        .replace(r#"compgen -W "${opts}" --"#, r#"compgen -W "${opts}" -X "${cur:+/}-*" --"#);
    Ok(print(&script)?)
}

/// Returns `command` without its hidden flags and subcommands, which the scripts would offer too.
fn visible(command: &Command) -> Command {
    Command::new(command.get_name().to_owned())
        .about(command.get_about().cloned().unwrap_or_default())
        .args(command.get_arguments().filter(|arg| !arg.is_hide_set()).cloned().map(completed))
        .subcommands(command.get_subcommands().filter(|command| !command.is_hide_set()).map(visible))
}

/// Shortens the description of `arg` to its first sentence, and offers files for a value that has no choices.
fn completed(arg: Arg) -> Arg {
    let help = arg.get_help().map(ToString::to_string).unwrap_or_default();
    let arg = arg.help(help.split(". ").next().unwrap_or_default().trim_end_matches('.').to_owned());
    match arg.get_action().takes_values() {
        true => arg.value_hint(ValueHint::AnyPath),
        false => arg,
    }
}
