//! [`UnitSettings`]: the settings with which etcd's systemd unit would start, read while etcd is stopped.
//!
//! A setting that seems wrong stops `leave` only if it is known for certain, and is otherwise a warning. A
//! unit can start etcd in three ways:
//!
//! * Directly. All settings are known.
//! * Through a wrapper that is simple enough to read, such as `nice etcd`, a script with one command, or the
//!   `bash -c "GOMAXPROCS=$(nproc) /usr/bin/etcd"` of RHEL's and Fedora's packages. All settings are known
//!   here too.
//! * Through any other wrapper. The unit's variables and environment files are known, but the wrapper can add
//!   settings and override those, so they are only hints.

use std::fs;
use std::path::Path;

use kelson_shared::config::flags::releases::Release;

use super::invocation::ServerInvocation;
use super::unit::Unit;
use super::{paths, system, unit_text};
use crate::setup::env_file::{self, Variables};
use crate::setup::settings::{self, Files, Sources};

const SHELLS: [&str; 3] = ["sh", "bash", "dash"];

/// Programs that run the rest of their command line with an unchanged environment.
const LAUNCHERS: [&str; 5] = ["chrt", "ionice", "nice", "numactl", "taskset"];

/// The size above which a wrapper is not read. A script with one command is much smaller.
const SCRIPT_BYTES_MAX: u64 = 16 << 10;

/// What a unit shows of etcd's settings.
pub(super) struct UnitSettings {
    pub known: ServerInvocation,
    /// Whether etcd gets no other settings than the known ones.
    pub is_complete: bool,
}

/// A command that runs etcd.
struct EtcdCommand {
    program: String,
    flags: Vec<String>,
    assignments: Variables,
}

fn is_one_of(names: &[&str], program: &str) -> bool {
    names.contains(&paths::name_of(Path::new(program)))
}

/// Whether a shell would run a further command, or redirect one, because of `word`.
fn has_operator(word: &str) -> bool {
    word.contains([';', '&', '|', '<', '>'])
}

fn is_literal(word: &str) -> bool {
    !word.contains(['$', '`']) && !has_operator(word)
}

/// Whether a line of a script changes none of etcd's settings.
fn is_irrelevant(line: &str) -> bool {
    let words = shlex::split(line).unwrap_or_else(|| vec![line.to_owned()]);
    let sets_other_variable = |word: &String| {
        word.split_once('=').is_some_and(|(name, _)| env_file::is_name(name) && !name.starts_with("ETCD_"))
    };
    let is_harmless = match words.split_first() {
        Some((first, _)) if ["ulimit", "umask"].contains(&&**first) => true,
        Some((first, rest)) if first == "set" => rest.iter().all(|word| word != "--"),
        Some((first, rest)) if first == "export" => rest.iter().all(sets_other_variable),
        _ => words.iter().all(sets_other_variable),
    };
    is_harmless && !words.iter().any(|word| has_operator(word))
}

impl EtcdCommand {
    /// Reads a unit's `program` and its `arguments`, in which systemd's variables are expanded already.
    fn parse(program: &str, arguments: Vec<String>) -> Option<Self> {
        if is_one_of(&["etcd"], program) {
            return Some(Self {
                program: program.to_owned(),
                flags: arguments,
                assignments: Variables::new(),
            });
        }
        if is_one_of(&LAUNCHERS, program) || is_one_of(&["env"], program) {
            return Self::of_words([vec![program.to_owned()], arguments].concat());
        }
        if is_one_of(&SHELLS, program) {
            let (_, script) = arguments.split_first().filter(|(option, _)| *option == "-c")?;
            // `systemctl show` has joined the words of the command line with spaces.
            return Self::of_words(shlex::split(&script.join(" "))?);
        }
        fs::metadata(program).ok().filter(|file| file.len() <= SCRIPT_BYTES_MAX)?;
        Self::of_script(&fs::read_to_string(program).ok()?, &arguments)
    }

    /// Reads a shell script that gets `arguments`, if it has only one command that matters.
    fn of_script(text: &str, arguments: &[String]) -> Option<Self> {
        let text = text.replace("\\\n", " ");
        let mut interpreter = text.lines().next()?.strip_prefix("#!")?.split_whitespace();
        let commands: Vec<_> = text.lines().filter(|line| !is_irrelevant(line)).collect();
        let ([command], true) = (&commands[..], interpreter.any(|word| is_one_of(&SHELLS, word))) else {
            return None;
        };
        let expand = |word: String| {
            if word == "$@" { arguments.to_vec() } else { vec![word] }
        };
        Self::of_words(shlex::split(command)?.into_iter().flat_map(expand).collect())
    }

