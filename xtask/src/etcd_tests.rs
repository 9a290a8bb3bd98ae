//! `cargo xtask etcd-tests`: etcd's own `tests/common` suite and its tests of discovery, with Kelson in place of the `etcd` binary.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, bail};

use crate::commands::{build, succeed};

const USAGE: &str = "usage: cargo xtask etcd-tests [flags]
  --binary PATH   the server to test                     [a debug build of the working tree]
  --run PATTERN   only the tests that match, as `go test -run`
It needs Go and ports 2000 to 3050 and 20000 to 20050, and builds etcd's tools and tests once, in target/peers.";

/// The module of the suite. `.ci/fetch-etcd` chooses its version.
const MODULE: &str = "go.etcd.io/etcd/tests/v3";

/// This test reads the debug log of Go's HTTP/2 server.
const SKIPPED: &str = "^TestAuthority$";

/// Runs the subcommand; see [`USAGE`].
///
/// # Errors
///
/// If a flag is wrong, a build fails, or a test does.
pub fn run(arguments: Vec<String>) -> Result<()> {
    let (mut binary, mut pattern) = (None, String::new());
    let mut arguments = arguments.into_iter();
    while let Some(flag) = arguments.next() {
        let mut value = || arguments.next().with_context(|| format!("{flag} needs a value"));
        match flag.as_str() {
            "--binary" => binary = Some(PathBuf::from(value()?)),
            "--run" => pattern = value()?,
            _ => bail!("{USAGE}"),
        }
    }
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..").canonicalize()?;
    let binary = binary.map_or_else(|| build(&root), Ok)?.canonicalize()?;
    succeed(Command::new(root.join(".ci/fetch-etcd")).arg("tests"))?;
    let peers = root.join("target/peers");
    let programs = tempfile::tempdir()?;
    for (name, target) in [
        ("etcd", binary),
        ("etcdctl", peers.join("etcdctl")),
        ("etcdutl", peers.join("etcdutl")),
    ] {
        std::os::unix::fs::symlink(target, programs.path().join(name))?;
    }
    // The suite finds its certificates relative to its own directory.
    let module = Command::new("go")
        .current_dir(peers.join("src"))
        .args(["list", "-mod=mod", "-m", "-f", "{{.Dir}}", MODULE])
        .output()?;
    let module = PathBuf::from(String::from_utf8(module.stdout)?.trim());
    let run = |suite: &str, pattern: &str| {
        succeed(
            Command::new(peers.join(format!("{suite}.test")))
                .current_dir(module.join(suite))
                .env("E2E_TEST_MINIMAL", "true")
                .args([
                    "-test.v",
                    "-test.timeout=2h",
                    "-test.skip",
                    SKIPPED,
                    "-test.run",
                    pattern,
                ])
                .arg("-bin-dir")
                .arg(programs.path()),
        )
    };
    if pattern.is_empty() || pattern.contains("Discovery") {
        run(
            "e2e",
            if pattern.is_empty() {
                "UsingV3Discovery"
            } else {
                &pattern
            },
        )?;
    }
    run("common", &pattern)
}
