//! The hint in a refused append, from which a leader finds where a follower's log matches its own in one more
//! round trip.
//!
//! The leader continues behind the newest entry that the hint shows to be common, or sends a snapshot if that
//! is purged. Without a hint it bisects the log, with one round trip for each step.

use kelson_proto::peer::FollowerLog;
use openraft::raft::ConflictHint;

use crate::codec::{log_id_message, log_id_of};
use crate::type_config::{LogId, TypeConfig};

/// Returns the wire form of openraft's `hint`, for a follower whose newest committed entry is
/// `committed`.
pub(crate) fn follower_log(hint: &ConflictHint<TypeConfig>, committed: Option<LogId>) -> FollowerLog {
    FollowerLog {
        last: hint.log_ids.last().map(log_id_message),
        committed: committed.as_ref().map(log_id_message),
    }
}

/// Returns the hint for openraft, whose entries must ascend and end with the follower's last one.
pub(super) fn conflict_hint(log: &FollowerLog) -> ConflictHint<TypeConfig> {
    let last = log.last.as_ref().map(log_id_of);
    let committed = log.committed.as_ref().map(log_id_of);
    let precedes_last = |id: &LogId| last.is_some_and(|last| *id < last && id.index < last.index);
    ConflictHint::new(committed.filter(precedes_last).into_iter().chain(last).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_hint_ends_with_the_last_entry_and_has_the_committed_one_only_in_front_of_it() {
        let id = LogId::new_term_index;
        for (committed, log, expected) in [
            (None, vec![], vec![]),
            (Some(id(1, 4)), vec![], vec![]),
            (None, vec![id(1, 4), id(2, 9)], vec![id(2, 9)]),
            (Some(id(1, 4)), vec![id(2, 9)], vec![id(1, 4), id(2, 9)]),
            (Some(id(2, 9)), vec![id(2, 9)], vec![id(2, 9)]),
            (Some(id(1, 12)), vec![id(2, 9)], vec![id(2, 9)]),
        ] {
            let sent = follower_log(&ConflictHint::new(log), committed);
            assert_eq!(conflict_hint(&sent).log_ids, expected);
        }
    }
}
