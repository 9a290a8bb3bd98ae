//! The Markdown table that `large` prints.

use std::time::Duration;

use super::Plan;
use super::light_client::Waits;
use super::meter::Cost;
use super::steps::Step;
use crate::cluster::disk_io::{DiskIo, mib};

/// The columns that every run has.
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
/// The columns that follow [`COLUMNS`] if the members have volumes.
const VOLUME_COLUMNS: [&str; 4] = ["volume reads", "MiB read", "volume writes", "MiB written"];

/// The measurements of one step.
pub(super) struct Row {
    pub(super) step: Step,
    pub(super) time: Duration,
    pub(super) member: Cost,
    /// What the member's volume did, if it has one.
    pub(super) volume: Option<DiskIo>,
    /// The same two for the learner, which gets a line of its own.
    pub(super) joiner: Option<(Cost, Option<DiskIo>)>,
    /// The memory that the manual's formula gives.
    pub(super) formula_bytes: u64,
    /// `None` if no member serves during the step.
    pub(super) waits: Option<Waits>,
    /// The step's note, or the reason why it failed.
    pub(super) outcome: anyhow::Result<String>,
}

/// Returns the run's settings and the head of the table.
pub(super) fn heading(plan: &Plan) -> String {
    let Plan { server, keys, value_bytes, cold, .. } = plan;
    let mut lines = vec![format!("{server}: one member")];
    if !plan.steps.iter().all(|step| matches!(step, Step::Cold(_))) {
        lines[0] += &format!(", {keys} keys with random values of {value_bytes} B");
        lines.push("The steps from restore to adopt have compressible values instead, which were put in scattered key order.".to_owned());
    }
    if plan.has_cold_steps() {
        let limit = cold
            .memory_bytes
            .map_or("no memory limit".to_owned(), |bytes| format!("a memory limit of {} MiB", bytes >> 20));
        lines.push(format!(
            "The cold steps have {} MiB of Kubernetes objects, and {limit}. Their time includes the start.",
            cold.bytes >> 20
        ));
    }
    lines.extend(plan.volume.map(|volume| format!("Each member is on {volume}.")));
    format!(
        "{}\nThe columns put, get and event are the light client's longest waits.\n\n{}\n|---|{}---|",
        lines.join("\n"),
        line(plan, "step", columns(plan).map(str::to_owned), "note"),
        "--:|".repeat(columns(plan).count())
    )
}

/// Returns the line of a step that the server has no command for.
pub(super) fn skipped(plan: &Plan, step: Step) -> String {
    line(plan, step.name(), [], "skipped: only Kelson has this command")
}

/// Returns the line of a step whose preparation failed.
pub(super) fn unmeasured(plan: &Plan, step: Step, error: &anyhow::Error) -> String {
    line(plan, step.name(), [], &format!("FAILED to prepare: {error:#}"))
}

/// Returns the line of `row`, and that of its learner.
pub(super) fn measured(plan: &Plan, row: &Row) -> String {
    let note = match &row.outcome {
        Ok(note) => note.clone(),
        Err(error) => format!("FAILED: {error:#}"),
    };
    let text = line(plan, row.step.name(), row.cells(row.member, row.waits, row.volume), &note);
    match row.joiner {
        Some((cost, volume)) => {
            text + "\n" + &line(plan, "joiner", row.cells(cost, None, volume), "the new member")
        }
        None => text,
    }
}

impl Row {
    /// Returns the cells of one of the row's members.
    fn cells(
        &self,
        cost: Cost,
        waits: Option<Waits>,
        volume: Option<DiskIo>,
    ) -> impl Iterator<Item = String> {
        let cost = [
            format!("{:.3}", self.time.as_secs_f64()),
            format!("{:.2}", cost.cpu.as_secs_f64()),
            format!("{:.1}", mib(cost.read_bytes)),
            format!("{:.0}", mib(cost.peak_bytes)),
            format!("{:.0}", mib(self.formula_bytes)),
            format!("{:.2}", mib(cost.peak_bytes) / mib(self.formula_bytes)),
        ];
        let waits = waits.map(|waits| {
            let [put, get, event] =
                [waits.put, waits.get, waits.event].map(|wait| wait.as_millis().to_string());
            [put, get, event, waits.errors.to_string()]
        });
        let volume = volume.map(|io| {
            let [read, written] = [io.read_bytes, io.written_bytes].map(|bytes| format!("{:.1}", mib(bytes)));
            [io.reads.to_string(), read, io.writes.to_string(), written]
        });
        cost.into_iter().chain(waits.unwrap_or_default()).chain(volume.unwrap_or_default())
    }
}

/// Returns the titles between a row's step and its note.
fn columns(plan: &Plan) -> impl Iterator<Item = &'static str> {
    COLUMNS.into_iter().chain(plan.volume.into_iter().flat_map(|_| VOLUME_COLUMNS))
}

/// Returns one line of the table. Columns beyond `cells` stay empty.
fn line(plan: &Plan, label: &str, cells: impl IntoIterator<Item = String>, note: &str) -> String {
    let mut cells = cells.into_iter();
    let padded = columns(plan).map(|title| format!("{:>1$}", cells.next().unwrap_or_default(), title.len()));
    format!("| {label:13} | {} | {} |", Vec::from_iter(padded).join(" | "), note.replace(['|', '\n'], " "))
}
