//! Reads the past events of a key span through the index, without reading the rows of other keys.
//!
//! The index has each key's newest record, and the history links lead from there to the older ones. Both are
//! in memory, so a walk lists the span's changes first, and then reads only their rows.

use std::ops::ControlFlow;
use std::sync::Arc;

use parking_lot::MutexGuard;

use super::SpanHistory;
use super::scan::event_batches;
use crate::error::Fault;
use crate::mvcc::index::IndexRoot;
use crate::mvcc::range::{Records, Span};
use crate::revision::Revision;
use crate::store::Shared;
use crate::store::recovery::FIRST_REVISION;
use crate::store::state::row_missing;

/// A walk keeps only this many of the oldest changes that it finds, plus the rest of their last revision.
/// This bounds its memory; the next call finds the newer changes again.
const CHANGES_KEPT: usize = if cfg!(test) { 4 } else { 4096 };

/// Number of history links that a walk follows before it releases the state lock to apply.
const LINKS_PER_LOCK: usize = if cfg!(test) { 3 } else { 1024 };

/// Returns about `bytes` of the events of `span` from main revision `from` on.
///
/// Returns `None` if the caller has to scan instead: the walk would visit more than `steps_max` keys and
/// links, the links do not reach back to `from`, or a compaction or a snapshot has interfered.
pub(super) fn read(
    shared: &Shared,
    span: Span<'_>,
    from: u64,
    bytes: usize,
    steps_max: u64,
) -> Result<Option<SpanHistory>, Fault> {
    let state = shared.state.lock();
    let (root, present, generation) = (state.visible_root(), state.revision, state.generation);
    let compacted = state.compacted;
    // The links of the compact revision itself are not needed: of its changes, only each key's last one
    // counts.
    let first_linked = from.max(compacted.unwrap_or(0) + 1).max(FIRST_REVISION + 1);
    let is_linked = state.history.first_main() <= first_linked && compacted <= Some(from);
    drop(state);
    if !is_linked {
        return Ok(None);
    }
    let mut changes = Changes::new(from, first_linked, present, steps_max);
    if changes.find(shared, &root, span).is_break() {
        return Ok(None);
    }

    let mut history = SpanHistory { next: changes.end, ..SpanHistory::default() };
    let (mut rows, mut missing) = (Vec::new(), None);
    for of_one_revision in changes.revisions.chunk_by(|one, other| one.main == other.main) {
        if history.read_bytes >= bytes && !rows.is_empty() {
            history.next = of_one_revision[0].main;
            break;
        }
        for (revision, row) in of_one_revision.iter().zip(shared.rows(of_one_revision)?) {
            match row {
                Some(row) => {
                    history.read_bytes += row.kv.len();
                    rows.push((*revision, row));
                }
                None => missing = Some(*revision),
            }
        }
    }

    // This check comes last, because links and rows may have been deleted while they were read.
    let state = shared.state.lock();
    let tables = Arc::clone(&state.tables);
    if state.generation != generation || (state.compacted != compacted && state.compacted >= Some(from)) {
        return Ok(None);
    }
    drop(state);
    if let Some(revision) = missing {
        return Err(row_missing(&tables, revision));
    }
    history.batches = event_batches(&rows, compacted);
    Ok(Some(history))
}

/// Collects the revisions of a span's oldest changes, from the main revision `from` on.
struct Changes {
    from: u64,
    /// The first main revision whose links are followed.
    first_linked: u64,
    /// Every change of the main revisions `from..end` that has been visited.
    revisions: Vec<Revision>,
    end: u64,
    /// The length of `revisions` at which the newer ones are dropped.
    length_max: usize,
    /// Records whose links have not been followed yet.
    unvisited: Vec<Revision>,
    /// Number of further keys and links that may be visited.
    steps_left: u64,
}

impl Changes {
    fn new(from: u64, first_linked: u64, present: u64, steps_max: u64) -> Self {
        Self {
            from,
            first_linked,
            revisions: Vec::new(),
            end: from.max(present + 1),
            length_max: 2 * CHANGES_KEPT,
            unvisited: Vec::new(),
            steps_left: steps_max,
        }
    }

    /// Collects the changes of `span` in ascending order. Breaks if the steps run out.
    fn find(&mut self, shared: &Shared, root: &IndexRoot, span: Span<'_>) -> ControlFlow<()> {
        let mut flow = ControlFlow::Continue(());
        span.for_each(root, |_, newest| {
            flow = self.visit_key(shared, newest.modified);
            flow
        });
        flow?;
        self.follow_links(shared)?;
        self.revisions.sort_unstable();
        ControlFlow::Continue(())
    }

    fn visit_key(&mut self, shared: &Shared, newest: Revision) -> ControlFlow<()> {
        self.step()?;
        if newest.main >= self.from {
            self.unvisited.push(newest);
        }
        if self.unvisited.len() >= LINKS_PER_LOCK {
            self.follow_links(shared)?;
        }
        ControlFlow::Continue(())
    }

    /// Collects the unvisited records, and their predecessors back to `from`.
    fn follow_links(&mut self, shared: &Shared) -> ControlFlow<()> {
        while !self.unvisited.is_empty() {
            let state = shared.state.lock();
            for _ in 0..LINKS_PER_LOCK {
                let Some(revision) = self.unvisited.pop() else {
                    break;
                };
                self.step()?;
                if revision.main < self.end {
                    self.revisions.push(revision);
                }
                let previous = state.history.previous(revision);
                let counts =
                    |previous: &Revision| revision.main >= self.first_linked && previous.main >= self.from;
                self.unvisited.extend(previous.filter(counts));
            }
            MutexGuard::unlock_fair(state);
            if self.revisions.len() >= self.length_max {
                self.drop_newer();
            }
        }
        ControlFlow::Continue(())
    }

    /// Keeps the oldest [`CHANGES_KEPT`] changes, without splitting a main revision.
    fn drop_newer(&mut self) {
        let (_, last_kept, _) = self.revisions.select_nth_unstable(CHANGES_KEPT - 1);
        let end = last_kept.main + 1;
        self.revisions.retain(|revision| revision.main < end);
        self.end = end;
        self.length_max = 2 * self.revisions.len();
    }

    fn step(&mut self) -> ControlFlow<()> {
        let Some(left) = self.steps_left.checked_sub(1) else {
            return ControlFlow::Break(());
        };
        self.steps_left = left;
        ControlFlow::Continue(())
    }
}
