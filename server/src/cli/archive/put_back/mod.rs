//! `kelson archive put-back`: restores some keys as of one moment into a running cluster.
//!
//! It never deletes. Each write is guarded by the mod revision that the plan has seen, and a key that has its archived value
//! already is left alone, so the command is safe to repeat.

mod cluster;
mod kubernetes;

use std::collections::BTreeSet;
use std::io::Write;

use bytes::Bytes;
use kelson_storage::etcd::Merge;
use kelson_storage::key_value::KeyValue;

use self::cluster::Cluster;
use self::kubernetes::Namespace;
use super::source::{self, Source};
use crate::base::key_text::escape;
use crate::cli::arguments::Arguments;
use crate::cli::command::{Command, Takes};
use crate::cli::connection::{self, Blocking};
use crate::cli::flag::{Flag, PREFIX};
use crate::cli::output::{CommandError, say};
use crate::cli::progress;
use crate::data::archive::time;

/// What a key takes in a transaction besides itself and its value, in bytes.
const OPERATION_BYTES: usize = 64;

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
        Flag::switch("force", "false", "Write although the namespace was terminating, or kube-apiserver may no longer have an encryption key."),
    ], source::MOMENT, connection::FLAGS],
    run,
};

/// What is to be done about one archived key.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Action {
    Create,
    Replace,
    Skip,
    /// It exists with another value, and no flag says what to do.
    Conflict,
    Unchanged,
    Leased,
}

/// One archived key.
struct Step {
    key: Bytes,
    bytes: usize,
    create_revision: i64,
    action: Action,
    /// The mod revision in the cluster; 0 if the key does not exist.
    guard: i64,
    /// Whether its value in the cluster has the phase `Terminating`.
    is_terminating: bool,
}

impl Step {
    fn writes(&self) -> bool {
        matches!(self.action, Action::Create | Action::Replace)
    }
}

fn run(arguments: &Arguments, output: &mut dyn Write) -> Result<(), CommandError> {
    let target = source::target(arguments)?;
    let (applies, forces) = (arguments.is_set("apply")?, arguments.is_set("force")?);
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
    let mut cluster = Cluster::new(Blocking::connect(&connection::access(arguments)?)?);
    let restored = Source::open(arguments, std::env::temp_dir())?.restore(target, &filter)?;
    let (merge, time) = (&restored.merge, time::format(restored.time_ms));
    let moment = format!(
        "revision {} of timeline {}, as of {time}",
        merge.revision(),
        restored.id
    );
    let own_object = namespace
        .map(|namespace| merge.get(&namespace.key()))
        .transpose()
        .map_err(scratch_failed)?;
    if merge.key_count() == 0 || own_object == Some(None) {
        let what = if own_object.is_some() {
            "that namespace"
        } else {
            "any key with that prefix"
        };
        return Err(CommandError::Failed(format!(
            "{moment}, does not have {what}; `kelson archive history` shows when it existed"
        )));
    }
    let steps = plan(merge, &mut cluster, on_difference)?;
    let count = |action| steps.iter().filter(|step| step.action == action).count();
    let hazards = hazards(merge, &steps, &mut cluster, &root)?;
    // A reader that has gone away must not make a command that wrote nothing look successful.
    print_plan(output, &steps, &moment)
        .map_err(|error| CommandError::Failed(format!("cannot write the plan: {error}")))?;
    if count(Action::Leased) > 0 {
        say(
            "warning: keys with a lease are skipped, because their lease has ended or will; their owners write them again\n",
        );
    }
    if steps
        .iter()
        .any(|step| step.writes() && step.key.starts_with(&root))
    {
        say(
            "warning: stop kube-controller-manager and all operators first, or they can delete or duplicate objects while \
             only some are back; kube-apiserver keeps running\n",
        );
    }
    hazards
        .iter()
        .for_each(|hazard| say(&format!("warning: {hazard}\n")));
    let refusal = match count(Action::Conflict) {
        0 if hazards.is_empty() || forces => None,
        0 => Some("nothing was written because of the last warning; --force writes anyway".to_owned()),
        keys => Some(format!(
            "nothing was written; keys that exist with other values: {keys}; give --replace or --skip-existing"
        )),
    };
    if let Some(refusal) = refusal {
        return Err(CommandError::Failed(refusal));
    }
    let (created, replaced) = (count(Action::Create), count(Action::Replace));
    let rest = format!(
        "{} unchanged, {} skipped as existing, {} skipped as leased",
        count(Action::Unchanged),
        count(Action::Skip),
        count(Action::Leased)
    );
    if !applies {
        return Ok(writeln!(
            output,
            "would create {created} keys and replace {replaced}; {rest}; repeat with --apply"
        )?);
    }
    write(merge, &steps, &mut cluster)?;
    Ok(writeln!(
        output,
        "created {created} keys and replaced {replaced}; {rest}"
    )?)
}

