//! [`NamespaceHistory`]: finds the revisions of a namespace's last deletion.
//!
//! Kubernetes marks the namespace, deletes its objects, and deletes the namespace's own key last.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use kelson_shared::base::key_text::escape;
use kelson_storage::key_value::KeyValue;

use crate::backup::kubernetes::value::{Phase, deletion_time};
use crate::common::output::{CommandError, say};

/// Seconds by which the clocks of kube-apiserver and of the members may differ.
const SKEW_SECONDS_MAX: u64 = 3600;

/// The changes of a namespace's own key. They can be added in any order.
pub(crate) struct NamespaceHistory {
    key: Vec<u8>,
    /// The phase after each revision; `None` after a deletion.
    phases: BTreeMap<u64, Option<Phase>>,
    /// The revision of the newest marked value, and the time of its mark in Unix seconds.
    marked_at: Option<(u64, Option<u64>)>,
}

/// The last deletion, as far as the known changes show it.
struct Deletion {
    /// The revision of the oldest change that belongs to it.
    first: u64,
    /// The revision that has deleted the namespace's key, unless the namespace is still terminating.
    last: Option<u64>,
    /// Whether a known change precedes `first`.
    has_predecessor: bool,
}

impl NamespaceHistory {
    pub(super) fn new(key: Vec<u8>) -> Self {
        Self { key, phases: BTreeMap::new(), marked_at: None }
    }

    /// Takes a change of any key.
    pub(crate) fn observe(&mut self, revision: u64, kv: &KeyValue<'_>) {
        if kv.key == self.key {
            let phase = (kv.version != 0).then(|| Phase::of_namespace(kv.value));
            if phase == Some(Phase::Terminating) {
                self.marked_at = self.marked_at.max(Some((revision, deletion_time(kv.value))));
            }
            self.phases.insert(revision, phase);
        }
    }

    /// Whether no change before the Unix millisecond `time_ms` can belong to the last deletion, given that
    /// all later changes are known.
    pub(crate) fn is_complete_from(&self, time_ms: u64) -> bool {
        let is_before_mark = |seconds: u64| time_ms / 1000 + SKEW_SECONDS_MAX < seconds;
        self.last_deletion().is_some_and(|deletion| {
            deletion.has_predecessor
                || self.marked_at.and_then(|(_, seconds)| seconds).is_some_and(is_before_mark)
        })
    }

    fn last_deletion(&self) -> Option<Deletion> {
        let is_part = |phase: &Option<Phase>| matches!(phase, None | Some(Phase::Terminating));
        let mut changes = self.phases.iter().rev().skip_while(|(_, phase)| !is_part(phase)).peekable();
        let (&newest, phase) = changes.next()?;
        let mut first = newest;
        while let Some((&revision, _)) = changes.next_if(|(_, phase)| **phase == Some(Phase::Terminating)) {
            first = revision;
        }
        // The deletion of a namespace that was put back while it was terminating ends there.
        let next = self.phases.range(newest + 1..).next().map(|(revision, _)| revision - 1);
        Some(Deletion {
            first,
            last: if phase.is_none() { Some(newest) } else { next },
            has_predecessor: changes.next().is_some(),
        })
    }

    /// Returns the revisions from the mark of the last deletion to its end. `origin` names the history.
    pub(super) fn revisions(&self, origin: &str) -> Result<RangeInclusive<u64>, CommandError> {
        let key = escape(&self.key);
        let find = format!(
            "find the first unwanted change with `kelson {origin} history --deletions`, and give --from-revision"
        );
        let Some(Deletion { first, last, .. }) = self.last_deletion() else {
            return Err(CommandError::Failed(format!(
                "the {origin} has no deletion of {key}; check the name and --etcd-prefix. If only its objects were deleted, {find}"
            )));
        };
        if self.phases.range(..first).next_back().is_some_and(|(_, phase)| *phase == Some(Phase::Unreadable))
        {
            return Err(CommandError::Failed(format!(
                "{key} is encrypted, so the beginning of its deletion cannot be found; {find}"
            )));
        }
        if last == Some(first) {
            say(&format!(
                "warning: {key} was deleted without being marked first, so only that revision is undone; if its objects were \
                 deleted earlier, {find}\n"
            ));
        }
        Ok(first..=last.unwrap_or(u64::MAX))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each letter is a change, from revision 1 on: active, terminating, encrypted or deleted.
    fn history(changes: &str) -> NamespaceHistory {
        let mut history = NamespaceHistory::new(b"ns".to_vec());
        for (revision, change) in (1..).zip(changes.chars()) {
            let value: &[u8] = match change {
                'a' => br#"{"metadata":{}}"#,
                't' => br#"{"metadata":{"deletionTimestamp":"x"}}"#,
                'e' => b"k8s:enc:aescbc:v1:key:x",
                _ => b"",
            };
            let version = i64::from(change != 'd');
            history.observe(revision, &KeyValue { key: b"ns", value, version, ..KeyValue::default() });
        }
        history
    }

    #[test]
    fn the_last_deletion_begins_at_its_mark() {
        for (changes, expected) in [
            ("aattd", Some(3..=5)),
            ("atdatda", Some(5..=6)),
            ("atdatt", Some(5..=u64::MAX)),
            ("attaa", Some(2..=3)),
            ("ad", Some(2..=2)),
            ("aa", None),
            ("eeed", None),
        ] {
            assert_eq!(history(changes).revisions("archive").ok(), expected, "{changes}");
        }
    }

    #[test]
    fn the_search_goes_back_until_a_change_precedes_the_mark() {
        assert!(!history("ttd").is_complete_from(0));
        assert!(history("attd").is_complete_from(u64::MAX));
    }
}
