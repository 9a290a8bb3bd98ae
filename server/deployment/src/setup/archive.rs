//! [`Archive`]: what `--archive-url` copies from the workstation's environment into a cluster's
//! directory.
//!
//! Only lasting credentials are copied. Temporary credentials would expire on the members, and a person's
//! login must stay on the workstation.

use std::collections::BTreeSet;

use anyhow::{Context, anyhow, bail};
use clap::Args;
use kelson_archive::azure::check_sas_token;
use kelson_archive::google::credential_file::{CredentialFile, Kind, PATH_VARIABLE};
use kelson_archive::variables::Role;
use kelson_commands::common::values::environment;
use kelson_shared::config::archive::{Location, Provider};

use super::backup_key::{self, RECIPIENT};
use super::cluster_env;
use super::directory::{Directory, MEMBER_SETTINGS};
use super::env_file::{self, Variables, quoted};
use super::settings::{CONFIG_DIRECTORY, Files};
use super::trust_log::{self, Change};

/// The flag that [`Archive`] reads.
#[derive(Args)]
pub(crate) struct ArchiveFlag {
    /// Continuous backup to s3://BUCKET/PATH, az://CONTAINER/PATH, gs://BUCKET/PATH or file:///PATH. A
    /// bucket's address and persistent credentials are copied from the AWS_*, AZURE_* or GOOGLE_* variables
    /// of the environment.
    #[arg(long, value_name = "URL")]
    pub archive_url: Option<String>,
}

/// The copy of the key of a Google service account, both in the cluster's directory and in each member's.
const GOOGLE_KEY: &str = "google.json";

/// The copy of the certificates that the bucket's server is verified with, in the same places.
const CA_BUNDLE: &str = "bucket-ca.crt";

/// A file that the members get, and the variable that names it.
struct NamedFile {
    variable: String,
    name: &'static str,
    contents: String,
}

/// Returns those of `variables` that the members are to get as they are, with quoted values.
fn copied<'v>(
    provider: Provider,
    variables: impl Iterator<Item = (&'v String, &'v String)>,
) -> anyhow::Result<Vec<(String, String)>> {
    let set = variables.filter(|(name, value)| !value.is_empty() && env_file::is_name(name));
    let roles: Vec<_> =
        set.filter_map(|(name, value)| Some((Role::of(provider, name)?, name, value))).collect();
    let is_temporary = roles.iter().any(|(role, ..)| *role == Role::Temporary);
    let mut copied: Vec<_> = roles
        .into_iter()
        .filter(|(role, ..)| match role {
            Role::Setting => true,
            Role::Identity | Role::Secret => !is_temporary,
            Role::CaBundle | Role::KeyFile | Role::Temporary | Role::Local => false,
        })
        .collect();
    copied.sort();
    copied.into_iter().map(|(_, name, value)| Ok((name.clone(), quoted(name, value)?))).collect()
}

fn role_of(provider: Option<Provider>, name: &str) -> Option<Role> {
    Role::of(provider?, name)
}

fn ca_variable(provider: Provider) -> String {
    format!("{}CA_BUNDLE", provider.variable_prefix())
}

/// `--archive-url`, and the variables for its bucket. The values are quoted. It has no `Debug`, because it
/// holds credentials.
pub(crate) struct Archive {
    url: String,
    /// `None` for a directory.
    provider: Option<Provider>,
    variables: Vec<(String, String)>,
    files: Vec<NamedFile>,
}

