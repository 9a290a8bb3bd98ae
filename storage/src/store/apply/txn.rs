//! Applies transactions: runs the operations on the path that [`compare`] has chosen and checked.

use super::Executed;
use super::compare::{self, Before, Decisions, Undecided};
use super::guard::Applying;
use crate::command::{Txn, TxnOp};
use crate::error::{Fault, Rejected};
use crate::mutant;
use crate::mvcc::range::Reading;
use crate::store::outcome::{TxnApplied, TxnOpApplied};
use crate::store::response::Responder;
use crate::store::state::State;

impl Applying<'_> {
    /// Applies `txn` as a whole, or rejects it. Every check precedes the first write, because writes cannot
    /// be rolled back.
    pub(super) fn txn(&mut self, txn: &Txn, responder: &mut Responder<'_>) -> Executed<TxnApplied> {
        let decided = self.decide(txn).and_then(|decisions| {
            let lease_exists = |id| self.leases.ttl(id).is_some();
            self.before().check(txn, &decisions, lease_exists)?;
            Ok(decisions)
        });
        match decided {
            Ok(decisions) => self.run_txn(txn, &decisions, responder).map(Ok),
            Err(Undecided::Rejected(rejected)) => {
                // Mutant: a transaction that was rejected for an unknown lease takes a revision.
                if mutant!("rejected-txn-revision") && rejected == Rejected::LeaseNotFound {
                    self.revision += 1;
                }
                // Mutant: a rejected transaction keeps its first write.
                if mutant!("rejected-txn-writes")
                    && let Some(TxnOp::Put(first)) = txn.success.first()
                    && self.check_put(first).is_ok()
                {
                    self.put(first, responder)?;
                }
                Ok(Err(rejected))
            }
            Err(Undecided::Fault(fault)) => Err(fault),
            Err(Undecided::Lost(revision)) => Err(self.row_missing(revision)),
        }
    }

    /// Returns the current state, as the one against which a transaction is evaluated.
    fn before(&self) -> Before<'_, State> {
        Before { state: self.reading(), compacted: self.compacted }
    }

    /// Evaluates the comparisons. In a long entry it releases the state lock meanwhile, because they can
    /// cover many keys.
    fn decide(&mut self, txn: &Txn) -> Result<Decisions, Undecided> {
        if !self.is_long() {
            return self.before().decide(txn);
        }
        let (present, compacted) = (self.revision, self.compacted);
        self.scan(|root, records| {
            let state = Reading { root, present, records };
            Before { state, compacted }.decide(txn)
        })
    }

    /// Runs the branches that `decisions` select, and counts the transaction for the metrics.
    fn run_txn(
        &mut self,
        txn: &Txn,
        decisions: &Decisions,
        responder: &mut Responder<'_>,
    ) -> Result<TxnApplied, Fault> {
        let mut decisions = decisions.iter();
        let operations_before = self.operations.sum();
        let applied = self.run_branch(txn, &mut decisions, responder)?;
        // etcd's metric counts only transactions that have run several operations.
        let is_compound = self.operations.sum() > operations_before + 1;
        self.operations.txns += u64::from(is_compound);
        assert!(
            decisions.next().is_none() || mutant!("compare-sees-siblings"),
            "a decided transaction was not run"
        );
        Ok(applied)
    }

    /// Runs the branch of `txn` that the next of `decisions` selects. Nested transactions take the decisions
    /// after it.
    fn run_branch(
        &mut self,
        txn: &Txn,
        decisions: &mut dyn Iterator<Item = bool>,
        responder: &mut Responder<'_>,
    ) -> Result<TxnApplied, Fault> {
        let succeeded = decisions.next().expect("one decision per transaction on the path");
        let branch = compare::branch(txn, succeeded);
        // Each put makes one event. A vector that grew by doubling would have spare room, which the event
        // ring would keep. Only nested transactions let it double, because each would otherwise move it.
        let puts = branch.iter().filter(|op| matches!(op, TxnOp::Put(_))).count();
        if self.events.is_empty() {
            self.events.reserve_exact(puts);
        } else {
            self.events.reserve(puts);
        }
        let mut responses = Vec::with_capacity(branch.len());
        for op in branch {
            responses.push(match op {
                TxnOp::Range(range) => {
                    self.operations.ranges += 1;
                    TxnOpApplied::Range {
                        revision: self.reading().present,
                        result: responder.range(self, range)?,
                    }
                }
                TxnOp::Put(put) => {
                    let prev_kv = self.put(put, responder)?;
                    TxnOpApplied::Put { revision: self.revision + 1, prev_kv }
                }
                TxnOp::DeleteRange(delete) => {
                    let deleted = self.delete_range(delete, responder)?;
                    TxnOpApplied::DeleteRange { revision: self.reading().present, deleted }
                }
                TxnOp::Txn(nested) if mutant!("compare-sees-siblings") => {
                    // Mutant: a nested transaction's compares see what its siblings have written.
                    let now = self.before().decide(nested).unwrap_or_default();
                    TxnOpApplied::Txn(self.run_branch(nested, &mut now.iter(), responder)?)
                }
                TxnOp::Txn(nested) => {
                    crate::cover!("txn_of_nested_branches");
                    TxnOpApplied::Txn(self.run_branch(nested, decisions, responder)?)
                }
            });
            self.wrote();
        }
        Ok(TxnApplied { succeeded, responses })
    }
}
