//! `cargo xtask etcd-tests`: etcd's own `tests/common` suite and its tests of discovery, with Kelson in place
//! of the `etcd` binary.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::Result;

use crate::commands::{build, succeed};

/// The flags of the subcommand.
#[derive(clap::Args)]
#[command(
    after_help = "It needs Go and ports 2000 to 3050 and 20000 to 20050, and builds etcd's tools and tests once, in target/peers."
)]
pub struct Flags {
    /// The server to test, instead of a debug build of the working tree
    #[arg(long, value_name = "PATH")]
    binary: Option<PathBuf>,
    /// Run only the tests that match, as `go test -run` does
    #[arg(long = "run", default_value = "")]
    pattern: String,
}

/// The module of the suite. `.ci/fetch-etcd` chooses its version.
const MODULE: &str = "go.etcd.io/etcd/tests/v3";

/// This test reads the debug log of Go's HTTP/2 server.
const SKIPPED: &str = "^TestAuthority$";

/// Runs the subcommand.
///
/// # Errors
///
/// If a build fails, or a test does.
pub fn run(Flags { binary, pattern }: Flags) -> Result<()> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..").canonicalize()?;
    let binary = binary.map_or_else(|| build(&root), Ok)?.canonicalize()?;
    succeed(Command::new(root.join(".ci/fetch-etcd")).arg("tests"))?;
    let peers = root.join("target/peers");
    let programs = tempfile::tempdir()?;
    for (name, target) in
        [("etcd", binary), ("etcdctl", peers.join("etcdctl")), ("etcdutl", peers.join("etcdutl"))]
    {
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
                .args(["-test.v", "-test.timeout=2h", "-test.skip", SKIPPED, "-test.run", pattern])
                .arg("-bin-dir")
                .arg(programs.path()),
        )
    };
    if pattern.is_empty() || pattern.contains("Discovery") {
        run("e2e", if pattern.is_empty() { "UsingV3Discovery" } else { &pattern })?;
    }
    run("common", &pattern)
}
