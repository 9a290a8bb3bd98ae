//! The plan of `put-back` and `undo`: what is to be done about each selected key, and doing it.

use std::io;
use std::time::Duration;

use bytes::Bytes;
use kelson_shared::base::key_text::escape;
use kelson_storage::etcd::Merge;
use kelson_storage::key_value::KeyValue;

use super::cluster::{Batch, CallError, Cluster, GuardedWrite, Record, revision_of};
use crate::backup::kubernetes::keys::Root;
use crate::backup::kubernetes::references::uid_of;
use crate::backup::kubernetes::value::{Phase, is_object};
use crate::common::output::{CommandError, say};
use crate::common::progress;

/// What a key takes in a transaction besides itself and its value, in bytes.
const OPERATION_BYTES: usize = 64;

/// The pause between two attempts to write into a full database, and the most attempts. A leader that
/// compacts near its quota keeps the last 10 s of history, and then has to free the rows and clear its alarm.
const ROOM_INTERVAL: Duration = Duration::from_millis(500);
const ROOM_ATTEMPTS_MAX: u32 = 120;

/// The keys as they were in a backup.
pub(crate) trait Values {
    /// Returns the encoded `mvccpb.KeyValue` of `key`, if it existed.
    fn record(&self, key: &[u8]) -> io::Result<Option<Vec<u8>>>;
}

impl Values for Merge {
    fn record(&self, key: &[u8]) -> io::Result<Option<Vec<u8>>> {
        self.get(key)
    }
}

/// What is to be done about one selected key.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Action {
    Create,
    Replace,
    Delete,
    Skip,
    /// The key exists with another value, and no flag says what to do.
    Conflict,
    Unchanged,
    /// The key is left to the owner of its lease.
    Leased,
}

impl Action {
    pub(super) const ALL: [Self; 7] = [
        Self::Create,
        Self::Replace,
        Self::Delete,
        Self::Conflict,
        Self::Skip,
        Self::Leased,
        Self::Unchanged,
    ];

    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Create => "create",
            Self::Replace => "replace",
            Self::Delete => "delete",
            Self::Skip => "skip",
            Self::Conflict => "conflict",
            Self::Unchanged => "unchanged",
            Self::Leased => "leased",
        }
    }
}

/// One selected key.
pub(super) struct Step {
    pub key: Bytes,
    /// The size of the key's guarded write in a transaction.
    pub bytes: usize,
    /// The create revision in the backup; 0 if the key did not exist then.
    pub create_revision: i64,
    /// The mod revision in the backup.
    pub mod_revision: i64,
    /// The lease in the backup; 0 if the key had none.
    pub lease: i64,
    pub action: Action,
    /// What is unusual about the key, for the plan.
    pub note: Option<String>,
    /// The mod revision in the cluster; 0 if the key does not exist.
    expected_mod_revision: i64,
    /// The phase of the value that is to be put back.
    pub phase: Phase,
    /// The phase of the key's value in the cluster, if the key exists there.
    pub present_phase: Option<Phase>,
    /// Whether only kube-apiserver would write the key's value in the cluster.
    pub is_object: bool,
    /// The object that the step deletes, or that it replaces by another object of the same name.
    pub successor: Option<Successor>,
}

/// An object in the cluster that the backup does not have, although it may have one of that name.
pub(super) struct Successor {
    /// `None` if the object is encrypted.
    pub uid: Option<String>,
    pub create_revision: i64,
}

impl Step {
    /// Returns the step for `kv` of the backup. A key that did not exist then has only its name in `kv`.
    pub(super) fn new(kv: &KeyValue<'_>, root: &Root) -> Self {
        Self {
            key: Bytes::copy_from_slice(kv.key),
            // The key is sent twice: in the comparison and in the write.
            bytes: OPERATION_BYTES + 2 * kv.key.len() + kv.value.len(),
            create_revision: kv.create_revision,
            mod_revision: kv.mod_revision,
            lease: kv.lease,
            note: None,
            action: Action::Unchanged,
            expected_mod_revision: 0,
            phase: phase_of(root, kv.key, kv.value),
            present_phase: None,
            is_object: false,
            successor: None,
        }
    }

    /// Whether the key existed in the backup.
    pub(super) fn existed(&self) -> bool {
        self.create_revision != 0
    }

    /// Whether the step puts a value.
    pub(super) fn writes(&self) -> bool {
        matches!(self.action, Action::Create | Action::Replace)
    }

    /// Whether the step puts a value, or deletes its key.
    pub(super) fn changes(&self) -> bool {
        self.writes() || self.action == Action::Delete
    }

    /// Returns the object in `present`, if it is not the one whose value in the backup is `old_value`.
    fn successor_in(&self, present: &Record, old_value: &[u8]) -> Option<Successor> {
        let uid = uid_of(&present.value);
        let is_encrypted = self.phase == Phase::Unreadable || self.present_phase == Some(Phase::Unreadable);
        let is_another = match (uid_of(old_value), &uid) {
            (Some(old_uid), Some(uid)) => old_uid != *uid,
            _ if !self.existed() => self.present_phase != Some(Phase::Unknown),
            // A key that was never deleted still has the same object.
            _ => is_encrypted && self.create_revision != present.create_revision,
        };
        is_another.then_some(Successor { uid, create_revision: present.create_revision })
    }
}

fn phase_of(root: &Root, key: &[u8], value: &[u8]) -> Phase {
    match root.is_namespace(key) {
        true => Phase::of_namespace(value),
        false => Phase::of(value),
    }
}

pub(super) fn count(steps: &[Step], action: Action) -> usize {
    steps.iter().filter(|step| step.action == action).count()
}