impl Archive {
    /// Reads `--archive-url` and the environment. Returns `None` if the flag is not given.
    pub(crate) fn of(flag: &ArchiveFlag) -> anyhow::Result<Option<Self>> {
        // An empty value is an error, because it comes from a variable that is not set.
        let Some(url) = &flag.archive_url else {
            return Ok(None);
        };
        let location = Location::parse(url).map_err(|cause| anyhow!("invalid --archive-url: {cause}"))?;
        let provider = location.provider();
        let environment: Variables =
            environment().into_iter().filter(|(_, value)| !value.is_empty()).collect();
        let value_of = |name: &str| environment.get(name).map(String::as_str);
        if provider == Some(Provider::Azure) && value_of("AZURE_STORAGE_ACCOUNT_NAME").is_none() {
            bail!("an archive on Azure needs AZURE_STORAGE_ACCOUNT_NAME in the environment");
        }
        let variables = provider.map(|provider| copied(provider, environment.iter()));
        let variables = variables.transpose()?.unwrap_or_default();
        // cluster.env exports the former credential, which would take precedence over its successor or stay
        // beside it.
        let mut secrets = variables
            .iter()
            .map(|(name, _)| name)
            .filter(|name| role_of(provider, name) == Some(Role::Secret));
        if let (Some(one), Some(other)) = (secrets.next(), secrets.next()) {
            bail!("the environment has both {one} and {other}; unset the one that the members must not use");
        }
        if let Some((name, _)) = variables.iter().find(|(name, _)| name == "AZURE_STORAGE_SAS_TOKEN") {
            check_sas_token(value_of(name).unwrap_or_default()).map_err(anyhow::Error::msg)?;
        }
        let file = match provider {
            Some(Provider::Google) => CredentialFile::named_by(value_of).map_err(anyhow::Error::msg)?,
            _ => None,
        };
        let key = file.filter(|file| matches!(file.kind, Kind::ServiceAccount));
        let mut files = Vec::from_iter(key.map(|file| NamedFile {
            variable: PATH_VARIABLE.to_owned(),
            name: GOOGLE_KEY,
            contents: file.text,
        }));
        if let Some(variable) = provider.map(ca_variable)
            && let Some(path) = value_of(&variable)
        {
            let contents = std::fs::read_to_string(path)
                .with_context(|| format!("cannot read the file in {variable}"))?;
            files.push(NamedFile { variable, name: CA_BUNDLE, contents });
        }
        Ok(Some(Self { url: quoted("--archive-url", url)?, provider, variables, files }))
    }

    /// Returns the lines that tell the user what the members get, or still need.
    pub(crate) fn note(&self) -> String {
        if self.provider.is_none() {
            return "The members can share the archive's directory, or each can keep a complete archive in its own. \
                    Their service needs the directory in ReadWritePaths=.\n".to_owned();
        }
        let mut copied_names: Vec<_> = self.variables.iter().map(|(name, _)| name.as_str()).collect();
        let lacks_key_id =
            self.provider == Some(Provider::S3) && !copied_names.contains(&"AWS_ACCESS_KEY_ID");
        copied_names.extend(self.files.iter().map(|file| match file.name {
            GOOGLE_KEY => "the service account's key",
            _ => &file.variable,
        }));
        let mut note = String::new();
        if !copied_names.is_empty() {
            note += &format!("The members get {} from this environment.\n", copied_names.join(", "));
        }
        if lacks_key_id || !self.has_secret() {
            note += "The environment has no persistent credentials for the bucket. Unless the hosts have a \
                 cloud role with access to it, ";
            note += match self.provider {
                Some(Provider::Google) => {
                    "run this again with a service account's key in GOOGLE_APPLICATION_CREDENTIALS.\n"
                }
                _ => "add them to each kelson.env.\n",
            };
        }
        note
    }

    fn has_secret(&self) -> bool {
        let is_secret = |(name, _): &(String, String)| role_of(self.provider, name) == Some(Role::Secret);
        self.files.iter().any(|file| file.name == GOOGLE_KEY) || self.variables.iter().any(is_secret)
    }

