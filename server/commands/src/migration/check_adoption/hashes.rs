//! Compares the HashKV of etcd's members while they serve.
//!
//! A hash covers the history from the member's compact revision up to a given revision. Only members with the
//! same compact revision are compared, at a revision that all of them have, so neither lag nor a compaction
//! causes a difference. A hash delays the member's writes, so one member is asked at a time.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use super::peer::Hash;

/// Most rounds of requests. A round is repeated if it could not compare all members, or to confirm a
/// difference.
const ROUNDS_MAX: usize = 5;

/// The result of a comparison.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Outcome {
    /// Describes the members' hashes, if they have differed twice at one compact revision. A compaction can
    /// disturb a single hash of etcd 3.4 or 3.5.
    pub difference: Option<String>,
    /// The members whose hash could not be compared with any other's.
    pub uncompared: BTreeSet<u64>,
}

/// Compares `members`. `ask` returns the hash of a member at a revision, or at its current one for 0.
pub async fn compare(members: &[u64], ask: impl AsyncFn(u64, i64) -> Option<Hash>) -> Outcome {
    let mut members = members.to_vec();
    let mut uncompared: BTreeSet<_> = members.iter().copied().collect();
    // Each round compares at the current revision of one member, the pivot. A lagging member can thus be
    // compared when it is the pivot.
    let mut pivots = VecDeque::from(members.clone());
    let mut suspect_compact_revisions = BTreeSet::new();
    let mut rounds = 0;
    while rounds < ROUNDS_MAX
        && members.len() > 1
        && let Some(pivot) = pivots.pop_front()
    {
        let Some(pivot_hash) = ask(pivot, 0).await else {
            members.retain(|id| *id != pivot);
            continue;
        };
        rounds += 1;
        let mut groups =
            BTreeMap::from([(pivot_hash.compact_revision, BTreeMap::from([(pivot, pivot_hash.hash)]))]);
        for &id in members.iter().filter(|id| **id != pivot) {
            if let Some(Hash { compact_revision, hash, .. }) = ask(id, pivot_hash.revision).await {
                groups.entry(compact_revision).or_default().insert(id, hash);
            }
        }
        pivots.push_back(pivot);
        for (compact_revision, group) in groups.into_iter().filter(|(_, group)| group.len() > 1) {
            let is_equal = group.values().min() == group.values().max();
            // A compaction can disturb a single hash, so the first difference at a compact revision needs
            // confirmation.
            let needs_confirmation = !is_equal && suspect_compact_revisions.insert(compact_revision);
            if needs_confirmation {
                // The next round asks the same members.
                pivots.retain(|id| *id != pivot);
                pivots.push_front(pivot);
                uncompared.insert(pivot);
                break;
            }
            uncompared.retain(|id| !group.contains_key(id));
            if !is_equal {
                let difference = Some(describe(pivot_hash.revision, &group));
                return Outcome { difference, uncompared };
            }
        }
        pivots.retain(|id| uncompared.contains(id));
    }
    Outcome { difference: None, uncompared }
}

fn describe(revision: i64, hashes: &BTreeMap<u64, u64>) -> String {
    let hashes: Vec<_> = hashes.iter().map(|(id, hash)| format!("member {id:x} has {hash}")).collect();
    format!(
        "the members' data differs at revision {revision} ({}); the move keeps the keys that most voters have, and waits \
         if there is a tie, so replace the damaged member first",
        hashes.join(", ")
    )
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    /// Compares members 1 to 3. `state` returns a member's revision, compact revision and damage, given the
    /// number of requests so far; `None` if it does not respond.
    fn outcome(state: impl Fn(u64, u64) -> Option<(i64, i64, u64)>) -> (bool, Vec<u64>) {
        let requests = Cell::new(0);
        let ask = async |id, wanted| {
            let (current, compact_revision, damage) = state(id, requests.replace(requests.get() + 1))?;
            let revision = if wanted == 0 { current } else { wanted };
            let hash = (revision * 1000 + compact_revision).cast_unsigned() ^ damage;
            (compact_revision..=current).contains(&revision).then_some(Hash {
                revision,
                compact_revision,
                hash,
            })
        };
        let outcome = futures::FutureExt::now_or_never(compare(&[1, 2, 3], ask)).unwrap();
        (outcome.difference.is_some(), outcome.uncompared.into_iter().collect())
    }

    #[test]
    fn lag_compaction_and_silence_are_no_difference() {
        assert_eq!(outcome(|id, requests| Some(((10 * id + requests).cast_signed(), 5, 0))), (false, vec![]));
        let compacting = |_, requests| Some((50, if requests < 2 { 5 } else { 40 }, 0));
        assert_eq!(outcome(compacting), (false, vec![]));
        let behind = |id, _| Some(if id == 2 { (20, 5, 0) } else { (50, 40, 0) });
        assert_eq!(outcome(behind), (false, vec![2]));
        assert_eq!(outcome(|id, _| (id != 3).then_some((50, 5, 0))), (false, vec![3]));
        assert_eq!(outcome(|_, _| None), (false, vec![1, 2, 3]));
    }

    #[test]
    fn a_difference_counts_once_it_is_confirmed() {
        assert_eq!(outcome(|_, requests| Some((50, 5, u64::from(requests == 1)))), (false, vec![]));
        let lagging = |id, _| Some(if id == 2 { (20, 5, 1) } else { (50, 5, 0) });
        assert_eq!(outcome(lagging), (true, vec![]));
        assert_eq!(outcome(|id, _| (id != 3).then_some((50, 5, id))), (true, vec![3]));
    }
}
