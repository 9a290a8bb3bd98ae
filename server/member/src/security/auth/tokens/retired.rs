//! [`RetiredKeys`]: for how long this member still accepts the keys of simple tokens that a member's removal
//! has replaced.
//!
//! The disk of a removed member has the key, so the key must end. But some clients present their old token on
//! a stream that moves away from that member, and log in again only after a unary call has failed. So the key
//! ends one token TTL later.
//!
//! The log has no times. A member that replays a removal, or applies it late, learns from its peers how long
//! ago it happened. The members' TTLs can differ. A member that was serving uses its own, and any other
//! accepts the key no longer than its peers do. A new or restarted member refuses the old tokens at once if
//! no peer can report when that time ends, or if it has not replayed the removal from the log.

use std::collections::BTreeMap;
use std::time::Duration;

use aws_lc_rs::digest::{SHA256, digest};
use kelson_storage::auth::Secret;

use crate::security::auth::now::millis;

/// Most grace periods that are kept besides those of the store's retired keys. The store keeps 8 keys.
const OTHER_KEYS_MAX: usize = 16;

/// What a member reports about the grace period of one key.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub(in crate::security::auth) struct GraceReport {
    #[prost(fixed64, tag = "1")]
    fingerprint: u64,
    /// The time since the key was retired.
    #[prost(uint64, tag = "2")]
    age_ms: u64,
    /// The whole length of the grace period on the reporting member.
    #[prost(uint64, tag = "3")]
    length_ms: u64,
}

struct Grace {
    /// The earliest start that any member has seen, in microseconds of monotonic time. It can precede that
    /// time's origin.
    start: i128,
    /// The length that the period must not exceed, apart from the TTL. It is unlimited if this member was
    /// serving when it applied the removal, and otherwise the longest that a peer has reported. Without
    /// either it is `None`, and the key is refused.
    length_max: Option<Duration>,
}

/// The grace periods of retired keys, by the keys' fingerprints.
#[derive(Default)]
pub(super) struct RetiredKeys {
    periods: BTreeMap<u64, Grace>,
    /// The keys that the store listed at the last observation; `None` before the first.
    observed: Option<Vec<u64>>,
}

impl RetiredKeys {
    /// Takes note of the store's `retired` keys. The grace period of each starts `now` at the latest.
    ///
    /// The keys of the first call come from the replay of the log, so only a peer can tell when they were
    /// retired.
    pub(super) fn observe(&mut self, retired: &[Secret], now: Duration) {
        let keys: Vec<_> = retired.iter().map(fingerprint).collect();
        for key in &keys {
            let is_new = self.observed.as_ref().is_some_and(|known| !known.contains(key));
            self.record(*key, micros(now), is_new.then_some(Duration::MAX));
        }
        self.observed = Some(keys);
        self.prune();
    }

    /// Returns those of the store's `retired` keys that are in their grace period of `ttl` at `now`. One that
    /// has not been observed yet was retired a moment ago.
    pub(super) fn accepted<'k>(
        &self,
        retired: &'k [Secret],
        ttl: Duration,
        now: Duration,
    ) -> Vec<&'k Secret> {
        let is_accepted = |key: &&Secret| match self.periods.get(&fingerprint(key)) {
            Some(grace) => {
                grace.length_max.is_some_and(|length| micros(now) < grace.start + micros(length.min(ttl)))
            }
            None => self.observed.is_some(),
        };
        retired.iter().filter(is_accepted).collect()
    }

    /// Returns the grace periods whose start is known, for a peer.
    pub(super) fn report(&self, ttl: Duration, now: Duration) -> Vec<GraceReport> {
        let report = |(key, grace): (&u64, &Grace)| {
            Some(GraceReport {
                fingerprint: *key,
                // Rounded down, or every exchange would shorten the period.
                age_ms: u64::try_from((micros(now) - grace.start).max(0) / 1000).unwrap_or(u64::MAX),
                length_ms: millis(grace.length_max?.min(ttl)),
            })
        };
        self.periods.iter().filter_map(report).collect()
    }

    /// Takes the grace periods of a peer.
    pub(super) fn merge(&mut self, reports: &[GraceReport], now: Duration) {
        for report in reports.iter().take(2 * OTHER_KEYS_MAX) {
            let [age, length] = [report.age_ms, report.length_ms].map(Duration::from_millis);
            self.record(report.fingerprint, micros(now) - micros(age), Some(length));
        }
        self.prune();
    }

    /// Adds to what is known of the period of `key`. The earlier start and the longer length count.
    fn record(&mut self, key: u64, start: i128, length_max: Option<Duration>) {
        let grace = self.periods.entry(key).or_insert(Grace { start, length_max });
        grace.start = grace.start.min(start);
        grace.length_max = grace.length_max.max(length_max);
    }

    /// Of the keys that the store does not list, keeps those whose periods end last.
    fn prune(&mut self) {
        let listed = self.observed.as_deref().unwrap_or_default();
        let others = self.periods.iter().filter(|(key, _)| !listed.contains(key));
        let mut others: Vec<_> = others.map(|(key, grace)| (grace.start, *key)).collect();
        others.sort_unstable();
        for (_, key) in others.iter().rev().skip(OTHER_KEYS_MAX) {
            self.periods.remove(key);
        }
    }
}

