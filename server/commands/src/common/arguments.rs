//! [`Arguments`]: the command line of a subcommand. The grammar is the server's, except that flags and
//! operands may stand in any order and that `-wjson` is a flag with its value, as for etcdctl.

use std::cell::OnceCell;
use std::ffi::OsString;
use std::fmt::Display;
use std::net::IpAddr;
use std::os::unix::ffi::OsStringExt;
use std::path::PathBuf;
use std::str::FromStr;
use std::time::Duration;

use anyhow::anyhow;
use kelson_shared::base::encryption::{KEY_FLAGS, KeySource};
use kelson_shared::base::envelope::Identities;
use kelson_shared::base::key_text::unescape;
use kelson_shared::base::list::with_commas;
use kelson_shared::config::flags::parse::{Arity, GrammarError};
use kelson_shared::config::flags::{parse, quantity};
use kelson_storage::encoding::Keyring;

use crate::common::flag::Flag;
use crate::common::output::{CommandError, say};

/// A parsed command line. It has no `Debug`, because it can hold a password.
pub struct Arguments {
    /// The words that are not flags.
    pub operands: Vec<String>,
    /// Whether the line has `--`, after which every word is an operand.
    pub has_dashes: bool,
    /// The names and values of all environment variables.
    pub environment: Vec<(String, String)>,
    declared: Vec<Flag>,
    /// Long names and values, in the order of the line.
    given: Vec<(&'static str, String)>,
    keys: OnceCell<Keyring>,
}

/// Returns the index of the first of `words` that is no flag and no flag's value; `None` if there is none, or
/// if a flag before it is not among `flags`.
pub fn first_operand(flags: &[Flag], words: &[String]) -> Option<usize> {
    let mut index = 0;
    while is_flag(words.get(index)?) {
        index += word_count(flags, &detach(flags, &words[index]))?;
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

fn is_flag(word: &str) -> bool {
    word.len() > 1 && word.starts_with('-')
}

fn find<'a>(flags: &'a [Flag], name: &str) -> Option<&'a Flag> {
    flags.iter().find(|flag| flag.name == name || flag.letter == Some(name))
}

/// Returns how many words the flag has that begins with `word`; `None` if it is not among `flags`.
fn word_count(flags: &[Flag], word: &str) -> Option<usize> {
    let name = word.trim_start_matches('-');
    match name.split_once('=') {
        Some((name, _)) => find(flags, name).map(|_| 1),
        None => find(flags, name).map(|flag| if flag.arity == Arity::Valued { 2 } else { 1 }),
    }
}

/// Returns `-w=json` for `-wjson`, and any other flag as it is, such as `-wal-dir` or the server's
/// `-discovery-token`.
fn detach(flags: &[Flag], word: &str) -> String {
    let name = word[1..].split('=').next().unwrap_or_default();
    let is_long = find(flags, name).is_some() || kelson_shared::config::flags::find(name).is_some();
    match word[1..].split_at_checked(1) {
        Some((letter, value)) if !is_long && find(flags, letter).is_some() => {
            format!("-{letter}={value}")
        }
        _ => word.to_owned(),
    }
}

impl Arguments {
    /// Parses `words` as operands and `declared` flags.
    pub fn parse(
        declared: Vec<Flag>,
        words: &[String],
        environment: &[(String, String)],
    ) -> Result<Self, GrammarError> {
        let mut flags = Vec::new();
        let mut operands = Vec::new();
        let mut rest = words.iter().cloned();
        let mut has_dashes = false;
        while let Some(word) = rest.next() {
            if word == "--" {
                has_dashes = true;
                operands.extend(rest.by_ref());
            } else if is_flag(&word) {
                let word = detach(&declared, &word);
                let values = word_count(&declared, &word).map_or(0, |count| count - 1);
                flags.push(word);
                flags.extend(rest.by_ref().take(values));
            } else {
                operands.push(word);
            }
        }
        let line = parse::parse(&flags, |name| Some(find(&declared, name)?.arity), |_, _| Ok(()))?;
        let long = |given: parse::Given| Some((find(&declared, &given.name)?.name, given.value));
        Ok(Self {
            operands,
            has_dashes,
            environment: environment.to_vec(),
            given: line.flags.into_iter().filter_map(long).collect(),
            declared,
            keys: OnceCell::new(),
        })
    }

    /// Returns the first operand as a path.
    pub fn file(&self) -> PathBuf {
        PathBuf::from(&self.operands[0])
    }

