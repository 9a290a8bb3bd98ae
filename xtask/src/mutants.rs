//! `cargo xtask mutants`: enables one mutant at a time, and runs the checker that must detect it.
//!
//! The tests are built once, with the feature `mutants`. Every checker must first pass without a mutant. A
//! failure then counts as a detection only if the mutated code ran.
//!
//! `--gate` is the short form: it runs one mutant for each checker that starts no server, and a different one
//! at each commit.

mod builds;
mod runner;

use std::collections::{BTreeMap, BTreeSet};
use std::process::Command;

use anyhow::{Context, ensure};
use kelson_jepsen::mutants::{Checker, Detector, MUTANTS, Mutant};

use builds::Scope;
use runner::Runner;

/// The flags of the subcommand.
#[derive(clap::Args)]
pub struct Flags {
    /// Run one mutant for each checker that starts no server
    #[arg(long, conflicts_with = "only")]
    gate: bool,
    /// Run only these mutants, such as fsync-retried,minority-commits
    #[arg(long, value_delimiter = ',', value_parser = named)]
    only: Vec<&'static Mutant>,
}

/// The mutants that the command line selects, and what must be built for them.
struct Selection {
    mutants: Vec<&'static Mutant>,
    scope: Scope,
}

/// Runs the command.
///
/// # Errors
///
/// When a mutant survives, when a checker fails without a mutant, or when the tests cannot be built.
pub fn run(flags: &Flags) -> anyhow::Result<()> {
    let selection = Selection::of(flags)?;
    let names: Vec<_> = selection.mutants.iter().map(|mutant| mutant.name).collect();
    println!("mutants {}", names.join(","));
    println!("again: cargo xtask mutants --only {}", names.join(","));
    let runner = Runner::new(builds::test_binaries(selection.scope)?)?;
    let red = clean_runs(&runner, &selection.mutants)?;
    let mut survivors = Vec::new();
    let mut rows = Vec::new();
    for mutant in selection.mutants {
        let (checker, result, is_caught) = test_mutant(&runner, mutant, &red)?;
        if !is_caught {
            survivors.push(mutant.name);
        }
        println!("{} {}: {result}", mutant.name, mutant.breaks);
        // The summary table omits the panic message, which the line above has printed.
        let result = result.split(" (").next().unwrap_or_default();
        rows.push(format!("| {} | {} | {checker} | {result} |", mutant.name, mutant.breaks));
    }
    println!("\n| mutant | bug | checker | result |\n|---|---|---|---|\n{}", rows.join("\n"));
    ensure!(survivors.is_empty(), "not caught: {}", survivors.join(","));
    Ok(())
}

/// Runs the checker of `mutant`. Returns the checker's name, the result as text, and whether it is
/// acceptable.
fn test_mutant(
    runner: &Runner,
    mutant: &Mutant,
    red: &BTreeSet<Checker>,
) -> anyhow::Result<(String, String, bool)> {
    Ok(match mutant.hunt {
        Detector::NotPlanted(why) => ("-".to_owned(), format!("not planted: {why}"), true),
        Detector::By(checker, _) if red.contains(&checker) => {
            let why = "INVALID: its checker is red without a bug";
            (name(&checker), why.to_owned(), false)
        }
        Detector::By(checker, seconds) => {
            let outcome = runner.run(checker, Some(mutant.name), seconds)?;
            (name(&checker), outcome.to_string(), outcome.is_caught())
        }
    })
}

/// The time limit of a checker without a mutant, in seconds. It allows for a busy machine.
const CLEAN_SECONDS: u64 = 500;

/// Runs every checker without a mutant, and returns those that do not pass.
fn clean_runs(runner: &Runner, mutants: &[&Mutant]) -> anyhow::Result<BTreeSet<Checker>> {
    let checkers: BTreeSet<Checker> = mutants
        .iter()
        .filter_map(|mutant| match mutant.hunt {
            Detector::By(checker, _) => Some(checker),
            Detector::NotPlanted(_) => None,
        })
        .collect();
    let mut red = BTreeSet::new();
    for checker in checkers {
        let outcome = runner.run(checker, None, CLEAN_SECONDS)?;
        println!("without a bug: {}: {outcome}", name(&checker));
        if !outcome.is_green() {
            red.insert(checker);
        }
    }
    Ok(red)
}

/// Formats a checker as its environment, its test binary and its filter.
fn name(checker: &Checker) -> String {
    let settings: String = checker.settings.iter().map(|one| format!("{one} ")).collect();
    format!("`{settings}{} {}`", checker.binary, checker.tests)
}

impl Selection {
    fn of(flags: &Flags) -> anyhow::Result<Self> {
        let mutants = match flags.only.as_slice() {
            [] if flags.gate => one_per_checker(commits()?),
            [] => MUTANTS.iter().collect(),
            only => only.to_vec(),
        };
        let takes_members = mutants
            .iter()
            .any(|mutant| matches!(mutant.hunt, Detector::By(checker, _) if checker.takes_members()));
        let scope = if takes_members { Scope::Everything } else { Scope::Parts };
        Ok(Self { mutants, scope })
    }
}

fn named(name: &str) -> anyhow::Result<&'static Mutant> {
    let found = MUTANTS.iter().find(|mutant| mutant.name == name);
    found.with_context(|| format!("there is no mutant {name}"))
}

/// Returns one mutant for each checker that starts no member. The choice rotates with `turn`.
fn one_per_checker(turn: usize) -> Vec<&'static Mutant> {
    let mut by_checker: BTreeMap<Checker, Vec<&Mutant>> = BTreeMap::new();
    for mutant in MUTANTS {
        if let Detector::By(checker, _) = mutant.hunt
            && !checker.takes_members()
        {
            by_checker.entry(checker).or_default().push(mutant);
        }
    }
    by_checker.values().map(|mutants| mutants[turn % mutants.len()]).collect()
}

/// Number of commits up to this one.
fn commits() -> anyhow::Result<usize> {
    let output = Command::new("git").args(["rev-list", "--count", "HEAD"]).output()?;
    String::from_utf8_lossy(&output.stdout)
        .trim()
        .parse()
        .context("git does not say how many commits there are")
}
