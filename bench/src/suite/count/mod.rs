//! `kelson-bench count`: counts the work of single requests, and fails if it has grown.
//!
//! Timings vary too much to show a loss of a few percent, and counts do not. Three members run under
//! callgrind. One client sends requests at a fixed, slow rate, so the work that timers cause is the same for
//! each request on any machine that keeps up.
//!
//! The figures are sums over all members, and include their background work. Wake-ups are the voluntary
//! context switches of a second run, without callgrind. After an intended change, or with another compiler,
//! `--record true` records new figures.

mod measure;

use std::collections::BTreeMap;
use std::path::PathBuf;

use anyhow::Context;
use serde::{Deserialize, Serialize};

use self::measure::{Figures, LOADS, measure};
use crate::cluster::callgrind::Counts;

/// The factor above a recorded figure at which the check fails.
const TOLERANCE: f64 = 1.05;

/// The same for wake-ups, which also depend on the disk and on the scheduler.
const WAKE_UP_TOLERANCE: f64 = 1.5;
/// The increase that never fails. A watch event's few allocations and system calls are the difference of two
/// much larger counts, and vary by more than the tolerance; a real loss adds a whole one.
const SLACK: f64 = 0.5;

/// Settings of a run.
#[derive(Clone, Debug)]
pub struct Plan {
    /// The binary.
    pub server: String,
    /// The file with the recorded figures.
    pub recorded: PathBuf,
    /// Whether that file gets the new figures instead of being checked.
    pub records: bool,
    /// The names of the loads to run, separated by commas; `None` for all.
    pub only: Option<String>,
    /// Where the cluster keeps its data, and callgrind's profiles stay.
    pub directory: PathBuf,
}

/// The content of the file: the counts for one request of each kind, by architecture.
#[derive(Debug, Default, Serialize, Deserialize)]
struct Recorded(BTreeMap<String, Figures>);

/// Counts, prints a table, and checks or records the figures.
pub async fn run(plan: &Plan) -> anyhow::Result<()> {
    let path = plan.recorded.display();
    let mut recorded: Recorded = match std::fs::read(&plan.recorded) {
        Err(error) if plan.records && error.kind() == std::io::ErrorKind::NotFound => Recorded::default(),
        text => serde_json::from_slice(&text.with_context(|| path.to_string())?)
            .with_context(|| path.to_string())?,
    };
    let architecture = std::env::consts::ARCH;
    let before = recorded.0.remove(architecture).unwrap_or_default();
    anyhow::ensure!(
        plan.records || !before.is_empty(),
        "{path} has no figures for {architecture}; add them with --record true"
    );
    let loads = plan.only.as_ref().map_or(LOADS.to_vec(), |only| only.split(',').collect());
    if let Some(unknown) = loads.iter().find(|load| !LOADS.contains(load)) {
        anyhow::bail!("--only: {unknown:?} is none of {}", LOADS.join(", "));
    }
    let figures = measure(&plan.server, &plan.directory, &loads).await?;
    let grown = report(&figures, &before);
    if plan.records {
        recorded.0.insert(architecture.to_owned(), before.into_iter().chain(figures).collect());
        return Ok(std::fs::write(&plan.recorded, serde_json::to_string_pretty(&recorded)? + "\n")?);
    }
    anyhow::ensure!(
        grown.is_empty(),
        "too far above the figure in {path}: {}. If the cost is intended, run with --record true",
        grown.join(", ")
    );
    Ok(())
}

/// Prints `figures` beside the `recorded` ones, and returns the names of those that exceed the tolerance.
fn report(figures: &Figures, recorded: &Figures) -> Vec<String> {
    let columns = |counts: Counts| {
        [
            ("instructions", counts.instructions, TOLERANCE),
            ("allocations", counts.allocations, TOLERANCE),
            ("system calls", counts.system_calls, TOLERANCE),
            ("wake-ups", counts.wake_ups, WAKE_UP_TOLERANCE),
        ]
    };
    let mut grown = Vec::new();
    println!("| request | instructions | allocations | system calls | wake-ups |\n|---|--:|--:|--:|--:|");
    for (request, counts) in figures {
        print!("| {request} |");
        let recorded = recorded.get(request).copied().unwrap_or_default();
        for ((what, count, tolerance), (_, before, _)) in columns(*counts).into_iter().zip(columns(recorded))
        {
            if count == 0.0 {
                print!(" |");
                continue;
            }
            let change = (before > 0.0).then(|| format!(" ({:+.1}%)", (count / before - 1.0) * 100.0));
            print!(" {count}{} |", change.unwrap_or_default());
            if count > (before * tolerance).max(before + SLACK) {
                grown.push(format!("{what} per {request}"));
            }
        }
        println!();
    }
    grown
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_count_above_the_tolerance_or_without_a_record_fails() {
        let put = |instructions, allocations, system_calls| {
            let counts = Counts { instructions, allocations, system_calls, wake_ups: 20.0 };
            Figures::from([("put".to_owned(), counts)])
        };
        let recorded = put(1000.0, 100.0, 10.0);
        assert_eq!(report(&put(1049.0, 50.0, 10.0), &recorded), [""; 0]);
        assert_eq!(
            report(&put(1051.0, 100.0, 11.0), &recorded),
            ["instructions per put", "system calls per put"]
        );
        assert_eq!(report(&put(1.0, 3.8, 0.2), &put(1.0, 3.4, 0.1)), [""; 0]);
        assert_eq!(report(&recorded, &Figures::new()).len(), 4);
    }
}
