//! The reads that only a command's response needs: the ranges of a transaction, and `prev_kv`.
//!
//! These reads change no state and cannot cause a rejection, so they need not be the same on all members.
//! Only the member whose client is waiting makes them. It reads small, cached results during apply. For any
//! other result it *defers* the read: it saves what the operation saw (`saved_keys.rs`), and the request's
//! handler reads from that later. A large response therefore does not delay the commands after it.

mod saved_keys;

use std::sync::Arc;

use bytes::Bytes;

use self::saved_keys::{Saved, SavedKeys};
use super::outcome::{Applied, TxnApplied, TxnOpApplied};
use super::query::{Basis, RangeQuery, named_revision};
use super::state::State;
use super::{ReadError, Shared};
use crate::command::{Command, Range};
use crate::error::Fault;
use crate::mvcc::index::KeyMeta;
use crate::mvcc::range::{FOUND_BYTES, RangeResult, Span};
use crate::revision::Revision;
use crate::sys::budget;

/// How apply reads the records of one command's response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ResponseReads {
    /// No client waits on this member. Nothing is read, and the outcome has empty ranges and no previous
    /// pairs.
    Skip,
    /// Apply reads everything, whatever its size.
    Inline,
    /// Apply reads what is small and cached. If anything else remains, the outcome is [`Applied::Deferred`].
    Defer {
        /// Bytes that apply may read for this command.
        inline_bytes: usize,
    },
}

/// A response whose records have not all been read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DeferredResponse {
    /// The response, with an empty result in place of each deferred read.
    pub outline: Applied,
    /// The deferred reads by operation number, ascending. Ranges, puts and deletes are numbered from 0 in
    /// execution order, across nested transactions.
    pub reads: Vec<(usize, RangeQuery)>,
}

impl DeferredResponse {
    /// Returns the complete response, or `None` if its records need more than `bytes_max` of memory.
    pub fn read_within(&self, mut bytes_max: usize) -> Result<Option<Applied>, ReadError> {
        let mut results = Vec::with_capacity(self.reads.len());
        for (operation, query) in &self.reads {
            let Some(result) = query.read_within(&mut bytes_max)? else {
                return Ok(None);
            };
            results.push((*operation, result));
        }
        let mut results = results.into_iter().peekable();
        let mut operations = 0..;
        let mut next = || {
            let number = operations.next();
            let found = results.next_if(|(operation, _)| Some(*operation) == number);
            found.map(|(_, result)| result)
        };
        let mut applied = self.outline.clone();
        match &mut applied {
            Applied::Put { prev_kv } => *prev_kv = next().and_then(|mut result| result.kvs.pop()),
            Applied::DeleteRange(deleted) => deleted.prev_kvs = next().unwrap_or_default().kvs,
            Applied::Txn(txn) => fill(txn, &mut next),
            _ => {}
        }
        Ok(Some(applied))
    }
}

/// Fills in the deferred results. `next` is called once per operation and returns `None` if it was not
/// deferred.
fn fill(txn: &mut TxnApplied, next: &mut dyn FnMut() -> Option<RangeResult>) {
    for response in &mut txn.responses {
        if let TxnOpApplied::Txn(nested) = response {
            fill(nested, next);
            continue;
        }
        match (response, next()) {
            (TxnOpApplied::Range { result, .. }, Some(read)) => *result = read,
            (TxnOpApplied::Put { prev_kv, .. }, Some(mut read)) => *prev_kv = read.kvs.pop(),
            (TxnOpApplied::DeleteRange { deleted, .. }, Some(read)) => deleted.prev_kvs = read.kvs,
            _ => {}
        }
    }
}

/// Whether the response to `command` may contain records.
pub(super) fn may_read(command: &Command) -> bool {
    match command.inner() {
        Command::Put(put) => put.prev_kv,
        Command::DeleteRange(delete) => delete.prev_kv,
        Command::Txn(_) => true,
        _ => false,
    }
}

/// Makes or defers the response reads of the command that is being applied.
pub(super) struct Responder<'a> {
    shared: &'a Arc<Shared>,
    mode: ResponseReads,
    /// Operations seen so far.
    operations: usize,
    /// The deferred reads. Each has its operation number, its range and, unless the range names a revision,
    /// the state that the operation saw.
    deferred: Vec<(usize, Range, Option<Moment>)>,
    saved_keys: SavedKeys,
}

