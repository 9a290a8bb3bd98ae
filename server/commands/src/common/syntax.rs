//! Lets clap parse a command line that is written as for etcdctl or for a program in Go.
//!
//! A command declares its flags and operands as a struct that derives [`Args`]. clap's own grammar is
//! narrower than Go's, so [`parse`] first rewrites each flag as `--name=value`:
//!
//! | written | clap gets |
//! |---|---|
//! | `-endpoints a`, `-wjson` | `--endpoints=a`, `--write-out=json` |
//! | `--password -h` | `--password=-h` |
//! | `--prefix`, `--prefix=F` | `--prefix=true`, `--prefix=F`, which is read as Go's boolean |
//! | `--limit=1 --limit=2` | `--limit=2`, unless the flag is a list |
//! | `--limit=`, `--wal-dir=` | nothing, and the flag's variable is not read either |
//!
//! clap's errors become one line each. None of them quotes a misplaced word, because it may be a password.

use std::any::TypeId;
use std::error::Error;
use std::ffi::OsString;
use std::path::PathBuf;

use clap::error::{ContextKind, ErrorKind};
use clap::{Arg, ArgAction, Args, Command, FromArgMatches};
use kelson_shared::config::flags::parse::{self as go, Arity, GrammarError};
use kelson_shared::config::flags::{self as member_flags, quantity, suggest};

use crate::common::output::CommandError;

/// Parses the `words` of the command that `path` names within `program`. Returns `None` if they ask for help.
pub fn parse<T: FromArgMatches>(
    mut program: Command,
    path: &[String],
    words: &[OsString],
) -> Result<Option<T>, CommandError> {
    let command = path.iter().try_fold(&mut program, |group, name| group.find_subcommand_mut(name));
    let command = command.expect("the path names a command");
    let line = match Line::read(command, words) {
        Ok(line) => line,
        Err(GrammarError::Help) => return Ok(None),
        Err(error) => return Err(CommandError::Syntax(explain_grammar(command, error))),
    };
    let operands = operands(command);
    *command = std::mem::take(command).mut_args(|arg| line.adapt(arg));
    let names = ["kelson"].into_iter().chain(path.iter().map(String::as_str)).map(OsString::from);
    let matches = program.try_get_matches_from(names.chain(line.into_words()));
    let parsed = matches.and_then(|matches| T::from_arg_matches(&matches));
    parsed.map(Some).map_err(|error| CommandError::Syntax(explain(&error, &operands)))
}

/// Parses `words` that another part of the program has written for a command.
pub fn parse_args<T: Args>(words: &[String]) -> Result<T, CommandError> {
    let words: Vec<_> = words.iter().map(OsString::from).collect();
    let parsed = parse(T::augment_args(Command::new("kelson")), &[], &words)?;
    parsed.ok_or_else(|| CommandError::syntax("it would only print its help"))
}

/// Declares a flag that takes a value, is accepted without effect, and is left out of the help.
pub fn ignored(name: &'static str) -> Arg {
    Arg::new(name).long(name).hide(true)
}

/// Returns the index of the first of `words` that is neither a flag nor a flag's value; `None` if there is
/// none, or if a flag before it is not among `flags`.
pub fn first_operand(flags: &[&Arg], words: &[OsString]) -> Option<usize> {
    let mut index = 0;
    while is_flag(words.get(index)?) {
        index += word_count(flags, &detach(flags, &words[index].to_string_lossy()))?;
    }
    Some(index)
}

/// Returns a misplaced `word` for a message. It ends at the first `:` or `=`, because a password may follow,
/// as in `-uroot:secret`.
pub fn without_password(word: &str) -> String {
    match word.find([':', '=']) {
        Some(index) => format!("{}...", &word[..=index]),
        None => word.to_owned(),
    }
}

/// Whether `flag` is a boolean, which may stand alone.
pub fn is_switch(flag: &Arg) -> bool {
    !flag.get_action().takes_values()
}

