//! The scripts of `kelson completion`, which are generated from the tables of commands and of a member's
//! flags.
//!
//! Each script finds the command among the words before the cursor, and offers its subcommands or its flags.
//! For all else it offers file names.

use kelson_shared::config::flags;
use kelson_shared::config::flags::parse::Arity;

use crate::common::command::Command;

/// The shells that have a script.
pub const SHELLS: [&str; 3] = ["bash", "zsh", "fish"];

/// What may follow a command.
struct Choices {
    /// The words up to there, such as `kelson snapshot`.
    path: String,
    /// Each subcommand or fixed operand, with its description.
    words: Vec<(&'static str, &'static str)>,
    /// Each flag without dashes, with its description.
    flags: Vec<(&'static str, Arity, &'static str)>,
}

/// Returns the script for `shell`, or `None` if it is not among [`SHELLS`]. `root` is the program's table of
/// commands.
pub fn script(root: &Command, shell: &str) -> Option<String> {
    let mut all = Vec::new();
    collect(root, root, &mut all);
    match shell {
        "bash" => Some(bash(&all)),
        "zsh" => Some(zsh(&all)),
        "fish" => Some(fish(&all)),
        _ => None,
    }
}

fn collect(root: &Command, command: &Command, all: &mut Vec<Choices>) {
    let words_of = |group: &Command| {
        group.subcommands().iter().map(|command| (command.word(), command.summary)).collect::<Vec<_>>()
    };
    let mut flags: Vec<_> = match command.name {
        "" => flags::all().map(|flag| (flag.name, flag.arity(), flag.usage)).collect(),
        _ => (command.flags().iter()).map(|flag| (flag.name, flag.arity, flag.help)).collect(),
    };
    flags.retain(|(_, _, help)| !help.is_empty());
    flags.push(("help", Arity::Boolean, "Show the help."));
    all.push(Choices {
        path: format!("kelson {}", command.name).trim_end().to_owned(),
        words: match command.name {
            "completion" => SHELLS.map(|shell| (shell, "")).to_vec(),
            "help" => [words_of(root), vec![("flags", "The flags of a member.")]].concat(),
            _ => words_of(command),
        },
        flags,
    });
    for subcommand in command.subcommands() {
        collect(root, subcommand, all);
    }
}

/// Returns the first sentence of `description`, without the characters that a shell treats specially inside
/// apostrophes.
fn brief(description: &str) -> String {
    let sentence = description.split(". ").next().unwrap_or_default();
    sentence.trim_end_matches('.').replace(['\'', '\\'], "")
}

/// Returns all paths in apostrophes, separated by `separator`.
fn paths(all: &[Choices], separator: &str) -> String {
    all.iter().map(|choices| format!("'{}'", choices.path)).collect::<Vec<_>>().join(separator)
}

fn bash(all: &[Choices]) -> String {
    let case = |choices: &Choices| {
        let words = choices.words.iter().map(|(word, _)| *word).collect::<Vec<_>>().join(" ");
        let flags = choices.flags.iter().map(|(name, ..)| format!("--{name}")).collect::<Vec<_>>().join(" ");
        format!("    '{}') words='{words}' flags='{flags}' ;;\n", choices.path)
    };
    format!(
        r#"# Completion of kelson for bash.
_kelson() {{
  local command=kelson current=${{COMP_WORDS[COMP_CWORD]}} word words flags
  for word in "${{COMP_WORDS[@]:1:COMP_CWORD-1}}"; do
    case "$command $word" in {paths}) command="$command $word" ;; esac
  done
  case $command in
{cases}  esac
  case $current in -*) words=$flags ;; esac
  COMPREPLY=()
  for word in $words; do
    case $word in "$current"*) COMPREPLY+=("$word") ;; esac
  done
}}
complete -o default -F _kelson kelson
"#,
        paths = paths(all, " | "),
        cases = all.iter().map(case).collect::<String>(),
    )
}

fn zsh(all: &[Choices]) -> String {
    let case = |choices: &Choices| {
        let item = |word: &str, description| format!("\n        '{word}:{}'", brief(description));
        let words: String = choices.words.iter().map(|(word, about)| item(word, about)).collect();
        let flags: String =
            (choices.flags.iter()).map(|(name, _, about)| item(&format!("--{name}"), about)).collect();
        format!("    '{}')\n      choices=({words})\n      flags=({flags}) ;;\n", choices.path)
    };
    format!(
        r#"#compdef kelson
_kelson() {{
  local command=kelson word
  local -a choices flags
  for word in "${{(@)words[2,CURRENT-1]}}"; do
    case "$command $word" in {paths}) command="$command $word" ;; esac
  done
  case $command in
{cases}  esac
  if compset -P '--[^=]#='; then
    _files
  elif [[ $PREFIX == -* ]]; then
    _describe flag flags
  else
    _describe command choices || _files
  fi
}}
if [[ $funcstack[1] == _kelson ]]; then _kelson "$@"; else compdef _kelson kelson; fi
"#,
        paths = paths(all, " | "),
        cases = all.iter().map(case).collect::<String>(),
    )
}

fn fish(all: &[Choices]) -> String {
    let mut script = format!(
        r#"# Completion of kelson for fish.
function __kelson_command_is
    set -l found kelson
    for word in (commandline -opc)[2..]
        contains -- "$found $word" {paths}; and set found "$found $word"
    end
    test "$found" = "$argv"
end
"#,
        paths = paths(all, " "),
    );
    for choices in all {
        let start = format!("complete -c kelson -n '__kelson_command_is {}'", choices.path);
        for (word, about) in &choices.words {
            script += &format!("{start} -f -a {word} -d '{}'\n", brief(about));
        }
        for (name, arity, about) in &choices.flags {
            let value = if *arity == Arity::Valued { " -r -F" } else { "" };
            script += &format!("{start} -l {name}{value} -d '{}'\n", brief(about));
        }
    }
    script
}
