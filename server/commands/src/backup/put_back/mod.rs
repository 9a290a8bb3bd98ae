//! What `archive put-back` and `snapshot put-back` share: restoring some keys as of one moment into a running
//! cluster.
//!
//! The command never deletes. Each write is guarded by the mod revision that the plan has seen. A key that
//! already has its old value is left alone, so the command is safe to repeat.
//!
//! Kubernetes reacts to the writes, so these checks come first:
//!
//! | file | finds |
//! |---|---|
//! | `terminating.rs` | objects that are marked for deletion, or whose namespace or CRD is |
//! | `orphans.rs` | written objects whose owner or claim is gone |
//! | `recreated.rs` | objects in the cluster that depend on a uid which a write would change |
//! | `definitions.rs` | custom objects in a version that their CRD lacks |
//! | `encryption.rs`, `provenance.rs` | values that kube-apiserver may be unable to decrypt |

mod cluster;
mod definitions;
mod encryption;
mod findings;
mod orphans;
mod outlook;
mod plan;
mod provenance;
mod recreated;
mod selection;
mod terminating;

use std::io::Write;

use kelson_storage::etcd::{KeyFilter, Merge};

use self::cluster::Cluster;
use self::findings::Findings;
pub(crate) use self::findings::Origin;
use self::outlook::Outlook;
use self::plan::{Action, Step};
use self::selection::Selection;
use crate::backup::kubernetes::keys::{ETCD_PREFIX, Root};
use crate::backup::kubernetes::value::Phase;
use crate::common::arguments::Arguments;
use crate::common::blocking::Blocking;
use crate::common::flag::{Flag, PREFIX};
use crate::common::output::{CommandError, say};
use crate::common::progress;
use kelson_member::base::key_text::escape;

/// The flags that select keys, and say what to do with them.
#[rustfmt::skip]
pub(crate) const FLAGS: &[Flag] = &[
    Flag::value("exact", "", r"Restore this key alone. It may be repeated. \xNN stands for any byte, and \\ for a backslash."),
    PREFIX.help("Restore all keys with this prefix instead, which is written like a key."),
    Flag::value("namespace", "", "Restore this Kubernetes namespace and its objects instead."),
    Flag::value("crd", "", "Restore the CustomResourceDefinition named PLURAL.GROUP and its objects instead. It may be repeated."),
    ETCD_PREFIX,
    Flag::switch("apply", "false", "Write. Without it, only show the plan."),
    Flag::switch("skip-existing", "false", "Leave keys that exist with other values as they are."),
    Flag::switch("replace", "false", "Overwrite those keys."),
    Flag::switch("force", "false", "Write although Kubernetes would delete these or other objects, kube-apiserver may not read a \
        value, or that cannot be checked."),
];

/// What [`FLAGS`] ask for.
pub(crate) struct PutBack {
    origin: Origin,
    root: Root,
    selection: Selection,
    /// What to do about a key that exists with another value.
    on_difference: Action,
    should_write: bool,
    is_forced: bool,
}

impl PutBack {
    pub(crate) fn of(arguments: &Arguments, origin: Origin) -> Result<Self, CommandError> {
        let on_difference = match (arguments.is_set("replace")?, arguments.is_set("skip-existing")?) {
            (true, true) => {
                return Err(CommandError::syntax(
                    "--replace and --skip-existing exclude each other",
                ));
            }
            (true, false) => Action::Replace,
            (false, true) => Action::Skip,
            (false, false) => Action::Conflict,
        };
        let root = Root::of(arguments)?;
        Ok(Self {
            origin,
            selection: Selection::of(arguments, &root)?,
            root,
            on_difference,
            should_write: arguments.is_set("apply")?,
            is_forced: arguments.is_set("force")?,
        })
    }

    /// Returns the filter for the keys that [`Self::run`] needs.
    pub(crate) fn filter(&self) -> KeyFilter {
        self.selection.filter(&self.root)
    }

