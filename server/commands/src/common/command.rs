//! [`Command`]: the declaration from which a subcommand's command line is parsed and its help is written.

use std::io::Write;

use kelson_shared::config::flags::parse::{Arity, GrammarError};
use kelson_shared::config::flags::suggest;

use crate::common::arguments::{Arguments, without_password};
use crate::common::flag::Flag;
use crate::common::output::CommandError;

/// Width of the help, in characters.
const COLUMNS: usize = 110;

/// The commands that share a line of `kelson help`, so that it fits a screen. Each line stands in the place
/// of its first command.
#[rustfmt::skip]
const SHARED_LINES: [(&str, &str); 8] = [
    ("get, put, del, watch", "Read, write, delete and watch keys."),
    ("init, certs, cluster", "Create a secured cluster, and install, change or recover it over ssh."),
    ("member, shrink", "List, add and remove members."),
    ("compact, defrag, alarm", "Discard history, give disk space back, and clear alarms."),
    ("auth, user, role", "Enable auth, and manage users and their permissions."),
    ("check-adoption, shadow", "Before a move from etcd: check its data, and compare results with it."),
    ("wal-dump, db-hash", "Print the log, or the hash of the database, of a stopped member."),
    ("completion, version", "Print a shell's completion script, or the version."),
];

/// A subcommand, or a group of them.
pub struct Command {
    /// The words after `kelson`.
    pub name: &'static str,
    /// What follows the name in the usage line.
    pub synopsis: &'static str,
    /// One line for the list of commands, which leaves out a command without one.
    pub summary: &'static str,
    /// The paragraphs of its help, one per line. If it is empty, the help has the summary.
    pub about: &'static str,
    pub takes: Takes,
    /// Of two flags with one name, the first counts.
    pub flags: &'static [&'static [Flag]],
    pub run: fn(&Arguments, &mut dyn Write) -> Result<(), CommandError>,
}

