//! [`RetiredKeys`]: for how long this member still accepts the keys of simple tokens that a member's removal has replaced.
//!
//! The disk of a removed member has the key, so the key must end. But some clients present their old token on a stream that moves
//! away from that member, and log in again only after a unary call has failed. So the key ends one token TTL later.

use std::time::Duration;

use kelson_storage::auth::Secret;

/// The keys that the store lists as retired, each with the end of its grace period as time since the Unix epoch.
#[derive(Default)]
pub(super) struct RetiredKeys {
    /// `None` until the first look at the store.
    keys: Option<Vec<(Secret, Duration)>>,
}

impl RetiredKeys {
    /// Takes note of the store's `retired` keys. One that is new gets a grace period that ends at `end`.
    ///
    /// The keys of the first call get none. They come from the replay of the log, so the time of their retirement is unknown.
    pub(super) fn observe(&mut self, retired: &[Secret], end: Duration) {
        let end_of = |key: &Secret| match &self.keys {
            None => Duration::ZERO,
            Some(known) => known
                .iter()
                .find(|(known, _)| known == key)
                .map_or(end, |(_, end)| *end),
        };
        self.keys = Some(retired.iter().map(|key| (key.clone(), end_of(key))).collect());
    }

    /// Like the first call of [`Self::observe`], on a member that has just joined. It has most likely replaced the member that was
    /// removed last, and clients that move to it have tokens of that key.
    pub(super) fn observe_as_new_member(&mut self, retired: &[Secret], end: Duration) {
        self.observe(retired.split_last().map_or(&[], |(_, older)| older), end);
        self.observe(retired, end);
    }

    /// Returns those of the store's `retired` keys that are in their grace period at `now`. One that has not been observed yet was
    /// retired a moment ago.
    pub(super) fn accepted<'k>(&self, retired: &'k [Secret], now: Duration) -> Vec<&'k Secret> {
        let Some(known) = &self.keys else {
            return Vec::new();
        };
        let has_ended = |key: &Secret| known.iter().any(|(known, end)| known == key && now >= *end);
        retired.iter().filter(|key| !has_ended(key)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn of_the_replayed_keys_only_a_new_member_accepts_the_last_for_one_ttl() {
        let (retired, end) = (
            [Secret::new(b"older"), Secret::new(b"last")],
            Duration::from_secs(300),
        );
        let (mut restarted, mut joined) = (RetiredKeys::default(), RetiredKeys::default());
        restarted.observe(&retired, end);
        joined.observe_as_new_member(&retired, end);
        assert!(restarted.accepted(&retired, Duration::from_secs(1)).is_empty());
        assert!(joined.accepted(&retired, Duration::from_secs(299)) == [&retired[1]]);
        assert!(joined.accepted(&retired, end).is_empty());
    }
}
