//! [`Binary`]: the server that is packaged, what it reports about itself, and the libraries that it needs.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};

use super::architecture::Architecture;
use super::tree::read;
use crate::commands::succeed;

/// The file in the workspace's root with the licenses of the crates in the server. `.ci/notices` generates
/// it.
pub const CRATE_NOTICES: &str = "THIRD-PARTY-NOTICES";

/// Each shell, and the path below `/usr/share` at which it finds the completion script on Debian.
pub const COMPLETIONS: [(&str, &str); 3] = [
    ("bash", "bash-completion/completions/kelson"),
    ("zsh", "zsh/vendor-completions/_kelson"),
    ("fish", "fish/vendor_completions.d/kelson.fish"),
];

/// A server binary that runs on this machine, if need be under an emulator.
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
    pub architecture: Architecture,
    /// The output of `kelson help flags`.
    pub help: String,
    /// The output of `kelson help`.
    pub commands: String,
    /// The output of `kelson completion` for each of [`COMPLETIONS`].
    pub completions: Vec<String>,
}

impl Binary {
    /// Runs and strips the binary at `path`.
    pub fn inspect(path: &Path) -> Result<Self> {
        let path = path.canonicalize().with_context(|| format!("no server at {}", path.display()))?;
        let architecture = Architecture::of_program(&read(&path)?);
        let architecture =
            architecture.with_context(|| format!("{} is no program for amd64 or arm64", path.display()))?;
        let report = output(architecture.run(&path).arg("--version"))?;
        let field = |prefix: &str| {
            let value = report.lines().find_map(|line| line.strip_prefix(prefix));
            let missing = || format!("{} --version prints no {prefix:?}", path.display());
            value.map(str::to_owned).with_context(missing)
        };
        let version = field("Kelson Version: ")?;
        let scratch = tempfile::tempdir()?;
        let stripped = scratch.path().join("kelson");
        succeed(Command::new(architecture.tool("objcopy")).arg("--strip-debug").arg(&path).arg(&stripped))?;
        Ok(Self {
            contents: read(&stripped)?,
            modified: u64::try_from(path.metadata()?.mtime())?,
            version,
            commit: field("Kelson Commit: ")?,
            etcd_version: field("etcd Version: ")?,
            architecture,
            help: output(architecture.run(&path).args(["help", "flags"]))?,
            commands: output(architecture.run(&path).arg("help"))?,
            completions: (COMPLETIONS.iter())
                .map(|(shell, _)| output(architecture.run(&path).args(["completion", shell])))
                .collect::<Result<_>>()?,
            path,
        })
    }

    /// Returns a small program in place of the server, for tests of the packages.
    #[cfg(test)]
    pub fn stand_in(version: &str) -> Result<Self> {
        let path = PathBuf::from("/bin/true");
        let contents = read(&path)?;
        Ok(Self {
            path,
            architecture: Architecture::of_program(&contents).context("/bin/true is no ELF file")?,
            contents,
            modified: 0,
            version: version.to_owned(),
            commit: String::new(),
            etcd_version: String::new(),
            help: String::new(),
            commands: String::new(),
            completions: COMPLETIONS.map(|(shell, _)| format!("for {shell}\n")).to_vec(),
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

/// Returns the copyright notices of the C library and of GCC's runtime, which are linked into the server or
/// copied with it, by the names of their Debian packages. It is empty on other distributions.
pub fn notices() -> Vec<(&'static str, Vec<u8>)> {
    let notice =
        |package| Some((package, std::fs::read(format!("/usr/share/doc/{package}/copyright")).ok()?));
    ["libc6", "libgcc-s1"].into_iter().filter_map(notice).collect()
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
    let is_native = Architecture::of_program(&read(program)?).is_some_and(Architecture::is_native);
    ensure!(is_native, "{} is for another architecture, so it must be static", program.display());
    let listing = output(Command::new("ldd").arg(program))?;
    ensure!(!listing.contains("not found"), "{} lacks a library:\n{listing}", program.display());
    let paths = listing.split_whitespace().filter(|word| word.starts_with('/'));
    Ok(paths.map(str::to_owned).collect())
}

fn headers(program: &Path) -> Result<String> {
    let architecture = Architecture::of_program(&read(program)?);
    let objdump =
        architecture.map_or_else(|| "objdump".to_owned(), |architecture| architecture.tool("objdump"));
    output(Command::new(objdump).arg("--private-headers").arg(program))
}

fn output(command: &mut Command) -> Result<String> {
    let output = command.output().with_context(|| format!("cannot run {command:?}"))?;
    let complaint = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "{command:?} ended with {}: {complaint}", output.status);
    Ok(String::from_utf8(output.stdout)?)
}
