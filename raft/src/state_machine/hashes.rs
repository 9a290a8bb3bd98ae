//! Recent state hashes.

use std::collections::VecDeque;

use kelson_proto::peer;
use kelson_storage::revision::LogPosition;
use parking_lot::Mutex;

/// Positions whose hash is kept: several seconds of entries under the highest load, so that a member that is asked
/// still knows what another one noted a round ago.
const POSITIONS_KEPT: usize = 8192;

/// Names the way the hash is made. Members that make it in another way do not compare.
pub(crate) const FORMULA: u32 = 1;

/// Hashes of the newest applied positions, oldest first.
#[derive(Default)]
pub(crate) struct StateHashes {
    kept: Mutex<VecDeque<(LogPosition, u64)>>,
}

impl StateHashes {
    /// The state at `at` has this hash. Positions come in order.
    pub(crate) fn record(&self, at: LogPosition, hash: u64) {
        let mut kept = self.kept.lock();
        if kept.len() == POSITIONS_KEPT {
            kept.pop_front();
        }
        kept.push_back((at, hash));
    }

    /// The state has been replaced: nothing is known of what was before.
    pub(crate) fn clear(&self) {
        self.kept.lock().clear();
    }

    pub(crate) fn newest(&self) -> Option<(LogPosition, u64)> {
        self.kept.lock().back().copied()
    }

    /// The hash at a position; none if it is not known here, not yet or not any more.
    fn at(&self, index: u64) -> Option<(LogPosition, u64)> {
        let kept = self.kept.lock();
        let first = kept.front()?.0.index;
        let place = usize::try_from(index.checked_sub(first)?).ok()?;
        kept.get(place).copied()
    }

    /// Answers another member.
    pub(crate) fn answer(&self, request: &peer::StateHashRequest) -> peer::StateHashReply {
        let known = (request.formula == FORMULA)
            .then(|| self.at(request.index))
            .flatten();
        match known {
            Some((at, hash)) => peer::StateHashReply {
                known: true,
                term: at.term,
                hash,
            },
            None => peer::StateHashReply::default(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(index: u64) -> LogPosition {
        LogPosition { term: 3, index }
    }

    #[test]
    fn only_positions_that_are_kept_are_answered() {
        let hashes = StateHashes::default();
        let ask = |index, formula| hashes.answer(&peer::StateHashRequest { index, formula });
        assert!(!ask(1, FORMULA).known);
        let last = 10 + POSITIONS_KEPT as u64;
        for index in 10..=last {
            hashes.record(at(index), index * 2);
        }
        assert!(!ask(10, FORMULA).known, "forgotten");
        assert_eq!(ask(11, FORMULA).hash, 22);
        assert_eq!(ask(last, FORMULA).hash, last * 2);
        assert!(!ask(last + 1, FORMULA).known, "not applied yet");
        assert!(!ask(last, FORMULA + 1).known, "made in another way");
        hashes.clear();
        assert!(!ask(last, FORMULA).known);
    }
}
