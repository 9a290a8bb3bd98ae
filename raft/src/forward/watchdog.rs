//! Liveness check for a connection whose requests have no bounded response time.
//!
//! Forwarded commands get no response at all, so silence alone does not show that a forwarding connection is
//! dead. The watchdog asks for a probe once the connection has been silent while something depends on it, and
//! declares it dead if the probe gets no response either.

use std::time::Duration;

use tokio::time::Instant;

/// What the owner of the connection must do.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Check {
    /// Nothing.
    Alive,
    /// Send a request that the peer always responds to.
    Probe,
    /// Close the connection.
    Dead,
}

/// Tracks how long one connection has been silent. It performs no I/O.
pub(crate) struct Watchdog {
    probe_after: Duration,
    probe_timeout: Duration,
    state: State,
}

enum State {
    Idle,
    SilentSince(Instant),
    ProbedAt(Instant),
}

impl Watchdog {
    /// Creates a watchdog that asks for a probe after `probe_after` of silence and waits `probe_timeout` for
    /// a response.
    pub(crate) fn new(probe_after: Duration, probe_timeout: Duration) -> Self {
        Self {
            probe_after,
            probe_timeout,
            state: State::Idle,
        }
    }

    /// Records that a frame has arrived.
    pub(crate) fn received(&mut self) {
        self.state = State::Idle;
    }

    /// Advances to `now`. Call it periodically, with `is_waiting` set if something depends on the connection.
    pub(crate) fn check(&mut self, is_waiting: bool, now: Instant) -> Check {
        match self.state {
            State::ProbedAt(at) if now >= at + self.probe_timeout => return Check::Dead,
            State::ProbedAt(_) => {}
            _ if !is_waiting => self.state = State::Idle,
            State::Idle => self.state = State::SilentSince(now),
            State::SilentSince(since) if now >= since + self.probe_after => {
                self.state = State::ProbedAt(now);
                return Check::Probe;
            }
            State::SilentSince(_) => {}
        }
        Check::Alive
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[tokio::test(start_paused = true)]
    async fn only_an_unanswered_probe_ends_the_connection() {
        let start = Instant::now();
        let at = |seconds| start + SECOND * seconds;
        let mut watchdog = Watchdog::new(SECOND, 3 * SECOND);
        assert_eq!(watchdog.check(false, at(0)), Check::Alive);
        assert_eq!(
            watchdog.check(true, at(60)),
            Check::Alive,
            "idle time is not silence"
        );
        assert_eq!(watchdog.check(true, at(61)), Check::Probe);
        watchdog.received();
        assert_eq!(watchdog.check(true, at(70)), Check::Alive);
        assert_eq!(watchdog.check(true, at(71)), Check::Probe);
        assert_eq!(watchdog.check(true, at(73)), Check::Alive);
        assert_eq!(
            watchdog.check(false, at(74)),
            Check::Dead,
            "also if the clients gave up"
        );
    }
}
