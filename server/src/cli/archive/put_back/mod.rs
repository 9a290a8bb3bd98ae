//! `kelson archive put-back`: restores some keys as of one moment into a running cluster.
//!
//! It never deletes. Each write is guarded by the mod revision that the plan has seen, and a key that has its archived value
//! already is left alone, so the command is safe to repeat.

mod cluster;
mod hazards;
mod kubernetes;
mod plan;

use std::io::Write;

use kelson_storage::etcd::{KeyFilter, Merge};

use self::cluster::Cluster;
use self::kubernetes::Namespace;
use self::plan::{Action, Step};
use super::source::{self, Source};
use crate::archive::time;
use crate::cli::arguments::Arguments;
use crate::cli::command::{Command, Takes};
use crate::cli::connection::{self, Blocking};
use crate::cli::flag::{Flag, PREFIX};
use crate::cli::output::{CommandError, say};

#[rustfmt::skip]
pub(super) const COMMAND: Command = Command {
    name: "archive put-back",
    synopsis: "URL (--at TIME | --revision N) (--prefix P | --namespace N) [flags]",
    summary: "Restore the keys of a prefix or of a Kubernetes namespace into a running cluster.",
    about: "Restore keys as of one moment into a running cluster, through the first endpoint that knows a leader. No other \
            key is changed, none is deleted, and keys with a lease are skipped. It is safe to repeat. For Kubernetes, \
            stop kube-controller-manager and all operators first. A base is unpacked in $TMPDIR.",
    takes: Takes::Operands(&["URL"]),
    flags: &[&[
        PREFIX,
        Flag::value("namespace", "", "Restore this Kubernetes namespace and its objects instead."),
        Flag::value("etcd-prefix", "/registry", "kube-apiserver's --etcd-prefix."),
        Flag::switch("apply", "false", "Write. Without it, only show the plan."),
        Flag::switch("replace", "false", "Overwrite keys that exist with other values."),
        Flag::switch("skip-existing", "false", "Leave those keys as they are."),
        Flag::switch("force", "false", "Write although the namespace was terminating, kube-apiserver may not decrypt a value, or that cannot be checked."),
    ], source::MOMENT, connection::FLAGS],
    run,
};

/// The keys that the flags select, and what to do about those that differ.
struct Selection {
    /// kube-apiserver's prefix, with a slash at its end.
    root: Vec<u8>,
    namespace: Option<Namespace>,
    filter: KeyFilter,
    on_difference: Action,
}

impl Selection {
    fn of(arguments: &Arguments) -> Result<Self, CommandError> {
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
        let mut root = match arguments.given("etcd-prefix") {
            Some("") => Vec::new(),
            _ => arguments.key("etcd-prefix")?.unwrap_or_default(),
        };
        if !root.ends_with(b"/") {
            root.push(b'/');
        }
        let namespace = arguments.typed("namespace", |name| match kubernetes::is_namespace_name(name) {
            true => Ok(Namespace {
                root: root.clone(),
                name: name.to_owned(),
            }),
            false => Err("it is not the name of a namespace".to_owned()),
        })?;
        let filter = match (arguments.key("prefix")?, namespace.clone()) {
            (Some(prefix), None) if !prefix.is_empty() => source::with_prefix(prefix),
            (None, Some(namespace)) => namespace.filter(),
            _ => {
                return Err(CommandError::syntax(
                    "give either a --prefix that is not empty, or --namespace",
                ));
            }
        };
        Ok(Self {
            root,
            namespace,
            filter,
            on_difference,
        })
    }

    /// Returns what of it `merge` lacks, if anything.
    fn missing_in(&self, merge: &Merge) -> Result<Option<&'static str>, CommandError> {
        Ok(match &self.namespace {
            Some(namespace) => {
                let own_object = merge.get(&namespace.key()).map_err(plan::scratch_failed)?;
                own_object.is_none().then_some("that namespace")
            }
            None => (merge.key_count() == 0).then_some("any key with that prefix"),
        })
    }
}

fn run(arguments: &Arguments, output: &mut dyn Write) -> Result<(), CommandError> {
    let target = source::target(arguments)?;
    let (applies, forces) = (arguments.is_set("apply")?, arguments.is_set("force")?);
    let selection = Selection::of(arguments)?;
    let mut cluster = Cluster::new(Blocking::connect(&connection::access(arguments)?)?);
    let restored = Source::open(arguments, std::env::temp_dir())?.restore(target, &selection.filter)?;
    let (merge, time) = (&restored.merge, time::format(restored.time_ms));
    let moment = format!(
        "revision {} of timeline {}, as of {time}",
        merge.revision(),
        restored.id
    );
    if let Some(what) = selection.missing_in(merge)? {
        return Err(CommandError::Failed(format!(
            "{moment}, does not have {what}; `kelson archive history` shows when it existed"
        )));
    }
    let steps = plan::make(merge, &mut cluster, selection.on_difference)?;
    let hazards = hazards::find(merge, &steps, &mut cluster, &selection.root)?;
    // A reader that has gone away must not make a command that wrote nothing look successful.
    plan::print(output, &steps, &moment)
        .map_err(|error| CommandError::Failed(format!("cannot write the plan: {error}")))?;
    warn(&steps, &hazards, &selection.root);
    if let Some(refusal) = refusal(count(&steps, Action::Conflict), !hazards.is_empty() && !forces) {
        return Err(CommandError::Failed(refusal));
    }
    if applies {
        plan::write(merge, &steps, &mut cluster)?;
    }
    Ok(writeln!(output, "{}", summary(&steps, applies))?)
}

fn count(steps: &[Step], action: Action) -> usize {
    steps.iter().filter(|step| step.action == action).count()
}

fn warn(steps: &[Step], hazards: &[String], root: &[u8]) {
    if count(steps, Action::Leased) > 0 {
        say(
            "warning: keys with a lease are skipped, because their lease has ended or will; their owners write them again\n",
        );
    }
    if steps
        .iter()
        .any(|step| step.writes() && step.key.starts_with(root))
    {
        say(
            "warning: stop kube-controller-manager and all operators first, or they can delete or duplicate objects while \
             only some are back; kube-apiserver keeps running\n",
        );
    }
    for hazard in hazards {
        say(&format!("warning: {hazard}\n"));
    }
}

/// Returns why nothing is to be written, if that is so.
fn refusal(conflicts: usize, has_hazard: bool) -> Option<String> {
    match conflicts {
        0 if !has_hazard => None,
        0 => Some("nothing was written because of the last warning; --force writes anyway".to_owned()),
        keys => Some(format!(
            "nothing was written; keys that exist with other values: {keys}; give --replace or --skip-existing"
        )),
    }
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
