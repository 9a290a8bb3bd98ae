//! [`TokenClocks`]: the clocks by which simple tokens expire. It performs no I/O, and the time is passed in.
//!
//! A token clock is set once, from one member's wall clock, and then runs with the monotonic clock. Members
//! report all token clocks that they know to each other, so every member can read each of them, also after
//! the member that started it has stopped. A token's expiry is a reading of one token clock in milliseconds,
//! and its lowest byte is replaced by that clock's id.
//!
//! A member issues tokens by a clock that agrees with its wall clock, and starts one if there is none. An
//! expiry is therefore also a Unix time. That is how it is read after a restart
//! of all members has lost the token clocks.
//!
//! Time in which a machine is suspended may not count. A wrong wall clock matters only where the members
//! could not compare their monotonic clocks:
//!
//! * If all members have been down at the same time since a token was issued, its lifetime changes by the
//!   clock's error.
//! * The same holds for the oldest tokens if the wall clocks jump or drift apart about 30 times within one
//!   TTL.
//! * If a member has reached no peer for a minute, since its start or since the issuer's clock jumped, a
//!   token's lifetime on that member changes by the difference between the two clocks.
//! * If a token expired more than a minute ago, and no wall clock agrees with its token clock, that clock is
//!   discarded. A member whose wall clock then jumps back to before the expiry accepts the token again.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::security::auth::now::{Now, millis};

/// Most clocks that are kept. A cluster needs one for each distinct time that its wall clocks have shown
/// within a token's TTL.
const CLOCKS_MAX: usize = 32;
/// Largest difference at which a token clock agrees with the wall clock. Lower: a reading's time in transit
/// starts needless clocks.
const AGREEMENT: Duration = Duration::from_millis(500);
/// Time after which the peers are taken to know a new clock or range. They exchange reports once a second.
const KNOWN_AFTER: Duration = Duration::from_secs(2);
/// Time after its last report for which a peer counts as present.
const PRESENT_FOR: Duration = Duration::from_secs(5);
/// Time by which a clock's range reaches beyond the newest expiry, so that peers know the range before they
/// meet a token in it.
const RANGE_MARGIN: Duration = Duration::from_secs(60);
/// The bits of an expiry that hold the id of its clock.
const ID_MASK: u64 = 0xff;

/// What a member reports about one token clock. All times are readings of that clock, in milliseconds.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub(in crate::security::auth) struct ClockReport {
    #[prost(uint32, tag = "1")]
    id: u32,
    #[prost(uint64, tag = "2")]
    reading_ms: u64,
    #[prost(uint64, tag = "3")]
    first_ms: u64,
    #[prost(uint64, tag = "4")]
    last_ms: u64,
}

#[derive(Clone, Copy)]
struct Clock {
    /// The clock's reading at the monotonic time `read_at`.
    reading: Duration,
    read_at: Duration,
    /// The reading at which the clock was started.
    first: Duration,
    /// No token of this clock expires after this reading.
    last: Duration,
    /// The reading from which the peers are taken to know this range.
    known_from: Duration,
}

impl Clock {
    fn read(&self, now: Now) -> Duration {
        (self.reading + now.monotonic).saturating_sub(self.read_at)
    }

    fn distance_to_wall(&self, now: Now) -> Duration {
        self.read(now).abs_diff(now.wall)
    }

    /// Whether a token of `ttl` that is issued `now` lies beyond the range, as after a time out of use.
    fn lacks_range(&self, ttl: Duration, now: Now) -> bool {
        self.last < self.read(now).saturating_add(ttl)
    }

    /// Whether all of its tokens have expired, by the wall clock too, which judges them once this clock is
    /// discarded.
    fn is_spent(&self, now: Now) -> bool {
        self.read(now).min(now.wall) > self.last
    }
}

/// The token clocks that this member knows, by their ids.
pub(super) struct TokenClocks {
    clocks: BTreeMap<u8, Clock>,
    /// The first id that is tried for a new clock.
    next_id: u8,
    /// The monotonic time until which a peer with token clocks counts as present.
    peer_until: Duration,
    /// The same for a peer that reads each expiry by its wall clock.
    clockless_peer_until: Duration,
}

impl TokenClocks {
    /// Returns an empty table. `first_id` should be random. Clocks that get the same id merge into the one
    /// that is ahead.
    pub(super) fn new(first_id: u8) -> Self {
        Self {
            clocks: BTreeMap::new(),
            next_id: first_id,
            peer_until: Duration::ZERO,
            clockless_peer_until: Duration::ZERO,
        }
    }

