//! `cargo xtask upgrade`: a rolling upgrade from another commit and its rollback, under load and with all
//! checkers.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};
use kelson_jepsen::process::campaign::Campaign;
use kelson_jepsen::process::server::Server;
use kelson_jepsen::process::{network, upgrade};

use crate::commands::{build, succeed};

/// The flags of the subcommand.
#[derive(clap::Args)]
#[command(after_help = "Partitions need root, and are left out without it.")]
pub struct Flags {
    /// The previous release, or a later commit, to start on and to return to; it is built once, and kept in
    /// target/upgrade
    #[arg(long, value_name = "VERSION", required_unless_present = "from_binary")]
    from: Option<String>,
    /// The server of a release, in place of building it
    #[arg(long, value_name = "PATH", conflicts_with = "from")]
    from_binary: Option<String>,
    /// The server to upgrade to, instead of an optimized build of the working tree
    #[arg(long, value_name = "PATH")]
    binary: Option<PathBuf>,
    /// Decides the order of the members, and the clients' requests
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Keep the data and logs if the run passes, too
    #[arg(long)]
    keep: bool,
    /// Only copy the server to start on to this path, for tests that need it
    #[arg(long, value_name = "PATH")]
    copy_to: Option<String>,
}

/// Runs the subcommand.
///
/// # Errors
///
/// If a build fails, or a checker does.
pub fn run(flags: Flags) -> Result<()> {
    let Flags { from, from_binary, binary, seed, keep, copy_to } = flags;
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..").canonicalize()?;
    let directory = root.join("target/upgrade");
    let (old, source) = match (from, from_binary) {
        (Some(from), None) => {
            let commit = crate::release::commit_of(&root, &from)?;
            let old = Server::of(&build_commit(&root, &commit, &directory)?)?;
            (old, format!("--from {from}"))
        }
        (None, Some(path)) => (Server::of(Path::new(&path))?, format!("--from-binary {path}")),
        _ => unreachable!("clap requires exactly one of the two"),
    };
    if let Some(path) = copy_to {
        std::fs::copy(&old.binary, &path).with_context(|| format!("cannot write {path}"))?;
        return Ok(());
    }
    let new = Server::of(&binary.map_or_else(|| build(&root), Ok)?)?;
    println!("from {} to {} and back", old.binary.display(), new.binary.display());
    println!("again: cargo xtask upgrade {source} --seed {seed}");
    // After the builds, which may download, and before any other thread starts.
    let with_network = network::enter_or_say();
    let mut campaign = Campaign::new(old, &directory, with_network, keep)?.with_other_binary(new.binary);
    let reasons = campaign.run(&upgrade::plan(seed))?;
    ensure!(reasons.is_empty(), "{}", reasons.join("\n"));
    Ok(())
}

/// Returns the server of `commit`, and builds it below `directory` unless an earlier run has.
fn build_commit(root: &Path, commit: &str, directory: &Path) -> Result<PathBuf> {
    let git = || {
        let mut git = Command::new("git");
        git.current_dir(root);
        git
    };
    let name = format!("{commit}^{{commit}}");
    let found = git().args(["rev-parse", "--verify", "--short", "--end-of-options", &name]).output()?;
    ensure!(found.status.success(), "{commit} is not a commit of this repository");
    let hash = String::from_utf8(found.stdout)?.trim().to_owned();
    let binary = directory.join(format!("kelson-{hash}"));
    if binary.exists() {
        return Ok(binary);
    }
    println!("building {hash}");
    let sources = directory.join(format!("source-{hash}"));
    std::fs::create_dir_all(&sources)?;
    let archive = sources.join("source.tar");
    succeed(git().args(["archive", "--output"]).arg(&archive).arg(&hash))?;
    succeed(Command::new("tar").arg("-xf").arg(&archive).current_dir(&sources))?;
    std::fs::rename(build(&sources)?, &binary)?;
    std::fs::remove_dir_all(&sources)?;
    Ok(binary)
}
