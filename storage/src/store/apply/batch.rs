//! [`DecodedBatch`]: the commands of one log entry, and whether applying them can take long.

use bytes::Bytes;

use crate::command::codec::{DecodeError, decode_batch, is_compressed, stamp_of};
use crate::command::{Command, CompareOperand, Proposal, Put, Txn, TxnOp};

/// Number of record lookups and range reads above which an entry counts as long. Each can wait for the disk.
const READS_MAX: usize = 32;

/// The cost of a command whose work depends on the number of keys in the store, not on its own size.
const UNBOUNDED: usize = READS_MAX + 1;

/// Number of compares and operations in one transaction above which it counts as long. Nested transactions can have
/// hundreds of thousands.
const OPERATIONS_MAX: usize = 16 * 1024;

/// The decoded commands of one log entry.
pub struct DecodedBatch {
    pub(in crate::store) proposals: Vec<Result<Proposal, DecodeError>>,
    is_long: bool,
    /// Whether a command was compressed, which needs feature level 3.
    pub(in crate::store) is_compressed: bool,
    /// The leader's time in Unix milliseconds, which needs that level too.
    pub(in crate::store) stamp: Option<u64>,
}

impl DecodedBatch {
    /// Decodes the output of [`encode_batch`](crate::command::codec::encode_batch). A malformed command fails
    /// when it is applied.
    pub fn of(batch: &Bytes) -> Self {
        let proposals: Vec<_> = decode_batch(batch).collect();
        let cost: usize = proposals
            .iter()
            .flatten()
            .map(|proposal| reads(&proposal.command))
            .sum();
        Self {
            proposals,
            is_long: cost > READS_MAX,
            is_compressed: is_compressed(batch),
            stamp: stamp_of(batch),
        }
    }

    /// Whether applying it can take much longer than its size suggests: it deletes or compares a range, revokes
    /// a lease, or reads many records. Such a batch should not be applied on an async runtime's thread.
    pub fn is_long(&self) -> bool {
        self.is_long
    }
}

/// Returns the number of reads that `command` can need, or [`UNBOUNDED`].
fn reads(command: &Command) -> usize {
    match command.inner() {
        Command::Put(put) => put_reads(put),
        Command::DeleteRange(delete) if !delete.range_end.is_empty() => UNBOUNDED,
        Command::Txn(txn) if operations(txn) > OPERATIONS_MAX => UNBOUNDED,
        Command::Txn(txn) => txn_reads(txn),
        Command::LeaseRevoke { .. } => UNBOUNDED,
        _ => 0,
    }
}

fn operations(txn: &Txn) -> usize {
    let branches = txn.success.iter().chain(&txn.failure).map(|op| match op {
        TxnOp::Txn(nested) => 1 + operations(nested),
        _ => 1,
    });
    txn.compares.len() + branches.sum::<usize>()
}

fn put_reads(put: &Put) -> usize {
    put.ignore_value.into()
}

fn txn_reads(txn: &Txn) -> usize {
    let compares = txn.compares.iter().map(|compare| match compare.operand {
        _ if !compare.range_end.is_empty() => UNBOUNDED,
        CompareOperand::Value(_) => 1,
        _ => 0,
    });
    let operations = txn.success.iter().chain(&txn.failure).map(|op| match op {
        TxnOp::Put(put) => put_reads(put),
        TxnOp::DeleteRange(delete) if !delete.range_end.is_empty() => UNBOUNDED,
        TxnOp::DeleteRange(_) => 0,
        TxnOp::Range(range) => usize::from(!range.range_end.is_empty()),
        TxnOp::Txn(nested) => txn_reads(nested),
    });
    compares.chain(operations).sum()
}
