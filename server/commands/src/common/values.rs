//! The types and parsers of the values of flags. Numbers, sizes and durations have a member's syntax, which
//! is in [`quantity`].

use std::ffi::{OsStr, OsString};
use std::fmt::Display;
use std::num::ParseIntError;
use std::str::FromStr;
use std::time::Duration;

use clap::builder::{PossibleValuesParser, StringValueParser, TypedValueParser, ValueParserFactory};
use clap::parser::ValueSource;
use clap::{Arg, Command, ValueEnum};
use kelson_shared::base::key_text::unescape;
use kelson_shared::base::list::with_commas;
use kelson_shared::config::flags::quantity;

use crate::common::output::CommandError;

/// The value of a flag whose meaning depends on where that value comes from.
#[derive(Clone)]
pub struct Sourced<T> {
    pub value: T,
    source: ValueSource,
}

impl<T> Sourced<T> {
    /// Whether the command line has the flag.
    pub fn is_given(&self) -> bool {
        self.source == ValueSource::CommandLine
    }

    /// Whether neither the command line nor a variable sets the flag.
    pub fn is_default(&self) -> bool {
        self.source == ValueSource::DefaultValue
    }
}

/// Returns the text of `flag` if the command line has it, even if it is empty.
pub fn given(flag: &Option<Sourced<String>>) -> Option<&str> {
    flag.as_ref().filter(|flag| flag.is_given()).map(|flag| flag.value.as_str())
}

/// Returns the text of `flag` from the command line or from its variable, unless it is empty.
pub fn supplied(flag: &Option<Sourced<String>>) -> Option<&str> {
    flag.as_ref().map(|flag| flag.value.as_str()).filter(|text| !text.is_empty())
}

/// Returns the text of `flag`, unless it is empty.
pub fn nonempty(flag: &Option<String>) -> Option<&str> {
    flag.as_deref().filter(|text| !text.is_empty())
}

/// Turns a parser of `T` into one of [`Sourced<T>`].
#[derive(Clone)]
pub struct WithSource<P>(pub P);

impl<P: TypedValueParser> TypedValueParser for WithSource<P> {
    type Value = Sourced<P::Value>;

    fn parse_ref(
        &self,
        command: &Command,
        arg: Option<&Arg>,
        text: &OsStr,
    ) -> clap::error::Result<Self::Value> {
        self.parse_ref_(command, arg, text, ValueSource::CommandLine)
    }

    fn parse_ref_(
        &self,
        command: &Command,
        arg: Option<&Arg>,
        text: &OsStr,
        source: ValueSource,
    ) -> clap::error::Result<Self::Value> {
        Ok(Sourced { value: self.0.parse_ref(command, arg, text)?, source })
    }
}

impl ValueParserFactory for Sourced<String> {
    type Parser = WithSource<StringValueParser>;

    fn value_parser() -> Self::Parser {
        WithSource(StringValueParser::new())
    }
}

/// A value of `--write-out`.
#[derive(Clone, Copy, PartialEq, ValueEnum)]
pub(crate) enum Format {
    Simple,
    Json,
    Fields,
    Table,
}

impl Format {
    /// Returns the parser for a command that has only these `formats`.
    pub(crate) fn among(formats: &[Self]) -> impl TypedValueParser<Value = Self> + use<> {
        PossibleValuesParser::new(formats.iter().filter_map(Self::to_possible_value))
            .try_map(|name| <Self as ValueEnum>::from_str(&name, false))
    }
}

/// A key or a prefix. clap would take a field of type `Vec<u8>` for a list of numbers.
pub(crate) type KeyBytes = Vec<u8>;

/// Parses a key or a prefix, in which `\xNN` stands for any byte.
pub(crate) fn key(text: &str) -> Result<KeyBytes, &'static str> {
    unescape(text).ok_or(r"a backslash must begin \\ or \xNN")
}

/// Parses a number that is always decimal, unlike those of [`quantity`].
pub fn decimal<T: FromStr<Err = ParseIntError>>(text: &str) -> Result<T, String> {
    text.parse().map_err(|error| format!("{error}; expected a whole number, such as 3"))
}

pub fn port(text: &str) -> Result<u16, String> {
    text.parse().map_err(|error| format!("{error}; expected a port, such as 2379"))
}

pub fn duration(text: &str) -> Result<Duration, String> {
    Ok(quantity::duration(text)?.length())
}

/// Returns the items in the `repetitions` of a flag whose values are separated by commas. Those of the last
/// come first, so that a script can put its caller's choice after its own.
pub fn items(repetitions: &[String]) -> Vec<String> {
    repetitions.iter().rev().filter(|list| !list.is_empty()).flat_map(|list| split(list)).collect()
}

/// Returns the items of one comma-separated `list`.
pub(crate) fn split(list: &str) -> Vec<String> {
    with_commas(list).split(',').map(str::to_owned).collect()
}

/// Returns the error for `text`, which `flag` does not accept. It is for the checks that need other flags.
pub fn invalid(flag: &str, text: &str, cause: &(impl Display + ?Sized)) -> CommandError {
    CommandError::Syntax(format!("invalid value {text:?} for {flag}: {cause:#}"))
}

/// Returns a word of the command line or of the environment as text, with U+FFFD for invalid UTF-8.
pub fn text(word: OsString) -> String {
    word.to_string_lossy().into_owned()
}

/// Returns the names and values of this process's environment variables.
pub fn environment() -> Vec<(String, String)> {
    std::env::vars_os().map(|(name, value)| (text(name), text(value))).collect()
}