    /// Returns the variables that an earlier run has set and this run removes. `text` is the contents of
    /// `cluster.env`.
    fn outdated_names<'t>(&self, text: &'t str) -> Vec<&'t str> {
        // A run without credentials removes only the variables that it sets again, because the members would
        // lose their access.
        let is_replaced = |name: &&str| match role_of(self.provider, name) {
            Some(Role::Setting | Role::Identity | Role::Secret) if self.has_secret() => true,
            _ => self.variables.iter().any(|(own, _)| own == name),
        };
        // A variable that `cluster.env` lacks was added to the members by the user, and is kept.
        let exported = text.lines().filter_map(|line| line.trim().strip_prefix("export ")?.split_once('='));
        let copied_names = exported.map(|(name, _)| name).filter(|name| cluster_env::exports(text, name));
        copied_names.filter(is_replaced).chain(["ARCHIVE"]).collect()
    }

    /// Returns the `cluster.env` whose text is `text` with the archive's lines.
    pub(super) fn with_exports(&self, text: &str) -> String {
        let mut text = format!("{text}export ARCHIVE={}\n", self.url);
        text.extend(self.variables.iter().map(|(name, value)| format!("export {name}={value}\n")));
        // The directory may be moved. A file from the manual of release 0.6.0 has no CLUSTER_DIR, and is
        // loaded in its directory.
        let directory = if text.contains("CLUSTER_DIR=") { "CLUSTER_DIR" } else { "PWD" };
        for NamedFile { variable, name, .. } in &self.files {
            let line = format!("export {variable}=\"${directory}/{name}\"\n");
            if !text.contains(&line) {
                text += &line;
            }
        }
        text
    }

    /// Returns the archive's settings of `kelson.env`.
    pub(super) fn settings(&self, recipient: String) -> Vec<(&str, String)> {
        let variables = self.variables.iter().map(|(name, value)| (name.as_str(), value.clone()));
        let paths = self
            .files
            .iter()
            .map(|file| (file.variable.as_str(), format!("{CONFIG_DIRECTORY}/{}", file.name)));
        let own = [("ETCD_ARCHIVE_URL", self.url.clone()), (RECIPIENT, recipient)];
        own.into_iter().chain(variables).chain(paths).collect()
    }

    /// Plans the copies of the files that the variables name: one for the workstation, and one for each
    /// member. Returns the names of those that change.
    pub(super) fn copy_files(&self, directory: &mut Directory) -> anyhow::Result<BTreeSet<&'static str>> {
        let mut changed_names = BTreeSet::new();
        for NamedFile { name, contents, .. } in &self.files {
            let members = directory.members()?.into_iter();
            for path in members.map(|member| format!("{member}/{name}")).chain([(*name).to_owned()]) {
                directory.put(&path, contents.as_str());
                changed_names.extend(directory.is_planned(&path).then_some(*name));
            }
        }
        Ok(changed_names)
    }

    /// Plans the archive's URL and variables, in place of those from an earlier run. Members keep the key
    /// that they encrypt for.
    pub(crate) fn plan(&self, directory: &mut Directory) -> anyhow::Result<()> {
        let mut files = Vec::new();
        for member in directory.members()? {
            let path = format!("{member}/{MEMBER_SETTINGS}");
            files.push((directory.read_text(&path)?, path));
        }
        let recipient = quoted(RECIPIENT, &backup_key::recipient(directory)?)?;
        let variables = cluster_env::read_text(directory)?;
        let outdated_names = self.outdated_names(&variables);
        directory.replace(
            cluster_env::FILE,
            self.with_exports(&cluster_env::without(&variables, &outdated_names)),
        );
        for file in self.copy_files(directory)? {
            trust_log::record(directory, Change::Replaced { file })?;
        }
        let settings = self.settings(recipient);
        let mut changed_variables = BTreeSet::new();
        for (text, path) in files {
            let mut settings = settings.clone();
            let keeps_own_recipient = env_file::value(&text, RECIPIENT).is_some();
            if keeps_own_recipient {
                settings.retain(|(name, _)| *name != RECIPIENT);
            }
            let new_text = env_file::with(&env_file::without(&text, &outdated_names), &settings);
            let [former, new] = [&text, &new_text].map(|text| env_file::parse_leniently(text));
            changed_variables.extend(env_file::changed_names(&former, &new).cloned());
            directory.replace(&path, new_text);
        }
        for variable in &changed_variables {
            trust_log::record(directory, Change::Set { variable })?;
        }
        Ok(())
    }

    /// Returns the archive of a member with the flattened settings `variables` and with `files`, if it has
    /// one.
    pub(super) fn of_member(variables: &Variables, files: &Files) -> Option<Self> {
        let url = variables.get("ETCD_ARCHIVE_URL")?;
        let provider = Location::parse(url).ok()?.provider();
        let named = provider.into_iter().flat_map(|provider| {
            [(PATH_VARIABLE.to_owned(), GOOGLE_KEY), (ca_variable(provider), CA_BUNDLE)]
        });
        let file = |(variable, name): (String, &'static str)| {
            let contents = String::from_utf8_lossy(files.get(name)?).into_owned();
            role_of(provider, &variable).map(|_| NamedFile { variable, name, contents })
        };
        Some(Self {
            url: quoted("ETCD_ARCHIVE_URL", url).ok()?,
            provider,
            variables: provider
                .and_then(|provider| copied(provider, variables.iter()).ok())
                .unwrap_or_default(),
            files: named.filter_map(file).collect(),
        })
    }

    /// Plans to make `cluster.env` export this archive, unless it does so already.
    pub(super) fn plan_exports(&self, directory: &mut Directory) -> anyhow::Result<()> {
        let text = cluster_env::read_text(directory)?;
        let new_text = self.with_exports(&cluster_env::without(&text, &self.outdated_names(&text)));
        if new_text.lines().collect::<BTreeSet<_>>() != text.lines().collect() {
            directory.replace(cluster_env::FILE, new_text);
        }
        for file in &self.files {
            directory.put(file.name, file.contents.as_str());
        }
        Ok(())
    }
}
