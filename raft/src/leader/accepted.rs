//! [`Accepted`]: the commands that a leader has taken into its queue, so that it logs a resent one only once.
//!
//! The member that proposed a command (its origin) resends it after a broken connection or a wait without an
//! outcome. It cannot tell a lost command from one that is queued behind a long apply. Apply would drop the
//! copies, so this filter is only an optimization: each copy would cost an fsync on every member.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use kelson_storage::command::CommandId;

use crate::config::MEMBERS_MAX;

/// Maximum number of ranges of sequence numbers that are kept per origin. One range is usually enough,
/// because commands arrive in order. A gap arises only when a command is resent without its predecessor.
const RANGES_MAX: usize = 16;

/// The sequence numbers that the leader has queued, by origin. Forgetting one is always safe, because that
/// only lets a copy through to the log.
#[derive(Default)]
pub(super) struct Accepted {
    origins: BTreeMap<u64, Session>,
}

#[derive(Default)]
struct Session {
    number: u64,
    /// The queued sequence numbers, as ranges. The range that was started first comes first.
    ranges: Vec<RangeInclusive<u64>>,
}

impl Accepted {
    /// Records `id`, and returns whether it is new.
    pub(super) fn insert(&mut self, id: CommandId) -> bool {
        // Entries of removed members are never deleted individually, so start over when the map is full.
        if self.origins.len() >= MEMBERS_MAX && !self.origins.contains_key(&id.origin) {
            self.origins.clear();
        }
        let session = self.origins.entry(id.origin).or_default();
        if session.number != id.session {
            session.number = id.session;
            session.ranges.clear();
        }
        let ranges = &mut session.ranges;
        if ranges.iter().any(|range| range.contains(&id.seq)) {
            return false;
        }
        let mut newest_first = ranges.iter_mut().rev();
        if let Some(range) = newest_first.find(|range| range.end().checked_add(1) == Some(id.seq)) {
            *range = *range.start()..=id.seq;
        } else {
            if ranges.len() == RANGES_MAX {
                ranges.remove(0);
            }
            ranges.push(id.seq..=id.seq);
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn new_ones(accepted: &mut Accepted, session: u64, seqs: impl IntoIterator<Item = u64>) -> Vec<u64> {
        let id = |seq| CommandId { origin: 1, session, seq };
        seqs.into_iter().filter(|seq| accepted.insert(id(*seq))).collect()
    }

    #[test]
    fn only_what_has_arrived_counts_as_a_copy() {
        let mut accepted = Accepted::default();
        assert_eq!(new_ones(&mut accepted, 1, [7, 8]), [7, 8]);
        assert_eq!(new_ones(&mut accepted, 1, 5..=9), [5, 6, 9]);
        assert_eq!(new_ones(&mut accepted, 1, 5..=9), [0; 0]);
        assert_eq!(new_ones(&mut accepted, 2, [8, u64::MAX, 0]), [8, u64::MAX, 0]);
    }

    #[test]
    fn gaps_and_origins_take_bounded_memory() {
        let mut accepted = Accepted::default();
        assert_eq!(new_ones(&mut accepted, 1, (0..1000).step_by(2)).len(), 500);
        assert_eq!(accepted.origins[&1].ranges.len(), RANGES_MAX);
        for origin in 2..1000 {
            assert!(accepted.insert(CommandId { origin, session: 1, seq: 1 }));
        }
        assert!(accepted.origins.len() <= MEMBERS_MAX);
    }
}
