//! [`Returns`]: whether a client keeps coming back after this member has sent it elsewhere. It reads no
//! clock.
//!
//! A client does not say how many endpoints it has. One that always comes back has no better member, and
//! sending it away again only harms it.

use std::time::Duration;

use tokio::time::Instant;

/// Number of logins in a row that are turned away. With the next, the client counts as having no other
/// member. That fourth attempt still fits into the 2 s that `etcdctl` allows for a login.
const LOGINS_MAX: u32 = 3;

/// Longest time between two logins that count as in a row. It covers a round of attempts on seven endpoints.
const LOGIN_ROUND_MAX: Duration = Duration::from_secs(1);

/// Number of watch streams in a row that must have come back. By chance, a client with three endpoints does
/// that once in 6,561 times.
const STREAMS_MAX: u32 = 8;

/// Longest time in which an ended watch stream comes back. It allows for a login that is turned away first.
const STREAM_RETURN_MAX: Duration = Duration::from_secs(2);

/// Time after which one more watch stream is ended for a client that keeps coming back. Its other members may
/// have recovered.
const STREAM_RETRY_AFTER: Duration = Duration::from_secs(10);

/// The recent logins and watch streams of one connection.
#[derive(Debug, Default)]
pub(crate) struct Returns {
    /// The time of the newest login, and the length of its series.
    logins: Option<(Instant, u32)>,
    streams: Option<Streams>,
}

/// The watch streams that were ended while the member was unable to serve, on one occasion.
#[derive(Clone, Copy, Debug)]
struct Streams {
    /// When the member became unable to serve. The counts say nothing about another occasion.
    occasion: Instant,
    /// The number of ended streams that have not come back, and since when there have been some.
    away: (u32, Instant),
    /// The number of streams that have come back since one last stayed away.
    returned: u32,
}

impl Returns {
    /// Counts a login at a member that is unable to serve. Returns whether the client keeps coming back.
    pub(crate) fn logs_in(&mut self, now: Instant) -> bool {
        let count = match self.logins {
            Some((at, count)) if now - at < LOGIN_ROUND_MAX => count.saturating_add(1),
            _ => 1,
        };
        self.logins = Some((now, count));
        count > LOGINS_MAX
    }

    /// Counts a watch stream that is ended by a member which has been unable to serve since `occasion`.
    pub(crate) fn stream_ended(&mut self, occasion: Instant, now: Instant) {
        let known = self.streams.filter(|streams| streams.occasion == occasion && !streams.has_lost_one(now));
        let mut streams = known.unwrap_or(Streams { occasion, away: (0, now), returned: 0 });
        streams.away = match streams.away {
            (0, _) => (1, now),
            (count, since) => (count.saturating_add(1), since),
        };
        self.streams = Some(streams);
    }

    /// Counts a new watch stream, which is taken for the return of an ended one if there is any.
    pub(crate) fn stream_opened(&mut self, now: Instant) {
        if let Some(streams) = &mut self.streams
            && streams.away.0 > 0
            && !streams.has_lost_one(now)
        {
            streams.away.0 -= 1;
            streams.returned = streams.returned.saturating_add(1);
        }
    }

    /// Whether enough watch streams were ended on this `occasion`, and all of them have come back, the last
    /// one recently.
    pub(crate) fn streams_keep_coming_back(&self, occasion: Instant, now: Instant) -> bool {
        (self.streams).is_some_and(|streams| {
            streams.occasion == occasion
                && streams.away.0 == 0
                && streams.returned >= STREAMS_MAX
                && now - streams.away.1 < STREAM_RETRY_AFTER
        })
    }
}

impl Streams {
    /// Whether an ended stream has stayed away, and so has found another member.
    fn has_lost_one(&self, now: Instant) -> bool {
        self.away.0 > 0 && now - self.away.1 > STREAM_RETURN_MAX
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Plays one letter every 100 ms. `e`: a stream is ended. `o`: one is opened. `.`: a pause of 3 s.
    fn keeps_coming_back(history: &str) -> bool {
        let (mut returns, occasion) = (Returns::default(), Instant::now());
        let mut now = occasion;
        for letter in history.chars() {
            now += Duration::from_millis(100);
            match letter {
                'e' => returns.stream_ended(occasion, now),
                'o' => returns.stream_opened(now),
                _ => now += Duration::from_secs(3),
            }
        }
        assert!(!returns.streams_keep_coming_back(now, now), "another occasion");
        returns.streams_keep_coming_back(occasion, now)
    }

    #[test]
    fn a_client_has_no_other_member_only_if_all_of_its_streams_come_back() {
        assert!(keeps_coming_back(&"eo".repeat(8)));
        assert!(keeps_coming_back("eeeeeeeeoooooooo"));
        assert!(!keeps_coming_back(&"eo".repeat(7)));
        assert!(keeps_coming_back("eeeeeeeeoooooooo.."));
        assert!(!keeps_coming_back("eeeeeeeeoooooooo...."), "another member may have recovered");
        assert!(keeps_coming_back("eeeeeeeeoooooooo....eo"));
        assert!(!keeps_coming_back("eeeeeeeeeoooooooo"));
        assert!(!keeps_coming_back(&"e.o".repeat(20)), "new watches are no returns");
        assert!(!keeps_coming_back("eoeoeoeoeoe.eoeoeoeoeo"));
    }
}
