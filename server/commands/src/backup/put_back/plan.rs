//! The plan of `put-back`: what is to be done about each selected key, and doing it.

use std::io::Write;

use bytes::Bytes;
use kelson_storage::etcd::Merge;
use kelson_storage::key_value::KeyValue;

use super::cluster::{Batch, Cluster, GuardedPut, Record};
use super::selection::Selection;
use crate::backup::kubernetes::keys::Root;
use crate::backup::kubernetes::references::uid_of;
use crate::backup::kubernetes::value::Phase;
use crate::common::output::CommandError;
use crate::common::progress;
use kelson_member::base::key_text::escape;

/// What a key takes in a transaction besides itself and its value, in bytes.
const OPERATION_BYTES: usize = 64;

/// What is to be done about one selected key.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Action {
    Create,
    Replace,
    Skip,
    /// The key exists with another value, and no flag says what to do.
    Conflict,
    Unchanged,
    /// The key had a lease, so only its owner can write it again.
    Leased,
}

/// One selected key.
pub(super) struct Step {
    pub key: Bytes,
    /// The size of the key's guarded put in a transaction.
    bytes: usize,
    create_revision: i64,
    pub action: Action,
    /// The mod revision in the cluster; 0 if the key does not exist.
    expected_mod_revision: i64,
    /// The phase of the value that is to be put back.
    pub phase: Phase,
    /// The phase of the key's value in the cluster, if the key exists there.
    pub present_phase: Option<Phase>,
    /// The object that the step replaces, if that is another object of the same name.
    pub successor: Option<Successor>,
}

/// An object in the cluster that was created under the name of a deleted one.
pub(super) struct Successor {
    /// `None` if the object is encrypted.
    pub uid: Option<String>,
    pub create_revision: i64,
}

impl Step {
    pub(super) fn writes(&self) -> bool {
        matches!(self.action, Action::Create | Action::Replace)
    }

    /// Returns the object in `present`, if it is not the one whose value in the backup is `old_value`.
    fn successor_in(&self, present: &Record, old_value: &[u8]) -> Option<Successor> {
        let uid = uid_of(&present.value);
        let is_encrypted = self.phase == Phase::Unreadable || self.present_phase == Some(Phase::Unreadable);
        let is_another = match (uid_of(old_value), &uid) {
            (Some(old_uid), Some(uid)) => old_uid != *uid,
            // A key that was never deleted still has the same object.
            _ => is_encrypted && self.create_revision != present.create_revision,
        };
        is_another.then_some(Successor {
            uid,
            create_revision: present.create_revision,
        })
    }
}

