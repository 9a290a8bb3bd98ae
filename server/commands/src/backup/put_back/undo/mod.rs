//! [`Undo`]: plans to return each key to its state before the first selected change.
//!
//! A history has only the new value of each change, so the caller reads it twice:
//!
//! 1. It passes all changes from the first selected one on to [`Undo::observe`]. The resulting [`Tally`] has
//!    the touched keys, and the changes outside the selection that make some of them conflicts.
//! 2. It merges the history through the [`Rewind`], which stops each key before its first selected change.
//!
//! [`Undo::run`] then compares that state with the cluster.

mod namespace;
mod tally;

use std::collections::HashMap;
use std::io::Write;
use std::ops::RangeInclusive;
use std::sync::Arc;

use bytes::Bytes;
use clap::Args;
use kelson_shared::base::key_text::{bounded, escape};
use kelson_shared::config::flags::quantity;
use kelson_storage::etcd::{KeyFilter, Merge};
use kelson_storage::key_value::KeyValue;

pub(crate) use self::namespace::NamespaceHistory;
pub(crate) use self::tally::{Change, Tally};
use super::cluster::{Cluster, Record};
use super::findings::{Findings, Origin};
use super::job::{Job, JobFlags, Plan, on_conflict, unprintable};
use super::plan::{self, Action, Step, count, scratch_failed};
use super::provenance::identity_key;
use super::selection::Selection;
use crate::backup::authors::Authors;
use crate::backup::diff;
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
    has_start: bool,
    /// Whether a time says so.
    has_start_time: bool,
}

/// How to get the state of each touched key before its first selected change.
pub(crate) struct Rewind {
    /// The merge must begin at or before the first of these revisions, and run to the last.
    pub revisions: RangeInclusive<u64>,
    pub filter: KeyFilter,
    tally: Arc<Tally>,
}

/// What the plan prints below and beside a key.
#[derive(Default)]
struct Remarks {
    /// The change outside the selection, if the key is a conflict.
    conflict: Option<String>,
    diff: String,
}

