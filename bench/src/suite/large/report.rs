//! The Markdown table that `large` prints.

use std::fmt;
use std::time::Duration;

use super::Plan;
use super::light_client::Waits;
use super::meter::Cost;
use super::steps::Step;

/// The columns between a row's step and its note.
const COLUMNS: [&str; 10] = [
    "time, s",
    "CPU, s",
    "read, MiB",
    "peak, MiB",
    "formula, MiB",
    "peak/formula",
    "put, ms",
    "get, ms",
    "event, ms",
    "retries",
];

/// The measurements of one step.
pub(super) struct Row {
    pub(super) step: Step,
    pub(super) time: Duration,
    pub(super) member: Cost,
    /// The cost of the learner, which gets a line of its own.
    pub(super) joiner: Option<Cost>,
    /// The memory that the manual's formula gives.
    pub(super) formula_bytes: u64,
    /// `None` if no member serves during the step.
    pub(super) waits: Option<Waits>,
    /// The step's note, or the reason why it failed.
    pub(super) outcome: anyhow::Result<String>,
}

/// Returns the run's settings and the head of the table.
pub(super) fn heading(plan: &Plan) -> String {
    let Plan {
        server,
        keys,
        value_bytes,
        ..
    } = plan;
    format!(
        "{server}: one member, {keys} keys with random values of {value_bytes} B\n\
         The steps from restore on have compressible values instead, which were put in scattered key order.\n\
         The columns put, get and event are the light client's longest waits.\n\n{}\n|---|{}---|",
        line("step", COLUMNS.map(str::to_owned), "note"),
        "--:|".repeat(COLUMNS.len())
    )
}

/// Returns the line of a step that the server has no command for.
pub(super) fn skipped(step: Step) -> String {
    line(step.name(), [], "skipped: only Kelson has this command")
}

/// Returns the line of a step whose preparation failed.
pub(super) fn unmeasured(step: Step, error: &anyhow::Error) -> String {
    line(step.name(), [], &format!("FAILED to prepare: {error:#}"))
}

impl Row {
    fn cost_cells(&self, cost: Cost) -> [String; 6] {
        let mib = |bytes: u64| bytes as f64 / f64::from(1 << 20);
        [
            format!("{:.3}", self.time.as_secs_f64()),
            format!("{:.2}", cost.cpu.as_secs_f64()),
            format!("{:.1}", mib(cost.read_bytes)),
            format!("{:.0}", mib(cost.peak_bytes)),
            format!("{:.0}", mib(self.formula_bytes)),
            format!("{:.2}", mib(cost.peak_bytes) / mib(self.formula_bytes)),
        ]
    }
}

impl fmt::Display for Row {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let waits = self.waits.into_iter().flat_map(|waits| {
            let times = [waits.put, waits.get, waits.event].map(|wait| wait.as_millis().to_string());
            times.into_iter().chain([waits.errors.to_string()])
        });
        let cells = self.cost_cells(self.member).into_iter().chain(waits);
        let note = match &self.outcome {
            Ok(note) => note.clone(),
            Err(error) => format!("FAILED: {error:#}"),
        };
        f.write_str(&line(self.step.name(), cells, &note))?;
        match self.joiner {
            Some(cost) => write!(f, "\n{}", line("joiner", self.cost_cells(cost), "the new member")),
            None => Ok(()),
        }
    }
}

/// Returns one line of the table. Columns beyond `cells` stay empty.
fn line(label: &str, cells: impl IntoIterator<Item = String>, note: &str) -> String {
    let mut cells = cells.into_iter();
    let padded = COLUMNS.map(|title| format!("{:>1$}", cells.next().unwrap_or_default(), title.len()));
    format!(
        "| {label:8} | {} | {} |",
        padded.join(" | "),
        note.replace(['|', '\n'], " ")
    )
}
