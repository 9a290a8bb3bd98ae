//! [`Flag`]: the declaration of a subcommand's flag, and those that several subcommands share.

use kelson_shared::base::encryption::KEY_FLAGS;
use kelson_shared::config::flags::parse::Arity;

/// How the names of etcdctl's variables begin.
pub const ETCDCTL: &str = "ETCDCTL_";

#[rustfmt::skip]
pub(crate) const WRITE_OUT: Flag = Flag::value("write-out", "simple", "Output format: simple or json.").letter("w");

/// The keys of encryption at rest, which come from the same flags and variables as a member's.
#[rustfmt::skip]
pub const KEYS: &[Flag] = &Flag::with_variables("ETCD_", [
    Flag::value(KEY_FLAGS[0], "", "File with the keys of an encrypted member, as for the server."),
    Flag::value(KEY_FLAGS[1], "", "Shell command that prints those keys instead."),
]);

#[rustfmt::skip]
pub const IDENTITY: Flag = Flag::value("identity", "", "File with the private age key of an encrypted backup or archive.");

#[rustfmt::skip]
pub(crate) const PREFIX: Flag = Flag::value("prefix", "", r"Only keys with this prefix. \xNN stands for any byte, and \\ for a backslash.");

/// One flag of a subcommand.
#[derive(Clone, Copy)]
pub struct Flag {
    /// Without dashes.
    pub name: &'static str,
    pub letter: Option<&'static str>,
    pub arity: Arity,
    /// Empty if the flag has no default.
    pub default: &'static str,
    /// The prefix of the flag's environment variable, or `None` if no variable sets the flag.
    variable_prefix: Option<&'static str>,
    /// Empty for a flag that is accepted without effect, which the help leaves out.
    pub help: &'static str,
}

impl Flag {
    /// Returns a flag that takes a value.
    pub const fn value(name: &'static str, default: &'static str, help: &'static str) -> Self {
        Self { name, letter: None, arity: Arity::Valued, default, variable_prefix: None, help }
    }

    /// Returns a flag that may stand alone.
    pub const fn switch(name: &'static str, default: &'static str, help: &'static str) -> Self {
        let mut flag = Self::value(name, default, help);
        flag.arity = Arity::Boolean;
        flag
    }

    pub const fn letter(mut self, letter: &'static str) -> Self {
        self.letter = Some(letter);
        self
    }

    pub const fn help(self, help: &'static str) -> Self {
        Self { help, ..self }
    }

    /// Marks the flag as accepted without effect, which hides it from the help.
    pub(crate) const fn ignored(self) -> Self {
        Self { help: "", ..self }
    }

    /// Returns an [ignored](Self::ignored) flag that takes a value.
    pub(crate) const fn ignored_value(name: &'static str) -> Self {
        Self::value(name, "", "")
    }

    /// Gives each of `flags` an environment variable: `prefix`, and its name in upper case.
    pub const fn with_variables<const N: usize>(prefix: &'static str, mut flags: [Self; N]) -> [Self; N] {
        let mut index = 0;
        while index < N {
            flags[index].variable_prefix = Some(prefix);
            index += 1;
        }
        flags
    }

    /// Returns the name of its environment variable.
    pub fn variable(&self) -> Option<String> {
        Some(self.variable_prefix?.to_owned() + &self.name.to_uppercase().replace('-', "_"))
    }
}
