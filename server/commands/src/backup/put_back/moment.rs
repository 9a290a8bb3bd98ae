//! [`PutBack`]: plans to restore some keys as of one moment. It never deletes.

use std::io::Write;

use clap::Args;
use kelson_shared::base::key_text::escape;
use kelson_storage::etcd::{KeyFilter, Merge};
use kelson_storage::key_value::KeyValue;

use super::cluster::Cluster;
use super::findings::{Findings, Origin};
use super::job::{Job, JobFlags, Plan, on_conflict};
use super::plan::{self, Action, Step, count, scratch_failed};
use super::selection::Selection;
use crate::backup::kubernetes::value::Phase;
use crate::backup::summary::Summary;
use crate::common::cluster_directory::Pause;
use crate::common::output::CommandError;
use crate::common::progress;

/// The columns of the summary.
const ACTIONS: &[&str] = &["create", "replace", "conflict", "skip", "leased", "unchanged"];

/// The flags of `put-back` that do not depend on the kind of backup.
#[derive(Args)]
pub(crate) struct PutBackFlags {
    #[command(flatten)]
    job: JobFlags,
    /// Leave keys that exist with other values as they are.
    #[arg(long)]
    skip_existing: bool,
    /// Overwrite those keys.
    #[arg(long)]
    replace: bool,
}

/// What the flags of `put-back` ask for.
pub(crate) struct PutBack(Job);

impl PutBack {
    pub(crate) fn of(flags: &PutBackFlags, origin: Origin, pause: Pause) -> Result<Self, CommandError> {
        let on_conflict = on_conflict(flags.replace, flags.skip_existing, "--skip-existing")?;
        Job::of(&flags.job, origin, Selection::of, on_conflict, pause).map(Self)
    }

    /// Returns the filter for the keys that [`Self::run`] needs.
    pub(crate) fn filter(&self) -> KeyFilter {
        self.0.selection.filter(&self.0.root)
    }

    /// Prints the plan for the keys of `merge`, which [`Self::filter`] has selected, and writes them if the
    /// flags say so. `moment` describes the state that `merge` holds.
    pub(crate) fn run(
        &self,
        merge: &Merge,
        moment: &str,
        cluster: &mut Cluster,
        output: &mut dyn Write,
    ) -> Result<(), CommandError> {
        let Job { origin, root, selection, .. } = &self.0;
        if let Some(what) = selection.missing_in(merge, root)? {
            let origin = origin.name();
            return Err(CommandError::Failed(format!(
                "at {moment}, the {origin} does not have {what}; `kelson {origin} history` shows when it existed. If that lists \
                 nothing, check the name, or use an older backup"
            )));
        }
        let steps = self.plan(merge, cluster)?;
        if let Selection::Exact(_) = selection
            && let Some(step) = steps.iter().find(|step| step.action == Action::Leased)
        {
            return Err(CommandError::Failed(format!(
                "nothing was written; {} had a lease, so only its owner can write it again",
                escape(&step.key)
            )));
        }
        let mut counts = Summary::new(root, ACTIONS);
        steps.iter().for_each(|step| counts.add(step.action.name(), &step.key, None));
        let mut report = self.0.report_to(output);
        report.plan(
            &format!("from {moment}:"),
            &counts,
            &steps.iter().collect::<Vec<_>>(),
            merge,
            cluster,
        )?;
        let mut findings = Findings::new("give --skip-existing");
        if count(&steps, Action::Leased) > 0 {
            findings.warnings.push(
                "keys with a lease are skipped, because only their owners know whether they should exist"
                    .to_owned(),
            );
        }
        findings.warnings.extend(selection.neighbors_in(merge, root)?);
        findings.warnings.extend(selection.left_out_of(merge, root)?);
        let plan = Plan {
            values: merge,
            steps: &steps,
            findings,
            conflicts: describe_conflicts(&steps),
            repeat: "it is safe to repeat the command",
        };
        let written = self.0.finish(plan, cluster)?;
        report.result(&summary(&steps, self.0.should_write), &steps, &written)
    }

    /// Compares the selected keys of `merge` with the cluster's. The steps are in the order of creation.
    fn plan(&self, merge: &Merge, cluster: &mut Cluster) -> Result<Vec<Step>, CommandError> {
        let Job { root, selection, on_conflict, .. } = &self.0;
        let spinner = progress::spinner("planning");
        let mut steps = Vec::with_capacity(merge.key_count());
        for record in merge.records() {
            let record = record.map_err(scratch_failed)?;
            let kv = KeyValue::decode(&record).unwrap_or_default();
            steps.extend(selection.has(root, kv.key).then(|| Step::new(&kv, root)));
        }
        steps.sort_by_key(|step| step.create_revision);
        drop(spinner);
        let (leased, mut unleased): (Vec<_>, Vec<_>) = steps.iter_mut().partition(|step| step.lease != 0);
        leased.into_iter().for_each(|step| step.action = Action::Leased);
        plan::compare(&mut unleased, merge, cluster, root, |_, old_value, record| match record {
            None => Action::Create,
            Some(record) if record.lease == 0 && old_value == Some(&record.value) => Action::Unchanged,
            Some(_) => *on_conflict,
        })?;
        Ok(steps)
    }
}

/// Returns the reason for refusing the write, if a step is a conflict.
fn describe_conflicts(steps: &[Step]) -> Option<String> {
    let is_being_deleted =
        |step: &Step| step.action == Action::Conflict && step.present_phase == Some(Phase::Terminating);
    let advice = match steps.iter().any(is_being_deleted) {
        true => {
            "some are terminating, so give --replace to overwrite them, or --skip-existing to let their deletion go on"
        }
        false => "give --skip-existing to keep them, or --replace to overwrite them",
    };
    let keys = count(steps, Action::Conflict);
    (keys > 0).then(|| format!("keys that exist with other values: {keys}; {advice}"))
}

fn summary(steps: &[Step], is_applied: bool) -> String {
    let actions = [Action::Create, Action::Replace, Action::Unchanged, Action::Skip, Action::Leased];
    let [created, replaced, unchanged, skipped, leased] = actions.map(|action| count(steps, action));
    let rest = format!("{unchanged} unchanged, {skipped} skipped as existing, {leased} skipped as leased");
    if is_applied {
        format!("created {created} keys and replaced {replaced}; {rest}")
    } else {
        format!("would create {created} keys and replace {replaced}; {rest}; repeat with --apply")
    }
}