/// The state that a deferred read must see. [`Responder::finish`] turns it into a [`Basis`].
struct Moment {
    /// The index entries that the read needs, as they were at its operation.
    keys: Saved,
    /// The main revision that `keys` shows. Within a transaction, `keys` may have only its first changes.
    present: u64,
    /// The newest main revision whose changes are all in `keys`.
    complete: u64,
}

impl<'a> Responder<'a> {
    pub(crate) fn new(shared: &'a Arc<Shared>, mode: ResponseReads) -> Self {
        Self { shared, mode, operations: 0, deferred: Vec::new(), saved_keys: SavedKeys::default() }
    }

    /// Handles a put or delete, before it changes `state`. Returns the pairs it replaces if they are `wanted`
    /// and read inline.
    pub(crate) fn previous(
        &mut self,
        state: &State,
        wanted: bool,
        key: &Bytes,
        range_end: &Bytes,
    ) -> Result<Vec<Bytes>, Fault> {
        if !wanted {
            // The operation still takes a number, because the results are matched to the operations by
            // position.
            self.operations += 1;
            return Ok(Vec::new());
        }
        let range = Range { key: key.clone(), range_end: range_end.clone(), ..Range::default() };
        Ok(self.range(state, &range)?.kvs)
    }

    /// Must be called before each change of a key. The change has `revision`, and replaces the entry `old`.
    pub(crate) fn before_change(&mut self, state: &State, revision: Revision, old: Option<KeyMeta>) {
        self.saved_keys.before_change(&state.index, revision, old);
    }

    /// Handles a range. Returns its result if it is read inline, and an empty one otherwise.
    pub(crate) fn range(&mut self, state: &State, range: &Range) -> Result<RangeResult, Fault> {
        let operation = self.operations;
        self.operations += 1;
        let reading = state.reading();
        let read = match &mut self.mode {
            ResponseReads::Skip => return Ok(RangeResult::default()),
            ResponseReads::Inline => reading.range(range)?,
            ResponseReads::Defer { inline_bytes } => {
                let cost = inline_cost(state, range);
                if let Some(left) = cost.and_then(|cost| inline_bytes.checked_sub(cost))
                    && let Ok(read) = budget::without_waiting(|| reading.range(range))
                {
                    *inline_bytes = left;
                    read?
                } else {
                    let span = Span::of(&range.key, &range.range_end);
                    let moment = cost.map(|_| Moment {
                        keys: self.saved_keys.save(&state.index, span),
                        present: reading.present,
                        complete: state.revision,
                    });
                    self.deferred.push((operation, range.clone(), moment));
                    return Ok(RangeResult::default());
                }
            }
        };
        match read.damaged(state.compacted) {
            Some(missing) => Err(state.row_missing(missing)),
            None => Ok(read.result),
        }
    }

    /// Attaches the deferred reads to `applied` and pins their records. To be called once the command's
    /// revision is complete, under the same lock, so that no compaction comes in between.
    pub(crate) fn finish(self, state: &State, applied: Applied) -> Applied {
        if self.deferred.is_empty() {
            return applied;
        }
        let view_of = self.saved_keys.finish(&state.index);
        let reads = self.deferred.into_iter().map(|(operation, range, moment)| {
            let (basis, earlier) = match moment {
                Some(Moment { keys, present, complete }) => {
                    let (root, earlier) = view_of(keys);
                    (Basis { root, present, complete }, Some(earlier))
                }
                // The range names a revision, so it uses the index as it is after the command. Counting the
                // keys at a past revision starts from the count in the root, and undoes the changes of whole
                // revisions. A root from the middle of a transaction would give a wrong count.
                None => {
                    let basis =
                        Basis { root: state.index.root(), present: state.revision, complete: state.revision };
                    (basis, None)
                }
            };
            let query = RangeQuery::seeing(earlier, self.shared, state, basis, &range, true);
            (operation, query)
        });
        Applied::Deferred(Box::new(DeferredResponse { outline: applied, reads: reads.collect() }))
    }
}

/// Returns an upper bound on the bytes that reading `range` takes; `None` if it names a revision, because the
/// index has only the sizes of the newest records.
fn inline_cost(state: &State, range: &Range) -> Option<usize> {
    if named_revision(range).is_some() {
        return None;
    }
    if range.count_only {
        return Some(0);
    }
    let (span, root) = (Span::of(&range.key, &range.range_end), state.index.view());
    let keys = match span {
        Span::Key(_) => 1,
        Span::From(..) => span.count(root),
    };
    Some(usize::try_from(span.bytes(root) + keys * FOUND_BYTES as u64).unwrap_or(usize::MAX))
}

#[cfg(test)]
mod tests;
