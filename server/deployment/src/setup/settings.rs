//! [`Sources`]: all that a member takes its settings from, read with the member's own parser.
//!
//! A member of `kelson init` has only `kelson.env`. One that was set up by hand or migrated from etcd may
//! also have a configuration file, and flags and variables in its unit.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Component, Path};

use anyhow::{Context, anyhow};
use kelson_shared::config::diagnostics::Note;
use kelson_shared::config::flags::merge::Values;
use kelson_shared::config::{Config, Ending};
use tempfile::NamedTempFile;

use super::directory::{Directory, MEMBER_SETTINGS};
use super::env_file::{self, Variables};

/// Where a machine keeps the files of its member's directory.
pub(crate) const CONFIG_DIRECTORY: &str = "/etc/kelson";

/// Where the service keeps its data unless a setting names another place.
pub(crate) const DEFAULT_DATA_DIR: &str = "/var/lib/kelson";

/// The file in a member's directory with the settings that its machine has outside [`CONFIG_DIRECTORY`], as
/// variables. `pull` writes it, and it is never delivered.
pub(crate) const UNIT_SETTINGS: &str = ".unit.env";

/// The file of a member whose cluster has migrated from etcd, with the name of etcd's unit.
pub(crate) const ETCD_UNIT_FILE: &str = "etcd-unit";

/// The file of such a member with the drop-in that gives a new machine etcd's user. It is empty if Kelson has
/// a user of its own.
pub(crate) const ETCD_USER_FILE: &str = "etcd-user.conf";

/// The variable among the [`UNIT_SETTINGS`] of a member that kubeadm runs.
pub(crate) const STATIC_POD: &str = "KELSON_STATIC_POD";

pub(crate) const CONFIG_FILE: &str = "ETCD_CONFIG_FILE";

/// The contents of a member's files, by their paths below [`CONFIG_DIRECTORY`].
pub(crate) type Files = BTreeMap<String, Vec<u8>>;

/// What a machine's unit, or the manifest of its static pod, adds to `kelson.env`. It has no `Debug`, because
/// it can hold secrets.
#[derive(Clone, Default)]
pub(crate) struct Unit {
    /// The words after the program in `ExecStart=`, in which no variable is expanded yet.
    pub arguments: Vec<String>,
    /// The variables of `Environment=`, and of further environment files.
    pub variables: Variables,
    /// The path and the contents of the configuration file that the machine's settings name.
    pub config_file: Option<(String, Vec<u8>)>,
}

impl Unit {
    /// Returns the unit that stands for a manifest with these `flags` and `variables`.
    pub(crate) fn of_static_pod(flags: Vec<String>, mut variables: Variables) -> Self {
        variables.insert(STATIC_POD.to_owned(), "true".to_owned());
        Self { arguments: flags, variables, config_file: None }
    }

    pub(crate) fn is_static_pod(&self) -> bool {
        self.variables.contains_key(STATIC_POD)
    }

    /// Returns the value that a flag or a variable gives the setting `variable`.
    pub(crate) fn setting(&self, variable: &str) -> Option<String> {
        let flag = flag_of(variable).and_then(|flag| split_off_flag(&self.arguments, &flag).0);
        flag.or_else(|| self.variables.get(variable).cloned())
    }

    /// Returns the flags of a static pod without those that `variables` replace.
    pub(crate) fn flags_beside(&self, variables: &Variables) -> Vec<String> {
        let names = variables.iter().filter(|(_, value)| !value.is_empty());
        names
            .filter_map(|(name, _)| flag_of(name))
            .fold(self.arguments.clone(), |flags, name| split_off_flag(&flags, &name).1)
    }

    /// Returns what the directory of `member` records of its machine's unit.
    pub(crate) fn read(directory: &Directory, member: &str) -> anyhow::Result<Self> {
        let contents = directory.read_if_present(&format!("{member}/{UNIT_SETTINGS}"))?;
        Ok(Self {
            variables: env_file::parse_leniently(&String::from_utf8_lossy(&contents.unwrap_or_default())),
            ..Self::default()
        })
    }
}

/// The sources of one member's settings.
pub(crate) struct Sources<'a> {
    /// The variables of `kelson.env`.
    pub variables: &'a Variables,
    /// The files that are delivered with it, of which one may be the configuration file.
    pub files: &'a Files,
    pub unit: &'a Unit,
}

