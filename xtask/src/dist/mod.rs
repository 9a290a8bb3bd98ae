//! `cargo xtask dist`: packages the static server for amd64 and arm64, as tarballs, Debian packages and OCI image
//! archives. It needs binutils, but no Docker daemon, dpkg or root.

mod architecture;
mod binary;
mod build;
mod deb;
mod image;
mod manual;
mod tree;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write;
use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail, ensure};

use self::architecture::Architecture;
use self::binary::{Binary, notices};
use self::tree::{Tree, gzip, read, sha256};

const USAGE: &str = "usage: cargo xtask dist [flags]
  --arch NAME        build for amd64 or arm64; repeatable                   [those that this machine has the tools for]
  --binary PATH      package this server instead of a build; repeatable
  --no-pgo           build without profile-guided optimization, which compiles once
  --out DIRECTORY    where to write the packages                            [target/dist]
  --etcd-tools WHEN  add etcdctl and etcdutl to the image: auto, required or never    [auto: if Go is installed]
  --with PATH        add a program to the image of its architecture; repeatable";

/// The command line.
#[derive(Default)]
struct Options {
    architectures: BTreeSet<Architecture>,
    binaries: Vec<PathBuf>,
    skips_pgo: bool,
    out: Option<PathBuf>,
    /// `None` for `auto`.
    etcd_tools: Option<bool>,
    programs: Vec<PathBuf>,
}

impl Options {
    /// Returns `None` for `--help`.
    fn parse(arguments: Vec<String>) -> Result<Option<Self>> {
        let (mut options, mut arguments) = (Self::default(), arguments.into_iter());
        while let Some(flag) = arguments.next() {
            let mut value = || arguments.next().with_context(|| format!("{flag} needs a value"));
            match flag.as_str() {
                "--arch" => _ = options.architectures.insert(Architecture::named(&value()?)?),
                "--binary" => options.binaries.push(value()?.into()),
                "--no-pgo" => options.skips_pgo = true,
                "--out" => options.out = Some(value()?.into()),
                "--etcd-tools" => {
                    options.etcd_tools = match value()?.as_str() {
                        "auto" => None,
                        "required" => Some(true),
                        "never" => Some(false),
                        _ => bail!("{USAGE}"),
                    };
                }
                "--with" => options.programs.push(value()?.into()),
                "-h" | "--help" => return Ok(None),
                _ => bail!("{USAGE}"),
            }
        }
        Ok(Some(options))
    }

    /// Returns the architectures to build for. Their tools are checked first, because a build takes many minutes.
    fn to_build(&self) -> Result<Vec<Architecture>> {
        if !self.architectures.is_empty() || !self.binaries.is_empty() {
            self.architectures
                .iter()
                .try_for_each(|architecture| architecture.check_tools())?;
            return Ok(self.architectures.iter().copied().collect());
        }
        let has_tools = |architecture: &Architecture| {
            let warn = |error: &_| eprintln!("warning: no packages for {}: {error}", architecture.name);
            architecture.check_tools().inspect_err(warn).is_ok()
        };
        Ok(Architecture::ALL.into_iter().filter(has_tools).collect())
    }

    fn adds_etcd_tools(&self) -> Result<bool> {
        if self.etcd_tools == Some(false) || architecture::exists("go") {
            return Ok(self.etcd_tools != Some(false));
        }
        ensure!(
            self.etcd_tools.is_none(),
            "etcdctl and etcdutl need Go, which is not installed"
        );
        eprintln!("warning: the image gets no etcdctl and etcdutl, because Go is not installed");
        Ok(false)
    }
}