/// Returns the operands of `command` as its usage line has them, such as `KEY [RANGE_END]`.
pub fn operands(command: &Command) -> String {
    let written = command.get_positionals().filter(|arg| !arg.is_last_set()).map(|arg| {
        let dots = if is_list(arg) { "..." } else { "" };
        match arg.is_required_set() {
            true => format!("{}{dots}", value_name(arg)),
            false => format!("[{}{dots}]", value_name(arg)),
        }
    });
    written.collect::<Vec<_>>().join(" ")
}

/// Returns the word that stands for the value of `arg` in the help.
pub fn value_name(arg: &Arg) -> &str {
    arg.get_value_names().and_then(<[_]>::first).map_or("VALUE", |name| name.as_str())
}

/// The words of one command, taken apart.
struct Line {
    /// The long name and the value of each flag.
    flags: Vec<(String, String)>,
    /// The flags that an empty value has reset to their defaults.
    reset: Vec<String>,
    /// The operands, and `--` if the line has it. They keep their bytes, because a key need not be UTF-8.
    operands: Vec<OsString>,
}

impl Line {
    fn read(command: &Command, words: &[OsString]) -> Result<Self, GrammarError> {
        let mut line = Self { flags: Vec::new(), reset: Vec::new(), operands: Vec::new() };
        // Such a command reads its words itself.
        if command.get_positionals().any(Arg::is_allow_hyphen_values_set) {
            if words.iter().any(|word| ["-h", "-help", "--help"].iter().any(|help| word == help)) {
                return Err(GrammarError::Help);
            }
            line.operands = [&["--".into()], words].concat();
            return Ok(line);
        }
        let declared: Vec<_> = command.get_arguments().collect();
        let mut flag_words = Vec::new();
        let mut rest = words.iter().cloned();
        while let Some(word) = rest.next() {
            if word == "--" {
                line.operands.push(word);
                line.operands.extend(rest.by_ref());
            } else if is_flag(&word) {
                let word = detach(&declared, &word.to_string_lossy());
                let value_count = word_count(&declared, &word).map_or(0, |count| count - 1);
                flag_words.push(word);
                flag_words.extend(rest.by_ref().take(value_count).map(|word| word.display().to_string()));
            } else {
                line.operands.push(word);
            }
        }
        let arity = |flag| if is_switch(flag) { Arity::Boolean } else { Arity::Valued };
        for given in go::parse(&flag_words, |name| find(&declared, name).map(arity), |_, _| Ok(()))?.flags {
            line.set(find(&declared, &given.name).expect("an unknown flag was refused"), given.value);
        }
        Ok(line)
    }

    fn set(&mut self, flag: &Arg, value: String) {
        let name = flag.get_long().unwrap_or_default().to_owned();
        if !is_list(flag) {
            self.flags.retain(|(earlier, _)| *earlier != name);
        }
        // Any other flag judges an empty value itself. `--to-revision="$UNSET"` must not select all
        // revisions.
        let can_be_reset = is_switch(flag)
            || flag.is_required_set()
            || !flag.get_default_values().is_empty()
            || flag.get_value_parser().type_id() == TypeId::of::<PathBuf>();
        match value.is_empty() && can_be_reset && !is_list(flag) {
            true => self.reset.push(name),
            false => self.flags.push((name, value)),
        }
    }

    /// Returns the declaration with which clap reads `arg` from the rewritten line.
    fn adapt(&self, mut arg: Arg) -> Arg {
        if self.reset.iter().any(|name| arg.get_long() == Some(name)) {
            arg = arg.env(None);
        }
        if !is_switch(&arg) {
            return arg;
        }
        if arg.get_default_values().is_empty() {
            arg = arg.default_value("false");
        }
        if arg.get_value_parser().type_id() == TypeId::of::<bool>() {
            arg = arg.value_parser(quantity::boolean);
        }
        arg.action(ArgAction::Set)
    }

    fn into_words(self) -> impl Iterator<Item = OsString> {
        self.flags.into_iter().map(|(name, value)| format!("--{name}={value}").into()).chain(self.operands)
    }
}

fn is_flag(word: &OsString) -> bool {
    matches!(word.as_encoded_bytes(), [b'-', _, ..])
}

