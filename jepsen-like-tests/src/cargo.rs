//! Cargo within `cargo xtask` and within tests.

use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context, Result, ensure};

/// A cargo that builds what cargo on the command line would build. What `cargo run` and `cargo test` say of a
/// package is taken out of its environment: build scripts of dependencies ask for these names, and would be
/// run, and all that depends on them compiled, anew each time that one cargo follows the other.
pub fn command() -> Command {
    let cargo = std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into());
    let mut command = Command::new(cargo);
    for (name, _) in std::env::vars_os() {
        let of_this_package = ["CARGO_PKG_", "CARGO_MANIFEST_"];
        if of_this_package.iter().any(|start| name.to_string_lossy().starts_with(start)) {
            command.env_remove(name);
        }
    }
    command
}

/// Returns the server for the calling test: `KELSON_BIN`, or else the one of this build. That is built first,
/// in the profile of the calling test and with the features of `cargo test-all`, unless the variable is set
/// and empty.
///
/// # Errors
///
/// If the build fails.
pub fn server_binary() -> Result<PathBuf> {
    // TARGET/optimized/build/PACKAGE/HASH/out/process-HASH
    let here = std::env::current_exe()?;
    let directory = here.ancestors().nth(5).context("a test binary is five levels down")?;
    match std::env::var_os("KELSON_BIN") {
        Some(binary) if binary.is_empty() => {}
        Some(binary) => return Ok(binary.into()),
        None => {
            // A profile's directory has its name, except that `dev` builds into `debug`.
            let name = directory.file_name().context("a profile has a directory")?;
            let profile = if name == "debug" { "dev".as_ref() } else { name };
            // A test of the server brings its binary.
            let mut build = command();
            build.args(["test", "--quiet", "--locked", "--workspace"]);
            build.args(["--features", "slow-tests", "--profile"]).arg(profile);
            build.args(["--test", "integration", "--no-run"]);
            let status = build.status().context("cannot run cargo")?;
            ensure!(status.success(), "{build:?}: {status}");
        }
    }
    Ok(directory.join("kelson"))
}
