//! [`ServerInvocation`]: the flags and the variables of one server, wherever they come from.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::Read;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{anyhow, bail};
use kelson_shared::config::Config;
use kelson_shared::config::flags::merge::Values;
use kelson_shared::config::flags::{file, quantity};
use kelson_shared::config::urls::Url;

use super::paths::{self, ENVIRONMENT_FILE};
use super::process::Process;
use crate::setup::env_file::{self, Variables, quote};
use crate::setup::settings::{self, split_off_flag, variable_of};

/// Most bytes of a configuration file that are read. A member refuses a larger one.
const FILE_BYTES_MAX: u64 = 1024 * 1024;

/// The beginnings of the variables that a member uses, apart from its settings.
const PASSED_PREFIXES: [&str; 2] = ["SSL_CERT_", "AWS_"];

/// A server's settings. It has no `Debug`, because it can hold secrets.
#[derive(Clone, Default)]
pub(super) struct ServerInvocation {
    pub flags: Vec<String>,
    pub variables: Vec<(String, String)>,
    /// The directory to which other paths are relative.
    pub directory: PathBuf,
}

fn is_passed(variable: &str) -> bool {
    PASSED_PREFIXES.iter().any(|prefix| variable.starts_with(prefix))
}

impl ServerInvocation {
    /// Returns the settings with which `process` has started.
    pub(super) fn of_process(process: Process) -> Self {
        let mut variables = process.environment();
        variables
            .retain(|(name, _)| env_file::is_name(name) && (name.starts_with("ETCD_") || is_passed(name)));
        Self {
            flags: process.command_line().into_iter().skip(1).collect(),
            variables,
            directory: process.working_directory(),
        }
    }

    /// Returns the settings in Kelson's environment file, whose variable `FLAGS` may have flags.
    pub(super) fn of_environment_file() -> Self {
        let contents = fs::read(ENVIRONMENT_FILE).unwrap_or_default();
        let mut variables = env_file::parse_leniently(&String::from_utf8_lossy(&contents));
        let flags = variables.remove("FLAGS").and_then(|flags| shlex::split(&flags));
        Self {
            flags: flags.unwrap_or_default(),
            variables: variables.into_iter().collect(),
            directory: settings::DEFAULT_DATA_DIR.into(),
        }
    }

    /// Returns the value of the flag `name`, or else of its variable, or else of its key in the
    /// configuration file.
    pub(super) fn setting(&self, name: &str) -> Option<String> {
        let (from_flag, _) = split_off_flag(&self.flags, name);
        let from_variable = || {
            let variable = variable_of(name);
            let (_, value) = self.variables.iter().rfind(|(given, _)| *given == variable)?;
            Some(value.clone()).filter(|value| !value.is_empty())
        };
        let from_file = || {
            let settings = (name != "config-file").then(|| self.file_settings())?;
            let mut settings = settings.into_iter();
            Some(settings.rfind(|setting| setting.flag.as_deref() == Some(name))?.text)
        };
        from_flag.or_else(from_variable).or_else(from_file).filter(|value| !value.is_empty())
    }

    /// Whether the switch `name` is on.
    pub(super) fn is_on(&self, name: &str) -> bool {
        let stands_alone = self
            .flags
            .iter()
            .any(|word| word.strip_prefix('-').is_some_and(|rest| rest.trim_start_matches('-') == name));
        stands_alone || self.setting(name).is_some_and(|value| quantity::boolean(&value) == Ok(true))
    }

    /// Returns the absolute path that the setting `name` has.
    pub(super) fn path(&self, name: &str) -> Option<PathBuf> {
        Some(self.directory.join(self.setting(name)?).components().collect())
    }

    pub(super) fn urls(&self, name: &str) -> Vec<Url> {
        let urls = self.setting(name).and_then(|list| Url::parse_list(&list).ok());
        urls.unwrap_or_default()
    }