    /// Returns the operands as the bytes that the process was given, because a key or a value need not be
    /// UTF-8. In [`Self::operands`], such bytes have become U+FFFD.
    pub(crate) fn operand_bytes(&self) -> Vec<Vec<u8>> {
        let mut originals = std::env::args_os();
        let mut original = |operand: &String| match operand.contains(char::REPLACEMENT_CHARACTER) {
            true => originals.find(|word| word.to_string_lossy() == **operand),
            false => None,
        };
        let bytes =
            |operand| original(operand).map_or_else(|| operand.clone().into_bytes(), OsString::into_vec);
        self.operands.iter().map(bytes).collect()
    }

    /// Returns the value of the environment variable `name`, unless it is empty.
    pub fn variable(&self, name: &str) -> Option<&str> {
        let (_, value) = self.environment.iter().find(|(known, _)| known == name)?;
        Some(value.as_str()).filter(|value| !value.is_empty())
    }

    /// Returns the last value that the command line gives the flag `name`.
    pub fn given(&self, name: &str) -> Option<&str> {
        let (_, value) = self.given.iter().rfind(|(given, _)| *given == name)?;
        Some(value)
    }

    /// Returns every value that the command line gives the flag `name`, in their order.
    pub fn all_given(&self, name: &str) -> Vec<&str> {
        let given = self.given.iter().filter(|(given, _)| *given == name);
        given.map(|(_, value)| value.as_str()).collect()
    }

    pub fn is_given(&self, name: &str) -> bool {
        self.given(name).is_some()
    }

    /// Returns the declaration of the flag `name`.
    pub(crate) fn flag(&self, name: &str) -> &Flag {
        find(&self.declared, name).expect("a command reads only the flags that it declares")
    }

    fn inherited(&self, name: &str) -> Option<&str> {
        let variable = self.flag(name).variable()?;
        let (_, value) = self.environment.iter().find(|(name, _)| *name == variable)?;
        Some(value)
    }

    /// Returns the value of the flag `name` from the command line, or else from its variable, unless it is
    /// empty.
    pub fn supplied(&self, name: &str) -> Option<&str> {
        self.given(name).or(self.inherited(name)).filter(|value| !value.is_empty())
    }

    /// Returns the value of the flag `name`: from the command line, or else from its variable, or else its
    /// default. An empty value stands for the default, if there is one.
    pub fn text(&self, name: &str) -> Option<&str> {
        match self.flag(name).default {
            "" => self.given(name).or(self.inherited(name)),
            default => self.supplied(name).or(Some(default)),
        }
    }

    /// Returns the value of the flag `name` as `parse` reads it.
    pub fn typed<T, E: Display>(
        &self,
        name: &str,
        parse: impl Fn(&str) -> Result<T, E>,
    ) -> Result<Option<T>, CommandError> {
        let parse = |text| parse(text).map_err(|cause| invalid(name, text, &cause));
        self.text(name).map(parse).transpose()
    }

    /// As [`Self::typed`], for a flag that has a default or must be given.
    pub fn required<T, E: Display>(
        &self,
        name: &str,
        parse: impl Fn(&str) -> Result<T, E>,
    ) -> Result<T, CommandError> {
        match self.text(name) {
            None | Some("") => Err(CommandError::Syntax(format!("--{name} is required"))),
            Some(text) => parse(text).map_err(|cause| invalid(name, text, &cause)),
        }
    }

    /// Returns the items of a flag whose values are separated by commas, and add up if it is repeated. Those
    /// of the last come first, so that a script can put its caller's choice after its own.
    pub fn list<T, E: Display>(
        &self,
        name: &str,
        parse: impl Fn(&str) -> Result<T, E>,
    ) -> Result<Vec<T>, CommandError> {
        let items = self.lists(name).into_iter().rev().flatten();
        items.map(|item| parse(&item).map_err(|cause| invalid(name, &item, &cause))).collect()
    }

    /// Returns the items of each repetition of the list flag `name`, in command-line order.
    pub(crate) fn lists(&self, name: &str) -> Vec<Vec<String>> {
        let given = self.given.iter().filter(|(given, value)| *given == name && !value.is_empty());
        let mut values: Vec<_> = given.map(|(_, value)| value.as_str()).collect();
        if values.is_empty() {
            values.extend(self.text(name).filter(|text| !text.is_empty()));
        }
        let items = |value| with_commas(value).split(',').map(str::to_owned).collect();
        values.into_iter().map(items).collect()
    }

