//! Locates the programs that a benchmark runs when the command line does not name them.

use std::ffi::OsStr;
use std::path::PathBuf;

use anyhow::Context;

/// The server that was built beside this program.
pub fn sibling_server() -> anyhow::Result<String> {
    let program = std::env::current_exe()?;
    let server = program.with_file_name("kelson");
    anyhow::ensure!(
        server.is_file(),
        "{} is not there: build it, or name a server with --a or --server",
        server.display()
    );
    Ok(server.to_string_lossy().into_owned())
}

/// The first file of that name in the directories of `PATH`.
pub fn on_path(name: impl AsRef<OsStr>) -> anyhow::Result<PathBuf> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    std::env::split_paths(&path)
        .map(|directory| directory.join(name.as_ref()))
        .find(|candidate| candidate.is_file())
        .with_context(|| format!("no {} on PATH", name.as_ref().display()))
}
