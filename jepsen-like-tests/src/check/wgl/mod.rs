//! Per-key linearizability checker: searches for a valid order using only values and versions. The name
//! stands for Wing, Gong and Lowe, whose algorithm it uses.
//!
//! Each key is checked separately, and a call on several keys counts as one call on each of them. The search
//! does not order calls by the revisions in their headers, so a wrong revision cannot hide a wrong value.
//! That makes this checker independent of `order`.
//!
//! A transaction's comparison with a revision is evaluated with the header of the write that it refers to. If
//! the outcome of that write is unknown, the comparison may have either result.
//!
//! Each call with an unknown outcome doubles the search space. After [`STEPS_UNTOLD`] steps, the search
//! therefore starts again with hints from `order`'s [`Timeline`]: which of those calls took effect, and in
//! which interval. It takes no hint about an acknowledged call.
//!
//! The checker skips serializable reads, reads of a past revision, and keys that are ever attached to a
//! lease.

mod project;
mod search;
#[cfg(test)]
mod tests;

use std::collections::HashMap;

use crate::check::order::{Change, Maker, Timeline};
use crate::check::{Evidence, Limits, Verdict, describe};
use crate::history::Blob;

use project::KeyHistory;
use search::{Found, Span, search};

/// Steps of a search that is told nothing, where there is something to tell.
const STEPS_UNTOLD: u64 = 100_000;

/// Checks all keys. `known` is what `order` found, if it found anything.
pub fn check(evidence: &Evidence<'_>, known: Option<&Timeline>, limits: &Limits) -> Verdict {
    let mut findings = Vec::new();
    let mut undecided = Vec::new();
    let fates = known.and_then(fates);
    for (key, mut history) in project::split(&evidence.operations) {
        match decide(&key, &mut history, evidence, fates.as_ref(), limits) {
            Found::Linearizable => {}
            Found::Undecided => undecided.push(format!("key {key}: undecided ({})", history.size())),
            Found::Illegal { taken, stuck } => {
                let stuck = history.operations.get(stuck).map(|index| describe(&evidence.operations[*index]));
                findings.push(format!(
                    "key {key} is not linearizable: {taken} of {} calls have an order, but no order explains {}",
                    history.spans.len(),
                    stuck.unwrap_or_default()
                ));
            }
        }
    }
    if findings.is_empty() && !undecided.is_empty() {
        return Verdict::Invalid(undecided.join("\n"));
    }
    Verdict::from_findings(&findings)
}

/// What calls changed, by id. None if some change is a guess.
fn fates(timeline: &Timeline) -> Option<HashMap<u64, &Change>> {
    let mut fates = HashMap::new();
    for change in &timeline.changes {
        if change.guessed {
            return None;
        }
        if let Maker::Call(id) = change.maker {
            fates.insert(id, change);
        }
    }
    Some(fates)
}

/// From when to when `change` can have happened to `key`; none if it left that key as it was.
fn span_of(change: &Change, key: &Blob) -> Option<Span> {
    let span = Span { call: change.not_before.min(change.not_after), ret: change.not_after };
    let mut events = change.events.iter();
    events.any(|event| event.kv.key == *key).then_some(span)
}

fn decide(
    key: &Blob,
    history: &mut KeyHistory,
    evidence: &Evidence<'_>,
    fates: Option<&HashMap<u64, &Change>>,
    limits: &Limits,
) -> Found {
    let Some(fates) = fates else {
        return search(history, &history.spans, limits.search_steps);
    };
    let found = search(history, &history.spans, STEPS_UNTOLD.min(limits.search_steps));
    if found != Found::Undecided {
        return found;
    }
    history.tell(|index| {
        let operation = &evidence.operations[index];
        if operation.is_unknown() {
            fates.get(&operation.id).and_then(|change| span_of(change, key))
        } else {
            Some(Span { call: operation.call, ret: operation.ret })
        }
    });
    search(history, &history.spans, limits.search_steps)
}