    /// Returns the value of a flag that is a path; `None` if it is missing or empty.
    pub fn path(&self, name: &str) -> Option<PathBuf> {
        self.text(name).filter(|text| !text.is_empty()).map(PathBuf::from)
    }

    /// Returns the value of a flag that is an unsigned integer, in any base that Go reads.
    pub fn number(&self, name: &str) -> Result<Option<u64>, CommandError> {
        self.typed(name, quantity::unsigned)
    }

    pub fn is_set(&self, name: &str) -> Result<bool, CommandError> {
        self.required(name, quantity::boolean)
    }

    pub fn duration(&self, name: &str) -> Result<Duration, CommandError> {
        Ok(self.required(name, quantity::duration)?.length())
    }

    /// Returns the value of a flag that must be one of `words`.
    pub fn choice(&self, name: &str, words: &[&'static str]) -> Result<&'static str, CommandError> {
        self.required(name, |text| {
            let known = words.iter().copied().find(|word| *word == text);
            known.ok_or_else(|| anyhow!("expected one of {}", words.join(", ")))
        })
    }

    /// Returns the value of a flag that is a key or a prefix, in which `\xNN` stands for any byte.
    pub(crate) fn key(&self, name: &str) -> Result<Option<Vec<u8>>, CommandError> {
        self.typed(name, |text| unescape(text).ok_or(r"a backslash must begin \\ or \xNN"))
    }

    /// Reads the file that `--identity` names.
    pub(crate) fn identities(&self) -> anyhow::Result<Identities> {
        Identities::load(self.path("identity").as_deref()).map_err(anyhow::Error::msg)
    }

    /// Reads the keys of encryption at rest, at the first call. Either of their flags, unless it is empty,
    /// overrides both variables.
    pub fn keys(&self) -> Result<&Keyring, CommandError> {
        if let Some(keys) = self.keys.get() {
            return Ok(keys);
        }
        let source = match self.has_key_flag() {
            true => KeySource::of(|name| self.given(name).unwrap_or_default()),
            false => KeySource::of(|name| self.inherited(name).unwrap_or_default()),
        };
        let keys = source.map_err(CommandError::Syntax)?.load()?;
        Ok(self.keys.get_or_init(|| keys))
    }

    /// As [`Self::keys`], for reading a member's files. They may need no key, so a variable that fails is
    /// only a warning.
    pub(crate) fn keys_for_reading(&self) -> Result<&Keyring, CommandError> {
        match self.keys() {
            Err(error) if !self.has_key_flag() => {
                say(&format!("warning: going on without keys: {error}\n"));
                Ok(self.keys.get_or_init(Keyring::default))
            }
            keys => keys,
        }
    }

    fn has_key_flag(&self) -> bool {
        KEY_FLAGS.iter().any(|name| self.given(name).is_some_and(|value| !value.is_empty()))
    }
}

/// A type that [`plain`] parses.
pub trait Plain: FromStr<Err: Display> {
    /// What an error says that a valid value is.
    const EXPECTED: &str = "a whole number, such as 3";
}

impl Plain for i64 {}
impl Plain for u32 {}
impl Plain for u64 {}
impl Plain for usize {}

impl Plain for u16 {
    const EXPECTED: &str = "a port, such as 2379";
}

impl Plain for IpAddr {
    const EXPECTED: &str = "an IP address, such as 127.0.0.1";
}

impl Plain for PathBuf {
    const EXPECTED: &str = "a path";
}

/// Parses a value as Rust does, for [`Arguments::typed`].
pub fn plain<T: Plain>(text: &str) -> anyhow::Result<T> {
    (text.parse()).map_err(|error| anyhow!("{error}; expected {}", T::EXPECTED))
}

/// Returns the error for `text`, which the flag `name` does not accept.
pub(crate) fn invalid(name: &str, text: &str, cause: &(impl Display + ?Sized)) -> CommandError {
    CommandError::Syntax(format!("invalid value {text:?} for --{name}: {cause:#}"))
}

/// Returns a word of the command line or of the environment as text, with U+FFFD for invalid UTF-8.
pub fn text(word: std::ffi::OsString) -> String {
    word.to_string_lossy().into_owned()
}

/// Returns the names and values of this process's environment variables.
pub fn environment() -> Vec<(String, String)> {
    std::env::vars_os().map(|(name, value)| (text(name), text(value))).collect()
}