    pub(super) fn name(&self) -> String {
        self.setting("name").unwrap_or_else(|| "default".to_owned())
    }

    /// Returns the data directory, with etcd's default.
    pub(super) fn data_dir(&self) -> PathBuf {
        let default = || self.directory.join(format!("{}.etcd", self.name()));
        self.path("data-dir").unwrap_or_else(default)
    }

    /// Returns the WAL's directory, unless that is the usual one within the data directory.
    pub(super) fn separate_wal_dir(&self) -> Option<PathBuf> {
        let usual = paths::resolve(&self.data_dir()).join("member/wal");
        self.path("wal-dir").filter(|path| paths::resolve(path) != usual)
    }

    pub(super) fn election_timeout(&self) -> Duration {
        let millis = self.setting("election-timeout").and_then(|text| quantity::ticks(&text, "ms").ok());
        Duration::from_millis(millis.unwrap_or(1000))
    }

    fn file_settings(&self) -> Vec<file::Setting> {
        let read = |path: PathBuf| {
            let mut text = String::new();
            File::open(path).ok()?.take(FILE_BYTES_MAX).read_to_string(&mut text).ok()?;
            file::parse(&text).ok()
        };
        self.path("config-file").filter(|path| path.is_file()).and_then(read).unwrap_or_default()
    }

    /// Replaces the flag `name` and its variable by a variable with `value`, or by nothing. A member refuses
    /// a setting that is both.
    pub(super) fn set(&mut self, name: &str, value: Option<&str>) {
        let variable = variable_of(name);
        (_, self.flags) = split_off_flag(&self.flags, name);
        self.variables.retain(|(given, _)| *given != variable);
        self.variables.extend(value.map(|value| (variable, value.to_owned())));
    }

    /// With a configuration file, etcd ignores all other flags and variables, whereas Kelson would let them
    /// override the file. This removes them, and returns their names.
    pub(super) fn drop_what_etcd_ignores(&mut self) -> Vec<String> {
        let Some(path) = self.path("config-file") else {
            return Vec::new();
        };
        self.set("config-file", None);
        let flags = std::mem::take(&mut self.flags).into_iter().filter(|word| word.starts_with('-'));
        let mut ignored: Vec<_> =
            flags.map(|flag| flag.split('=').next().unwrap_or_default().to_owned()).collect();
        ignored.extend(
            self.variables.iter().map(|(name, _)| name.clone()).filter(|name| name.starts_with("ETCD_")),
        );
        self.variables.retain(|(name, _)| name.starts_with("SSL_CERT_"));
        self.set("config-file", Some(&path.to_string_lossy()));
        ignored
    }

    /// Returns the settings of all sources as variables that mean the same to Kelson.
    pub(super) fn flattened(&self) -> anyhow::Result<Variables> {
        let invalid = |_| anyhow!("Kelson does not accept etcd's settings");
        let values = Values::read(&self.flags, &self.variables).map_err(invalid)?;
        let mut variables = values.as_variables();
        let meaning = |flags: &[String], variables: &[(String, String)]| {
            let (mut config, _) = Config::load(flags, variables, || None).map_err(invalid)?;
            config.arguments.clear();
            anyhow::Ok(format!("{config:?}"))
        };
        // An item of a list in a configuration file can have a comma, and would become two.
        if meaning(&self.flags, &self.variables)?
            != meaning(&[], &variables.clone().into_iter().collect::<Vec<_>>())?
        {
            bail!(
                "etcd's settings cannot be written as variables; migrate with kelson-move, which keeps their form"
            );
        }
        for (_, value) in variables.iter_mut().filter(|(name, _)| name.ends_with("_FILE")) {
            *value = self.directory.join(&*value).to_string_lossy().into_owned();
        }
        variables.extend(self.variables.iter().filter(|(name, _)| is_passed(name)).cloned());
        Ok(variables)
    }

