//! Builds the programs that are packaged: the static server, and etcd's tools.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::Result;
use kelson_jepsen::cargo;

use super::architecture::Architecture;
use crate::commands::succeed;

/// Builds the server of the workspace at `root`, and returns its path. Only a native one can be `profiled`,
/// and it falls back to a build without PGO if `llvm-profdata` is missing.
pub fn server(root: &Path, architecture: Architecture, profiled: bool) -> Result<PathBuf> {
    let mut cargo = cargo::command();
    cargo.current_dir(root);
    if profiled && architecture.is_native() {
        let directory = root.join("target/profiled");
        cargo.args(["run", "--locked", "--release", "--package", "kelson-bench", "--"]);
        succeed(cargo.args(["build", "--fall-back", "true", "--static", "true", "--dir"]).arg(&directory))?;
        return Ok(directory.join("kelson"));
    }
    let (target, directory) = (architecture.target(), root.join("target"));
    cargo.args([
        "build",
        "--locked",
        "--profile=packaged",
        "--package",
        "kelson-server",
        "--target",
        &target,
    ]);
    // Added to the workspace's own flags, which the variable would replace.
    cargo.env_remove("RUSTFLAGS").args(["--config", r#"build.rustflags=["-Ctarget-feature=+crt-static"]"#]);
    if !architecture.is_native() {
        cargo.args(["--config", &format!("target.{target}.linker={:?}", architecture.tool("gcc"))]);
    }
    succeed(cargo.arg("--target-dir").arg(&directory))?;
    Ok(directory.join(target).join("packaged/kelson"))
}

/// Builds `etcdctl` and `etcdutl` from their Go modules. Returns the directory with both, and with their
/// `LICENSE`.
pub fn etcd_tools(root: &Path, architecture: Architecture) -> Result<PathBuf> {
    succeed(Command::new(root.join(".ci/fetch-etcd")).arg("tools").env("GOARCH", architecture.name))?;
    Ok(root.join("target/peers").join(architecture.name))
}
