//! [`Undo`]: plans to return each key to its state before the first selected change.
//!
//! A history has only the new value of each change, so the caller reads it twice:
//!
//! 1. It passes all changes from the first selected one on to [`Undo::observe`]. The resulting [`Tally`] has
//!    the touched keys, and the changes outside the selection that make some of them conflicts.
//! 2. It finds the state of each key before its first selected change, through the [`Rewind`].
//!
//! [`Undo::run`] then compares that state with the cluster.

mod leases;
mod namespace;
mod rewind;
mod tally;

use std::collections::HashMap;
use std::io::Write;
use std::ops::RangeInclusive;

use clap::Args;
use kelson_shared::base::key_text::{bounded, escape};
use kelson_shared::config::flags::quantity;
use kelson_storage::key_value::KeyValue;

pub(crate) use self::leases::Requests;
use self::leases::{AuthorsAt, Leases};
pub(crate) use self::namespace::NamespaceHistory;
pub(crate) use self::rewind::Rewind;
pub(crate) use self::tally::{Commit, Tally};
use super::cluster::{Cluster, Record};
use super::findings::{Findings, Origin, abridged};
use super::job::{Job, JobFlags, Plan, on_conflict};
use super::plan::{self, Action, Step, Values, count, scratch_failed};
use super::provenance::identity_key;
use super::selection::Selection;
use crate::backup::authors::Authors;
use crate::common::cluster_directory::Pause;
use crate::common::output::CommandError;

/// The flags of `undo` that do not depend on the kind of backup.
#[derive(Args)]
pub(crate) struct UndoFlags {
    /// First revision to undo.
    #[arg(long, value_name = "N", value_parser = quantity::unsigned)]
    from_revision: Option<u64>,
    /// Last revision to undo.
    #[arg(long, value_name = "N", value_parser = quantity::unsigned)]
    to_revision: Option<u64>,
    #[command(flatten)]
    job: JobFlags,
    /// Leave the keys as they are that a change outside the selection has touched too.
    #[arg(long)]
    skip_conflicts: bool,
    /// Undo those keys too, which discards the other changes.
    #[arg(long)]
    replace: bool,
}

impl UndoFlags {
    /// Whether the plan is to be written.
    pub(crate) fn applies(&self) -> bool {
        self.job.apply
    }
}

/// What the flags of `undo` ask for.
pub(crate) struct Undo {
    job: Job,
    /// The revisions that are selected.
    pub revisions: RangeInclusive<u64>,
    authors: Authors,
    /// Whether a flag says where the selection begins.
    pub has_start: bool,
    /// Whether a time says so.
    has_start_time: bool,
}

impl Undo {
    /// Reads the flags. `has_start_time` is whether the caller has a flag that says where the selection
    /// begins.
    pub(crate) fn of(
        flags: &UndoFlags,
        origin: Origin,
        authors: Authors,
        has_start_time: bool,
        pause: Pause,
    ) -> Result<Self, CommandError> {
        let on_conflict = on_conflict(flags.replace, flags.skip_conflicts, "--skip-conflicts")?;
        let job = Job::of(&flags.job, origin, Selection::or_all, on_conflict, pause)?;
        let has_start = has_start_time || flags.from_revision.is_some();
        if !has_start && !matches!(job.selection, Selection::Namespace { .. }) {
            let flags = match origin {
                Origin::Archive => "--since or --from-revision",
                Origin::Snapshot => "--from-revision",
            };
            return Err(CommandError::Syntax(format!(
                "give {flags}, or --namespace to undo the last deletion of a namespace"
            )));
        }
        let revisions = flags.from_revision.unwrap_or(0)..=flags.to_revision.unwrap_or(u64::MAX);
        if revisions.is_empty() {
            return Err(CommandError::syntax("--from-revision is after --to-revision"));
        }
        Ok(Self { job, revisions, authors, has_start, has_start_time })
    }

    /// Returns an empty history of the namespace whose last deletion is to be undone, if that is the request.
    pub(crate) fn namespace_to_find(&self) -> Option<NamespaceHistory> {
        match &self.job.selection {
            Selection::Namespace { key, .. } if !self.has_start => Some(NamespaceHistory::new(key.clone())),
            _ => None,
        }
    }

    /// Narrows the selection to the last deletion in `history`.
    pub(crate) fn select_deletion(&mut self, history: &NamespaceHistory) -> Result<(), CommandError> {
        let deletion = history.revisions(self.job.origin.name())?;
        self.revisions = *deletion.start()..=*deletion.end().min(self.revisions.end());
        Ok(())
    }

    /// Returns the tally of a history without changes.
    pub(crate) fn empty_tally(&self) -> Tally {
        Tally::new(&self.job.root)
    }

