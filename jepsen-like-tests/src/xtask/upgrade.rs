//! `cargo xtask upgrade`: a rolling upgrade from another commit and its rollback, under load and with all checkers.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, bail, ensure};
use kelson_jepsen::process::campaign::Campaign;
use kelson_jepsen::process::server::Server;
use kelson_jepsen::process::upgrade;

use crate::commands::{build, succeed};

const USAGE: &str = "usage: cargo xtask upgrade --from VERSION [flags]
  --from VERSION  the release, or commit, to start on and to return to; built once, and kept in target/upgrade
  --binary PATH   the server to upgrade to                          [a debug build of the working tree]
  --seed N        order of the members, and the clients' requests   [1]
  --keep          keep data and logs if the run passes, too";

/// Runs the subcommand; see [`USAGE`].
///
/// # Errors
///
/// If a flag is wrong, a build fails, or a checker does.
pub fn run(arguments: Vec<String>) -> Result<()> {
    let (mut from, mut binary, mut seed, mut keep) = (None, None, 1, false);
    let mut arguments = arguments.into_iter();
    while let Some(flag) = arguments.next() {
        let mut value = || arguments.next().with_context(|| format!("{flag} needs a value"));
        match flag.as_str() {
            "--from" => from = Some(value()?),
            "--binary" => binary = Some(PathBuf::from(value()?)),
            "--seed" => seed = value()?.parse()?,
            "--keep" => keep = true,
            _ => bail!("{USAGE}"),
        }
    }
    let from = from.context(USAGE)?;
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..").canonicalize()?;
    let directory = root.join("target/upgrade");
    let commit = crate::release::commit_of(&root, &from)?;
    let old = Server::of(&build_commit(&root, &commit, &directory)?)?;
    let new = Server::of(&binary.map_or_else(|| build(&root), Ok)?)?;
    println!(
        "from {} to {} and back",
        old.binary.display(),
        new.binary.display()
    );
    println!("again: cargo xtask upgrade --from {from} --seed {seed}");
    let mut campaign = Campaign::new(old, &directory, false, keep)?.with_other_binary(new.binary);
    let mut descends = Command::new("git");
    descends
        .current_dir(&root)
        .args(["merge-base", "--is-ancestor", "--end-of-options"]);
    let has_level_2 = descends
        .args([&crate::release::commit_of(&root, "0.2.0")?, &commit])
        .status()?
        .success();
    let reasons = campaign.run(&upgrade::plan(seed, if has_level_2 { 2 } else { 1 }))?;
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
    let found = git()
        .args(["rev-parse", "--verify", "--short", "--end-of-options", &name])
        .output()?;
    ensure!(
        found.status.success(),
        "{commit} is not a commit of this repository"
    );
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
