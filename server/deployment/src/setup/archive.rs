//! [`Archive`]: what `kelson init --archive-url` copies from the workstation's environment into a cluster's
//! directory.
//!
//! Only lasting credentials are copied. Temporary credentials would expire on the members, and a person's
//! login must stay on the workstation.

use std::collections::BTreeSet;

use anyhow::{anyhow, bail};

use super::cluster_env;
use super::directory::Directory;
use super::env_file::{Variables, quoted};
use super::settings::Files;
use kelson_commands::common::arguments::Arguments;
use kelson_member::archive::azure::check_sas_token;
use kelson_member::archive::google::credential_file::{CredentialFile, Kind, PATH_VARIABLE};
use kelson_member::config::archive::{Location, Provider};

/// The setting with the public key for which a member encrypts the archive.
pub(super) const RECIPIENT: &str = "ETCD_ARCHIVE_RECIPIENT";

/// The copy of the key of a Google service account, both in the cluster's directory and in each member's.
pub(super) const GOOGLE_KEY: &str = "google.json";

/// The variables that are a lasting credential by themselves, or the secret half of one.
const SECRETS: [&str; 4] = [
    "AWS_SECRET_ACCESS_KEY",
    "AZURE_STORAGE_ACCOUNT_KEY",
    "AZURE_CLIENT_SECRET",
    "AZURE_STORAGE_SAS_TOKEN",
];

/// The variables that are copied for one provider.
struct Names {
    /// The variables that locate the bucket.
    address: &'static [&'static str],
    /// The variables that hold credentials.
    identity: &'static [&'static str],
    /// A variable which shows that the identity is temporary, and would not work on the members.
    temporary: Option<&'static str>,
}

impl Names {
    fn of(provider: Provider) -> Self {
        match provider {
            Provider::S3 => Self {
                address: &["AWS_ENDPOINT_URL", "AWS_REGION"],
                identity: &["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"],
                temporary: Some("AWS_SESSION_TOKEN"),
            },
            Provider::Azure => Self {
                address: &[
                    "AZURE_STORAGE_ACCOUNT_NAME",
                    "AZURE_STORAGE_ENDPOINT",
                    "AZURE_AUTHORITY_HOST",
                ],
                identity: &[
                    "AZURE_STORAGE_ACCOUNT_KEY",
                    "AZURE_TENANT_ID",
                    "AZURE_CLIENT_ID",
                    "AZURE_CLIENT_SECRET",
                    "AZURE_STORAGE_SAS_TOKEN",
                ],
                temporary: Some("AZURE_FEDERATED_TOKEN_FILE"),
            },
            Provider::Google => Self {
                address: &["GOOGLE_BASE_URL"],
                identity: &[],
                temporary: None,
            },
        }
    }

    /// Returns the variables that the environment has and the members are to get, with quoted values.
    fn copy(&self, arguments: &Arguments) -> anyhow::Result<Vec<(&'static str, String)>> {
        let is_temporary = self
            .temporary
            .is_some_and(|name| arguments.variable(name).is_some());
        let identity = if is_temporary { &[] } else { self.identity };
        let present_variables = self
            .address
            .iter()
            .chain(identity)
            .filter_map(|name| Some((*name, arguments.variable(name)?)));
        present_variables
            .map(|(name, value)| Ok((name, quoted(name, value)?)))
            .collect()
    }
}

/// `--archive-url`, and the variables for its bucket. The values are quoted. It has no `Debug`, because it
/// holds credentials.
pub(super) struct Archive {
    url: String,
    /// `None` for a directory.
    provider: Option<Provider>,
    variables: Vec<(&'static str, String)>,
    /// The contents of [`GOOGLE_KEY`].
    google_key: Option<String>,
}

impl Archive {
    /// Reads `--archive-url` and the environment. Returns `None` if the flag is not given.
    pub(super) fn of(arguments: &Arguments) -> anyhow::Result<Option<Self>> {
        // An empty value is an error, because it comes from a variable that is not set.
        let Some(url) = arguments.given("archive-url") else {
            return Ok(None);
        };
        let location = Location::parse(url).map_err(|cause| anyhow!("invalid --archive-url: {cause}"))?;
        let provider = location.provider();
        if provider == Some(Provider::Azure) && arguments.variable("AZURE_STORAGE_ACCOUNT_NAME").is_none() {
            bail!("an archive on Azure needs AZURE_STORAGE_ACCOUNT_NAME in the environment");
        }
        let variables = provider.map(|provider| Names::of(provider).copy(arguments));
        let variables = variables.transpose()?.unwrap_or_default();
        // cluster.env exports the former credential, which would take precedence over its successor or stay
        // beside it.
        let mut secrets = variables
            .iter()
            .map(|(name, _)| name)
            .filter(|name| SECRETS.contains(name));
        if let (Some(one), Some(other)) = (secrets.next(), secrets.next()) {
            bail!("the environment has both {one} and {other}; unset the one that the members must not use");
        }
        if let Some((name, _)) = variables
            .iter()
            .find(|(name, _)| *name == "AZURE_STORAGE_SAS_TOKEN")
        {
            check_sas_token(arguments.variable(name).unwrap_or_default()).map_err(anyhow::Error::msg)?;
        }
        let file = match provider {
            Some(Provider::Google) => {
                CredentialFile::named_by(|name| arguments.variable(name)).map_err(anyhow::Error::msg)?
            }
            _ => None,
        };
        let key = file.filter(|file| matches!(file.kind, Kind::ServiceAccount));
        Ok(Some(Self {
            url: quoted("--archive-url", url)?,
            provider,
            variables,
            google_key: key.map(|file| file.text),
        }))
    }