    /// Adds the next revision of a history to its `tally`. `is_in_time` is whether the times select it.
    pub(crate) fn observe(&self, tally: &mut Tally, commit: &Commit<'_>, is_in_time: bool) {
        let is_in_period = is_in_time && self.revisions.contains(&commit.revision);
        let is_in_scope = |key: &[u8]| is_in_period && self.job.selection.has(&self.job.root, key);
        let author = commit.author.unwrap_or_default();
        let has_author = self.authors.has(author);
        if !has_author && commit.kvs.iter().any(|kv| is_in_scope(kv.key)) {
            tally.add_other_author(author);
        }
        tally.add(commit, |key| has_author && is_in_scope(key));
    }

    /// Begins the second pass over the history of `tally`. It fails if no change is selected.
    pub(crate) fn rewind(&self, tally: Tally) -> Result<Rewind, CommandError> {
        if tally.keys.is_empty() {
            let authors: Vec<_> =
                tally.other_authors.iter().map(|name| bounded(Authors::shown(name))).collect();
            let advice = match authors.is_empty() {
                true => format!("`kelson {} history` lists the changes", self.job.origin.name()),
                false => format!("the authors of those changes include {}", authors.join(", ")),
            };
            return Err(CommandError::Failed(format!("no change matches the selection; {advice}")));
        }
        Ok(Rewind::new(tally, identity_key(&self.job.root)))
    }

    /// Whether the plan depends on the author or the kind of a request that the history lacks.
    pub(crate) fn lacks_causes(&self, rewind: &Rewind) -> Result<bool, CommandError> {
        for (key, touched) in &rewind.tally.keys {
            if touched.lacks_cause && !leases::is_ignored(&self.job, key) {
                let step = self.step(rewind, key)?;
                if step.existed() && (step.lease != 0 || touched.was_leased) {
                    return Ok(true);
                }
            }
        }
        Ok(false)
    }

    /// Prints the plan, and writes it if the flags say so. `rewind` has no rest left, and `source` names the
    /// history.
    pub(crate) fn run(
        &self,
        rewind: &Rewind,
        source: &str,
        authors_at: &mut AuthorsAt<'_>,
        cluster: &mut Cluster,
        output: &mut dyn Write,
    ) -> Result<(), CommandError> {
        let tally = &rewind.tally;
        let (first, last) = tally.revisions().unwrap_or(0..=0).into_inner();
        // A deleted key is absent from any other cluster too, so no conflict would show the mistake.
        let revision = cluster.revision()?;
        if revision < last {
            return Err(CommandError::Failed(format!(
                "the cluster is at revision {revision}, so it has not had the changes of {source} up to revision {last}; check \
                 --endpoints, or use `put-back` to copy keys into another cluster"
            )));
        }
        let (mut steps, failures) = self.plan(rewind, authors_at, cluster)?;
        let mut findings = Findings::new("narrow the selection");
        findings.warnings.extend(mark_torn_transactions(tally, &mut steps));
        let heading =
            format!("changes to undo: {}, at revisions {first} to {last} of {source}", tally.changes());
        let listed: Vec<_> = steps.iter().filter(|step| step.action != Action::Unchanged).collect();
        let mut report = self.job.report_to(output);
        report.plan(&heading, &tally.summary, &listed, rewind, cluster)?;
        let conflicts = count(&steps, Action::Conflict);
        let plan = Plan {
            values: rewind,
            steps: &steps,
            findings,
            conflicts: (conflicts > 0).then(|| {
                format!(
                    "keys that other changes have touched too: {conflicts}; give --skip-conflicts to leave them as they are, or \
                     --replace to discard those changes"
                )
            }),
            // A relative time would select other changes by then.
            repeat: &format!("it is safe to repeat the command with --from-revision {first} --to-revision {last} instead of times"),
        };
        let written = self.job.finish(plan, cluster)?;
        let next_step = match self.has_start_time {
            // The same times can select other changes later.
            true => format!(
                "repeat with --apply, and with --from-revision {first} --to-revision {last} instead of times"
            ),
            false => "repeat with --apply".to_owned(),
        };
        let next_step = (!self.job.should_write).then_some(&*next_step);
        report.result(&summary(&steps, next_step, &written), &steps, &written)?;
        let verb = if self.job.should_write { "were" } else { "would be" };
        match failures {
            0 => Ok(()),
            _ => Err(CommandError::Failed(format!(
                "keys with a lease that {verb} left as they are: {failures}; the plan gives the reason for each"
            ))),
        }
    }