/// A command line and an environment with which the member's parser can run on the workstation.
struct ParserInput {
    arguments: Vec<String>,
    environment: Vec<(String, String)>,
    /// The copy of the configuration file that `environment` names.
    _config_file: Option<NamedTempFile>,
}

impl Sources<'_> {
    /// Loads the settings as the member will. A configuration file counts only if its contents are known.
    pub(crate) fn load(&self) -> anyhow::Result<(Config, Vec<Note>)> {
        let parser_input = self.parser_input()?;
        let no_default_host = || None;
        Config::load(&parser_input.arguments, &parser_input.environment, no_default_host).map_err(describe)
    }

    /// Returns the settings of all sources as variables, together with the variables that are no settings. If
    /// the settings cannot be parsed, it returns only the variables.
    pub(crate) fn flattened(&self) -> Variables {
        let mut variables = self.environment();
        let values = self
            .parser_input()
            .ok()
            .and_then(|parser_input| Values::read(&parser_input.arguments, &parser_input.environment).ok());
        if let Some(values) = values {
            variables.retain(|name, _| !name.starts_with("ETCD_") && !name.starts_with("KELSON_DEFAULT_"));
            variables.extend(values.as_variables());
        }
        variables
    }

    /// Returns the path of the configuration file on the machine, if the settings name one.
    pub(crate) fn config_path(&self) -> Option<String> {
        let (from_flag, _) = split_off_flag(&self.arguments(), "config-file");
        from_flag.or_else(|| self.environment().remove(CONFIG_FILE)).filter(|path| !path.is_empty())
    }

    /// Returns the paths, relative to [`CONFIG_DIRECTORY`], that the settings name below it.
    pub(crate) fn delivered_paths(&self) -> BTreeSet<String> {
        let values = self.flattened().into_values().chain(self.config_path());
        let paths_in = |value: String| {
            let words = value.split([',', '=', ' ', '"', '\'']);
            words.filter_map(|word| delivered_path(Path::new(word))).collect::<Vec<_>>()
        };
        values.flat_map(paths_in).collect()
    }

    fn environment(&self) -> Variables {
        let mut environment = self.unit.variables.clone();
        environment.extend(self.variables.clone());
        environment
    }

    /// Expands the unit's arguments as systemd does: `$NAME` to any number of words, and `${NAME}` within
    /// one. The flags of a static pod yield to the variables instead.
    pub(crate) fn arguments(&self) -> Vec<String> {
        if self.unit.is_static_pod() {
            return self.unit.flags_beside(self.variables);
        }
        let environment = self.environment();
        let expand = |word: &String| match word.strip_prefix('$').filter(|name| env_file::is_name(name)) {
            Some(name) => environment.get(name).and_then(|value| shlex::split(value)).unwrap_or_default(),
            None => {
                let replace = |word: String, (name, value): (&String, &String)| {
                    word.replace(&format!("${{{name}}}"), value)
                };
                vec![environment.iter().fold(word.clone(), replace)]
            }
        };
        self.unit.arguments.iter().flat_map(expand).collect()
    }

    fn config_contents(&self) -> Option<&[u8]> {
        let path = self.config_path()?;
        let delivered = delivered_path(Path::new(&path)).and_then(|file| self.files.get(&file));
        let installed = self.unit.config_file.as_ref().filter(|(known, _)| *known == path);
        delivered.or(installed.map(|(_, contents)| contents)).map(Vec::as_slice)
    }

    fn parser_input(&self) -> anyhow::Result<ParserInput> {
        let copy = self.config_contents().map(|contents| {
            let copy = NamedTempFile::new()?;
            std::fs::write(&copy, contents).map(|()| copy)
        });
        let copy = copy.transpose().with_context(|| format!("cannot check {CONFIG_FILE}"))?;
        let mut environment = self.environment();
        environment.remove(CONFIG_FILE);
        environment
            .extend(copy.iter().map(|copy| (CONFIG_FILE.to_owned(), copy.path().display().to_string())));
        environment
            .entry("KELSON_DEFAULT_DATA_DIR".to_owned())
            .or_insert_with(|| DEFAULT_DATA_DIR.to_owned());
        let (_, arguments) = split_off_flag(&self.arguments(), "config-file");
        Ok(ParserInput { arguments, environment: environment.into_iter().collect(), _config_file: copy })
    }
}