    /// Makes sure that a clock agrees with the wall clock, and is ready for tokens of `ttl`. Returns whether
    /// the peers must learn of that clock first.
    pub(super) fn follow_wall_clock(&mut self, ttl: Duration, now: Now) -> bool {
        self.prune(CLOCKS_MAX, now);
        let is_missing = self.clocks.values().all(|clock| clock.distance_to_wall(now) > AGREEMENT);
        if is_missing {
            self.prune(CLOCKS_MAX - 1, now);
            while self.clocks.contains_key(&self.next_id) {
                self.next_id = self.next_id.wrapping_add(1);
            }
            let clock = Clock {
                reading: now.wall,
                read_at: now.monotonic,
                first: now.wall,
                last: now.wall,
                known_from: now.wall,
            };
            self.clocks.insert(self.next_id, clock);
            self.next_id = self.next_id.wrapping_add(1);
        }
        let closest = self.clocks.values_mut().min_by_key(|clock| clock.distance_to_wall(now));
        let clock = closest.expect("a clock agrees with the wall clock");
        let is_news = clock.lacks_range(ttl, now);
        if is_news {
            clock.known_from = clock.read(now) + KNOWN_AFTER;
        }
        clock.last = clock.last.max((clock.read(now) + RANGE_MARGIN).saturating_add(ttl));
        is_news
    }

    /// Returns the expiry to write into a token that is valid for `ttl`. The id takes up to 255 ms of that
    /// time.
    pub(super) fn expiry(&mut self, ttl: Duration, now: Now) -> Duration {
        self.follow_wall_clock(ttl, now);
        let (id, clock) = self.for_issuing(ttl, now);
        let (id, exact) = (u64::from(*id), millis(clock.read(now).saturating_add(ttl)));
        Duration::from_millis(exact.saturating_sub(id) & !ID_MASK | id)
    }

    /// Returns the clock that is closest to the wall clock among those that the peers know, or else the one
    /// that they will know first.
    ///
    /// Without peers, or beside one that has no token clocks yet, a wall clock may judge the token. Then only
    /// the closeness counts.
    fn for_issuing(&self, ttl: Duration, now: Now) -> (&u8, &Clock) {
        let are_shared = (self.clockless_peer_until..self.peer_until).contains(&now.monotonic);
        let best = self.clocks.iter().min_by_key(|(_, clock)| {
            let unknown_for = clock.known_from.saturating_sub(clock.read(now));
            (clock.lacks_range(ttl, now), are_shared.then_some(unknown_for), clock.distance_to_wall(now))
        });
        best.expect("`follow_wall_clock` has started a clock")
    }

    /// Returns the monotonic time at which a token with `expiry` ends; `None` if it has ended.
    pub(super) fn deadline(&self, expiry: Duration, now: Now) -> Option<Duration> {
        let clock = self.clocks.get(&((millis(expiry) & ID_MASK) as u8));
        if let Some(clock) = clock.filter(|clock| (clock.first..=clock.last).contains(&expiry)) {
            return Some(now.monotonic + expiry.checked_sub(clock.read(now))?);
        }
        Some(now.monotonic + expiry.checked_sub(now.wall)?)
    }

    /// Returns all clocks, for a peer.
    pub(super) fn report(&self, now: Now) -> Vec<ClockReport> {
        let report = |(id, clock): (&u8, &Clock)| ClockReport {
            id: u32::from(*id),
            reading_ms: millis(clock.read(now)),
            first_ms: millis(clock.first),
            last_ms: millis(clock.last),
        };
        self.clocks.iter().map(report).collect()
    }

    /// Takes note of a peer that has no token clocks.
    pub(super) fn meet_peer_without_clocks(&mut self, now: Now) {
        self.clockless_peer_until = now.monotonic + PRESENT_FOR;
    }

    /// Takes the clocks of a peer. A clock only moves forward, so a report that was delayed extends no token.
    pub(super) fn merge(&mut self, reports: &[ClockReport], now: Now) {
        self.peer_until = now.monotonic + PRESENT_FOR;
        for report in reports.iter().take(CLOCKS_MAX) {
            let Ok(id) = u8::try_from(report.id) else { continue };
            let [reading, first, last] =
                [report.reading_ms, report.first_ms, report.last_ms].map(Duration::from_millis);
            let read_at = now.monotonic;
            let known = self.clocks.entry(id).or_insert(Clock {
                reading,
                read_at,
                first,
                last,
                known_from: reading + KNOWN_AFTER,
            });
            *known = Clock {
                reading: known.read(now).max(reading),
                read_at,
                first: known.first.min(first),
                last: known.last.max(last),
                ..*known
            };
        }
        self.prune(CLOCKS_MAX, now);
    }