    /// Reads the words of one shell command, if that runs etcd with literal settings.
    fn of_words(words: Vec<String>) -> Option<Self> {
        let mut words = words.into_iter();
        let mut assignments = Variables::new();
        let mut is_after_launcher = false;
        let program = loop {
            let word = words.next().filter(|word| !has_operator(word))?;
            match word.split_once('=').filter(|(name, _)| env_file::is_name(name)) {
                Some((name, _)) if !name.starts_with("ETCD_") => {}
                Some((name, value)) if is_literal(value) => {
                    drop(assignments.insert(name.to_owned(), value.to_owned()))
                }
                None if is_one_of(&["etcd"], &word) => break word,
                None if is_one_of(&["exec", "env"], &word) => is_after_launcher = false,
                None if is_one_of(&LAUNCHERS, &word) => is_after_launcher = true,
                // This is an option of the launcher, or its value.
                None if is_after_launcher
                    && word.starts_with(|first: char| first == '-' || first.is_ascii_digit()) => {}
                _ => return None,
            }
        };
        let flags: Vec<_> = words.collect();
        flags.iter().all(|word| is_literal(word)).then_some(Self { program, flags, assignments })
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

/// Returns the assignments of `Environment=` in the `text` of the unit `name`. An empty line resets them.
fn written_assignments(text: &str, name: &str) -> Vec<String> {
    let mut assignments = Vec::new();
    for (_, line) in
        unit_text::settings_in(text, "Service").iter().filter(|(setting, _)| setting == "Environment")
    {
        match shlex::split(&unit_text::expand(line, name).replace("%%", "%")) {
            Some(words) if words.is_empty() => assignments.clear(),
            words => assignments.extend(words.unwrap_or_default()),
        }
    }
    assignments
}

/// Returns the variables of `Environment=` and `EnvironmentFile=`.
fn variables_of(unit: &Unit) -> Variables {
    let mut assignments = shlex::split(&unit.property("Environment")).unwrap_or_default();
    // systemd 239 prints this word in place of each assignment that has a space.
    if assignments.iter().any(|assignment| assignment == "[unprintable]") {
        assignments.splice(..0, written_assignments(&unit_text::text_of(unit), &unit.name));
    }
    let pairs = assignments.iter().filter_map(|assignment| assignment.split_once('='));
    let mut variables: Variables = pairs.map(|(name, value)| (name.to_owned(), value.to_owned())).collect();
    let files = unit.property("EnvironmentFiles");
    for pattern in files.split_whitespace().filter(|word| word.starts_with('/')) {
        // systemd expands wildcards in these paths as a shell does.
        let matches =
            system::run("/bin/sh", &["-c", r#"printf '%s\n' $1"#, "sh", pattern]).unwrap_or_default();
        for text in matches.lines().filter_map(|path| fs::read_to_string(path).ok()) {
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
        let (flags, assignments) =
            command.map(|command| (command.flags, command.assignments)).unwrap_or_default();
        variables.extend(assignments);
        let mut known = ServerInvocation {
            flags,
            variables: variables.into_iter().collect(),
            directory: Path::new("/").join(unit.property("WorkingDirectory").trim_start_matches('!')),
        };
        known.drop_what_etcd_ignores();
        Self { known, is_complete }
    }

    /// Returns the settings, unless a wrapper could add some.
    pub(super) fn complete(self) -> Option<ServerInvocation> {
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
    fn a_launcher_or_a_script_with_one_command_hides_no_setting() {
        assert_eq!(parse("/usr/bin/ionice -c 2 -n0 /usr/bin/etcd --name=a").unwrap().flags, ["--name=a"]);
        let of_script =
            |lines: &str| EtcdCommand::of_script(&format!("#!/bin/sh\n{lines}\n"), &["--name=a".to_owned()]);
        let command = of_script(
            "# It's simple.\nset -eu\n\nexport GOMAXPROCS=$(nproc)\nexec etcd \\\n --pre-vote \"$@\"",
        );
        assert_eq!(command.unwrap().flags, ["--pre-vote", "--name=a"]);
        for lines in [
            ". /etc/more\nexec etcd",
            "export ETCD_NAME=b\nexec etcd",
            "A=/a\nexec etcd --data-dir $A",
            "cd /srv\nexec etcd",
        ] {
            assert!(of_script(lines).is_none(), "{lines}");
        }
    }

    #[test]
    fn the_text_of_a_unit_gives_the_assignments_that_systemctl_hides() {
        let text = "[Service]\nEnvironment=OLD=1\nEnvironment=\nEnvironment=\"OPTS=--name %i\" A=1\n";
        assert_eq!(written_assignments(text, "etcd@a"), ["OPTS=--name a", "A=1"]);
    }

    #[test]
    fn any_other_wrapper_may_add_settings() {
        for line in [
            "/usr/local/bin/start-etcd",
            "/bin/bash /opt/etcd",
            "/bin/sh -c . /etc/more; exec etcd",
            "/bin/sh -c ETCD_NAME=$(hostname) etcd",
            "/bin/sh -c etcd $(cat /etc/flags)",
            "/bin/sh -c CONF=/etc/etcd.yml; exec etcd --config-file",
            "/usr/bin/env -i etcd",
            "/usr/bin/nice /opt/wrapper etcd",
        ] {
            assert!(parse(line).is_none(), "{line}");
        }
    }
}
