//! `cargo xtask dist`: packages the static server for amd64 and arm64, as tarballs, Debian packages and OCI
//! image archives. It needs binutils, but no Docker daemon, dpkg or root.

mod architecture;
mod binary;
mod build;
#[cfg(test)]
#[cfg(target_os = "linux")]
mod contents_tests;
mod deb;
mod image;
#[cfg(test)]
#[cfg(target_os = "linux")]
mod install_tests;
mod manual;
mod tree;
#[cfg(test)]
mod upgrade_tests;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write;
use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};

use self::architecture::Architecture;
use self::binary::{Binary, COMPLETIONS, CRATE_NOTICES, notices};
use self::tree::{Tree, gzip, read, sha256};

/// The flags of the subcommand.
#[derive(clap::Args)]
pub struct Options {
    /// Build for amd64 or arm64; repeatable. The default is each that this machine has the tools for
    #[arg(long = "arch", value_name = "NAME", value_parser = Architecture::named)]
    architectures: Vec<Architecture>,
    /// Package this server instead of a build; repeatable
    #[arg(long = "binary", value_name = "PATH")]
    binaries: Vec<PathBuf>,
    /// Build without profile-guided optimization, which compiles once
    #[arg(long = "no-pgo")]
    skips_pgo: bool,
    /// Where to write the packages, instead of target/dist
    #[arg(long, value_name = "DIRECTORY")]
    out: Option<PathBuf>,
    /// Whether the image gets etcdctl and etcdutl; auto means if Go is installed
    #[arg(long, value_name = "WHEN", default_value = "auto")]
    etcd_tools: When,
    /// Add a program to the image of its architecture; repeatable
    #[arg(long = "with", value_name = "PATH")]
    programs: Vec<PathBuf>,
}

/// The values of `--etcd-tools`.
#[derive(Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
enum When {
    Auto,
    Required,
    Never,
}

impl Options {
    /// Returns the architectures to build for. Their tools are checked first, because a build takes many
    /// minutes.
    fn to_build(&self) -> Result<Vec<Architecture>> {
        if !self.architectures.is_empty() || !self.binaries.is_empty() {
            self.architectures.iter().try_for_each(|architecture| architecture.check_tools())?;
            let distinct: BTreeSet<Architecture> = self.architectures.iter().copied().collect();
            return Ok(distinct.into_iter().collect());
        }
        let has_tools = |architecture: &Architecture| {
            let warn = |error: &_| eprintln!("warning: no packages for {}: {error}", architecture.name);
            architecture.check_tools().inspect_err(warn).is_ok()
        };
        Ok(Architecture::ALL.into_iter().filter(has_tools).collect())
    }

    fn adds_etcd_tools(&self) -> Result<bool> {
        if self.etcd_tools == When::Never || architecture::exists("go") {
            return Ok(self.etcd_tools != When::Never);
        }
        ensure!(self.etcd_tools == When::Auto, "etcdctl and etcdutl need Go, which is not installed");
        eprintln!("warning: the image gets no etcdctl and etcdutl, because Go is not installed");
        Ok(false)
    }
}

/// Runs the subcommand.
///
/// # Errors
///
/// If a build fails, a binary is not Kelson's, or a file cannot be read or written.
pub fn run(options: &Options) -> Result<()> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..").canonicalize()?;
    let (adds_etcd_tools, mut paths) = (options.adds_etcd_tools()?, options.binaries.clone());
    for architecture in options.to_build()? {
        paths.push(build::server(&root, architecture, !options.skips_pgo)?);
    }
    let mut binaries = BTreeMap::new();
    for path in paths {
        let binary = Binary::inspect(&path)?;
        let name = binary.architecture.name;
        ensure!(binaries.insert(name, binary).is_none(), "there are two servers for {name}");
    }
    let first = binaries.values().next().context("there is no server to package")?;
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
        add(format!("kelson_{version}_{architecture}.deb"), deb::build(&root, binary)?)?;
        add(format!("{name}.oci.tar"), image::archive(std::slice::from_ref(&image))?)?;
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

/// Returns a gzipped tar archive of the directory `name`, with the binary, its manual and the deployment
/// files.
fn tarball(root: &Path, binary: &Binary, name: &str) -> Result<Vec<u8>> {
    let mut tree = Tree::new(binary.modified);
    tree.file(&format!("{name}/kelson"), 0o755, &binary.contents);
    tree.file(&format!("{name}/kelson.1"), 0o644, manual::page(binary));
    for ((shell, _), script) in COMPLETIONS.iter().zip(&binary.completions) {
        tree.file(&format!("{name}/completions/kelson.{shell}"), 0o644, script);
    }
    for file in ["LICENSE", CRATE_NOTICES, "SECURITY.md", "README.md", "CHANGELOG.md", "ARCHITECTURE.md"] {
        tree.file(&format!("{name}/{file}"), 0o644, read(&root.join(file))?);
    }
    for (package, text) in notices() {
        tree.file(&format!("{name}/LICENSE.{package}"), 0o644, text);
    }
    for directory in ["deploy", "docs"] {
        tree.copy_directory(&format!("{name}/{directory}"), &root.join(directory))?;
    }
    let script = "deploy/systemd/kelson-move";
    tree.file(&format!("{name}/{script}"), 0o755, read(&root.join(script))?);
    gzip(&tree.tar()?)
}

#[cfg(test)]
mod tests {
    use kelson_shared::base::version::{KELSON_VERSION, SERVER_VERSION};

    #[test]
    fn the_deployment_files_name_the_image_of_this_version() {
        let tag = format!(":{}", super::binary::image_tag(SERVER_VERSION, KELSON_VERSION));
        for file in ["docker/compose.yaml", "kubernetes/statefulset.yaml", "kubernetes/static-pod.yaml"] {
            let text =
                std::fs::read_to_string(format!("{}/../deploy/{file}", env!("CARGO_MANIFEST_DIR"))).unwrap();
            let image = text.lines().find(|line| line.trim_start().starts_with("image:"));
            assert!(
                image.is_some_and(|line| line.trim_end_matches('"').ends_with(&tag)),
                "{file}: {image:?}"
            );
        }
        let chart = include_str!("../../../deploy/helm/Chart.yaml");
        assert!(chart.contains(&format!("\nversion: {KELSON_VERSION}\n")), "{chart}");
    }
}
