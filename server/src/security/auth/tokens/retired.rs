//! [`RetiredKeys`]: for how long this member still accepts the keys of simple tokens that a member's removal has replaced.
//!
//! The disk of a removed member has the key, so the key must end. But some clients present their old token on a stream that moves
//! away from that member, and log in again only after a unary call has failed. So the key ends one token TTL later.
//!
//! The log has no times. A member that replays a removal, or applies it late, learns from its peers how much of that TTL is left.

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
    /// 0 if the grace period has ended.
    #[prost(uint64, tag = "2")]
    remaining_ms: u64,
}

struct Grace {
    /// The earliest end that any member has computed, in monotonic time.
    end: Duration,
    /// Whether some member was serving when it applied the removal. If not, `end` is only an upper bound, and the key is refused.
    is_dated: bool,
}

/// The grace periods of retired keys, by the keys' fingerprints.
#[derive(Default)]
pub(super) struct RetiredKeys {
    periods: BTreeMap<u64, Grace>,
    /// The keys that the store listed at the last observation; `None` before the first.
    observed: Option<Vec<u64>>,
}

impl RetiredKeys {
    /// Takes note of the store's `retired` keys. The grace period of each ends at `end` at the latest.
    ///
    /// The keys of the first call come from the replay of the log, so only a peer can tell when they were retired.
    pub(super) fn observe(&mut self, retired: &[Secret], end: Duration) {
        let keys: Vec<_> = retired.iter().map(fingerprint).collect();
        let is_dated = self.observed.is_some();
        for key in &keys {
            let grace = self.periods.entry(*key).or_insert(Grace { end, is_dated });
            grace.end = grace.end.min(end);
        }
        self.observed = Some(keys);
        self.prune();
    }

    /// Returns those of the store's `retired` keys that are in their grace period at `now`. One that has not been observed yet was
    /// retired a moment ago.
    pub(super) fn accepted<'k>(&self, retired: &'k [Secret], now: Duration) -> Vec<&'k Secret> {
        let is_accepted = |key: &&Secret| match self.periods.get(&fingerprint(key)) {
            Some(grace) => grace.is_dated && now < grace.end,
            None => self.observed.is_some(),
        };
        retired.iter().filter(is_accepted).collect()
    }

    /// Returns the grace periods whose end is known, for a peer.
    pub(super) fn report(&self, now: Duration) -> Vec<GraceReport> {
        // Rounded up, or every exchange would shorten the period.
        let remaining_ms = |end: Duration| {
            end.checked_sub(now)
                .map_or(0, |left| millis(left).saturating_add(1))
        };
        let dated = self.periods.iter().filter(|(_, grace)| grace.is_dated);
        dated
            .map(|(key, grace)| GraceReport {
                fingerprint: *key,
                remaining_ms: remaining_ms(grace.end),
            })
            .collect()
    }

    /// Takes the grace periods of a peer. The earlier end counts.
    pub(super) fn merge(&mut self, reports: &[GraceReport], now: Duration) {
        for report in reports.iter().take(2 * OTHER_KEYS_MAX) {
            let reported = now + Duration::from_millis(report.remaining_ms);
            let end = self
                .periods
                .get(&report.fingerprint)
                .map_or(reported, |known| known.end.min(reported));
            self.periods
                .insert(report.fingerprint, Grace { end, is_dated: true });
        }
        self.prune();
    }

    /// Of the keys that the store does not list, keeps those whose periods end last.
    fn prune(&mut self) {
        let listed = self.observed.as_deref().unwrap_or_default();
        let others = self.periods.iter().filter(|(key, _)| !listed.contains(key));
        let mut others: Vec<_> = others.map(|(key, grace)| (grace.end, *key)).collect();
        others.sort_unstable();
        for (_, key) in others.iter().rev().skip(OTHER_KEYS_MAX) {
            self.periods.remove(key);
        }
    }
}

/// Returns a number that identifies `key` without revealing it: the first 8 bytes of its SHA-256.
fn fingerprint(key: &Secret) -> u64 {
    let hash = digest(&SHA256, key.expose());
    u64::from_be_bytes(*hash.as_ref().first_chunk().expect("SHA-256 has 32 bytes"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(seconds: u64) -> Duration {
        Duration::from_secs(seconds)
    }

    /// Returns a member that was serving when it applied the retirement of `keys`, one TTL before `end`.
    fn serving(keys: &[Secret], end: u64) -> RetiredKeys {
        let mut member = RetiredKeys::default();
        member.observe(&[], at(0));
        member.observe(keys, at(end));
        member
    }

    #[test]
    fn a_member_that_replays_a_removal_or_applies_it_late_ends_the_key_with_its_peers() {
        let keys = [Secret::new(b"key")];
        let mut joined = RetiredKeys::default();
        joined.observe(&keys, at(500));
        joined.observe(&keys, at(501));
        assert!(joined.accepted(&keys, at(201)).is_empty() && joined.report(at(201)).is_empty());
        for mut member in [joined, serving(&keys, 500), serving(&[], 0)] {
            member.merge(&serving(&keys, 300).report(at(201)), at(201));
            assert_eq!(member.accepted(&keys, at(299)).len(), 1);
            assert!(member.accepted(&keys, at(301)).is_empty());
        }
    }

    #[test]
    fn no_report_revives_a_key_and_the_periods_are_bounded() {
        let keys = [Secret::new(b"key")];
        let mut member = serving(&keys, 300);
        for number in 0..200 {
            let late = serving(&[keys[0].clone(), Secret::new(&[number])], 900);
            member.merge(&late.report(at(600)), at(600));
            assert!(member.accepted(&keys, at(600)).is_empty());
        }
        assert_eq!(member.periods.len(), OTHER_KEYS_MAX + 1);
    }
}