fn is_list(arg: &Arg) -> bool {
    matches!(arg.get_action(), ArgAction::Append)
}

/// Returns the first of `flags` that has `name` as its long name or as its letter.
fn find<'a>(flags: &[&'a Arg], name: &str) -> Option<&'a Arg> {
    let letter = name.parse::<char>().ok();
    let mut flags = flags.iter().copied();
    flags.find(|flag| flag.get_long() == Some(name) || (letter.is_some() && flag.get_short() == letter))
}

/// Returns how many words the flag has that begins with `word`; `None` if it is not among `flags`.
fn word_count(flags: &[&Arg], word: &str) -> Option<usize> {
    let name = word.trim_start_matches('-');
    match name.split_once('=') {
        Some((name, _)) => find(flags, name).map(|_| 1),
        None => find(flags, name).map(|flag| if is_switch(flag) { 1 } else { 2 }),
    }
}

/// Returns `-w=json` for `-wjson`, and any other flag as it is, such as `-wal-dir` or a member's
/// `-discovery-token`.
fn detach(flags: &[&Arg], word: &str) -> String {
    let name = word[1..].split('=').next().unwrap_or_default();
    let is_long = find(flags, name).is_some() || member_flags::find(name).is_some();
    match word[1..].split_at_checked(1) {
        Some((letter, value)) if !is_long && find(flags, letter).is_some() => format!("-{letter}={value}"),
        _ => word.to_owned(),
    }
}

/// Returns the message for a word that begins with a dash and is not a flag of `command`, or for another
/// `error` of Go's grammar.
fn explain_grammar(command: &Command, error: GrammarError) -> String {
    let names: Vec<_> = command.get_arguments().filter_map(Arg::get_long).collect();
    let (GrammarError::Unknown(word) | GrammarError::Syntax(word)) = &error else {
        return error.explain(&names);
    };
    let is_typo = suggest::closest(word, &names).is_some();
    let redacted_word = without_password(word);
    let message = match error {
        // A command with that flag takes a new password, so the word may be that password.
        _ if names.contains(&"interactive") && !is_typo => "a word is none of its flags".to_owned(),
        GrammarError::Unknown(_) => GrammarError::Unknown(redacted_word).explain(&names),
        _ => GrammarError::Syntax(redacted_word).explain(&names),
    };
    match command.get_positionals().any(Arg::is_required_set) && !is_typo {
        true => format!("{message} (put -- before operands that begin with a dash, and after all flags)"),
        false => message,
    }
}

/// Returns the message for clap's `error` about a command that takes `operands`.
fn explain(error: &clap::Error, operands: &str) -> String {
    let context = |kind| error.get(kind).map(ToString::to_string).unwrap_or_default();
    // clap writes `--limit <N>`, `<KEY>` or `[FILE]`. It lists all missing arguments, with the flags first.
    let argument = context(ContextKind::InvalidArg);
    let name = argument.split(' ').next().unwrap_or_default().trim_matches(['<', '>', '[', ']', '.', ',']);
    let invalid =
        |cause| format!("invalid value {:?} for {name}: {cause}", context(ContextKind::InvalidValue));
    match error.kind() {
        ErrorKind::MissingRequiredArgument if name.starts_with('-') => format!("{name} is required"),
        ErrorKind::MissingRequiredArgument => format!("it requires {operands}"),
        ErrorKind::UnknownArgument | ErrorKind::InvalidSubcommand => match operands {
            "" => "it takes only flags".to_owned(),
            _ => format!("it takes only {operands}"),
        },
        ErrorKind::ValueValidation => invalid(error.source().map(ToString::to_string).unwrap_or_default()),
        ErrorKind::InvalidValue => match context(ContextKind::ValidValue) {
            choices if choices.is_empty() => format!("{name} is empty"),
            choices => invalid(format!("expected one of {choices}")),
        },
        ErrorKind::InvalidUtf8 => "an operand or a variable is not UTF-8".to_owned(),
        ErrorKind::MissingSubcommand | ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand => {
            "a command is required".to_owned()
        }
        kind => kind.to_string(),
    }
}
