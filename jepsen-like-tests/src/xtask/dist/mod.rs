//! `cargo xtask dist`: packages the server as a tarball, a Debian package and an OCI image archive, for the
//! architecture of this machine. It needs binutils, but no Docker daemon, dpkg or root.

mod binary;
mod deb;
mod image;
mod manual;
mod tree;

use std::fmt::Write;
use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail};
use kelson_jepsen::cargo;

use self::binary::Binary;
use self::tree::{Tree, gzip, read, sha256};
use crate::commands::succeed;

const USAGE: &str = "usage: cargo xtask dist [flags]
  --binary PATH     the server to package                                  [a release build of the working tree]
  --no-pgo          build without profile-guided optimization, which compiles once
  --out DIRECTORY   where to write the packages                            [target/dist]
  --with PATH       add a program to the image, such as etcdctl; repeatable";

/// Runs the subcommand; see [`USAGE`].
///
/// # Errors
///
/// If a flag is wrong, the build fails, the binary is not Kelson's, or a file cannot be read or written.
pub fn run(arguments: Vec<String>) -> Result<()> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..").canonicalize()?;
    let (mut binary, mut out, mut programs) = (None, root.join("target/dist"), Vec::new());
    let (mut arguments, mut build) = (
        arguments.into_iter(),
        build_profiled as fn(&Path) -> Result<PathBuf>,
    );
    while let Some(flag) = arguments.next() {
        let mut path = || {
            let value = arguments
                .next()
                .with_context(|| format!("{flag} needs a value"))?;
            anyhow::Ok(PathBuf::from(value))
        };
        match flag.as_str() {
            "--binary" => binary = Some(path()?),
            "--no-pgo" => build = build_release,
            "--out" => out = path()?,
            "--with" => programs.push(path()?),
            "-h" | "--help" => {
                println!("{USAGE}");
                return Ok(());
            }
            _ => bail!("{USAGE}"),
        }
    }
    let binary = Binary::inspect(&binary.map_or_else(|| build(&root), Ok)?)?;
    let (version, architecture) = (&binary.version, &binary.architecture);
    let name = format!("kelson-{version}-linux-{architecture}");
    let packages = [
        (format!("{name}.tar.gz"), tarball(&root, &binary, &name)?),
        (
            format!("kelson_{version}_{architecture}.deb"),
            deb::build(&root, &binary)?,
        ),
        (
            format!("{name}.oci.tar"),
            image::build(&root, &binary, &programs)?,
        ),
    ];
    fs::create_dir_all(&out).with_context(|| format!("cannot create {}", out.display()))?;
    let write = |name: &str, contents: &[u8]| {
        let path = out.join(name);
        fs::write(&path, contents).with_context(|| format!("cannot write {}", path.display()))?;
        println!("{:>10}  {}", contents.len(), path.display());
        anyhow::Ok(())
    };
    let mut sums = String::new();
    for (name, contents) in packages {
        write(&name, &contents)?;
        writeln!(sums, "{}  {name}", sha256(&contents))?;
    }
    write("SHA256SUMS", sums.as_bytes())?;
    println!("The image is kelson:{}.", binary.image_tag());
    Ok(())
}

/// Builds with `kelson-bench build`, which falls back to a plain release if `llvm-profdata` is missing.
fn build_profiled(root: &Path) -> Result<PathBuf> {
    let directory = root.join("target/profiled");
    let mut cargo = cargo::command();
    cargo
        .current_dir(root)
        .args(["run", "--locked", "--release", "--package", "kelson-bench"]);
    succeed(
        cargo
            .args(["--", "build", "--fall-back", "true", "--static", "true", "--dir"])
            .arg(&directory),
    )?;
    Ok(directory.join("kelson"))
}

fn build_release(root: &Path) -> Result<PathBuf> {
    let target = root.join("target");
    let mut cargo = cargo::command();
    cargo.current_dir(root).args([
        "build",
        "--locked",
        "--release",
        "--bin",
        "kelson",
        "--target-dir",
    ]);
    succeed(cargo.arg(&target))?;
    Ok(target.join("release/kelson"))
}

/// Returns a gzipped tar archive of the directory `name`, with the binary, its manual and the deployment files.
fn tarball(root: &Path, binary: &Binary, name: &str) -> Result<Vec<u8>> {
    let mut tree = Tree::new(binary.modified);
    tree.file(&format!("{name}/kelson"), 0o755, &binary.contents);
    tree.file(&format!("{name}/kelson.1"), 0o644, manual::page(binary));
    for file in ["LICENSE", "README.md", "CHANGELOG.md", "ARCHITECTURE.md"] {
        tree.file(&format!("{name}/{file}"), 0o644, read(&root.join(file))?);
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
                image.is_some_and(|line| line.ends_with(&tag)),
                "{file}: {image:?}"
            );
        }
    }
}
