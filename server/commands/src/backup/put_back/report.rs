//! [`Report`]: prints a plan of `put-back` or `undo`, and its result.
//!
//! The text has the counts first, and then a screenful of keys. Those are taken in turn from each combination
//! of prefix and action, so that thousands of one kind do not hide the only one of another.

use std::collections::HashMap;
use std::io::{self, Write};

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use clap::Args;
use kelson_shared::base::escape::json_for_terminal;
use kelson_shared::base::key_text::escape;
use serde_json::{Map, Value, json};

use super::cluster::Cluster;
use super::plan::{Action, Step, Values, count, value_of};
use crate::backup::diff;
use crate::backup::kubernetes::keys::Root;
use crate::backup::kubernetes::object::Secrecy;
use crate::backup::summary::{Summary, prefix_of};
use crate::common::output::CommandError;
use crate::common::values::Format;

/// Most keys that a plan lists without `--all`.
const KEYS_MAX: usize = 20;

/// The lines that the differences of those keys share, and the fewest that each gets.
const DIFF_LINES_MAX: usize = 60;
const DIFF_LINES_MIN: usize = 2;

/// Keys whose present values are in memory at a time.
const CHUNK_KEYS: usize = 128;

/// The flags that say how to print a plan.
#[derive(Args, Clone, Copy)]
pub(super) struct ReportFlags {
    /// List all keys with all their differences, and not only a screenful.
    #[arg(long)]
    all: bool,
    #[command(flatten)]
    secrecy: Secrecy,
    /// Output format. json has one object per line: the summary, each key with its values in base64, and the
    /// result.
    #[arg(short, long, value_name = "FORMAT", default_value = "simple")]
    #[arg(value_parser = Format::among(&[Format::Simple, Format::Json]))]
    write_out: Format,
}

/// The output of one command.
pub(super) struct Report<'a> {
    pub flags: ReportFlags,
    pub root: &'a Root,
    /// Whether the plan is about to be written, so that the text needs no differences.
    pub is_applied: bool,
    pub output: &'a mut dyn Write,
}

impl Report<'_> {
    /// Prints the plan. `values` has what `steps` would write.
    pub(super) fn plan(
        &mut self,
        heading: &str,
        summary: &Summary,
        steps: &[&Step],
        values: &dyn Values,
        cluster: &mut Cluster,
    ) -> Result<(), CommandError> {
        let is_json = self.flags.write_out == Format::Json;
        let is_whole = is_json || self.flags.all;
        match is_json {
            true => self.print_json(&json!({"plan": heading, "summary": summary.json()}))?,
            false => self.print(&format!("{heading}\n{}", summary.text()))?,
        }
        let listed = unusual_first(steps, self.root, if is_whole { usize::MAX } else { KEYS_MAX });
        let lines_max =
            if is_whole { usize::MAX } else { (DIFF_LINES_MAX / listed.len().max(1)).max(DIFF_LINES_MIN) };
        let shows_values = is_json || !self.is_applied;
        let has_values =
            |step: &Step| shows_values && !matches!(step.action, Action::Leased | Action::Unchanged);
        for chunk in listed.chunks(CHUNK_KEYS) {
            let existing = chunk.iter().filter(|step| has_values(step) && step.present_phase.is_some());
            let mut present = HashMap::new();
            cluster.visit(&existing.map(|step| step.key.clone()).collect::<Vec<_>>(), |key, record| {
                present.extend(record.map(|record| (key.clone(), record.value)));
            })?;
            for step in chunk {
                let restored =
                    (has_values(step) && step.existed()).then(|| value_of(values, &step.key)).transpose()?;
                self.print_step(
                    step,
                    present.get(&step.key).map(|value| &value[..]),
                    restored.as_deref(),
                    lines_max,
                )?;
            }
        }
        if listed.len() < steps.len() {
            self.print(&format!("further keys: {}; --all lists them\n", steps.len() - listed.len()))?;
        }
        self.output.flush().map_err(unprintable)
    }

    /// Prints the outcome, for which `text` has the lines. `written` has the revision of each transaction.
    pub(super) fn result(&mut self, text: &str, steps: &[Step], written: &[u64]) -> Result<(), CommandError> {
        if self.flags.write_out != Format::Json {
            return Ok(writeln!(self.output, "{text}")?);
        }
        let counts: Map<_, _> = Action::ALL
            .iter()
            .map(|action| (action.name().to_owned(), count(steps, *action).into()))
            .collect();
        self.print_json(
            &json!({"result": text, "applied": self.is_applied, "counts": counts, "revisions": written}),
        )
    }

    fn print_step(
        &mut self,
        step: &Step,
        present: Option<&[u8]>,
        restored: Option<&[u8]>,
        lines_max: usize,
    ) -> Result<(), CommandError> {
        let (key, action, secrecy) = (&step.key, step.action.name(), self.flags.secrecy);
        let lines = diff::lines(key, present, restored, secrecy);
        if self.flags.write_out == Format::Json {
            let [present, restored] = [present, restored].map(|value| secrecy.base64(key, value?));
            return self.print_json(&json!({
                "action": action, "key": BASE64_STANDARD.encode(key), "note": step.note, "lease": step.lease,
                "present_value": present, "value": restored, "diff": lines,
            }));
        }
        let note = step.note.as_ref().map(|note| format!("\t{note}")).unwrap_or_default();
        self.print(&format!("{action}\t{}{note}\n{}", escape(key), diff::indented(&lines, lines_max)))
    }

    fn print_json(&mut self, line: &Value) -> Result<(), CommandError> {
        self.print(&format!("{}\n", json_for_terminal(&line.to_string())))
    }

    fn print(&mut self, text: &str) -> Result<(), CommandError> {
        self.output.write_all(text.as_bytes()).map_err(unprintable)
    }
}

/// Returns up to `keys_max` of `steps`: first those that need attention, and then the rarest kinds.
fn unusual_first<'a>(steps: &[&'a Step], root: &Root, keys_max: usize) -> Vec<&'a Step> {
    let rank_of = |step: &Step| match step.action {
        Action::Unchanged => 3,
        Action::Leased if root.is_transient(&step.key) => 2,
        _ if step.changes() && step.note.is_none() => 1,
        _ => 0,
    };
    let class_of = |step: &'a Step| (rank_of(step), step.action.name(), prefix_of(root, &step.key));
    let mut sizes = HashMap::<_, usize>::new();
    let mut places: Vec<_> = (0..steps.len())
        .map(|place| {
            let size = sizes.entry(class_of(steps[place])).or_default();
            *size += 1;
            (*size, place)
        })
        .collect();
    let order_of = |place: usize| (rank_of(steps[place]), sizes[&class_of(steps[place])], place);
    // Keys that stay as they are for an ordinary reason only fill the remaining room.
    places.sort_by_cached_key(|(turn, place)| (rank_of(steps[*place]) > 1, *turn, order_of(*place)));
    places.truncate(keys_max);
    places.sort_by_cached_key(|(_, place)| order_of(*place));
    places.into_iter().map(|(_, place)| steps[place]).collect()
}

/// Returns the error for a plan that cannot be printed. A reader that has gone away must not make a command
/// that wrote nothing look successful.
fn unprintable(error: io::Error) -> CommandError {
    CommandError::Failed(format!("cannot write the plan: {error}"))
}