/// Compares the selected keys of `merge` with the cluster's. The steps are in the order of creation, so
/// owners precede what they own.
pub(super) fn make(
    merge: &Merge,
    cluster: &mut Cluster,
    root: &Root,
    selection: &Selection,
    on_difference: Action,
) -> Result<Vec<Step>, CommandError> {
    let phase_of = |key: &[u8], value: &[u8]| match root.is_namespace(key) {
        true => Phase::of_namespace(value),
        false => Phase::of(value),
    };
    let spinner = progress::spinner("planning");
    let mut steps = Vec::with_capacity(merge.key_count());
    for record in merge.records() {
        let record = record.map_err(scratch_failed)?;
        let kv = KeyValue::decode(&record).unwrap_or_default();
        if !selection.has(root, kv.key) {
            continue;
        }
        steps.push(Step {
            key: Bytes::copy_from_slice(kv.key),
            // The key is sent twice: in the comparison and in the put.
            bytes: OPERATION_BYTES + 2 * kv.key.len() + kv.value.len(),
            create_revision: kv.create_revision,
            action: if kv.lease == 0 {
                Action::Create
            } else {
                Action::Leased
            },
            expected_mod_revision: 0,
            phase: phase_of(kv.key, kv.value),
            present_phase: None,
            successor: None,
        });
    }
    steps.sort_by_key(|step| step.create_revision);
    drop(spinner);
    let mut unleased_steps: Vec<_> = steps
        .iter_mut()
        .filter(|step| step.action != Action::Leased)
        .collect();
    let mut bar = progress::bar(
        "comparing",
        unleased_steps.iter().map(|step| step.bytes as u64).sum(),
    );
    let mut remaining_steps = &mut unleased_steps[..];
    let mut done_bytes = 0;
    while !remaining_steps.is_empty() {
        let length = cluster.batch_length(remaining_steps.iter().map(|step| step.bytes));
        let keys = remaining_steps[..length]
            .iter()
            .map(|step| step.key.clone())
            .collect();
        let Batch::Done(records) = cluster.get(keys)? else {
            // `cluster` has lowered its batch length, so the retry sends fewer keys.
            continue;
        };
        for (step, record) in remaining_steps.iter_mut().zip(records) {
            done_bytes += step.bytes as u64;
            if let Some(record) = record {
                step.present_phase = Some(phase_of(&step.key, &record.value));
                let old_value = value_of(merge, &step.key)?;
                let is_same = record.lease == 0 && record.value == old_value;
                step.action = if is_same { Action::Unchanged } else { on_difference };
                step.expected_mod_revision = record.mod_revision;
                if step.action == Action::Replace && root.contains(&step.key) {
                    step.successor = step.successor_in(&record, &old_value);
                }
            }
        }
        remaining_steps = &mut remaining_steps[length..];
        bar(done_bytes);
    }
    Ok(steps)
}

pub(super) fn print(output: &mut dyn Write, steps: &[Step], moment: &str) -> std::io::Result<()> {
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

/// Writes the keys of `steps` that are to be written, each guarded by what the plan has seen.
pub(super) fn write(merge: &Merge, steps: &[Step], cluster: &mut Cluster) -> Result<(), CommandError> {
    let steps: Vec<_> = steps.iter().filter(|step| step.writes()).collect();
    let mut bar = progress::bar("writing", steps.iter().map(|step| step.bytes as u64).sum());
    let mut written_keys = 0;
    let mut done_bytes = 0;
    while written_keys < steps.len() {
        let remaining_steps = &steps[written_keys..];
        let batch = &remaining_steps[..cluster.batch_length(remaining_steps.iter().map(|step| step.bytes))];
        let writes = batch.iter().map(|step| {
            Ok(GuardedPut {
                key: step.key.clone(),
                value: value_of(merge, &step.key)?,
                mod_revision: step.expected_mod_revision,
            })
        });
        let stop_error = |why: String| {
            let first = escape(&batch[0].key);
            let total = steps.len();
            CommandError::Failed(format!(
                "stopped at {first}, after {written_keys} of {total} keys: {why}; it is safe to repeat the command"
            ))
        };
        match cluster
            .put(writes.collect::<Result<_, CommandError>>()?)
            .map_err(|error| stop_error(error.to_string()))?
        {
            Batch::Done(txn) if txn.succeeded => {
                written_keys += batch.len();
                done_bytes += batch.iter().map(|step| step.bytes as u64).sum::<u64>();
                bar(done_bytes);
            }
            Batch::Done(_) => {
                return Err(stop_error(
                    "another client has changed a key since the plan was made".to_owned(),
                ));
            }
            // `cluster` has lowered its batch length, so the retry sends fewer keys.
            Batch::TooLarge => {}
        }
    }
    Ok(())
}

/// Returns the value of `key` in the backup. The value is empty if `merge` lacks the key.
pub(super) fn value_of(merge: &Merge, key: &[u8]) -> Result<Bytes, CommandError> {
    let record = merge.get(key).map_err(scratch_failed)?.unwrap_or_default();
    Ok(Bytes::copy_from_slice(
        KeyValue::decode(&record).unwrap_or_default().value,
    ))
}

pub(super) fn scratch_failed(error: std::io::Error) -> CommandError {
    CommandError::Failed(format!("cannot read a temporary file: {error}"))
}