/// Compares the archived keys with the cluster's. The steps are in the order of creation, so owners precede what they own.
fn plan(merge: &Merge, cluster: &mut Cluster, on_difference: Action) -> Result<Vec<Step>, CommandError> {
    let mut steps = Vec::new();
    for record in merge.records() {
        let record = record.map_err(scratch_failed)?;
        let kv = KeyValue::decode(&record).unwrap_or_default();
        steps.push(Step {
            key: Bytes::copy_from_slice(kv.key),
            bytes: OPERATION_BYTES + 2 * kv.key.len() + kv.value.len(),
            create_revision: kv.create_revision,
            action: if kv.lease == 0 {
                Action::Create
            } else {
                Action::Leased
            },
            guard: 0,
            is_terminating: false,
        });
    }
    steps.sort_by_key(|step| step.create_revision);
    let mut unleased: Vec<_> = steps
        .iter_mut()
        .filter(|step| step.action != Action::Leased)
        .collect();
    let mut bar = progress::bar("comparing", unleased.iter().map(|step| step.bytes as u64).sum());
    let (mut rest, mut done) = (&mut unleased[..], 0);
    while !rest.is_empty() {
        let length = cluster.batch_length(rest.iter().map(|step| step.bytes));
        let Some(present) = cluster.get(rest[..length].iter().map(|step| step.key.clone()).collect())? else {
            continue;
        };
        for (step, present) in rest.iter_mut().zip(present) {
            done += step.bytes as u64;
            if let Some(present) = present.as_deref().and_then(KeyValue::decode) {
                step.is_terminating = kubernetes::is_terminating(present.value);
                let is_same = present.lease == 0 && present.value == value_of(merge, &step.key)?;
                (step.action, step.guard) = (
                    if is_same { Action::Unchanged } else { on_difference },
                    present.mod_revision,
                );
            }
        }
        rest = &mut rest[length..];
        bar(done);
    }
    Ok(steps)
}

/// Returns what would make the writes of `steps` useless or harmful to a Kubernetes cluster whose keys begin with `root`.
fn hazards(
    merge: &Merge,
    steps: &[Step],
    cluster: &mut Cluster,
    root: &[u8],
) -> Result<Vec<String>, CommandError> {
    let (mut hazards, mut encryption_keys) = (Vec::new(), BTreeSet::new());
    for step in steps.iter().filter(|step| step.is_terminating && !step.writes()) {
        if kubernetes::resource_of(&step.key, root).strip_prefix(root) == Some(b"namespaces/") {
            hazards.push(format!(
                "{} would stay terminating, and its objects be deleted again; choose a time before its deletion, and --replace",
                escape(&step.key)
            ));
        }
    }
    for step in steps.iter().filter(|step| step.writes()) {
        let (value, resource) = (
            value_of(merge, &step.key)?,
            kubernetes::resource_of(&step.key, root),
        );
        encryption_keys.extend(kubernetes::encryption_key(&value).map(|name| (resource, name.to_vec())));
        if resource.strip_prefix(root) == Some(b"namespaces/") && kubernetes::is_terminating(&value) {
            hazards.push(format!(
                "{} was terminating then, and would be deleted again; choose an earlier time",
                escape(&step.key)
            ));
        }
    }
    for (resource, name) in encryption_keys {
        if !cluster.has_value(resource, &name)? {
            hazards.push(format!(
                "no value under {} in the cluster is encrypted with {}; unless kube-apiserver's encryption configuration \
                 still has that key, every list of the resource would fail",
                escape(resource),
                escape(&name)
            ));
        }
    }
    Ok(hazards)
}

fn print_plan(output: &mut dyn Write, steps: &[Step], moment: &str) -> std::io::Result<()> {
    writeln!(output, "from {moment}:")?;
    for step in steps {
        let action = match step.action {
            Action::Create => "create",
            Action::Replace => "replace",
            Action::Skip => "skip",
            Action::Conflict => "conflict",
            Action::Unchanged => "unchanged",
            Action::Leased => "leased",
        };
        writeln!(output, "{action}\t{}", escape(&step.key))?;
    }
    output.flush()
}

fn write(merge: &Merge, steps: &[Step], cluster: &mut Cluster) -> Result<(), CommandError> {
    let steps: Vec<_> = steps.iter().filter(|step| step.writes()).collect();
    let mut bar = progress::bar("writing", steps.iter().map(|step| step.bytes as u64).sum());
    let (mut written, mut done) = (0, 0);
    while written < steps.len() {
        let rest = &steps[written..];
        let batch = &rest[..cluster.batch_length(rest.iter().map(|step| step.bytes))];
        let writes = batch
            .iter()
            .map(|step| Ok((step.key.clone(), value_of(merge, &step.key)?, step.guard)));
        let failed = |why: String| {
            let (first, total) = (escape(&batch[0].key), steps.len());
            CommandError::Failed(format!(
                "stopped at {first}, after {written} of {total} keys: {why}; it is safe to repeat the command"
            ))
        };
        match cluster
            .put(writes.collect::<Result<_, CommandError>>()?)
            .map_err(|error| failed(error.to_string()))?
        {
            Some(true) => {
                written += batch.len();
                done += batch.iter().map(|step| step.bytes as u64).sum::<u64>();
                bar(done);
            }
            Some(false) => {
                return Err(failed(
                    "another client has changed a key since the plan was made".to_owned(),
                ));
            }
            None => {}
        }
    }
    Ok(())
}

fn value_of(merge: &Merge, key: &[u8]) -> Result<Bytes, CommandError> {
    let record = merge.get(key).map_err(scratch_failed)?.unwrap_or_default();
    Ok(Bytes::copy_from_slice(
        KeyValue::decode(&record).unwrap_or_default().value,
    ))
}

fn scratch_failed(error: std::io::Error) -> CommandError {
    CommandError::Failed(format!("cannot read a temporary file: {error}"))
}