    /// Returns a step for each touched key, and the number of keys that stay wrong because of a lease. The
    /// keys that existed come first, in the order of their creation. The others follow, with the newest
    /// first, so that an object is deleted before its owner.
    fn plan(
        &self,
        rewind: &Rewind,
        authors_at: &mut AuthorsAt<'_>,
        cluster: &mut Cluster,
    ) -> Result<(Vec<Step>, usize), CommandError> {
        let Job { root, on_conflict, .. } = &self.job;
        let tally = &rewind.tally;
        let mut steps = tally.keys.keys().map(|key| self.step(rewind, key)).collect::<Result<Vec<_>, _>>()?;
        steps.sort_by_cached_key(|step| match step.existed() {
            true => (false, step.create_revision, step.key.clone()),
            false => (true, -tally.keys[&step.key].first.cast_signed(), step.key.clone()),
        });
        let leases = Leases::look_up(&self.job, &steps, tally, cluster, authors_at)?;
        let mut failures = 0;
        let decide = |step: &mut Step, old_value: Option<&[u8]>, record: Option<&Record>| {
            let value = record.map(|record| &record.value[..]);
            // An owner that has written the same value under a new lease has repaired the key.
            if old_value == value && (step.lease != 0) == record.is_some_and(|record| record.lease != 0) {
                return Action::Unchanged;
            }
            let touched = &tally.keys[&step.key];
            if let Some(obstacle) = leases.obstacle(step, touched, old_value, record) {
                step.note = Some(obstacle.reason.to_owned());
                failures += usize::from(obstacle.is_failure);
                return Action::Leased;
            }
            step.note = touched.conflict(record);
            match (old_value, value) {
                _ if step.note.is_some() && *on_conflict != Action::Replace => *on_conflict,
                (None, _) => Action::Delete,
                (_, None) => Action::Create,
                _ => Action::Replace,
            }
        };
        plan::compare(&mut steps.iter_mut().collect::<Vec<_>>(), rewind, cluster, root, decide)?;
        Ok((steps, failures))
    }

    fn step(&self, rewind: &Rewind, key: &[u8]) -> Result<Step, CommandError> {
        let record = rewind.record(key).map_err(scratch_failed)?.unwrap_or_default();
        Ok(Step::new(&KeyValue { key, ..KeyValue::decode(&record).unwrap_or_default() }, &self.job.root))
    }
}

/// Finds the transactions of which `steps` undo some changes and leave others. Gives their keys a note, and
/// returns the warnings.
fn mark_torn_transactions(tally: &Tally, steps: &mut [Step]) -> Vec<String> {
    if tally.transactions.is_empty() {
        return Vec::new();
    }
    let mut steps: HashMap<_, _> = steps.iter_mut().map(|step| (step.key.clone(), step)).collect();
    let mut warnings = Vec::new();
    for transaction in &tally.transactions {
        let stays = transaction
            .keys
            .iter()
            .find(|key| !steps[*key].changes() && steps[*key].action != Action::Unchanged);
        let changes = transaction.keys.iter().find(|key| steps[*key].changes());
        let Some((stays, changes)) = stays.or(transaction.unselected.as_ref()).zip(changes) else {
            continue;
        };
        let kind = if transaction.may_be_range { "transaction or range" } else { "transaction" };
        let what = format!("only a part of the {kind} at revision {}", transaction.revision);
        warnings.push(format!(
            "this undoes {what}: it changes {}, and leaves {} as it is",
            escape(changes),
            escape(stays)
        ));
        for key in &transaction.keys {
            if let Some(step) = steps.get_mut(key).filter(|step| step.changes()) {
                step.note.get_or_insert_with(|| what.clone());
            }
        }
    }
    abridged(warnings, "transactions that are undone in part")
}

/// Returns the last lines of the output. `next_step` says how to apply a plan that was only printed.
/// `written` has the revision of each transaction.
fn summary(steps: &[Step], next_step: Option<&str>, written: &[u64]) -> String {
    let actions =
        [Action::Create, Action::Replace, Action::Delete, Action::Unchanged, Action::Skip, Action::Leased];
    let [created, replaced, deleted, unchanged, skipped, leased] = actions.map(|action| count(steps, action));
    let rest = format!("{unchanged} unchanged, {skipped} skipped as conflicts, {leased} skipped as leased");
    if let Some(next_step) = next_step {
        return format!(
            "would create {created} keys, replace {replaced} and delete {deleted}; {rest}; {next_step}"
        );
    }
    let mut summary = format!("created {created} keys, replaced {replaced} and deleted {deleted}; {rest}");
    if let Some((first, last)) = written.first().zip(written.last()) {
        summary += &format!("\nto revert this, undo --from-revision {first} --to-revision {last}");
        if last - first >= written.len() as u64 {
            summary += "; other clients wrote in between, so select the keys or the author too";
        }
    }
    summary
}
