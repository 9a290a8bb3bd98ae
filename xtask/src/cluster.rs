//! `cargo xtask cluster`: episodes of real members under faults, see `kelson_jepsen::process`.

use std::path::{Path, PathBuf};

use anyhow::{Result, bail};
use kelson_jepsen::check::coverage::Demand;
use kelson_jepsen::process::campaign::Campaign;
use kelson_jepsen::process::episode;
use kelson_jepsen::process::fault::KINDS;
use kelson_jepsen::process::network;
use kelson_jepsen::process::plan::{MIXABLE, NAMES, Plan, SHORT, USUAL};
use kelson_jepsen::process::server::Server;

/// The help for the plans that are made of others.
const PLANS: &str = "Plans:
  mixed           2-4 of those marked * at once
  membership      grows from 1 member to 5 and shrinks again, with faults in each step
  every           each of these in turn, mixed too
  gate            those that cargo test-all runs in turn
  figures         those that measure recovery times in turn";

/// Episodes within which the control must be caught.
const CONTROL_EPISODES: usize = 4;

/// The flags of the subcommand.
#[derive(Debug, clap::Args)]
#[command(after_help = plans_help())]
pub struct Options {
    /// What happens; see below
    #[arg(long, default_value = "mixed")]
    plan: String,
    /// The seed of the first episode; the next one takes the next seed
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// The number of episodes
    #[arg(long, default_value_t = 1)]
    repeat: usize,
    /// Give every episode the same seed
    #[arg(long)]
    same: bool,
    /// Run 10-14 s of faults per episode, as cargo test-all does, instead of 15-30 s
    #[arg(long)]
    short: bool,
    /// The server to run, Kelson or etcd; if there are several, each takes every plan
    #[arg(long = "binary", value_name = "PATH", default_value = "target/release/kelson")]
    binaries: Vec<PathBuf>,
    /// etcd 3.5.1, which must fail a checker within 4 episodes, or the run is invalid
    #[arg(long, value_name = "PATH")]
    control: Option<PathBuf>,
    /// The number of members, 3 or 5
    #[arg(long, default_value_t = 3)]
    members: usize,
    /// Where episodes keep their files
    #[arg(long, default_value = "target/cluster")]
    directory: PathBuf,
    /// Keep the files of episodes that pass, too
    #[arg(long)]
    keep: bool,
    /// Only print the plans
    #[arg(long = "plans")]
    only_plans: bool,
    /// Fail unless the episodes together cover each kind of fault 3 times, 20 elections, 5 snapshot installs,
    /// 50 compactions, 100 resumed watches, 10 watches canceled by compaction and 100 lease expiries
    #[arg(long, value_parser = ["full"])]
    demand: Option<String>,
    /// Accepted without effect
    #[arg(long = "ledger", hide = true)]
    _ledger: bool,
}

impl Options {
    fn plans(&self) -> Result<Vec<Plan>> {
        let lengths = if self.short { &SHORT } else { &USUAL };
        if !self.same {
            return Plan::several(&self.plan, self.seed, self.repeat, self.members, lengths);
        }
        let plan = Plan::with_lengths(&self.plan, self.seed, self.members, lengths)?;
        Ok(vec![plan; self.repeat])
    }
}

/// Returns the demand of `--demand full`. It leaves out membership changes, which the history does not record
/// as calls, and torn WAL tails, which take a power cut rather than a killed process.
fn demand() -> Demand {
    let mut demand = Demand::full(KINDS, &[]);
    (demand.least.membership_changes, demand.least.torn_tails) = (0, 0);
    demand
}

fn plans_help() -> String {
    let plans = NAMES.iter().map(|(name, what)| {
        let mark = if MIXABLE.contains(name) { '*' } else { ' ' };
        format!("\n{mark} {name:<15} {what}")
    });
    format!("{PLANS}{}", plans.collect::<String>())
}

/// Runs the subcommand.
///
/// # Errors
///
/// If an episode fails, or the driver does.
pub fn run(options: &Options) -> Result<()> {
    let (plans, demand) = (options.plans()?, options.demand.is_some().then(demand));
    if options.only_plans {
        plans.iter().for_each(|plan| print!("{plan}"));
        return Ok(());
    }
    plans.iter().try_for_each(episode::check_tools)?;
    let servers = options.binaries.iter().map(|binary| Server::of(binary));
    let servers = servers.collect::<Result<Vec<Server>>>()?;
    // Before any other thread: namespaces are entered one thread at a time.
    let with_network = network::enter_or_say();
    if let Some(control) = &options.control {
        check_control(control, options, with_network)?;
    }
    let mut campaigns = Vec::new();
    for server in servers {
        println!("{} ({})", server.version, server.binary.display());
        campaigns.push(Campaign::new(server, &options.directory, with_network, options.keep)?);
    }
    for plan in &plans {
        // In turns, so that all meet the same machine.
        for campaign in &mut campaigns {
            campaign.run(plan)?;
        }
    }
    let mut failed = Vec::new();
    for campaign in &campaigns {
        failed.extend(campaign.verdict(demand.as_ref()));
    }
    if !failed.is_empty() {
        bail!("{}", failed.join("\n"));
    }
    Ok(())
}

/// Whether the instruments are alive: a server that is known to break promises must be seen doing so.
fn check_control(control: &Path, options: &Options, with_network: bool) -> Result<()> {
    let server = Server::of(control)?;
    println!("control: {} ({})", server.version, server.binary.display());
    let directory = options.directory.join("control");
    let mut campaign = Campaign::new(server, &directory, with_network, false)?;
    let mut broken = None;
    for plan in Plan::several("kill", options.seed, CONTROL_EPISODES, options.members, &USUAL)? {
        let reasons = campaign.run(&plan)?;
        broken = reasons.into_iter().find(|reason| reason.contains(": FAIL\n"));
        if broken.is_some() {
            break;
        }
    }
    std::fs::remove_dir_all(&directory)?;
    if broken.is_none() {
        bail!("INVALID: the control broke no promise in {CONTROL_EPISODES} episodes");
    }
    println!("the control was caught, as it must be");
    Ok(())
}
