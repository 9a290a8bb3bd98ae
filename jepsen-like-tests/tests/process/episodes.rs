//! Runs the episodes, and judges their coverage.

use std::path::Path;

use anyhow::{Context, Result, bail, ensure};
use kelson_jepsen::check::coverage::Demand;
use kelson_jepsen::process::campaign::Campaign;
use kelson_jepsen::process::network;
use kelson_jepsen::process::plan::{GATE, Plan, SHORT};
use kelson_jepsen::process::resize;
use kelson_jepsen::process::server::Server;

/// Runs as many episodes as `KELSON_EPISODES` asks for.
pub fn run() -> Result<()> {
    let episodes = number("KELSON_EPISODES")?.unwrap_or(1);
    let seed = number("KELSON_SEED")?.unwrap_or(1);
    println!("KELSON_SEED={seed} KELSON_EPISODES={episodes}");
    let plans = Plan::several("gate", seed, usize::try_from(episodes)?, 3, &SHORT)?;
    let server = Server::of(&kelson_jepsen::cargo::server_binary()?)?;
    println!("{} ({})", server.version, server.binary.display());
    let with_network = network::enter_or_say();
    if std::env::var_os("KELSON_REQUIRE_ALL").is_some() {
        ensure!(with_network, "KELSON_REQUIRE_ALL is set, and there are no namespaces");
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
    let steps = plans.iter().flat_map(|plan| &plan.tracks).flat_map(|track| &track.steps);
    let mut kinds: Vec<&str> = steps.map(|step| step.fault.kind()).collect();
    kinds.sort_unstable();
    kinds.dedup();
    let mut demand = Demand::gate(&kinds, &[]);
    // Membership changes are recorded as faults, not as calls; processes that are killed leave no torn tails,
    // which power cuts do.
    (demand.least.membership_changes, demand.least.torn_tails) = (0, 0);
    demand
}

fn number(variable: &str) -> Result<Option<u64>> {
    match std::env::var(variable) {
        Ok(text) => Ok(Some(text.parse().with_context(|| format!("{variable}={text}"))?)),
        Err(std::env::VarError::NotPresent) => Ok(None),
        Err(error) => bail!("{variable}: {error}"),
    }
}
