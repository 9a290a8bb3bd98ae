//! [`Binary`]: the `kelson` program that a run installs.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::OnceLock;

use anyhow::{Context, anyhow, bail};
use kelson_shared::base::version::UNOPTIMIZED_BUILD;
use kelson_shared::config::flags::usage;

use crate::setup::digest::sha256_hex_of_file;

/// The machines that get the binary.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Recipients {
    /// Only the machines without a binary, so that a newer workstation upgrades no member by accident.
    WithoutBinary,
    All,
}

/// A file on the workstation, and the machines that are to get it.
pub(crate) struct Binary {
    pub path: PathBuf,
    pub recipients: Recipients,
    /// The binary's release. `None` if it does not run on the workstation.
    pub version: Option<String>,
    is_unoptimized: bool,
    digest: OnceLock<std::io::Result<String>>,
}

impl Binary {
    /// Returns the file at `path`, or else the running program.
    pub(crate) fn new(path: Option<PathBuf>, recipients: Recipients) -> anyhow::Result<Self> {
        let description =
            path.as_deref().map_or_else(|| Some(usage::version()), version_output).unwrap_or_default();
        let version = description.lines().find_map(|line| line.strip_prefix("Kelson Version: "));
        let path = match path {
            Some(path) if path.is_file() => path,
            Some(path) => bail!("--binary {} is not a file", path.display()),
            None => std::env::current_exe().context("cannot find this program's file")?,
        };
        Ok(Self {
            path,
            recipients,
            version: version.map(str::to_owned),
            is_unoptimized: description.contains(UNOPTIMIZED_BUILD),
            digest: OnceLock::new(),
        })
    }

    /// Returns the warning for a plan that installs the binary, if that is not optimized.
    pub(crate) fn build_warning(&self) -> Option<String> {
        let text = "The binary to install is an UNOPTIMIZED build, which is too slow for production. Pass a release \
                    build with --binary; see docs/install.md.";
        self.is_unoptimized.then(|| text.to_owned())
    }

    /// Returns its SHA-256. Most runs install nothing, so the file is read only at the first call.
    pub(crate) fn digest(&self) -> anyhow::Result<&str> {
        let digest = self.digest.get_or_init(|| sha256_hex_of_file(&self.path));
        digest.as_deref().map_err(|error| anyhow!("cannot read {}: {error}", self.path.display()))
    }
}

/// Returns what the program at `path` prints for `--version`, if it runs.
fn version_output(path: &Path) -> Option<String> {
    // A relative path without a slash would be looked up in `PATH`.
    let output = Command::new(std::path::absolute(path).ok()?).arg("--version").output().ok()?;
    Some(String::from_utf8_lossy(&output.stdout).into_owned())
}