    /// Returns each absolute path in the settings, as it is written there.
    pub(super) fn named_paths(&self) -> BTreeSet<PathBuf> {
        let file_values = self.file_settings().into_iter().map(|setting| setting.text);
        let values = self.variables.iter().map(|(_, value)| value.clone());
        let texts = self.flags.iter().cloned().chain(values).chain(file_values);
        let paths_in = |text: String| {
            let words = text.split([',', '=']).filter(|word| word.starts_with('/'));
            words.map(PathBuf::from).collect::<Vec<_>>()
        };
        texts.flat_map(paths_in).filter(|path| !path.starts_with("/dev")).collect()
    }
}

/// Returns an environment file that sets `variables`.
pub(crate) fn environment_file<'a>(variables: impl IntoIterator<Item = (&'a String, &'a String)>) -> String {
    let line = |(name, value): (&String, &String)| format!("{name}={}\n", quote(value));
    variables.into_iter().map(line).collect()
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;

    /// Returns the settings of a server that has only the configuration file `text`.
    fn with_file(text: &str) -> (ServerInvocation, tempfile::NamedTempFile) {
        let file = tempfile::NamedTempFile::new().unwrap();
        fs::write(&file, text).unwrap();
        let invocation = ServerInvocation {
            flags: vec![format!("--config-file={}", file.path().display())],
            variables: Vec::new(),
            directory: "/srv".into(),
        };
        (invocation, file)
    }

    #[test]
    fn a_setting_is_found_in_each_form_of_a_configuration_file() {
        for line in [
            "data-dir: /a b  # SSD",
            "data-dir: /a b\r",
            "data-dir: '/a b' # SSD",
            r#"{"name": "m", "data-dir": "/a b", "x": 1}"#,
            "{data-dir: /a b, name: m}",
            "{name: m, data-dir: /a b }",
        ] {
            let (invocation, _file) = with_file(&format!("# data-dir: /old\n{line}\n"));
            assert_eq!(invocation.data_dir(), Path::new("/a b"), "{line}");
        }
        for text in [
            "{\n \"quota-backend-bytes\": 8589934592,\n \"name\": \"m\"\n}",
            "quota-backend-bytes: 8.589934592e+09",
        ] {
            let (invocation, _file) = with_file(text);
            assert_eq!(invocation.setting("quota-backend-bytes").unwrap(), "8589934592");
        }
        let (invocation, _file) = with_file("name: m1\ninitial-cluster: \"\\\n  m1=http://a:2380\"");
        assert_eq!(invocation.setting("initial-cluster").unwrap(), "m1=http://a:2380");
        assert_eq!(invocation.data_dir(), Path::new("/srv/m1.etcd"));
    }

    #[test]
    fn only_the_configuration_file_becomes_variables() {
        let (mut invocation, _file) =
            with_file("name: m1\nclient-transport-security:\n  trusted-ca-file: tls/ca.crt\n");
        invocation.flags.push("--election-timeout=7000".to_owned());
        invocation.set("name", Some("ignored"));
        assert_eq!(invocation.drop_what_etcd_ignores(), ["--election-timeout", "ETCD_NAME"]);
        assert_eq!(
            environment_file(&invocation.flattened().unwrap()),
            "ETCD_NAME=m1\nETCD_TRUSTED_CA_FILE=/srv/tls/ca.crt\n"
        );
    }

    #[test]
    fn a_list_whose_item_has_a_comma_is_not_split() {
        let file = |item| format!("peer-transport-security:\n  allowed-cn: ['{item}']\n");
        assert!(with_file(&file("one")).0.flattened().is_ok());
        assert!(with_file(&file("one,two")).0.flattened().is_err());
    }

    #[test]
    fn any_value_is_read_back_from_an_environment_file() {
        let variables: Variables = [("ETCD_NAME".to_owned(), r#"it's "a" $(b) `c` \ %d"#.to_owned())].into();
        assert_eq!(env_file::parse(&environment_file(&variables)).unwrap(), variables);
    }
}
