//! Per-key linearizability checker: searches for a valid order using only values and versions.
//!
//! A history is linearizable if it is for each key, so keys are judged one by one; a call on several keys is, for each
//! of them, a call on that key. Revisions in headers are not looked at, so that a wrong revision cannot excuse a wrong
//! value: this judge and `order` reach their verdicts on different ways. Compares with revisions take the header of the
//! acknowledged write they name, and hold or not, as may be, for unknown writes.
//!
//! Each unknown call that may or may not have happened doubles what is to be searched. Where that is too much, the search
//! is told what [`Timeline`] knows of them: which never happened, and from when to when the others can have. Of what was
//! acknowledged it is told nothing.
//!
//! Not judged: serializable and historical reads, keys that are ever attached to a lease.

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
                let stuck = history
                    .operations
                    .get(stuck)
                    .map(|index| describe(&evidence.operations[*index]));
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
    let span = Span {
        call: change.not_before.min(change.not_after),
        ret: change.not_after,
    };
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
            Some(Span {
                call: operation.call,
                ret: operation.ret,
            })
        }
    });
    search(history, &history.spans, limits.search_steps)
}
