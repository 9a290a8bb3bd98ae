//! `cargo xtask long`: the suites that are too slow for CI, to be run after a change to consensus or storage.
//!
//! Every step is a child process, because `power-cut` and the `process` test enter namespaces and must start
//! with a single thread. A step that fails does not stop the later ones.

mod runner;
mod scenarios;
mod steps;
mod suite;

use std::process::Command;

use anyhow::{Context, Result, ensure};
use tokio::time::Instant;

use self::runner::Runner;
use self::steps::{STEPS, Step};

/// The flags of the subcommand.
#[derive(clap::Args)]
#[command(after_help = steps_help())]
pub struct Flags {
    /// Run only these steps
    #[arg(long, value_name = "STEP,...", value_delimiter = ',', value_parser = step_name)]
    only: Vec<&'static str>,
    /// Leave out these steps
    #[arg(long, value_name = "STEP,...", value_delimiter = ',', value_parser = step_name)]
    skip: Vec<&'static str>,
    /// Print what each selected step would run, and run nothing
    #[arg(long)]
    list: bool,
}

/// Runs the subcommand.
///
/// # Errors
///
/// If any step fails.
pub fn run(flags: &Flags) -> Result<()> {
    let (steps, only_list) = (flags.steps()?, flags.list);
    let runner = Runner::new()?;
    let mut summary = Vec::new();
    let mut failed = Vec::new();
    for step in steps {
        println!("\n=== {}: {}", step.name, step.help);
        let start = Instant::now();
        let result = runner.commands(&step.action).iter_mut().try_for_each(|command| {
            println!("{}", shown(command));
            if only_list { Ok(()) } else { succeed(command) }
        });
        let verdict = match result {
            Ok(()) => "ok".to_owned(),
            Err(error) => {
                failed.push(step.name);
                format!("FAILED: {error:#}")
            }
        };
        let seconds = start.elapsed().as_secs();
        summary.push(format!("{:<11} {seconds:>5} s  {verdict}", step.name));
    }
    if !only_list {
        println!("\n{}", summary.join("\n"));
    }
    ensure!(failed.is_empty(), "to repeat what failed: cargo xtask long --only {}", failed.join(","));
    Ok(())
}

impl Flags {
    /// Returns the selected steps, in the order of execution.
    fn steps(&self) -> Result<Vec<&'static Step>> {
        let is_selected = |step: &&Step| {
            (self.only.is_empty() || self.only.contains(&step.name)) && !self.skip.contains(&step.name)
        };
        let steps: Vec<_> = STEPS.iter().filter(is_selected).collect();
        ensure!(!steps.is_empty(), "no step is left to run");
        Ok(steps)
    }
}

fn step_name(name: &str) -> Result<&'static str> {
    let step = STEPS.iter().find(|step| step.name == name);
    Ok(step.context("there is no such step; --help lists them")?.name)
}

fn steps_help() -> String {
    let steps = STEPS.iter().map(|step| format!("\n  {:<11} {}", step.name, step.help));
    format!(
        "A variable that is set in the environment overrides a step's own value for it.\n\nSteps:{}",
        steps.collect::<String>()
    )
}

/// Formats a command as it would be typed, with the variables that it sets.
fn shown(command: &Command) -> String {
    let settings = command
        .get_envs()
        .filter_map(|(name, value)| Some(format!("{}={}", name.display(), value?.display())));
    let words = std::iter::once(command.get_program()).chain(command.get_args());
    let words = words.map(|word| word.display().to_string());
    settings.chain(words).collect::<Vec<_>>().join(" ")
}

fn succeed(command: &mut Command) -> Result<()> {
    let status = command.status().with_context(|| format!("cannot run {}", shown(command)))?;
    ensure!(status.success(), "{status}");
    Ok(())
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;
    use crate::Subcommand;

    fn selected(line: &str) -> Result<Vec<&'static str>> {
        let words = ["xtask", "long"].into_iter().chain(line.split_whitespace());
        let Subcommand::Long(flags) = Subcommand::try_parse_from(words)? else {
            unreachable!("the line begins with that subcommand");
        };
        Ok(flags.steps()?.iter().map(|step| step.name).collect())
    }

    #[test]
    fn steps_are_selected_by_name_and_keep_their_order() {
        assert_eq!(selected("").unwrap().len(), STEPS.len());
        assert_eq!(selected("--only mutants,sim").unwrap(), ["sim", "mutants"]);
        assert_eq!(selected("--only mutants,sim --skip sim").unwrap(), ["mutants"]);
        assert!(!selected("--skip power-cut").unwrap().contains(&"power-cut"));
    }

    #[test]
    fn the_weekly_workflow_has_every_step() {
        let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../.github/workflows/long.yaml");
        let workflow = std::fs::read_to_string(path).unwrap();
        let (_, matrix) = workflow.split_once(" step:\n").unwrap();
        let names: Vec<_> = matrix.lines().map_while(|line| line.trim().strip_prefix("- ")).collect();
        assert_eq!(names, selected("").unwrap());
    }

    #[test]
    fn a_selection_that_would_run_nothing_is_an_error() {
        for line in ["--only simulation", "--only", "--only sim --skip sim", "sim"] {
            assert!(selected(line).is_err(), "{line}");
        }
    }
}
