//! Runs cargo and other programs for the subcommands.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};
use kelson_jepsen::cargo;

/// Builds the server of the workspace at `root`, optimized and with its debug assertions, and returns its
/// path.
pub fn build(root: &Path) -> Result<PathBuf> {
    let target = root.join("target");
    let mut cargo = cargo::command();
    cargo.current_dir(root).args(["build", "--locked", "--bin", "kelson", "--profile", "optimized"]);
    succeed(cargo.arg("--target-dir").arg(&target))?;
    Ok(target.join("optimized/kelson"))
}

/// Runs `command`, and fails unless it exits with 0.
pub fn succeed(command: &mut Command) -> Result<()> {
    let status = command.status().with_context(|| format!("cannot run {command:?}"))?;
    ensure!(status.success(), "{command:?} ended with {status}");
    Ok(())
}