/// Runs the subcommand; see [`USAGE`].
///
/// # Errors
///
/// If a flag is wrong, a build fails, a binary is not Kelson's, or a file cannot be read or written.
pub fn run(arguments: Vec<String>) -> Result<()> {
    let Some(options) = Options::parse(arguments)? else {
        println!("{USAGE}");
        return Ok(());
    };
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..").canonicalize()?;
    let (adds_etcd_tools, mut paths) = (options.adds_etcd_tools()?, options.binaries.clone());
    for architecture in options.to_build()? {
        paths.push(build::server(&root, architecture, !options.skips_pgo)?);
    }
    let mut binaries = BTreeMap::new();
    for path in paths {
        let binary = Binary::inspect(&path)?;
        let name = binary.architecture.name;
        ensure!(
            binaries.insert(name, binary).is_none(),
            "there are two servers for {name}"
        );
    }
    let first = binaries
        .values()
        .next()
        .context("there is no server to package")?;
    let version = &first.version;
    ensure!(
        binaries.values().all(|binary| binary.version == *version),
        "the servers have different versions"
    );

    let out = options.out.clone().unwrap_or_else(|| root.join("target/dist"));
    fs::create_dir_all(&out).with_context(|| format!("cannot create {}", out.display()))?;
    let mut sums = String::new();
    let mut add = |name: String, contents: Vec<u8>| {
        writeln!(sums, "{}  {name}", sha256(&contents))?;
        write(&out.join(name), &contents)
    };
    let mut images = Vec::new();
    for (architecture, binary) in &binaries {
        let name = format!("kelson-{version}-linux-{architecture}");
        let tools = adds_etcd_tools.then(|| build::etcd_tools(&root, binary.architecture));
        let image = image::build(&root, binary, tools.transpose()?.as_deref(), &options.programs)?;
        add(format!("{name}.tar.gz"), tarball(&root, binary, &name)?)?;
        add(
            format!("kelson_{version}_{architecture}.deb"),
            deb::build(&root, binary)?,
        )?;
        add(
            format!("{name}.oci.tar"),
            image::archive(std::slice::from_ref(&image))?,
        )?;
        images.push(image);
    }
    if images.len() > 1 {
        add(format!("kelson-{version}.oci.tar"), image::archive(&images)?)?;
    }
    write(&out.join("SHA256SUMS"), sums.as_bytes())?;
    println!("The image is kelson:{}.", first.image_tag());
    Ok(())
}

fn write(path: &Path, contents: &[u8]) -> Result<()> {
    fs::write(path, contents).with_context(|| format!("cannot write {}", path.display()))?;
    println!("{:>10}  {}", contents.len(), path.display());
    Ok(())
}

/// Returns a gzipped tar archive of the directory `name`, with the binary, its manual and the deployment files.
fn tarball(root: &Path, binary: &Binary, name: &str) -> Result<Vec<u8>> {
    let mut tree = Tree::new(binary.modified);
    tree.file(&format!("{name}/kelson"), 0o755, &binary.contents);
    tree.file(&format!("{name}/kelson.1"), 0o644, manual::page(binary));
    for file in ["LICENSE", "README.md", "CHANGELOG.md", "ARCHITECTURE.md"] {
        tree.file(&format!("{name}/{file}"), 0o644, read(&root.join(file))?);
    }
    for (package, text) in notices() {
        tree.file(&format!("{name}/LICENSE.{package}"), 0o644, text);
    }
    for directory in ["deploy", "docs"] {
        tree.copy_directory(&format!("{name}/{directory}"), &root.join(directory))?;
    }
    gzip(&tree.tar()?)
}

#[cfg(test)]
mod tests {
    use kelson_server::version::{KELSON_VERSION, SERVER_VERSION};

    #[test]
    fn the_deployment_files_name_the_image_of_this_version() {
        let tag = format!(":{}", super::binary::image_tag(SERVER_VERSION, KELSON_VERSION));
        for file in [
            "docker/compose.yaml",
            "kubernetes/statefulset.yaml",
            "kubernetes/static-pod.yaml",
        ] {
            let text =
                std::fs::read_to_string(format!("{}/../deploy/{file}", env!("CARGO_MANIFEST_DIR"))).unwrap();
            let image = text.lines().find(|line| line.trim_start().starts_with("image:"));
            assert!(
                image.is_some_and(|line| line.trim_end_matches('"').ends_with(&tag)),
                "{file}: {image:?}"
            );
        }
        let chart = include_str!("../../../deploy/helm/Chart.yaml");
        assert!(
            chart.contains(&format!("\nversion: {KELSON_VERSION}\n")),
            "{chart}"
        );
    }
}