/// Reads the keys of `steps` from the cluster, and lets `decide` choose each action. It gets the step, the
/// key's value in the backup, and its record in the cluster.
pub(super) fn compare(
    mut steps: &mut [&mut Step],
    values: &dyn Values,
    cluster: &mut Cluster,
    root: &Root,
    mut decide: impl FnMut(&mut Step, Option<&[u8]>, Option<&Record>) -> Action,
) -> Result<(), CommandError> {
    let mut bar = progress::bar("comparing", steps.iter().map(|step| step.bytes as u64).sum());
    let mut done_bytes = 0;
    while !steps.is_empty() {
        let length = cluster.batch_length(steps.iter().map(|step| step.bytes));
        let keys = steps[..length].iter().map(|step| step.key.clone()).collect();
        let Batch::Done(records) = cluster.get(keys)? else {
            // `cluster` has lowered its batch length, so the retry sends fewer keys.
            continue;
        };
        for (step, record) in steps.iter_mut().zip(records) {
            done_bytes += step.bytes as u64;
            let old_value = value_of(values, &step.key)?;
            let existed = step.existed();
            step.action = decide(step, existed.then_some(&old_value), record.as_ref());
            if let Some(record) = record {
                step.present_phase = Some(phase_of(root, &step.key, &record.value));
                step.is_object = is_object(&record.value);
                step.expected_mod_revision = record.mod_revision;
                if step.changes() && root.contains(&step.key) {
                    step.successor = step.successor_in(&record, &old_value);
                }
            }
        }
        steps = &mut steps[length..];
        bar(done_bytes);
    }
    Ok(())
}

/// Carries out `steps` in their order, each guarded by what the plan has seen. Returns the revision of each
/// transaction. `repeat` tells the user how to continue after a failure.
///
/// If the steps need several transactions, `check_split` runs before the first one. Only the member's refusal
/// of a transaction shows that its limits are lower than the defaults.
///
/// If a quota refuses a put, the remaining deletions come first, because they may make room for it.
pub(super) fn write(
    values: &dyn Values,
    steps: &[&Step],
    cluster: &mut Cluster,
    repeat: &str,
    check_split: impl FnOnce(&mut Cluster) -> Result<(), CommandError>,
) -> Result<Vec<u64>, CommandError> {
    let mut bar = progress::bar("writing", steps.iter().map(|step| step.bytes as u64).sum());
    let mut check_split = Some(check_split);
    let (mut written_keys, mut done_bytes, mut revisions) = (0, 0, Vec::new());
    let (mut steps, mut is_making_room, mut attempts) = (steps.to_vec(), false, 0);
    let is_deletion = |step: &&Step| step.action == Action::Delete;
    while written_keys < steps.len() {
        let mut remaining_steps = &steps[written_keys..];
        if is_making_room && is_deletion(&remaining_steps[0]) {
            remaining_steps = &remaining_steps[..remaining_steps.partition_point(is_deletion)];
        }
        let batch = &remaining_steps[..cluster.batch_length(remaining_steps.iter().map(|step| step.bytes))];
        if batch.len() < steps.len()
            && let Some(check) = check_split.take()
        {
            check(cluster)?;
        }
        let writes = batch.iter().map(|step| {
            Ok(GuardedWrite {
                key: step.key.clone(),
                value: step.writes().then(|| value_of(values, &step.key)).transpose()?,
                lease: step.lease,
                mod_revision: step.expected_mod_revision,
            })
        });
        let stop_error = |why: String| {
            let first = escape(&batch[0].key);
            let total = steps.len();
            CommandError::Failed(format!(
                "stopped at {first}, after {written_keys} of {total} keys: {why}; {repeat}"
            ))
        };
        match cluster.write(writes.collect::<Result<_, CommandError>>()?) {
            Ok(Batch::Done(txn)) if txn.succeeded => {
                revisions.push(revision_of(&txn));
                written_keys += batch.len();
                done_bytes += batch.iter().map(|step| step.bytes as u64).sum::<u64>();
                bar(done_bytes);
            }
            Ok(Batch::Done(_)) => {
                return Err(stop_error(
                    "another client has changed a key since the plan was made".to_owned(),
                ));
            }
            // `cluster` has lowered its batch length, so the retry sends fewer keys.
            Ok(Batch::TooLarge) => {}
            Err(CallError::Full(_)) if !is_making_room && steps[written_keys..].iter().any(is_deletion) => {
                say(
                    "warning: a quota is used up, so the deletions come first, and the write is not atomic\n",
                );
                steps[written_keys..].sort_by_key(|step| !is_deletion(step));
                is_making_room = true;
            }
            Err(CallError::Full(_))
                if is_making_room && attempts < ROOM_ATTEMPTS_MAX && cluster.compacts_near_quota() =>
            {
                let _spinner = progress::spinner("waiting for the cluster to free the space");
                attempts += 1;
                #[expect(
                    clippy::disallowed_methods,
                    reason = "only another attempt shows whether there is room"
                )]
                std::thread::sleep(ROOM_INTERVAL);
            }
            Err(CallError::Full(why)) => {
                return Err(stop_error(format!("{why}; first free the space as in docs/recovery/quota.md")));
            }
            Err(error) => return Err(stop_error(error.to_string())),
        }
    }
    Ok(revisions)
}

/// Returns the value of `key` in the backup. The value is empty if `values` lacks the key.
pub(super) fn value_of(values: &dyn Values, key: &[u8]) -> Result<Bytes, CommandError> {
    let record = values.record(key).map_err(scratch_failed)?.unwrap_or_default();
    Ok(Bytes::copy_from_slice(KeyValue::decode(&record).unwrap_or_default().value))
}

pub(super) fn scratch_failed(error: std::io::Error) -> CommandError {
    CommandError::Failed(format!("cannot read a temporary file: {error}"))
}