    /// Discards the spent clocks, and then those that have been out of use for longest until at most `count`
    /// remain.
    fn prune(&mut self, count: usize, now: Now) {
        self.clocks.retain(|_, clock| !clock.is_spent(now));
        let time_left = |(id, clock): (&u8, &Clock)| (clock.last.saturating_sub(clock.read(now)), *id);
        while self.clocks.len() > count
            && let Some((_, id)) = self.clocks.iter().map(time_left).min()
        {
            self.clocks.remove(&id);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TTL: Duration = Duration::from_secs(300);

    /// Returns `second` of a test, on a member whose wall clock is `skew` seconds ahead.
    fn at(second: u64, skew: i64) -> Now {
        Now {
            wall: Duration::from_secs((1_000_000 + second).saturating_add_signed(skew)),
            monotonic: Duration::from_secs(second),
        }
    }

    fn accepts(clocks: &TokenClocks, expiry: Duration, now: Now) -> bool {
        clocks.deadline(expiry, now).is_some_and(|deadline| now.monotonic < deadline)
    }

    #[test]
    fn a_token_lives_for_one_ttl_on_every_member_whatever_the_wall_clocks_do() {
        let skews: [fn(u64) -> i64; 3] =
            [|_| 0, |_| 600, |second| [0, -900, 400, 7][(second / 70 % 4) as usize]];
        for first_ids in [[1, 100, 255], [5, 5, 5]] {
            let (mut members, mut tokens) = (first_ids.map(TokenClocks::new), Vec::new());
            for second in 0..1500 {
                let nows = skews.map(|skew| at(second, skew(second)));
                if second % 200 == 150 {
                    members[1] = TokenClocks::new(first_ids[1]);
                    members[1].merge(&members[0].report(nows[0]), nows[1]);
                }
                for (member, now) in members.iter_mut().zip(nows) {
                    member.follow_wall_clock(TTL, now);
                    if second > 0 && second % 35 == 0 {
                        tokens.push((second, member.expiry(TTL, now)));
                    }
                }
                for (member, now) in members.iter().zip(nows) {
                    for (issued, expiry) in &tokens {
                        assert_eq!(
                            accepts(member, *expiry, now),
                            second < issued + 300,
                            "issued at {issued}, {now:?}"
                        );
                    }
                }
                // The outer members have no link to each other.
                for (from, to) in [(0, 1), (2, 1), (1, 0), (1, 2)] {
                    members[to].merge(&members[from].report(nows[from]), nows[to]);
                }
            }
        }
    }

    #[test]
    fn a_corrected_wall_clock_leaves_no_trace() {
        let mut clocks = TokenClocks::new(0);
        clocks.follow_wall_clock(TTL, at(0, 600));
        assert!(clocks.follow_wall_clock(TTL, at(10, 0)));
        for second in 12..1000 {
            let unix_expiry = at(second, 0).wall + TTL;
            assert!(unix_expiry - clocks.expiry(TTL, at(second, 0)) < Duration::from_millis(256));
        }
        assert_eq!(clocks.clocks.len(), 1);
    }

    #[test]
    fn a_token_of_an_unknown_clock_ends_by_the_wall_clock_even_if_the_ttl_has_changed() {
        let expiry = TokenClocks::new(1).expiry(2 * TTL, at(0, 0));
        let mut restarted = TokenClocks::new(2);
        restarted.follow_wall_clock(TTL, at(10, 0));
        assert_eq!(
            [10, 599, 600].map(|second| accepts(&restarted, expiry, at(second, 0))),
            [true, true, false]
        );
    }

    #[test]
    fn a_correction_counts_immediately_unless_all_peers_know_the_earlier_clock() {
        for (has_peer, has_clockless_peer, error) in [(false, false, 0), (true, true, 0), (true, false, 600)]
        {
            let (mut clocks, now) = (TokenClocks::new(0), at(10, 0));
            clocks.follow_wall_clock(TTL, at(0, 600));
            if has_peer {
                clocks.merge(&[], now);
            }
            if has_clockless_peer {
                clocks.meet_peer_without_clocks(now);
            }
            assert!(clocks.expiry(TTL, now).abs_diff(at(10, error).wall + TTL) < Duration::from_millis(256));
        }
    }

    #[test]
    fn a_delayed_report_extends_no_token() {
        let mut clocks = TokenClocks::new(1);
        let expiry = clocks.expiry(TTL, at(0, 0));
        clocks.merge(&clocks.report(at(0, 0)), at(200, 0));
        assert!(!accepts(&clocks, expiry, at(300, 0)));
    }

    #[test]
    fn the_clocks_are_bounded_and_no_report_overflows() {
        let mut clocks = TokenClocks::new(0);
        for second in 0..1000 {
            let now = at(second, -10 * second as i64);
            let expiry = clocks.expiry(TTL, now);
            assert!(accepts(&clocks, expiry, now));
            let [reading_ms, first_ms, last_ms] = [u64::MAX; 3];
            clocks.merge(&[ClockReport { id: second as u32 + 128, reading_ms, first_ms, last_ms }], now);
            assert!(clocks.report(now).len() <= CLOCKS_MAX);
        }
    }
}