    /// Returns the lines that tell the user what the members get, or still need.
    pub(super) fn note(&self) -> String {
        if self.provider.is_none() {
            return "All members must share the archive's directory, and their service needs it in ReadWritePaths=.\n".to_owned();
        }
        let mut copied_names: Vec<_> = self.variables.iter().map(|(name, _)| *name).collect();
        let lacks_key_id =
            self.provider == Some(Provider::S3) && !copied_names.contains(&"AWS_ACCESS_KEY_ID");
        copied_names.extend(self.google_key.as_ref().map(|_| "the service account's key"));
        let mut note = String::new();
        if !copied_names.is_empty() {
            note += &format!(
                "The members get {} from this environment.\n",
                copied_names.join(", ")
            );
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
        self.google_key.is_some() || self.variables.iter().any(|(name, _)| SECRETS.contains(name))
    }

    /// Returns the variables that an earlier run has set and this run removes. `text` is the contents of
    /// `cluster.env`.
    pub(super) fn outdated_names(&self, text: &str) -> Vec<&'static str> {
        // A run without credentials removes none of the bucket's variables, because the members would lose
        // their access.
        let provider = if self.has_secret() { self.provider } else { None };
        let names = provider.map(Names::of);
        let names = names
            .iter()
            .flat_map(|names| [names.address, names.identity].concat());
        // A variable that `cluster.env` lacks was added to the members by the user, and is kept.
        let copied_names = names.filter(|name| cluster_env::exports(text, name));
        copied_names.chain(["ARCHIVE"]).collect()
    }

    /// Returns the `cluster.env` whose text is `text` with the archive's lines.
    pub(super) fn with_exports(&self, text: &str) -> String {
        let mut text = format!("{text}export ARCHIVE={}\n", self.url);
        text.extend(
            self.variables
                .iter()
                .map(|(name, value)| format!("export {name}={value}\n")),
        );
        // The directory may be moved. A file from the manual of release 0.6.0 has no CLUSTER_DIR, and is
        // loaded in its directory.
        let directory = if text.contains("CLUSTER_DIR=") {
            "CLUSTER_DIR"
        } else {
            "PWD"
        };
        let key_line = format!("export {PATH_VARIABLE}=\"${directory}/{GOOGLE_KEY}\"\n");
        if self.google_key.is_some() && !text.contains(&key_line) {
            text += &key_line;
        }
        text
    }

    /// Returns the archive's settings of `kelson.env`.
    pub(super) fn settings(&self, recipient: String) -> Vec<(&'static str, String)> {
        let archive_settings = [("ETCD_ARCHIVE_URL", self.url.clone()), (RECIPIENT, recipient)];
        let key = self
            .google_key
            .iter()
            .map(|_| (PATH_VARIABLE, format!("/etc/kelson/{GOOGLE_KEY}")));
        archive_settings
            .into_iter()
            .chain(self.variables.clone())
            .chain(key)
            .collect()
    }

    /// Plans the copies of Google's key, if there is one: one for the workstation, and one for each member.
    /// Returns whether any of them changes.
    pub(super) fn copy_key(&self, directory: &mut Directory) -> anyhow::Result<bool> {
        let Some(key) = &self.google_key else {
            return Ok(false);
        };
        let members = directory.members()?.into_iter();
        let mut has_changed = false;
        for path in members
            .map(|member| format!("{member}/{GOOGLE_KEY}"))
            .chain([GOOGLE_KEY.to_owned()])
        {
            directory.put(&path, key.as_str());
            has_changed |= directory.is_planned(&path);
        }
        Ok(has_changed)
    }

    /// Returns the archive of a member with the flattened settings `variables` and with `files`, if it has
    /// one.
    pub(super) fn of_member(variables: &Variables, files: &Files) -> Option<Self> {
        let url = variables.get("ETCD_ARCHIVE_URL")?;
        let provider = Location::parse(url).ok()?.provider();
        let names = provider.map(Names::of);
        let names = names
            .iter()
            .flat_map(|names| [names.address, names.identity].concat());
        let copy = |name: &'static str| Some((name, quoted(name, variables.get(name)?).ok()?));
        let google_key = if provider == Some(Provider::Google) {
            files.get(GOOGLE_KEY)
        } else {
            None
        };
        Some(Self {
            url: quoted("ETCD_ARCHIVE_URL", url).ok()?,
            provider,
            variables: names.filter_map(copy).collect(),
            google_key: google_key.map(|key| String::from_utf8_lossy(key).into_owned()),
        })
    }

    /// Plans to make `cluster.env` export this archive, unless it does so already.
    pub(super) fn plan_exports(&self, directory: &mut Directory) -> anyhow::Result<()> {
        let text = cluster_env::read_text(directory)?;
        let new_text = self.with_exports(&cluster_env::without(&text, &self.outdated_names(&text)));
        if new_text.lines().collect::<BTreeSet<_>>() != text.lines().collect() {
            directory.replace(cluster_env::FILE, new_text);
        }
        if let Some(key) = &self.google_key {
            directory.put(GOOGLE_KEY, key.as_str());
        }
        Ok(())
    }
}
