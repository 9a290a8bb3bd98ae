//! Checks a member's certificates, keys and CA bundles with the code that will load them. It does not check
//! who has signed a certificate.
//!
//! A running member ignores files that it cannot load. So a wrong file would reach all members, and show only
//! at their next start.

use std::path::{Path, PathBuf};

use anyhow::{Context, anyhow};
use kelson_shared::config::tls::{KeyPairFiles, Security, TlsSettings};
use kelson_shared::config::tls_policy::Policy;
use kelson_shared::tls::Acceptor;

use crate::durable::private_directory;

/// The name of a file in a member's directory, and its contents.
type NamedFile<'a> = (&'a String, &'a Vec<u8>);

/// Loads each key pair of `security` with its CA bundle. `delivered_file` returns the name and the contents
/// of the file that a machine gets at a path. Only the machine can check other files. The error names the
/// files by their paths below `display_path`.
pub(super) fn check<'a>(
    security: &Security,
    delivered_file: &dyn Fn(&Path) -> Option<NamedFile<'a>>,
    display_path: &str,
) -> anyhow::Result<()> {
    let error_context = || format!("cannot check the certificates in {display_path}");
    // The loader reads files, and those of a new member are not written yet.
    let scratch = private_directory().with_context(error_context)?;
    let copy = |path: &Path| -> anyhow::Result<Option<PathBuf>> {
        let Some((name, contents)) = delivered_file(path) else {
            return Ok(None);
        };
        let copy = scratch.path().join(name);
        std::fs::create_dir_all(copy.parent().unwrap_or(scratch.path())).with_context(error_context)?;
        std::fs::write(&copy, contents).with_context(error_context)?;
        Ok(Some(copy))
    };
    let (policy, _) = Policy::new(&security.policy).map_err(anyhow::Error::msg)?;
    for side in [&security.client, &security.peer] {
        for pair in side.key_pair.iter().chain(&side.client_key_pair) {
            let (Some(certificate), Some(key)) = (copy(&pair.certificate)?, copy(&pair.key)?) else {
                continue;
            };
            let settings = TlsSettings {
                key_pair: Some(KeyPairFiles { certificate, key }),
                trusted_ca_file: side.trusted_ca_file.as_deref().map(&copy).transpose()?.flatten(),
                ..TlsSettings::default()
            };
            Acceptor::for_peers(&settings, &policy).map_err(|cause| {
                anyhow!(cause.replace(&scratch.path().display().to_string(), display_path))
            })?;
        }
    }
    Ok(())
}