impl Undo {
    /// Reads the flags. `has_start_time` is whether the caller has a flag that says where the selection
    /// begins.
    pub(crate) fn of(
        flags: &UndoFlags,
        origin: Origin,
        authors: Authors,
        has_start_time: bool,
    ) -> Result<Self, CommandError> {
        let on_conflict = on_conflict(flags.replace, flags.skip_conflicts, "--skip-conflicts")?;
        let job = Job::of(&flags.job, origin, Selection::or_all, on_conflict)?;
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

    /// Adds the next change of a history to its `tally`. `is_in_time` is whether the times select the change.
    pub(crate) fn observe(&self, tally: &mut Tally, change: &Change<'_>, is_in_time: bool) {
        let is_in_scope = is_in_time
            && self.revisions.contains(&change.revision)
            && self.job.selection.has(&self.job.root, change.kv.key);
        let author = change.author.unwrap_or_default();
        if is_in_scope && self.authors.has(author) {
            return tally.add(change);
        }
        if is_in_scope {
            tally.add_other_author(author);
        }
        tally.add_other(change);
    }

    /// Returns the second pass over the history of `tally`. It fails if no change is selected.
    pub(crate) fn rewind(&self, tally: Tally) -> Result<Rewind, CommandError> {
        let firsts = || tally.keys.values().map(|touched| touched.first);
        let Some((oldest, newest)) = firsts().min().zip(firsts().max()) else {
            let authors: Vec<_> =
                tally.other_authors.iter().map(|name| bounded(Authors::shown(name))).collect();
            let advice = match authors.is_empty() {
                true => format!("`kelson {} history` lists the changes", self.job.origin.name()),
                false => format!("the authors of those changes include {}", authors.join(", ")),
            };
            return Err(CommandError::Failed(format!("no change matches the selection; {advice}")));
        };
        let tally = Arc::new(tally);
        let (shared, identity) = (tally.clone(), identity_key(&self.job.root));
        let filter = move |key: &[u8], revision| match shared.keys.get(key) {
            Some(touched) => revision < touched.first,
            None => key == identity,
        };
        Ok(Rewind { revisions: oldest - 1..=newest - 1, filter: Arc::new(filter), tally })
    }

    /// Prints the plan, and writes it if the flags say so. `merge` is the result of `rewind`, and `source`
    /// names the history.
    pub(crate) fn run(
        &self,
        rewind: &Rewind,
        merge: &Merge,
        source: &str,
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
        let (steps, remarks) = self.plan(tally, merge, cluster)?;
        let heading =
            format!("changes to undo: {}, at revisions {first} to {last} of {source}", tally.changes());
        print(output, &heading, &steps, &remarks).map_err(|error| unprintable(&error))?;
        let conflicts = count(&steps, Action::Conflict);
        let plan = Plan {
            merge,
            steps: &steps,
            findings: Findings::new("narrow the selection"),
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
        Ok(write!(output, "{}", summary(&steps, next_step, &written))?)
    }

    /// Returns a step for each touched key. The keys that existed come first, in the order of their creation.
    /// The others follow, with the newest first, so that an object is deleted before its owner.
    fn plan(
        &self,
        tally: &Tally,
        merge: &Merge,
        cluster: &mut Cluster,
    ) -> Result<(Vec<Step>, HashMap<Bytes, Remarks>), CommandError> {
        let Job { root, on_conflict, should_write, .. } = &self.job;
        let mut steps = Vec::with_capacity(tally.keys.len());
        for key in tally.keys.keys() {
            let record = merge.get(key).map_err(scratch_failed)?.unwrap_or_default();
            let kv = KeyValue::decode(&record).unwrap_or_default();
            steps.push(Step::new(&KeyValue { key, ..kv }, root));
        }
        steps.sort_by_cached_key(|step| match step.existed() {
            true => (false, step.create_revision, step.key.clone()),
            false => (true, -tally.keys[&step.key[..]].first.cast_signed(), step.key.clone()),
        });
        let mut remarks = HashMap::new();
        let decide = |step: &Step, old_value: Option<&[u8]>, record: Option<&Record>| {
            let value = record.map(|record| &record.value[..]);
            let has_lease = record.is_some_and(|record| record.lease != 0);
            let action = match (old_value, value) {
                _ if old_value == value && step.had_lease == has_lease => return Action::Unchanged,
                _ if step.had_lease || has_lease => return Action::Leased,
                (None, _) => Action::Delete,
                (_, None) => Action::Create,
                _ => Action::Replace,
            };
            let conflict = tally.keys[&step.key[..]].conflict(record);
            let is_held_back = conflict.is_some() && *on_conflict != Action::Replace;
            if conflict.is_some() || !should_write {
                let diff = if *should_write { String::new() } else { diff::render(value, old_value) };
                remarks.insert(step.key.clone(), Remarks { conflict, diff });
            }
            if is_held_back { *on_conflict } else { action }
        };
        plan::compare(&mut steps.iter_mut().collect::<Vec<_>>(), merge, cluster, root, decide)?;
        Ok((steps, remarks))
    }
}

fn print(
    output: &mut dyn Write,
    heading: &str,
    steps: &[Step],
    remarks: &HashMap<Bytes, Remarks>,
) -> std::io::Result<()> {
    let none = Remarks::default();
    let listed = steps.iter().filter(|step| step.action != Action::Unchanged);
    let listed = listed.map(|step| (step, remarks.get(&step.key).unwrap_or(&none)));
    let (conflicts, others): (Vec<_>, Vec<_>) = listed.partition(|(_, remarks)| remarks.conflict.is_some());
    writeln!(output, "{heading}")?;
    for (step, Remarks { diff, .. }) in others {
        write!(output, "{}\t{}\n{diff}", step.action.name(), escape(&step.key))?;
    }
    if !conflicts.is_empty() {
        writeln!(output, "keys that other changes have touched too:")?;
    }
    for (step, Remarks { conflict, diff }) in conflicts {
        let conflict = conflict.as_deref().unwrap_or_default();
        write!(output, "{}\t{}\t{conflict}\n{diff}", step.action.name(), escape(&step.key))?;
    }
    output.flush()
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
            "would create {created} keys, replace {replaced} and delete {deleted}; {rest}; {next_step}\n"
        );
    }
    let mut summary = format!("created {created} keys, replaced {replaced} and deleted {deleted}; {rest}\n");
    if let Some((first, last)) = written.first().zip(written.last()) {
        summary += &format!("to revert this, undo --from-revision {first} --to-revision {last}");
        if last - first >= written.len() as u64 {
            summary += "; other clients wrote in between, so select the keys or the author too";
        }
        summary += "\n";
    }
    summary
}
