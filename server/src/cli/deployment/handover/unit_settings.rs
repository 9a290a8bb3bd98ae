//! [`UnitSettings`]: the settings with which etcd's systemd unit would start, read while etcd is stopped.
//!
//! A unit can start etcd in three ways:
//!
//! * Directly. All settings are known.
//! * Through a shell command that only sets variables, as RHEL's and Fedora's packages do with
//!   `bash -c "GOMAXPROCS=$(nproc) /usr/bin/etcd"`. All settings are known here too.
//! * Through any other wrapper. The unit's variables and environment files are known, but the wrapper can add
//!   settings, so a missing one does not mean etcd's default.

use std::fs;
use std::path::Path;

use super::invocation::Invocation;
use super::unit::Unit;
use super::{paths, system};
use crate::cli::deployment::setup::env_file::{self, Variables};
use crate::cli::deployment::setup::settings::{self, Files, Sources};
use crate::config::flags::releases::Release;

const SHELLS: [&str; 3] = ["sh", "bash", "dash"];

/// What a unit shows of etcd's settings.
pub(super) struct UnitSettings {
    pub known: Invocation,
    /// Whether etcd gets no other settings than the known ones.
    pub is_complete: bool,
}

/// A command that runs etcd.
struct EtcdCommand {
    program: String,
    flags: Vec<String>,
    assignments: Variables,
}

fn is_etcd(program: &str) -> bool {
    paths::name_of(Path::new(program)) == "etcd"
}

impl EtcdCommand {
    /// Reads a unit's `program` and its `arguments`, in which systemd's variables are expanded already.
    fn parse(program: &str, arguments: Vec<String>) -> Option<Self> {
        if is_etcd(program) {
            return Some(Self {
                program: program.to_owned(),
                flags: arguments,
                assignments: Variables::new(),
            });
        }
        let (option, script) = arguments.split_first()?;
        if !SHELLS.contains(&paths::name_of(Path::new(program))) || option != "-c" {
            return None;
        }
        // `systemctl show` has joined the words of the command line with spaces.
        let mut words = shlex::split(&script.join(" "))?.into_iter();
        let is_literal = |word: &str| !word.contains(['$', '`', ';', '&', '|', '<', '>']);
        let mut assignments = Variables::new();
        let program = loop {
            let word = words.next()?;
            match word.split_once('=').filter(|(name, _)| env_file::is_name(name)) {
                Some((name, _)) if !name.starts_with("ETCD_") => {}
                Some((name, value)) if is_literal(value) => {
                    drop(assignments.insert(name.to_owned(), value.to_owned()))
                }
                None if word == "exec" => {}
                None if is_etcd(&word) => break word,
                _ => return None,
            }
        };
        let flags: Vec<_> = words.collect();
        flags.iter().all(|word| is_literal(word)).then_some(Self {
            program,
            flags,
            assignments,
        })
    }

    fn of(unit: &Unit, variables: &Variables) -> Option<Self> {
        let (program, words) = unit.command_line()?;
        let sources = Sources {
            variables,
            files: &Files::new(),
            unit: &settings::Unit {
                arguments: words.into_iter().skip(1).collect(),
                ..settings::Unit::default()
            },
        };
        Self::parse(&program, sources.arguments())
    }
}

/// Returns the variables of `Environment=` and `EnvironmentFile=`.
fn variables_of(unit: &Unit) -> Variables {
    let assignments = shlex::split(&unit.property("Environment")).unwrap_or_default();
    let pairs = assignments
        .iter()
        .filter_map(|assignment| assignment.split_once('='));
    let mut variables: Variables = pairs
        .map(|(name, value)| (name.to_owned(), value.to_owned()))
        .collect();
    for path in unit.property("EnvironmentFiles").split_whitespace() {
        if let (true, Ok(text)) = (path.starts_with('/'), fs::read_to_string(path)) {
            variables.extend(env_file::parse_leniently(&text));
        }
    }
    variables
}

impl UnitSettings {
    pub(super) fn of(unit: &Unit) -> Self {
        let mut variables = variables_of(unit);
        let command = EtcdCommand::of(unit, &variables);
        let is_complete = command.is_some();
        let (flags, assignments) = command
            .map(|command| (command.flags, command.assignments))
            .unwrap_or_default();
        variables.extend(assignments);
        let mut known = Invocation {
            flags,
            variables: variables.into_iter().collect(),
            directory: Path::new("/").join(unit.property("WorkingDirectory").trim_start_matches('!')),
        };
        known.drop_what_etcd_ignores();
        Self { known, is_complete }
    }

    /// Returns the settings, unless a wrapper could add some.
    pub(super) fn complete(self) -> Option<Invocation> {
        self.is_complete.then_some(self.known)
    }
}

/// Returns the release of the etcd that `unit` would start, if that can be found out.
pub(super) fn release_of(unit: &Unit) -> Option<Release> {
    let program = EtcdCommand::of(unit, &variables_of(unit))?.program;
    let output = system::output(unit.account()?.command(program).arg("--version")).ok()?;
    output.lines().next()?.split_whitespace().find_map(Release::parse)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(line: &str) -> Option<EtcdCommand> {
        let mut words = line.split(' ').map(str::to_owned);
        EtcdCommand::parse(&words.next().unwrap(), words.collect())
    }

    #[test]
    fn a_shell_that_only_sets_variables_hides_no_setting() {
        let rhel = parse("/bin/bash -c GOMAXPROCS=$(nproc) /usr/bin/etcd").unwrap();
        assert!(rhel.program == "/usr/bin/etcd" && rhel.flags.is_empty() && rhel.assignments.is_empty());
        let command = parse(r#"/bin/sh -c ETCD_NAME=a exec etcd --data-dir="/srv/a b""#).unwrap();
        assert_eq!(command.flags, ["--data-dir=/srv/a b"]);
        assert_eq!(command.assignments["ETCD_NAME"], "a");
    }

    #[test]
    fn any_other_wrapper_may_add_settings() {
        for line in [
            "/usr/local/bin/start-etcd",
            "/bin/bash /opt/etcd",
            "/bin/sh -c . /etc/more; exec etcd",
            "/bin/sh -c ETCD_NAME=$(hostname) etcd",
            "/bin/sh -c etcd $(cat /etc/flags)",
        ] {
            assert!(parse(line).is_none(), "{line}");
        }
    }
}
