//! Short episodes of real members under faults, evaluated by all checkers.
//!
//! `KELSON_EPISODES` sets the number of episodes (default 1), which cycle through the plans of `GATE`.
//! One episode of the plan `membership` follows them.
//! `KELSON_SEED` sets the first seed; by default it derives from the commit, so that each commit meets
//! different faults. Faults that need root or a missing tool are reported and skipped, or fail the test if
//! `KELSON_REQUIRE_ALL` is set.
//!
//! This is no libtest harness: namespaces are entered by a process of one thread, and members end with that thread.

use std::path::Path;
use std::process::{Command, ExitCode};

use anyhow::{Context, Result, bail, ensure};
use kelson_jepsen::check::coverage::Demand;
use kelson_jepsen::process::campaign::Campaign;
use kelson_jepsen::process::network;
use kelson_jepsen::process::plan::{GATE, Plan, SHORT};
use kelson_jepsen::process::resize;
use kelson_jepsen::process::server::Server;

/// The name by which `cargo test NAME` finds this.
const NAME: &str = "process::members_under_faults_keep_their_promises";

fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    if arguments.iter().any(|argument| argument == "--list") {
        println!("{NAME}: test");
        return ExitCode::SUCCESS;
    }
    let mut filters = arguments
        .iter()
        .filter(|argument| !argument.starts_with('-'))
        .peekable();
    if filters.peek().is_some() && !filters.any(|filter| NAME.contains(filter.as_str())) {
        return ExitCode::SUCCESS;
    }
    match run() {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("{NAME}: {error:#}");
            ExitCode::FAILURE
        }
    }
}

fn run() -> Result<()> {
    let episodes = number("KELSON_EPISODES")?.unwrap_or(1);
    let seed = match number("KELSON_SEED")? {
        Some(seed) => seed,
        None => seed_of_commit(),
    };
    println!("KELSON_SEED={seed} KELSON_EPISODES={episodes}");
    let plans = Plan::several("gate", seed, usize::try_from(episodes)?, 3, &SHORT)?;
    let server = Server::of(&kelson_jepsen::cargo::server_binary()?)?;
    println!("{} ({})", server.version, server.binary.display());
    let with_network = network::enter_or_say();
    if std::env::var_os("KELSON_REQUIRE_ALL").is_some() {
        ensure!(
            with_network,
            "KELSON_REQUIRE_ALL is set, and there are no namespaces"
        );
    }
    let directory = Path::new(env!("CARGO_TARGET_TMPDIR")).join("process");
    let mut campaign = Campaign::new(server, &directory, with_network, false)?;
    for plan in &plans {
        campaign.run(plan)?;
    }
    campaign.run(&resize::plan(seed))?;
    let whole = with_network && plans.len() >= GATE.len();
    let reasons = campaign.verdict(whole.then(|| demand(&plans)).as_ref());
    ensure!(reasons.is_empty(), "{}", reasons.join("\n"));
    Ok(())
}

/// Returns 25% of a full campaign's minimum coverage, for the kinds of faults in `plans`.
fn demand(plans: &[Plan]) -> Demand {
    let steps = plans
        .iter()
        .flat_map(|plan| &plan.tracks)
        .flat_map(|track| &track.steps);
    let mut kinds: Vec<&str> = steps.map(|step| step.fault.kind()).collect();
    kinds.sort_unstable();
    kinds.dedup();
    let mut demand = Demand::gate(&kinds, &[]);
    // Membership changes are recorded as faults, not as calls; processes that are killed leave no torn tails, which power cuts do.
    (demand.least.membership_changes, demand.least.torn_tails) = (0, 0);
    demand
}

/// Any number will do where there is no git.
fn seed_of_commit() -> u64 {
    let said = Command::new("git")
        .args(["rev-parse", "--short=7", "HEAD"])
        .output();
    let commit = said.map_or_else(
        |_| String::new(),
        |said| String::from_utf8_lossy(&said.stdout).into_owned(),
    );
    u64::from_str_radix(commit.trim(), 16).unwrap_or(1)
}

fn number(variable: &str) -> Result<Option<u64>> {
    match std::env::var(variable) {
        Ok(text) => Ok(Some(text.parse().with_context(|| format!("{variable}={text}"))?)),
        Err(std::env::VarError::NotPresent) => Ok(None),
        Err(error) => bail!("{variable}: {error}"),
    }
}
