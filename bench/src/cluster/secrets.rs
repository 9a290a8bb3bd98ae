//! [`Secrets`]: the keys of a cluster's encryption at rest and of its archive.

use std::ffi::OsString;
use std::path::{Path, PathBuf};

use age::secrecy::ExposeSecret;
use base64::prelude::{BASE64_STANDARD, Engine};

use super::setup::Extras;

/// The variable that gives a member the URL of its archive.
const ARCHIVE_URL: &str = "ETCD_ARCHIVE_URL";

/// The variable that gives the benchmark a URL to use instead of a directory.
const CHOSEN_URL: &str = "KELSON_BENCH_ARCHIVE_URL";

/// The key files that all members of a cluster share.
#[derive(Clone, Default)]
pub(super) struct Secrets {
    /// The keys of encryption at rest, if that is on.
    keys: Option<PathBuf>,
    pub(super) archive: Option<Archive>,
}

/// Where an archive is, and its age keys.
#[derive(Clone)]
pub(super) struct Archive {
    pub(super) url: String,
    /// The file with the private key.
    pub(super) identity: PathBuf,
    recipient: String,
}

impl Secrets {
    /// Creates the files that `extras` needs in `directory`.
    pub(super) fn create(directory: &Path, extras: Extras) -> anyhow::Result<Self> {
        let secrets = Self {
            keys: extras.encryption.then(|| directory.join("keys")),
            archive: extras.archive.then(|| Archive::create(directory)).transpose()?,
        };
        if let Some(path) = &secrets.keys {
            std::fs::write(path, new_key())?;
        }
        Ok(secrets)
    }

    /// Puts a new key first, and keeps only the one that was first.
    pub(super) fn rotate(&self) -> anyhow::Result<()> {
        if let Some(path) = &self.keys {
            let old = std::fs::read_to_string(path)?;
            std::fs::write(path, new_key() + old.lines().next().unwrap_or_default())?;
        }
        Ok(())
    }

    /// Returns the variables that pass the secrets to a member.
    pub(super) fn variables(&self) -> Vec<(&'static str, OsString)> {
        let keys = self.keys.iter().map(|path| ("ETCD_ENCRYPTION_KEY_FILE", path.into()));
        let archive = self.archive.iter().flat_map(|archive| {
            [
                (ARCHIVE_URL, OsString::from(&archive.url)),
                ("ETCD_ARCHIVE_RECIPIENT", OsString::from(&archive.recipient)),
            ]
        });
        keys.chain(archive).collect()
    }
}

impl Archive {
    fn create(directory: &Path) -> anyhow::Result<Self> {
        #[expect(deprecated, reason = "the kind of key that age-keygen makes by default")]
        let key = age::x25519::Identity::generate();
        let identity = directory.join("archive.key");
        std::fs::write(&identity, key.to_string().expose_secret())?;
        let local = format!("file://{}/archive", std::path::absolute(directory)?.display());
        Ok(Self {
            url: std::env::var(CHOSEN_URL).unwrap_or(local),
            identity,
            recipient: key.to_public().to_string(),
        })
    }
}

/// Returns a line of a key file.
fn new_key() -> String {
    BASE64_STANDARD.encode(rand::random::<[u8; 32]>()) + "\n"
}
