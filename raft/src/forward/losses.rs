//! [`Losses`]: detects that the writes that this follower forwards do not reach the leader, although the
//! leader's heartbeats arrive. It performs no I/O.
//!
//! A network with a wrong MTU delivers the small handshake of a connection, and drops the large write that
//! follows. Each new forwarding connection then goes silent. An ordinary outage silences a connection too,
//! but it also stops the heartbeats. The follower reports the result to the leader, which steps down if a
//! quorum of followers has the same problem.

use crate::election::leadership::Leadership;

/// The number of consecutive connections that must go silent. A single one proves nothing, because a firewall
/// may have dropped its state for that connection.
const SILENT_CONNECTIONS_MIN: u32 = 2;

/// The forwarding connections that have fallen silent in a row, in one term.
#[derive(Default)]
pub(super) struct Losses {
    leadership: Leadership,
    silent_connections: u32,
}

impl Losses {
    /// Records that the forwarding connection was replaced because it was silent.
    pub(super) fn connection_fell_silent(&mut self) {
        self.silent_connections = self.silent_connections.saturating_add(1);
    }

    /// Returns whether the forwarded writes are being lost. The evidence is discarded when `leadership`
    /// changes, when the leader's heartbeats fail, and when a connection works.
    pub(super) fn update(
        &mut self,
        leadership: Leadership,
        hears_leader: bool,
        connection_works: bool,
    ) -> bool {
        let is_same_term = std::mem::replace(&mut self.leadership, leadership) == leadership;
        if !is_same_term || !hears_leader || connection_works {
            self.silent_connections = 0;
        }
        self.silent_connections >= SILENT_CONNECTIONS_MIN
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_two_silent_connections_in_a_row_under_one_live_leader_are_evidence() {
        let led_in = |term| Leadership { leader: 1, term };
        // What is observed between the two silent connections.
        for (term, hears_leader, connection_works, expected) in [
            (1, true, false, true),
            (2, true, false, false),
            (1, false, false, false),
            (1, true, true, false),
        ] {
            let mut losses = Losses::default();
            losses.update(led_in(1), true, true);
            losses.connection_fell_silent();
            assert!(!losses.update(led_in(term), hears_leader, connection_works));
            losses.connection_fell_silent();
            assert_eq!(losses.update(led_in(term), true, false), expected);
        }
    }
}
