//! [`Binary`]: the server that is packaged, what it reports about itself, and the libraries that it needs.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};

use super::tree::read;
use crate::commands::succeed;

/// A server binary that runs on this machine.
pub struct Binary {
    pub path: PathBuf,
    /// The file without its debug information. Symbols stay, for backtraces and profiles.
    pub contents: Vec<u8>,
    /// Its modification time in Unix seconds. Every packaged file gets it, so the output is reproducible.
    pub modified: u64,
    /// Kelson's version.
    pub version: String,
    pub commit: String,
    /// The version of etcd whose API it serves.
    pub etcd_version: String,
    /// `amd64` or `arm64`, as Debian and OCI both name them.
    pub architecture: String,
    /// The output of `kelson help`.
    pub help: String,
}

impl Binary {
    /// Runs and strips the binary at `path`.
    pub fn inspect(path: &Path) -> Result<Self> {
        let path = path
            .canonicalize()
            .with_context(|| format!("no server at {}", path.display()))?;
        let report = output(Command::new(&path).arg("--version"))?;
        let field = |prefix: &str| {
            let value = report.lines().find_map(|line| line.strip_prefix(prefix));
            let missing = || format!("{} --version prints no {prefix:?}", path.display());
            value.map(str::to_owned).with_context(missing)
        };
        let version = field("Kelson Version: ")?;
        let scratch = tempfile::tempdir()?;
        let stripped = scratch.path().join("kelson");
        succeed(
            Command::new("objcopy")
                .arg("--strip-debug")
                .arg(&path)
                .arg(&stripped),
        )?;
        Ok(Self {
            contents: read(&stripped)?,
            modified: u64::try_from(path.metadata()?.mtime())?,
            version,
            commit: field("Kelson Commit: ")?,
            etcd_version: field("etcd Version: ")?,
            architecture: field("Go OS/Arch: linux/")?,
            help: output(Command::new(&path).arg("--help"))?,
            path,
        })
    }

    /// Returns the tag of this binary's image.
    pub fn image_tag(&self) -> String {
        image_tag(&self.etcd_version, &self.version)
    }

    /// Returns the oldest version of glibc that the binary runs with, or `None` if it is linked statically.
    pub fn minimum_glibc(&self) -> Result<Option<String>> {
        let headers = headers(&self.path)?;
        let versions = headers.split_whitespace().filter_map(|word| {
            let version = word.strip_prefix("GLIBC_")?;
            let numbers: Result<Vec<u32>, _> = version.split('.').map(str::parse).collect();
            Some((numbers.ok()?, version))
        });
        Ok(versions.max().map(|(_, version)| version.to_owned()))
    }
}

/// Returns an image tag. kubeadm parses the tag as etcd's semantic version, so Kelson's is a suffix.
pub fn image_tag(etcd_version: &str, version: &str) -> String {
    format!("{etcd_version}-kelson.{version}")
}

/// Returns the paths of the dynamic loader and the shared libraries that `program` needs on this machine.
pub fn libraries(program: &Path) -> Result<Vec<String>> {
    if !headers(program)?.contains(" NEEDED ") {
        return Ok(Vec::new());
    }
    let listing = output(Command::new("ldd").arg(program))?;
    ensure!(
        !listing.contains("not found"),
        "{} lacks a library:\n{listing}",
        program.display()
    );
    let paths = listing.split_whitespace().filter(|word| word.starts_with('/'));
    Ok(paths.map(str::to_owned).collect())
}

fn headers(program: &Path) -> Result<String> {
    output(Command::new("objdump").arg("--private-headers").arg(program))
}

fn output(command: &mut Command) -> Result<String> {
    let output = command
        .output()
        .with_context(|| format!("cannot run {command:?}"))?;
    let complaint = String::from_utf8_lossy(&output.stderr);
    ensure!(
        output.status.success(),
        "{command:?} ended with {}: {complaint}",
        output.status
    );
    Ok(String::from_utf8(output.stdout)?)
}
