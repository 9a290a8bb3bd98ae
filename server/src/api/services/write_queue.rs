//! The fair queue in front of the Raft node: what a write costs, and how long it holds its permit for the window.

use bytes::Bytes;
use kelson_raft::node::Node;
use kelson_storage::command::{Command, CompareOperand, Range, Txn, TxnOp};
use kelson_storage::store::{ReadView, StoreReader};
use tokio::time::Instant;

use super::ServiceContext;
use crate::rpc::errors::ClientError;
use crate::rpc::fairness::{CALL_COST_BYTES, Patience, Permit, Window};

/// The cost of an operation, and of each key that apply visits for it, in bytes.
const KEY_COST_BYTES: u64 = 256;

/// The most keys that count for a read within a transaction. Apply leaves the rest of a long one to the responding member.
const READ_KEYS_MAX: u64 = 32;

/// The most keys that count for one write. Later writes may pass a waiting one by a multiple of its cost, so this bounds the
/// wait of a large delete.
const KEYS_MAX: u64 = 16 * 1024;

/// The memory of a decoded operation apart from its keys and values, in bytes.
const OPERATION_BYTES: u64 = size_of::<TxnOp>() as u64;

/// Adds up what a command costs.
struct Cost<'a> {
    reader: &'a StoreReader,
    /// Taken for the first operation on a range, so that a command on single keys needs no lock.
    view: Option<ReadView>,
    payload_bytes: u64,
    operations: u64,
    keys: u64,
}

impl Cost<'_> {
    fn add(&mut self, key: &Bytes, range_end: &Bytes, value_bytes: usize, keys_max: u64) {
        self.payload_bytes += (key.len() + range_end.len() + value_bytes) as u64;
        self.operations += 1;
        if !range_end.is_empty() {
            let count = Range {
                key: key.clone(),
                range_end: range_end.clone(),
                count_only: true,
                ..Range::default()
            };
            let view = self.view.get_or_insert_with(|| self.reader.view());
            self.keys += view.range(&count).map_or(0, |result| result.count).min(keys_max);
        }
    }

    fn add_txn(&mut self, txn: &Txn) {
        for compare in &txn.compares {
            let value_bytes = match &compare.operand {
                CompareOperand::Value(value) => value.len(),
                _ => 0,
            };
            self.add(&compare.key, &compare.range_end, value_bytes, u64::MAX);
        }
        for op in txn.success.iter().chain(&txn.failure) {
            match op {
                TxnOp::Put(put) => self.add(&put.key, &Bytes::new(), put.value.len(), 0),
                TxnOp::DeleteRange(delete) => self.add(&delete.key, &delete.range_end, 0, u64::MAX),
                TxnOp::Range(range) => self.add(&range.key, &range.range_end, 0, READ_KEYS_MAX),
                TxnOp::Txn(nested) => {
                    self.operations += 1;
                    self.add_txn(nested);
                }
            }
        }
    }
}

/// Returns the cost of `command` and the memory that it holds beside its request, both in bytes; `None` if it never waits. Compactions,
/// alarms and changes of users do not, because they are how an operator ends an overload.
fn cost_and_bytes(reader: &StoreReader, command: &Command) -> Option<(u64, u64)> {
    let mut cost = Cost {
        reader,
        view: None,
        payload_bytes: 0,
        operations: 0,
        keys: 0,
    };
    match command {
        Command::Put(put) => cost.add(&put.key, &Bytes::new(), put.value.len(), 0),
        Command::DeleteRange(delete) => cost.add(&delete.key, &delete.range_end, 0, u64::MAX),
        Command::Txn(txn) => cost.add_txn(txn),
        Command::LeaseGrant { .. } | Command::LeaseRevoke { .. } => {}
        _ => return None,
    }
    Some((
        cost.payload_bytes + (cost.operations + cost.keys).clamp(1, KEYS_MAX) * KEY_COST_BYTES,
        cost.operations * OPERATION_BYTES,
    ))
}

/// A write's permit, which is its share of the window.
pub(super) struct Admitted<'a> {
    node: &'a Node,
    /// `None` for a command that needs none.
    permit: Option<Permit<Window>>,
}

impl ServiceContext {
    /// Waits until `command` may be proposed. It can be refused with "too many requests", and is then not written.
    pub(super) async fn admit_write(&self, command: &Command) -> Result<Admitted<'_>, ClientError> {
        let (node, flow) = (&self.node, &self.caller.flow);
        // Mutant: writes are proposed in their order of arrival.
        let is_queued = !flow.is_none() && !kelson_storage::mutant!("unfair-write-order");
        let cost = if is_queued {
            cost_and_bytes(self.reader(), command)
        } else {
            None
        };
        let Some((cost, bytes)) = cost else {
            return Ok(Admitted { node, permit: None });
        };
        flow.add_load(cost.saturating_sub(CALL_COST_BYTES));
        let writes = &self.shared.fairness.writes;
        let mut waiter = self.waiter();
        waiter.bytes += bytes;
        let arrived = self.caller.arrived.unwrap_or_else(Instant::now);
        let timeout = node.request_timeout();
        match writes
            .enter(waiter, cost, Some(Patience { arrived, timeout }))
            .await
        {
            // The overload is only a consequence, and clients try another member after this error.
            Err(_) if arrived.elapsed() >= timeout && node.status().leader == 0 => Err(ClientError::NoLeader),
            entered => Ok(Admitted {
                node,
                permit: Some(entered?),
            }),
        }
    }
}

impl Admitted<'_> {
    /// Releases the permit of a write that has been applied, or has failed.
    pub(super) fn finish(mut self, is_applied: bool) {
        if let Some(permit) = self.permit.take()
            && is_applied
        {
            permit.succeed();
        }
    }
}

impl Drop for Admitted<'_> {
    /// A cancelled write stays in the log's pipeline, so it keeps its permit. A client could otherwise pass the window by
    /// giving up on each request.
    fn drop(&mut self) {
        if let Some(permit) = self.permit.take() {
            self.node.hold_while_pending(permit);
        }
    }
}
