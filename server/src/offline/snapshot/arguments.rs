//! [`Arguments`]: the file name and the flags of a `kelson snapshot` subcommand, in any order.

use std::path::PathBuf;

use kelson_storage::encoding::Keyring;

use super::Command;
use crate::config::flags::go_value;
use crate::config::flags::parse::{self, Arity, Given, GrammarError};
use crate::encryption::{KEY_FLAGS, KeySource};
use crate::offline::ToolError;

/// A parsed command line.
pub(super) struct Arguments {
    /// The snapshot file.
    pub file: PathBuf,
    flags: Vec<Given>,
    /// The keys that the flags supply.
    pub keys: Keyring,
}

impl Arguments {
    /// Parses the arguments after the subcommand's name. Returns `None` if they ask for help.
    pub(crate) fn parse(command: &Command, arguments: &[String]) -> Result<Option<Self>, ToolError> {
        let arity = |name: &str| match long_name(name) {
            name if command.valued.contains(&name) || KEY_FLAGS.contains(&name) => Some(Arity::Valued),
            name if command.boolean.contains(&name) => Some(Arity::Boolean),
            _ => None,
        };
        // The server's grammar ends at the first word that is not a flag, and etcdutl's does not.
        let (mut flags, mut files) = (Vec::new(), Vec::new());
        let mut rest = arguments.iter();
        while let Some(argument) = rest.next() {
            if argument == "--" {
                files.extend(rest.by_ref());
            } else if argument.len() > 1 && argument.starts_with('-') {
                flags.push(argument.clone());
                if arity(argument.trim_start_matches('-')) == Some(Arity::Valued) {
                    flags.extend(rest.next().cloned());
                }
            } else {
                files.push(argument);
            }
        }
        let flags = match parse::parse(&flags, arity, |_, _| Ok(())) {
            Ok(line) => line.flags,
            Err(GrammarError::Help) => return Ok(None),
            Err(error) => {
                return Err(ToolError::Syntax(
                    error.explain(&[command.valued, command.boolean, &KEY_FLAGS].concat()),
                ));
            }
        };
        let [file] = files[..] else {
            return Err(ToolError::Syntax(format!(
                "snapshot {} requires exactly one file",
                command.name
            )));
        };
        let mut arguments = Self {
            file: file.into(),
            flags,
            keys: Keyring::default(),
        };
        let source =
            KeySource::of(|name| arguments.text(name).unwrap_or_default()).map_err(ToolError::Syntax)?;
        arguments.keys = source.load().map_err(ToolError::Data)?;
        Ok(Some(arguments))
    }

    /// Returns the last value of the flag `name`.
    pub(crate) fn text(&self, name: &str) -> Option<&str> {
        let given = self.flags.iter().rfind(|given| long_name(&given.name) == name)?;
        Some(&given.value)
    }

    /// Returns the value of a flag that is a path; `None` if it is missing or empty.
    pub(crate) fn path(&self, name: &str) -> Option<PathBuf> {
        self.text(name).filter(|text| !text.is_empty()).map(PathBuf::from)
    }

    /// Returns the value of a flag that is an unsigned integer.
    pub(crate) fn number(&self, name: &str) -> Result<Option<u64>, ToolError> {
        self.typed(name, go_value::parse_uint)
    }

    /// Returns the value of a boolean flag, which is `false` by default.
    pub(crate) fn is_set(&self, name: &str) -> Result<bool, ToolError> {
        Ok(self.typed(name, go_value::parse_bool)? == Some(true))
    }

    /// Returns the value of a boolean flag that is `true` by default.
    pub(crate) fn is_on(&self, name: &str) -> Result<bool, ToolError> {
        Ok(self.typed(name, go_value::parse_bool)? != Some(false))
    }

    /// Returns the value of `--write-out`, which must be one of `formats`. The first is the default.
    pub(crate) fn format(&self, formats: &[&'static str]) -> Result<&'static str, ToolError> {
        let format = self.typed("write-out", |text| {
            let known = formats.iter().find(|format| **format == text);
            known
                .copied()
                .ok_or_else(|| format!("expected one of {}", formats.join(", ")))
        })?;
        Ok(format.unwrap_or(formats[0]))
    }

    fn typed<T>(
        &self,
        name: &str,
        parse: impl Fn(&str) -> Result<T, String>,
    ) -> Result<Option<T>, ToolError> {
        let parse = |text| {
            parse(text)
                .map_err(|cause| ToolError::Syntax(format!("invalid value {text:?} for --{name}: {cause}")))
        };
        self.text(name).map(parse).transpose()
    }
}

fn long_name(name: &str) -> &str {
    if name == "w" { "write-out" } else { name }
}
