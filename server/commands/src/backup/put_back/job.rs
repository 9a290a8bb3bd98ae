//! [`Job`]: checks a plan for hazards, and writes it.

use std::io::Write;

use clap::Args;
use kelson_shared::base::key_text::printable;

use super::cluster::Cluster;
use super::findings::{Findings, Origin};
use super::outlook::Outlook;
use super::plan::{self, Action, Step, Values, count};
use super::report::{Report, ReportFlags};
use super::selection::{Selection, SelectionFlags};
use super::{
    controllers, definitions, deleted, encryption, order, orphans, provenance, recreated, terminating,
};
use crate::backup::kubernetes::keys::Root;
use crate::common::cluster_directory::{self, Pause};
use crate::common::output::{CommandError, say};
use crate::common::progress;

/// The flags that `put-back` and `undo` share.
#[derive(Args)]
pub(super) struct JobFlags {
    #[command(flatten)]
    selection: SelectionFlags,
    /// Write. Without it, only show the plan.
    #[arg(long)]
    pub apply: bool,
    /// Write although Kubernetes would delete these or other objects, kube-apiserver may not read a value, or
    /// that cannot be checked.
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    report: ReportFlags,
}

/// What the flags that both commands have ask for.
pub(super) struct Job {
    pub origin: Origin,
    pub root: Root,
    pub selection: Selection,
    /// What to do about a key that has a value which the user may want to keep: [`Action::Replace`],
    /// [`Action::Skip`] or [`Action::Conflict`].
    pub on_conflict: Action,
    pub should_write: bool,
    is_forced: bool,
    report: ReportFlags,
    pause: Pause,
}

/// A plan that has been printed.
pub(super) struct Plan<'a> {
    /// The values to write.
    pub values: &'a dyn Values,
    /// The steps, with those of the keys that existed in the backup first.
    pub steps: &'a [Step],
    /// The findings so far.
    pub findings: Findings,
    /// The refusal, if a step is a conflict.
    pub conflicts: Option<String>,
    /// The words that tell how to continue after a write has failed.
    pub repeat: &'a str,
}

impl Job {
    /// `select` reads the flags that select keys.
    pub(super) fn of(
        flags: &JobFlags,
        origin: Origin,
        select: fn(&SelectionFlags, &Root) -> Result<Selection, CommandError>,
        on_conflict: Action,
        pause: Pause,
    ) -> Result<Self, CommandError> {
        let root = Root::of(&flags.selection.root);
        let selection = select(&flags.selection, &root)?;
        Ok(Self {
            origin,
            selection,
            root,
            on_conflict,
            should_write: flags.apply,
            is_forced: flags.force,
            report: flags.report,
            pause,
        })
    }

    pub(super) fn report_to<'a>(&'a self, output: &'a mut dyn Write) -> Report<'a> {
        Report { flags: self.report, root: &self.root, is_applied: self.should_write, output }
    }

    /// Prints the findings of `plan`, and writes it if the flags say so and nothing forbids it. Returns the
    /// revision of each transaction.
    pub(super) fn finish(&self, mut plan: Plan<'_>, cluster: &mut Cluster) -> Result<Vec<u64>, CommandError> {
        let spinner = progress::spinner("checking");
        self.check(&mut plan, cluster)?;
        let Plan { values, steps, findings, conflicts, repeat } = plan;
        let changes = order::of_changes(steps, values, &self.root)?;
        drop(spinner);
        let verdict = self.report(&findings);
        if let Some(why) = conflicts {
            return Err(CommandError::Failed(format!("nothing was written; {why}")));
        }
        verdict?;
        if !self.should_write {
            return Ok(Vec::new());
        }
        // This check takes seconds, and a dry run is fine while the controllers run.
        let mut paused = None;
        let written = plan::write(values, &changes, cluster, repeat, |cluster| {
            let mut findings = Findings::new(findings.keep);
            if !self.is_forced || cluster_directory::current().is_some() {
                paused = controllers::check(&changes, &self.root, self.pause, cluster, &mut findings);
            }
            self.report(&findings)
        });
        match paused.map(|paused| paused.resume()) {
            None => {}
            Some(Ok(())) => say("started kube-controller-manager again\n"),
            Some(Err(error)) => say(&format!("warning: {}\n", printable(&format!("{error:#}")))),
        }
        written
    }

    /// Prints `findings`, and fails if one of them forbids the write.
    fn report(&self, findings: &Findings) -> Result<(), CommandError> {
        for finding in findings.warnings.iter().chain(&findings.hazards) {
            say(&format!("warning: {finding}\n"));
        }
        let warnings = match findings.hazards.len() {
            _ if self.is_forced => return Ok(()),
            0 => return Ok(()),
            1 => "warning".to_owned(),
            hazards => format!("{hazards} warnings"),
        };
        Err(CommandError::Failed(format!(
            "nothing was written because of the last {warnings}; follow the advice there, or give --force once you have \
             ruled the harm out"
        )))
    }

    /// Adds the warnings and hazards of writing `plan` to its findings.
    fn check(&self, plan: &mut Plan<'_>, cluster: &mut Cluster) -> Result<(), CommandError> {
        let Self { origin, root, selection, .. } = self;
        let Plan { values, steps, ref mut findings, .. } = *plan;
        if self.should_write
            && steps.iter().filter(|step| step.changes() && root.contains(&step.key)).count() > 1
        {
            findings.warnings.push(
                "stop kube-controller-manager and all operators first, or they can delete or duplicate objects while only \
                 some are back; kube-apiserver keeps running. In the directory of a kubeadm cluster, this command stops the \
                 controller manager if it has to".to_owned(),
            );
        }
        if matches!(selection, Selection::Definitions(_)) && count(steps, Action::Create) > 0 {
            findings.warnings.push(
                "--crd does not restore what these objects owned, such as Secrets; `history --deletions` lists those, so put them \
                 back before the operators start".to_owned(),
            );
        }
        let restored = &steps[..steps.partition_point(Step::existed)];
        terminating::check_objects(restored, root, selection, *origin, findings);
        terminating::check_containers(restored, root, selection, cluster, findings);
        definitions::check(values, restored, root, cluster, findings)?;
        encryption::check(values, steps, root, *origin, cluster, findings)?;
        provenance::check(values, restored, root, *origin, cluster, findings)?;
        // What stays is undecided until a flag settles the conflicts.
        if count(steps, Action::Conflict) == 0 {
            let mut outlook = Outlook::new(values, steps, root, cluster);
            orphans::check(restored, selection, &mut outlook, findings);
            recreated::check(steps, &mut outlook, findings);
            deleted::check(steps, &mut outlook, findings);
        }
        Ok(())
    }
}

/// Returns the action for a conflict. `skip_flag` names the opposite of `--replace`.
pub(super) fn on_conflict(replaces: bool, skips: bool, skip_flag: &str) -> Result<Action, CommandError> {
    match (replaces, skips) {
        (true, true) => Err(CommandError::Syntax(format!("--replace and {skip_flag} exclude each other"))),
        (true, false) => Ok(Action::Replace),
        (false, true) => Ok(Action::Skip),
        (false, false) => Ok(Action::Conflict),
    }
}