/// What a command takes besides its flags.
#[derive(Clone, Copy)]
pub enum Takes {
    /// Exactly these operands, by the names that messages use.
    Operands(&'static [&'static str]),
    /// At most one operand, by the name that messages use.
    OptionalOperand(&'static str),
    /// At least and at most this many operands, which the text describes for messages.
    Between(usize, usize, &'static str),
    /// Any words after `--`.
    WordsAfterDashes,
    /// Any words, which it reads itself.
    Words,
    /// One of these commands.
    Subcommand(&'static [Command]),
}

impl Command {
    /// The start of a group's declaration.
    pub const GROUP: Self = Self {
        name: "",
        synopsis: "",
        summary: "",
        about: "",
        takes: Takes::Subcommand(&[]),
        flags: &[],
        run: |_, _| Err(CommandError::syntax("a command is required")),
    };

    /// The last word of its name.
    pub fn word(&self) -> &'static str {
        self.name.rsplit(' ').next().unwrap_or_default()
    }

    pub fn subcommands(&self) -> &'static [Self] {
        match self.takes {
            Takes::Subcommand(commands) => commands,
            _ => &[],
        }
    }

    /// Returns its flags, each name once.
    pub fn flags(&self) -> Vec<Flag> {
        let mut flags = Vec::<Flag>::new();
        for flag in self.flags.concat() {
            if flags.iter().all(|earlier| earlier.name != flag.name) {
                flags.push(flag);
            }
        }
        flags
    }

    /// Returns its flags and those of all commands below it. Those that take a value come first, so before
    /// the name of a command, `--prefix` is that of `status` and not that of `get`.
    pub fn flags_of_tree(&self) -> Vec<Flag> {
        let below = self.subcommands().iter().flat_map(Self::flags_of_tree);
        let mut flags: Vec<_> = below.chain(self.flags()).collect();
        flags.sort_by_key(|flag| flag.arity == Arity::Boolean);
        flags
    }

    /// Parses the `words` that follow its name. Returns `None` if they ask for help.
    pub fn parse(
        &self,
        words: &[String],
        environment: &[(String, String)],
    ) -> Result<Option<Arguments>, CommandError> {
        let (parsed, passed_on, names): (_, _, &[&str]) = match self.takes {
            Takes::Operands(names) => (words, &[][..], names),
            Takes::Subcommand(_) | Takes::OptionalOperand(_) | Takes::Between(..) => (words, &[], &[]),
            Takes::Words if words.iter().any(|word| ["-h", "-help", "--help"].contains(&&**word)) => {
                return Ok(None);
            }
            Takes::Words => (&[], words, &[]),
            Takes::WordsAfterDashes => match words.iter().position(|word| word == "--") {
                Some(index) => (&words[..index], &words[index + 1..], &[]),
                None => (words, &[], &[]),
            },
        };
        let mut arguments = match Arguments::parse(self.flags(), parsed, environment) {
            Ok(arguments) => arguments,
            Err(GrammarError::Help) => return Ok(None),
            Err(error) => return Err(CommandError::Syntax(self.explain(error))),
        };
        if let Takes::OptionalOperand(name) = self.takes {
            if arguments.operands.len() > 1 {
                return Err(CommandError::Syntax(format!("it takes at most one {name}")));
            }
        } else if let Takes::Between(least, most, what) = self.takes {
            if !(least..=most).contains(&arguments.operands.len()) {
                return Err(CommandError::Syntax(format!("it requires {what}")));
            }
        } else if arguments.operands.len() != names.len() {
            // A surplus word is not quoted, because it may be a password.
            return Err(CommandError::Syntax(match names {
                [] => "it takes only flags".to_owned(),
                _ => format!("it requires exactly one {}", names.join(" and one ")),
            }));
        }
        arguments.operands.extend_from_slice(passed_on);
        Ok(Some(arguments))
    }

    /// Returns the message for a word that begins with a dash and is none of its flags, or for another
    /// `error` of grammar.
    fn explain(&self, error: GrammarError) -> String {
        let names: Vec<_> = self.flags().iter().map(|flag| flag.name).collect();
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
        match self.takes {
            Takes::Operands([_, ..]) | Takes::Between(1.., ..) if !is_typo => {
                format!("{message} (put -- before operands that begin with a dash, and after all flags)")
            }
            _ => message,
        }
    }

    /// Returns the table of its subcommands, which is empty for a command without subcommands.
    pub fn list_of_commands(&self) -> String {
        self.table_of_commands(&[])
    }

    /// As [`Self::list_of_commands`], with one row for each of `shared_lines` in place of the rows of its
    /// commands.
    fn table_of_commands(&self, shared_lines: &[(&str, &'static str)]) -> String {
        let listed_commands = (self.subcommands().iter()).filter(|command| !command.summary.is_empty());
        let row = |command: &Self| {
            let mut lines = shared_lines.iter();
            match lines.find(|(names, _)| names.split(", ").any(|name| name == command.name)) {
                Some(&(names, summary)) => {
                    names.starts_with(command.name).then(|| (names.to_owned(), summary))
                }
                None => Some((command.word().to_owned(), command.summary)),
            }
        };
        table("Commands", listed_commands.filter_map(row).collect())
    }

    /// Returns the output of `--help`.
    pub fn help(&self) -> String {
        let usage = ["Usage: kelson", self.name, self.synopsis].join(" ");
        let mut text = usage.replace("  ", " ").trim_end().to_owned() + "\n";
        let about = if self.about.is_empty() { self.summary } else { self.about };
        for paragraph in about.lines() {
            text += &wrap(" ", paragraph);
        }
        text += &self.table_of_commands(&SHARED_LINES);
        let mut flags = self.flags();
        flags.retain(|flag| !flag.help.is_empty());
        let row = |flag: &Flag| {
            let letter = flag.letter.map(|letter| format!("-{letter}, ")).unwrap_or_default();
            (format!("{letter}--{} '{}'", flag.name, flag.default), flag.help)
        };
        text += &table("Flags", flags.iter().map(row).collect());
        let variables: Vec<_> = flags.iter().filter_map(Flag::variable).collect();
        if !variables.is_empty() {
            text += "\nA flag that is not given is read from its variable:\n";
            text += &wrap(" ", &variables.join(", "));
        }
        text
    }
}

/// Returns `rows` as two columns below `heading`, or nothing if there are none.
fn table(heading: &str, rows: Vec<(String, &str)>) -> String {
    /// A longer name has its description in the next line.
    const NAME_COLUMNS_MAX: usize = 34;
    let Some(width) = rows.iter().map(|(name, _)| name.len().min(NAME_COLUMNS_MAX)).max() else {
        return String::new();
    };
    let row = |(name, description): (String, &str)| match name.len() > width {
        true => format!("  {name}\n") + &wrap(&" ".repeat(width + 3), description),
        false => wrap(&format!("  {name:width$} "), description),
    };
    format!("\n{heading}:\n{}", rows.into_iter().map(row).collect::<String>())
}

/// Returns `head` and then the words of `text`, in lines whose text begins in the same column.
fn wrap(head: &str, text: &str) -> String {
    let mut lines = String::new();
    let mut line = head.to_owned();
    for word in text.split_whitespace() {
        if line.len() + word.len() >= COLUMNS {
            lines += &(line + "\n");
            line = " ".repeat(head.len());
        }
        line = line + " " + word;
    }
    lines + &line + "\n"
}
