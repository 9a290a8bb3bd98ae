//! Runs `kelson init` and `kelson certs` within a test.

use std::ffi::OsString;
use std::path::Path;

use clap::Subcommand;
use kelson_commands::common::output::CommandError;
use kelson_commands::common::syntax::{parse, parse_args};

use super::{certs, init};

/// Runs `line` on the directory `root`. Its first word is `init`, or a subcommand of `kelson certs`.
pub(crate) fn try_run(root: &Path, line: &str) -> Result<(), CommandError> {
    let mut words: Vec<_> = line.split(' ').map(str::to_owned).collect();
    let verb = std::mem::replace(&mut words[0], root.display().to_string());
    if verb == "init" {
        return init::run(&parse_args(&words).unwrap(), &mut Vec::new());
    }
    let group = certs::Command::augment_subcommands(clap::Command::new("certs"));
    let words: Vec<_> = words.iter().map(OsString::from).collect();
    certs::run(&parse(group, &[verb], &words).unwrap().unwrap(), &mut Vec::new())
}

/// As [`try_run`], for a command that must succeed.
pub(crate) fn run(root: &Path, line: &str) {
    try_run(root, line).unwrap();
}

/// Returns a copy of the directory `root`.
pub(crate) fn copy_of(root: &Path) -> tempfile::TempDir {
    let copy = tempfile::tempdir().unwrap();
    let status = std::process::Command::new("cp").arg("-R").arg(root.join(".")).arg(copy.path()).status();
    assert!(status.unwrap().success());
    copy
}
