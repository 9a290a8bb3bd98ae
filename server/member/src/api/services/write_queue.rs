//! Admission control for writes: they wait here, in a queue that is fair to each client, before they are
//! proposed to Raft.
//!
//! * The *cost* of a write estimates the work of replicating and applying it. Its unit is bytes: those of the
//!   write's keys and values, plus a fixed amount for each operation and for each key that apply must visit.
//! * The *window* is the total cost that may be proposed and not yet applied. Raft's own pipeline is first
//!   in, first out, so a small write would wait there behind a flood from another client. The window keeps
//!   that pipeline short, and moves the waiting to this queue, where the small write can go first.
//! * A *permit* is one write's share of the window. The write holds it from its admission until it is applied
//!   or has failed.
//! * A *flow* is the requests of one client connection. Requests that the member makes itself have none, and
//!   never wait.
//!
//! Each member has its own window, so a flood through one member delays a write through another by about one
//! window. The revocation of a lease costs as much as one operation, however many keys it has. With
//! `--fairness=false` nothing waits here, and only the node's limit on writes in flight applies.

use bytes::Bytes;
use kelson_raft::node::Node;
use kelson_shared::rpc::errors::ClientError;
use kelson_storage::command::{Command, CompareOperand, Range, Txn, TxnOp};
use kelson_storage::store::{ReadView, StoreReader};
use tokio::time::Instant;

use super::Call;
use crate::rpc::fairness::{CALL_COST_BYTES, Patience, Permit, Window};

/// The cost of an operation, and of each key that apply visits for it, in bytes.
const KEY_COST_BYTES: u64 = 256;

/// Maximum number of keys that count for a range read within a transaction. Apply does not read a large range
/// itself, but leaves that to the member that responds.
const READ_KEYS_MAX: u64 = 32;

/// Maximum number of keys that count for one write. The more a waiting write costs, the more later writes may
/// overtake it, so this bounds the wait of a large delete.
const KEYS_MAX: u64 = 16 * 1024;

/// The memory of a decoded operation apart from its keys and values, in bytes.
const OPERATION_BYTES: u64 = size_of::<TxnOp>() as u64;

/// The resources that a write takes.
struct Demand {
    /// Its share of the window, in bytes of cost.
    cost: u64,
    /// The memory of its decoded operations, which it holds in addition to its request while it waits.
    memory_bytes: u64,
}

/// Adds up the parts of a command from which its cost is computed.
struct Tally<'a> {
    reader: &'a StoreReader,
    /// A view of the store for counting keys. It is taken only for the first operation on a range, so that a
    /// command on single keys needs no lock.
    view: Option<ReadView>,
    /// The bytes of all keys and values.
    payload_bytes: u64,
    operations: u64,
    /// The number of keys that the operations on ranges currently cover.
    keys: u64,
}

impl Tally<'_> {
    /// Adds one operation. If it has a `range_end`, up to `keys_max` keys of its range count too.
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

    /// Adds the comparisons and both branches, because only apply knows which branch will run.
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

/// Returns the demand of `command`, or `None` if it never waits. Compactions, alarms and changes of users
/// never do, because they are how an operator ends an overload.
fn demand_of(reader: &StoreReader, command: &Command) -> Option<Demand> {
    let mut tally = Tally { reader, view: None, payload_bytes: 0, operations: 0, keys: 0 };
    match command {
        Command::Put(put) => tally.add(&put.key, &Bytes::new(), put.value.len(), 0),
        Command::DeleteRange(delete) => tally.add(&delete.key, &delete.range_end, 0, u64::MAX),
        Command::Txn(txn) => tally.add_txn(txn),
        Command::LeaseGrant { .. } | Command::LeaseRevoke { .. } => {}
        _ => return None,
    }
    Some(Demand {
        cost: tally.payload_bytes + (tally.operations + tally.keys).clamp(1, KEYS_MAX) * KEY_COST_BYTES,
        memory_bytes: tally.operations * OPERATION_BYTES,
    })
}

/// A write that may be proposed. It holds the write's permit.
pub(super) struct Admitted<'a> {
    node: &'a Node,
    /// `None` for a command that needs none.
    permit: Option<Permit<Window>>,
}

impl Call {
    /// Waits until `command` may be proposed. It can be refused with "too many requests", and is then not
    /// written.
    pub(super) async fn admit_write(&self, command: &Command) -> Result<Admitted<'_>, ClientError> {
        let (node, flow) = (&self.node, &self.caller.flow);
        // Mutant: writes are proposed in their order of arrival.
        let is_queued = !flow.is_none() && !kelson_storage::mutant!("unfair-write-order");
        let demand = if is_queued { demand_of(self.reader(), command) } else { None };
        let Some(Demand { cost, memory_bytes }) = demand else {
            return Ok(Admitted { node, permit: None });
        };
        // Every call has already added `CALL_COST_BYTES` to its client's load.
        flow.add_load(cost.saturating_sub(CALL_COST_BYTES));
        let writes = &self.fairness.writes;
        let mut waiter = self.waiter();
        waiter.bytes += memory_bytes;
        let arrived = self.caller.arrived.unwrap_or_else(Instant::now);
        let timeout = node.request_timeout();
        match writes.enter(waiter, cost, Some(Patience { arrived, timeout })).await {
            // Without a leader the queue cannot move. "No leader" names that cause, and makes clients try
            // another member.
            Err(_) if arrived.elapsed() >= timeout && node.status().leader == 0 => Err(ClientError::NoLeader),
            entered => Ok(Admitted { node, permit: Some(entered?) }),
        }
    }
}

impl Admitted<'_> {
    /// Releases the permit of a write that has been applied, or has failed. Only the latency of an applied
    /// write adjusts the window.
    pub(super) fn finish(mut self, is_applied: bool) {
        if let Some(permit) = self.permit.take()
            && is_applied
        {
            permit.succeed();
        }
    }
}

impl Drop for Admitted<'_> {
    /// A write whose client has canceled it stays in the log's pipeline, so it keeps its permit until it
    /// ends. A client could otherwise exceed the window by canceling each request.
    fn drop(&mut self) {
        if let Some(permit) = self.permit.take() {
            self.node.hold_while_pending(permit);
        }
    }
}