fn describe(ending: Ending) -> anyhow::Error {
    match ending {
        Ending::Invalid(cause) | Ending::Syntax(cause) => anyhow!(cause),
        Ending::Shadowed { variable } => anyhow!(
            "the unit also passes {variable} as a flag, and a member rejects a setting that is both a flag \
             and a variable. Delete the flag with 'systemctl edit --full kelson' on the host"
        ),
        ending => anyhow!("no member would start with it: {ending:?}"),
    }
}

/// Returns the name of the flag for which `variable` stands.
pub(crate) fn flag_of(variable: &str) -> Option<String> {
    Some(variable.strip_prefix("ETCD_")?.to_lowercase().replace('_', "-"))
}

/// Returns the name of the variable for the flag `name`.
pub(crate) fn variable_of(name: &str) -> String {
    format!("ETCD_{}", name.to_uppercase().replace('-', "_"))
}

/// Returns the last value of the flag `name` in `words`, and the other words.
pub(crate) fn split_off_flag(words: &[String], name: &str) -> (Option<String>, Vec<String>) {
    let mut value = None;
    let mut others = Vec::new();
    let mut words = words.iter().peekable();
    while let Some(word) = words.next() {
        let flag = word.strip_prefix('-').map(|rest| rest.trim_start_matches('-'));
        match flag.map(|flag| flag.split_once('=').ok_or(flag)) {
            Some(Ok((given, text))) if given == name => value = Some(text.to_owned()),
            // A switch has no value, so the word after it is the next flag.
            Some(Err(given)) if given == name => {
                value = words.next_if(|next| !next.starts_with('-')).cloned()
            }
            _ => others.push(word.clone()),
        }
    }
    (value, others)
}

/// Returns `path` relative to [`CONFIG_DIRECTORY`], if it is below that.
pub(crate) fn delivered_path(path: &Path) -> Option<String> {
    let rest = path.strip_prefix(CONFIG_DIRECTORY).ok()?;
    // A path with `..` could lead out of the member's directory on the workstation.
    let is_below = rest.components().all(|part| matches!(part, Component::Normal(_)));
    rest.to_str().filter(|rest| is_below && !rest.is_empty()).map(str::to_owned)
}

/// Returns the variables of the `kelson.env` among `files`, despite any mistakes in it.
pub(crate) fn variables_in(files: &Files) -> Variables {
    let text = files.get(MEMBER_SETTINGS).map(|contents| String::from_utf8_lossy(contents));
    env_file::parse_leniently(&text.unwrap_or_default())
}

/// Returns the files in the subdirectory `member`.
pub(crate) fn read_files(directory: &Directory, member: &str) -> anyhow::Result<Files> {
    let read = |file: String| Ok((file.clone(), directory.read(&format!("{member}/{file}"))?));
    directory.tree(member)?.into_iter().map(read).collect()
}

/// Returns the [flattened](Sources::flattened) settings in the subdirectory `member`.
pub(crate) fn of_member(directory: &Directory, member: &str) -> anyhow::Result<Variables> {
    let files = read_files(directory, member)?;
    let sources =
        Sources { variables: &variables_in(&files), files: &files, unit: &Unit::read(directory, member)? };
    Ok(sources.flattened())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flags_variables_and_a_file_outside_the_directory_all_count() {
        let variables =
            env_file::parse("FLAGS='--config-file /etc/etcd.yaml --log-level=warn'\nAWS_REGION=north\n")
                .unwrap();
        let unit = Unit {
            arguments: ["$FLAGS", "--name=${HOST}-1"].map(str::to_owned).into(),
            variables: [("HOST".to_owned(), "db".to_owned())].into(),
            config_file: Some(("/etc/etcd.yaml".to_owned(), b"name: other\ndata-dir: /srv/data\n".into())),
        };
        let sources = Sources { variables: &variables, files: &Files::new(), unit: &unit };
        let flattened = sources.flattened();
        let values = ["ETCD_NAME", "ETCD_DATA_DIR", "ETCD_LOG_LEVEL", "AWS_REGION"]
            .map(|name| flattened[name].as_str());
        assert_eq!(values, ["db-1", "/srv/data", "warn", "north"]);
        assert!(!flattened.contains_key(CONFIG_FILE));
        assert_eq!(sources.load().unwrap().0.name, "db-1");
    }
}
