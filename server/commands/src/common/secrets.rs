//! The flags that name keys: [`Keys`] for a member's files, and [`Identity`] for backups.

use std::cell::OnceCell;
use std::path::PathBuf;

use clap::Args;
use kelson_shared::base::encryption::{KEY_FLAGS, KeySource};
use kelson_shared::base::envelope::Identities;
use kelson_storage::encoding::Keyring;

use crate::common::cluster_directory::{self, ARCHIVE_KEY};
use crate::common::output::{CommandError, say};
use crate::common::values::{nonempty, text};

/// The keys of encryption at rest, which come from the same flags and variables as a member's. clap does not
/// read those variables, because either flag overrides both.
#[derive(Args, Default)]
pub struct Keys {
    /// File with the keys of an encrypted member, as for the server; by default ETCD_ENCRYPTION_KEY_FILE.
    #[arg(long, value_name = "PATH")]
    encryption_key_file: Option<String>,
    /// Shell command that prints those keys instead; by default ETCD_ENCRYPTION_KEY_COMMAND.
    #[arg(long, value_name = "COMMAND")]
    encryption_key_command: Option<String>,
    #[arg(skip)]
    keyring: OnceCell<Keyring>,
}

impl Keys {
    /// Reads the keys, at the first call.
    pub fn load(&self) -> Result<&Keyring, CommandError> {
        if let Some(keyring) = self.keyring.get() {
            return Ok(keyring);
        }
        let [file, command] = self.sources();
        let source = KeySource::of(|flag| if flag == KEY_FLAGS[0] { &file } else { &command });
        let keyring = source.map_err(CommandError::Syntax)?.load()?;
        Ok(self.keyring.get_or_init(|| keyring))
    }

    /// As [`Self::load`], for reading a member's files. They may need no key, so a variable that fails is
    /// only a warning.
    pub(crate) fn load_for_reading(&self) -> Result<&Keyring, CommandError> {
        match self.load() {
            Err(error) if !self.has_flag() => {
                say(&format!("warning: going on without keys: {error}\n"));
                Ok(self.keyring.get_or_init(Keyring::default))
            }
            keyring => keyring,
        }
    }

    /// Returns the path of the file with the keys, if they come from one.
    pub(crate) fn file(&self) -> Option<PathBuf> {
        let [file, _] = self.sources();
        (!file.is_empty()).then(|| file.into())
    }

    /// Returns the file and the command. One that is not set is empty.
    fn sources(&self) -> [String; 2] {
        match self.has_flag() {
            true => [&self.encryption_key_file, &self.encryption_key_command]
                .map(|flag| flag.clone().unwrap_or_default()),
            false => ["ETCD_ENCRYPTION_KEY_FILE", "ETCD_ENCRYPTION_KEY_COMMAND"]
                .map(|name| std::env::var_os(name).map(text).unwrap_or_default()),
        }
    }

    fn has_flag(&self) -> bool {
        nonempty(&self.encryption_key_file).or(nonempty(&self.encryption_key_command)).is_some()
    }
}

/// The private key of backups.
#[derive(Args, Default)]
pub struct Identity {
    /// File with the private age key of an encrypted backup or archive; in a cluster directory by default
    /// archive.key.
    #[arg(long, value_name = "PATH")]
    pub(crate) identity: Option<PathBuf>,
}

impl Identity {
    pub(crate) fn load(&self) -> anyhow::Result<Identities> {
        // A file that needs no key must stay readable if the directory's key is missing or kept from this
        // user.
        let of_directory = || Identities::load(Some(&cluster_directory::current()?.join(ARCHIVE_KEY))).ok();
        match &self.identity {
            Some(path) => Identities::load(Some(path)).map_err(anyhow::Error::msg),
            None => Ok(of_directory().unwrap_or_default()),
        }
    }
}
