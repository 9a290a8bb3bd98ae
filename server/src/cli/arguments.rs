//! [`Arguments`]: the operands and the flags of a subcommand of `kelson snapshot` or `kelson archive`, in any order.

use std::path::PathBuf;

use kelson_storage::encoding::Keyring;

use super::offline::ToolError;
use crate::base::encryption::KeySource;
use crate::base::envelope::Identities;
use crate::base::key_text::unescape;
use crate::cli::connection_flags::{ConnectionFlags, variable_of};
use crate::config::flags::go_value;
use crate::config::flags::parse::{self, Arity, Given, GrammarError};

/// What a subcommand takes.
pub(super) struct Syntax<'a> {
    pub name: &'a str,
    /// What its one or two operands are called.
    pub operands: &'a [&'a str],
    /// The flags that take a value, and those that do not.
    pub valued: Vec<&'a str>,
    pub boolean: Vec<&'a str>,
}

/// A parsed command line.
pub(super) struct Arguments {
    /// The first operand: the snapshot file, or the archive's URL.
    pub file: PathBuf,
    /// The second operand; empty if the subcommand has none.
    pub second: PathBuf,
    flags: Vec<Given>,
    /// The keys that the flags supply.
    pub keys: Keyring,
}

impl Arguments {
    /// Parses the arguments after the subcommand's name. Returns `None` if they ask for help.
    pub(crate) fn parse(syntax: &Syntax<'_>, arguments: &[String]) -> Result<Option<Self>, ToolError> {
        let arity = |name: &str| match long_name(name) {
            name if syntax.valued.contains(&name) => Some(Arity::Valued),
            name if syntax.boolean.contains(&name) => Some(Arity::Boolean),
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
                    error.explain(&[&syntax.valued[..], &syntax.boolean].concat()),
                ));
            }
        };
        if files.len() != syntax.operands.len() {
            let (name, operands) = (syntax.name, syntax.operands.join(" and one "));
            return Err(ToolError::Syntax(format!(
                "{name} requires exactly one {operands}"
            )));
        }
        let mut arguments = Self {
            file: files[0].into(),
            second: files.get(1).map(PathBuf::from).unwrap_or_default(),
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

    /// Returns the value of a flag that is a key or a prefix, in which `\xNN` stands for any byte.
    pub(crate) fn key(&self, name: &str) -> Result<Option<Vec<u8>>, ToolError> {
        self.typed(name, |text| {
            unescape(text).ok_or_else(|| r"a backslash must begin \\ or \xNN".to_owned())
        })
    }

    /// Reads the file that `--identity` names.
    pub(crate) fn identities(&self) -> Result<Identities, ToolError> {
        Identities::load(self.path("identity").as_deref()).map_err(ToolError::Data)
    }

    /// Returns the connection flags, or for each that is missing etcdctl's variable.
    pub(crate) fn connection(&self) -> Result<ConnectionFlags, ToolError> {
        let text = |name: &str| {
            let given = self.text(name).map(str::to_owned);
            given
                .or_else(|| std::env::var(variable_of(name)).ok())
                .filter(|text| !text.is_empty())
        };
        ConnectionFlags::new(text).map_err(ToolError::Syntax)
    }

    /// Returns the value of the flag `name` as `parse` reads it.
    pub(crate) fn typed<T>(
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
