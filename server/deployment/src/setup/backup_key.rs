//! The key pair of age for which the members encrypt their archive and their scheduled backups. The private
//! key stays in the cluster directory.

use age::secrecy::ExposeSecret;
use age::x25519::Identity;
use anyhow::Context;
pub(crate) use kelson_commands::common::cluster_directory::ARCHIVE_KEY;
use kelson_shared::base::envelope::identity_file;
use kelson_shared::base::secret::bare;

use super::directory::Directory;
use super::{env_file, environment};

/// The setting with the public key.
pub(crate) const RECIPIENT: &str = "ETCD_ARCHIVE_RECIPIENT";

/// Returns the recipient for a member that has none: that of the other members, or else the public key of
/// [`ARCHIVE_KEY`]. It plans to create that file if the directory lacks it.
pub(crate) fn recipient(directory: &mut Directory) -> anyhow::Result<String> {
    for member in directory.members()? {
        if let Some(recipient) =
            env_file::value(&directory.read_text(&environment::path_of(&member))?, RECIPIENT)
        {
            return Ok(recipient);
        }
    }
    match directory.has(ARCHIVE_KEY) {
        true => Ok(public_keys(directory)?.swap_remove(0)),
        false => Ok(create(directory)),
    }
}

/// Plans the private key in the format of `age-keygen`, and returns its public key.
pub(super) fn create(directory: &mut Directory) -> String {
    #[expect(
        deprecated,
        reason = "every release of the age program reads X25519 keys, and `age-keygen` writes them by default"
    )]
    let key = Identity::generate();
    let recipient = key.to_public().to_string();
    let text = format!("# public key: {recipient}\n{}\n", key.to_string().expose_secret());
    directory.create(ARCHIVE_KEY, text);
    recipient
}

/// Returns the public key of each private key in [`ARCHIVE_KEY`], of which there is at least one.
pub(super) fn public_keys(directory: &Directory) -> anyhow::Result<Vec<String>> {
    let text = directory.read_text(ARCHIVE_KEY)?;
    let mut keys = Vec::new();
    let converted = identity_file(bare(&text).as_bytes()).map(|file| file.write_recipients_file(&mut keys));
    let context = || format!("{} holds no private key of age", directory.show(ARCHIVE_KEY));
    converted.with_context(context)?.with_context(context)?;
    Ok(String::from_utf8(keys)?.lines().map(str::to_owned).collect())
}
