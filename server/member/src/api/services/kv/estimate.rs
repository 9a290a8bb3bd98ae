//! Estimates of the size of a write's response, from the index as it is before the write is proposed.
//!
//! A write whose response cannot be sent should be refused before it is applied. Other writes can come in
//! between, so the estimates decide only whether to propose, never what is sent.

use bytes::Bytes;
use kelson_storage::command::{Command, DeleteRange, Range, Txn, TxnOp};
use kelson_storage::store::{ReadView, StoreReader};

use super::range_stream::has_filters;

/// Bytes that an operation adds to a transaction's response, not counting its records.
const OPERATION_BYTES: u64 = 32;

/// Whether the response to `command` can be more than a header.
pub(crate) fn may_return_records(command: &Command) -> bool {
    match command {
        Command::Put(put) => put.prev_kv,
        Command::DeleteRange(delete) => delete.prev_kv,
        _ => true,
    }
}

/// Returns an upper estimate of the response's size: the bytes of all records that `command` names, in its
/// larger branch, ignoring limits and filters.
pub(crate) fn bytes_at_most(view: &ReadView, command: &Command) -> usize {
    let bytes = match command {
        Command::Put(put) => span_bytes(view, &put.key, &Bytes::new()),
        Command::DeleteRange(delete) => span_bytes(view, &delete.key, &delete.range_end),
        Command::Txn(txn) => txn_at_most(view, txn),
        _ => 0,
    };
    usize::try_from(bytes).unwrap_or(usize::MAX)
}

fn txn_at_most(view: &ReadView, txn: &Txn) -> u64 {
    let records = |op: &TxnOp| match op {
        TxnOp::Range(range) if !range.count_only => view.record_bytes(range),
        TxnOp::Put(put) if put.prev_kv => span_bytes(view, &put.key, &Bytes::new()),
        TxnOp::DeleteRange(delete) if delete.prev_kv => span_bytes(view, &delete.key, &delete.range_end),
        TxnOp::Txn(nested) => txn_at_most(view, nested),
        _ => 0,
    };
    let branch = |ops: &[TxnOp]| ops.iter().map(|op| OPERATION_BYTES + records(op)).sum::<u64>();
    branch(&txn.success).max(branch(&txn.failure))
}

/// Returns a lower estimate of the response's size: the bytes of the records that `command` returns whichever
/// branch runs. It counts only reads of whole key ranges, so a command on single keys costs no index lookup.
pub(crate) fn bytes_at_least(reader: &StoreReader, command: &Command) -> usize {
    let bytes = match command {
        Command::DeleteRange(delete) => delete_at_least(reader, delete),
        Command::Txn(txn) if txn.compares.is_empty() => branch_at_least(reader, &txn.success),
        Command::Txn(txn) => branch_at_least(reader, &txn.success).min(branch_at_least(reader, &txn.failure)),
        _ => 0,
    };
    usize::try_from(bytes).unwrap_or(usize::MAX)
}

fn branch_at_least(reader: &StoreReader, ops: &[TxnOp]) -> u64 {
    let mut bytes = 0;
    for op in ops {
        match op {
            TxnOp::Range(range) if returns_whole_span(range) => bytes += reader.view().record_bytes(range),
            TxnOp::Range(_) => {}
            // A write can shrink what later operations return.
            TxnOp::DeleteRange(delete) => return bytes + delete_at_least(reader, delete),
            TxnOp::Put(_) | TxnOp::Txn(_) => break,
        }
    }
    bytes
}

fn delete_at_least(reader: &StoreReader, delete: &DeleteRange) -> u64 {
    if !delete.prev_kv || delete.range_end.is_empty() {
        return 0;
    }
    span_bytes(&reader.view(), &delete.key, &delete.range_end)
}

fn returns_whole_span(range: &Range) -> bool {
    let is_reduced = range.limit > 0 || range.keys_only || range.count_only || has_filters(range);
    !range.range_end.is_empty() && range.revision == 0 && !is_reduced
}

fn span_bytes(view: &ReadView, key: &Bytes, range_end: &Bytes) -> u64 {
    view.record_bytes(&Range { key: key.clone(), range_end: range_end.clone(), ..Range::default() })
}
