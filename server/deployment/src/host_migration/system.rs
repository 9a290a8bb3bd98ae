//! Runs other programs, and writes files durably.

use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;
use std::{fs, io};

use anyhow::{Context, bail};
use tokio::time::Instant;

use crate::durable;

/// Pause between two looks at a process that is to exit.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Returns the path of this program.
pub(super) fn own_path() -> anyhow::Result<std::path::PathBuf> {
    std::env::current_exe().context("cannot find this program's file")
}

/// Runs `command` without input, and returns its output. The error quotes its error output.
pub(super) fn output(command: &mut Command) -> anyhow::Result<String> {
    let program = command.get_program().to_string_lossy().into_owned();
    let result = command.stdin(Stdio::null()).output();
    let result = result.with_context(|| format!("cannot run {program}"))?;
    if !result.status.success() {
        bail!(failure(&program, &result.stderr));
    }
    Ok(String::from_utf8_lossy(&result.stdout).into_owned())
}

/// Describes the failure of `program` by the last line of its error output.
pub(super) fn failure(program: &str, errors: &[u8]) -> String {
    let errors = String::from_utf8_lossy(errors);
    match errors.lines().rfind(|line| !line.trim().is_empty()) {
        Some(line) => line.trim().trim_end_matches('.').to_owned(),
        None => format!("{program} failed"),
    }
}

/// Runs `program` with `arguments`, and returns its output without the final line break.
pub(super) fn run(program: &str, arguments: &[&str]) -> anyhow::Result<String> {
    Ok(output(Command::new(program).args(arguments))?.trim_end().to_owned())
}

/// Replaces the file at `path` atomically and durably, and creates its directory.
pub(super) fn write_file(
    path: impl AsRef<Path>,
    mode: u32,
    contents: impl AsRef<[u8]>,
) -> anyhow::Result<()> {
    let path = path.as_ref();
    let write = || {
        let directory = path.parent().ok_or(io::ErrorKind::InvalidInput)?;
        durable::create_directory(directory, 0o755, 0o755)?;
        durable::replace(path, mode, contents.as_ref())
    };
    write().with_context(|| format!("cannot write {}", path.display()))
}

/// Deletes the file or the directory at `path` durably, if it exists.
pub(super) fn remove(path: impl AsRef<Path>) -> anyhow::Result<()> {
    let path = path.as_ref();
    let removal = match path.symlink_metadata() {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        Ok(metadata) if metadata.is_dir() => fs::remove_dir_all(path),
        _ => fs::remove_file(path),
    };
    let sync = |()| durable::sync(path.parent().unwrap_or(path));
    removal.and_then(sync).with_context(|| format!("cannot delete {}", path.display()))
}

/// Returns the only line of the file at `path`, if it exists and is not empty.
pub(super) fn read_line(path: &str) -> Option<String> {
    let text = fs::read_to_string(path).ok()?;
    Some(text.trim_end_matches('\n').to_owned()).filter(|line| !line.is_empty())
}

/// Blocks the thread for `duration`.
#[expect(clippy::disallowed_methods, reason = "the command has no runtime")]
pub(super) fn pause(duration: Duration) {
    std::thread::sleep(duration);
}

/// Waits until `condition` holds, for at most `limit`. Returns whether it holds.
pub(super) fn wait_until(limit: Duration, mut condition: impl FnMut() -> bool) -> bool {
    let began = Instant::now();
    while !condition() {
        if began.elapsed() >= limit {
            return false;
        }
        pause(POLL_INTERVAL);
    }
    true
}
