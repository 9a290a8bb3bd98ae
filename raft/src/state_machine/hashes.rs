//! [`StateHashes`]: the store's rolling hash at the newest applied positions, which members compare to detect
//! divergence.

use std::collections::VecDeque;

use kelson_proto::peer;
use kelson_storage::revision::LogPosition;
use parking_lot::Mutex;

/// Number of positions whose hash is kept. It covers several seconds at peak throughput, so a member still
/// has the position that a peer selected one round earlier.
const POSITIONS_KEPT: usize = 8192;

/// Version of the hash function. Members with different versions do not compare hashes.
pub(crate) const FORMULA: u32 = 1;

/// Hashes of the newest applied positions, oldest first.
#[derive(Default)]
pub(crate) struct StateHashes {
    kept: Mutex<VecDeque<(LogPosition, u64)>>,
}

impl StateHashes {
    /// Records the hash of the state at `at`. Positions must be consecutive.
    pub(crate) fn record(&self, at: LogPosition, hash: u64) {
        let mut kept = self.kept.lock();
        if kept.len() == POSITIONS_KEPT {
            kept.pop_front();
        }
        kept.push_back((at, hash));
    }

    /// Discards all hashes, because a snapshot has replaced the state.
    pub(crate) fn clear(&self) {
        self.kept.lock().clear();
    }

    /// Returns the newest position and its hash.
    pub(crate) fn newest(&self) -> Option<(LogPosition, u64)> {
        self.kept.lock().back().copied()
    }

    /// The hash at a position; none if it is not known here, not yet or not any more.
    pub(crate) fn at(&self, index: u64) -> Option<(LogPosition, u64)> {
        let kept = self.kept.lock();
        let first = kept.front()?.0.index;
        let place = usize::try_from(index.checked_sub(first)?).ok()?;
        kept.get(place).copied()
    }

    /// Returns the response to a peer's request for the hash at an index.
    pub(crate) fn answer(&self, request: &peer::StateHashRequest) -> peer::StateHashReply {
        let known = (request.formula == FORMULA).then(|| self.at(request.index)).flatten();
        match known {
            Some((at, hash)) => peer::StateHashReply { known: true, term: at.term, hash },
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