    /// Prints the plan for the keys of `merge`, which [`Self::filter`] has selected, and writes them if the
    /// flags say so. `moment` describes the state that `merge` holds.
    pub(crate) fn run(
        &self,
        merge: &Merge,
        moment: &str,
        client: Blocking,
        output: &mut dyn Write,
    ) -> Result<(), CommandError> {
        if let Some(what) = self.selection.missing_in(merge, &self.root)? {
            let origin = self.origin.name();
            return Err(CommandError::Failed(format!(
                "at {moment}, the {origin} does not have {what}; `kelson {origin} history` shows when it existed. If that lists \
                 nothing, check the name, or use an older backup"
            )));
        }
        let mut cluster = Cluster::new(client);
        let steps = plan::make(
            merge,
            &mut cluster,
            &self.root,
            &self.selection,
            self.on_difference,
        )?;
        if let Selection::Exact(_) = self.selection
            && let Some(step) = steps.iter().find(|step| step.action == Action::Leased)
        {
            return Err(CommandError::Failed(format!(
                "nothing was written; {} had a lease, so only its owner can write it again",
                escape(&step.key)
            )));
        }
        let findings = self.collect_findings(merge, &steps, &mut cluster)?;
        // A reader that has gone away must not make a command that wrote nothing look successful.
        plan::print(output, &steps, moment)
            .map_err(|error| CommandError::Failed(format!("cannot write the plan: {error}")))?;
        for finding in findings.warnings.iter().chain(&findings.hazards) {
            say(&format!("warning: {finding}\n"));
        }
        let hazards = if self.is_forced { 0 } else { findings.hazards.len() };
        if let Some(refusal) = refusal(&steps, hazards) {
            return Err(CommandError::Failed(refusal));
        }
        if self.should_write {
            plan::write(merge, &steps, &mut cluster)?;
        }
        Ok(writeln!(output, "{}", summary(&steps, self.should_write))?)
    }

    /// Returns the warnings and hazards of writing `steps`. A hazard prevents the write unless `--force` is
    /// given.
    fn collect_findings(
        &self,
        merge: &Merge,
        steps: &[Step],
        cluster: &mut Cluster,
    ) -> Result<Findings, CommandError> {
        let _spinner = progress::spinner("checking");
        let root = &self.root;
        let mut findings = Findings::default();
        if count(steps, Action::Leased) > 0 {
            findings.warnings.push(
                "keys with a lease are skipped, because their lease has ended or will; their owners write them again".to_owned(),
            );
        }
        if steps.iter().any(|step| step.writes() && root.contains(&step.key)) {
            findings.warnings.push(
                "stop kube-controller-manager and all operators first, or they can delete or duplicate objects while only \
                 some are back; kube-apiserver keeps running".to_owned(),
            );
        }
        if matches!(self.selection, Selection::Definitions(_)) && count(steps, Action::Create) > 0 {
            findings.warnings.push(
                "--crd does not restore what these objects owned, such as Secrets; `history --deletions` lists those, so put them \
                 back before the operators start".to_owned(),
            );
        }
        findings
            .warnings
            .extend(self.selection.neighbors_in(merge, root)?);
        findings.warnings.extend(self.selection.left_out_of(merge, root)?);
        terminating::check_objects(steps, root, &self.selection, self.origin, &mut findings);
        terminating::check_containers(steps, root, &self.selection, cluster, &mut findings);
        definitions::check(merge, steps, root, cluster, &mut findings)?;
        encryption::check(merge, steps, root, self.origin, cluster, &mut findings)?;
        provenance::check(merge, steps, root, self.origin, cluster, &mut findings)?;
        // What stays is undecided until a flag settles the conflicts.
        if count(steps, Action::Conflict) == 0 {
            let mut outlook = Outlook::new(merge, steps, root, cluster);
            orphans::check(steps, &self.selection, &mut outlook, &mut findings);
            recreated::check(steps, &mut outlook, &mut findings);
        }
        Ok(findings)
    }
}

fn count(steps: &[Step], action: Action) -> usize {
    steps.iter().filter(|step| step.action == action).count()
}

/// Returns the message that refuses the write, or `None` if the write may proceed.
fn refusal(steps: &[Step], hazards: usize) -> Option<String> {
    let is_being_deleted =
        |step: &Step| step.action == Action::Conflict && step.present_phase == Some(Phase::Terminating);
    let warnings = match (count(steps, Action::Conflict), hazards) {
        (0, 0) => return None,
        (0, 1) => "warning".to_owned(),
        (0, count) => format!("{count} warnings"),
        (keys, _) if steps.iter().any(is_being_deleted) => {
            return Some(format!(
                "nothing was written; keys that exist with other values: {keys}; some are terminating, so give --replace to \
                 overwrite them, or --skip-existing to let their deletion go on"
            ));
        }
        (keys, _) => {
            return Some(format!(
                "nothing was written; keys that exist with other values: {keys}; give --skip-existing to keep them, or --replace \
                 to overwrite them"
            ));
        }
    };
    Some(format!(
        "nothing was written because of the last {warnings}; follow the advice there, or give --force once you have ruled the \
         harm out"
    ))
}

fn summary(steps: &[Step], is_applied: bool) -> String {
    let actions = [
        Action::Create,
        Action::Replace,
        Action::Unchanged,
        Action::Skip,
        Action::Leased,
    ];
    let [created, replaced, unchanged, skipped, leased] = actions.map(|action| count(steps, action));
    let rest = format!("{unchanged} unchanged, {skipped} skipped as existing, {leased} skipped as leased");
    if is_applied {
        format!("created {created} keys and replaced {replaced}; {rest}")
    } else {
        format!("would create {created} keys and replace {replaced}; {rest}; repeat with --apply")
    }
}