fn micros(time: Duration) -> i128 {
    time.as_micros().cast_signed()
}

/// Returns a number that identifies `key` without revealing it: the first 8 bytes of its SHA-256.
fn fingerprint(key: &Secret) -> u64 {
    let hash = digest(&SHA256, key.expose());
    u64::from_be_bytes(*hash.as_ref().first_chunk().expect("SHA-256 has 32 bytes"))
}

#[cfg(test)]
mod tests {
    use super::*;

    const TTL: Duration = Duration::from_secs(300);

    fn at(seconds: u64) -> Duration {
        Duration::from_secs(seconds)
    }

    /// Returns a member that was serving when it applied the retirement of `keys` at second `start`.
    fn serving(keys: &[Secret], start: u64) -> RetiredKeys {
        let mut member = RetiredKeys::default();
        member.observe(&[], at(0));
        member.observe(keys, at(start));
        member
    }

    #[test]
    fn a_member_that_replays_a_removal_or_applies_it_late_ends_the_key_with_its_peers() {
        let keys = [Secret::new(b"key")];
        let mut joined = RetiredKeys::default();
        joined.observe(&keys, at(200));
        joined.observe(&keys, at(201));
        assert!(joined.accepted(&keys, TTL, at(201)).is_empty() && joined.report(TTL, at(201)).is_empty());
        for mut member in [joined, serving(&keys, 200), serving(&[], 0)] {
            member.merge(&serving(&keys, 0).report(TTL, at(201)), at(201));
            assert_eq!(member.accepted(&keys, TTL, at(299)).len(), 1);
            assert!(member.accepted(&keys, TTL, at(301)).is_empty());
        }
    }

    #[test]
    fn a_member_with_a_shorter_ttl_does_not_end_the_key_on_its_peers() {
        let keys = [Secret::new(b"key")];
        let (mut voter, mut joined) = (serving(&keys, 1000), RetiredKeys::default());
        joined.observe(&keys, at(1));
        joined.merge(&voter.report(TTL, at(1100)), at(1));
        assert!(joined.accepted(&keys, at(5), at(1)).is_empty());
        voter.merge(&joined.report(at(5), at(11)), at(1110));
        assert_eq!([1299, 1300].map(|second| voter.accepted(&keys, TTL, at(second)).len()), [1, 0]);
    }

    #[test]
    fn no_report_revives_a_key_and_the_periods_are_bounded() {
        let keys = [Secret::new(b"key")];
        let mut member = serving(&keys, 0);
        for number in 0..200 {
            let late = serving(&[keys[0].clone(), Secret::new(&[number])], 600);
            member.merge(&late.report(TTL, at(600)), at(600));
            assert!(member.accepted(&keys, TTL, at(600)).is_empty());
        }
        assert_eq!(member.periods.len(), OTHER_KEYS_MAX + 1);
    }
}
