//! [`DecodedBatch`]: the commands of one log entry, and whether applying them can take long.
//!
//! Apply normally runs on the thread that also drives Raft. An entry that deletes a million keys would block
//! that thread, and with it the heartbeats. So each entry is classified before it is applied, and a *long*
//! one is applied on another thread. The estimate uses only the commands, not the state.

use bytes::Bytes;

use crate::command::codec::{DecodeError, decode_batch, stamp_of};
use crate::command::{Command, CompareOperand, Proposal, Put, Txn, TxnOp};

/// Number of record lookups and range reads above which an entry counts as long. Each can wait for the disk.
const READS_MAX: usize = 32;

/// The cost of a command whose work depends on the number of keys in the store, not on its own size.
const UNBOUNDED: usize = READS_MAX + 1;

/// Number of compares and operations in one transaction above which it counts as long. Nested transactions
/// can have hundreds of thousands.
const OPERATIONS_MAX: usize = 16 * 1024;

/// The decoded commands of one log entry.
pub struct DecodedBatch {
    pub(in crate::store) proposals: Vec<Result<Proposal, DecodeError>>,
    is_long: bool,
    /// The keys whose values a command compares or keeps.
    pub(in crate::store) value_keys: Vec<Bytes>,
    /// The leader's wall-clock time for this entry, in Unix milliseconds.
    pub(in crate::store) stamp: Option<u64>,
}

impl DecodedBatch {
    /// Decodes the output of [`encode_batch`](crate::command::codec::encode_batch). A malformed command fails
    /// when it is applied.
    pub fn of(batch: &Bytes) -> Self {
        let proposals: Vec<_> = decode_batch(batch).collect();
        let mut value_keys = Vec::new();
        let cost: usize =
            proposals.iter().flatten().map(|proposal| reads(&proposal.command, &mut value_keys)).sum();
        Self { proposals, value_keys, is_long: cost > READS_MAX, stamp: stamp_of(batch) }
    }

    /// Whether applying it can take much longer than its size suggests: it deletes or compares a range,
    /// revokes a lease, or reads many records. Such a batch should not be applied on an async runtime's
    /// thread.
    pub fn is_long(&self) -> bool {
        self.is_long
    }

    /// Whether a command compares or keeps the value of a key, which may have to be read from the disk.
    pub fn reads_values(&self) -> bool {
        !self.value_keys.is_empty()
    }
}

/// Returns the number of reads that `command` can need, or [`UNBOUNDED`]. Adds the keys whose values it needs
/// to `value_keys`.
fn reads(command: &Command, value_keys: &mut Vec<Bytes>) -> usize {
    match command.inner() {
        Command::Put(put) => put_reads(put, value_keys),
        Command::DeleteRange(delete) if !delete.range_end.is_empty() => UNBOUNDED,
        Command::Txn(txn) if operations(txn) > OPERATIONS_MAX => UNBOUNDED,
        Command::Txn(txn) => txn_reads(txn, value_keys),
        Command::LeaseRevoke { .. } => UNBOUNDED,
        _ => 0,
    }
}

/// Counts the compares and operations of `txn`, in both branches and in nested transactions.
fn operations(txn: &Txn) -> usize {
    let branches = txn.success.iter().chain(&txn.failure).map(|op| match op {
        TxnOp::Txn(nested) => 1 + operations(nested),
        _ => 1,
    });
    txn.compares.len() + branches.sum::<usize>()
}

fn put_reads(put: &Put, value_keys: &mut Vec<Bytes>) -> usize {
    value_keys.extend(put.ignore_value.then(|| put.key.clone()));
    put.ignore_value.into()
}

/// Like [`reads`], for a transaction. It counts both branches, because the compares have not been evaluated
/// yet.
fn txn_reads(txn: &Txn, value_keys: &mut Vec<Bytes>) -> usize {
    let compares = txn.compares.iter().map(|compare| match compare.operand {
        _ if !compare.range_end.is_empty() => UNBOUNDED,
        CompareOperand::Value(_) => {
            value_keys.push(compare.key.clone());
            1
        }
        _ => 0,
    });
    let compares: usize = compares.sum();
    let operations = txn.success.iter().chain(&txn.failure).map(|op| match op {
        TxnOp::Put(put) => put_reads(put, value_keys),
        TxnOp::DeleteRange(delete) if !delete.range_end.is_empty() => UNBOUNDED,
        TxnOp::DeleteRange(_) => 0,
        TxnOp::Range(range) => usize::from(!range.range_end.is_empty()),
        TxnOp::Txn(nested) => txn_reads(nested, value_keys),
    });
    compares + operations.sum::<usize>()
}
