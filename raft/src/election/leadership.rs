//! Leader tracking: the leader that this member reports to clients and forwards to.
//!
//! openraft keeps reporting a leader for as long as a member is partitioned from it. Clients would then wait
//! on a member that cannot serve them. Here a follower reports a leader only until two election timeouts
//! after that leader's last message. A leader stops reporting itself as soon as it decides to step down, even
//! if a stalled disk keeps openraft from carrying that out.

use std::sync::Arc;
use std::time::Duration;

use openraft::ServerState;
use openraft::metrics::RaftServerMetrics;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::Instant;

use super::evidence::LeaderEvidence;
use super::tenure::Tenure;
use crate::error::ProposeError;
use crate::network::connection::PeerContext;
use crate::server_watch::ServerWatch;
use crate::type_config::TypeConfig;

/// The current leader and term. `leader` is 0 if none is known.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Leadership {
    pub(crate) leader: u64,
    pub(crate) term: u64,
}

/// The times at which leaders were gained and lost, used to choose among etcd's timeout errors.
#[derive(Clone, Debug, Default)]
pub(crate) struct LeadershipHistory {
    known_since: Option<Instant>,
    lost_at: Option<Instant>,
    connection_lost_at: Option<Instant>,
    pub(crate) changes: u64,
}

impl LeadershipHistory {
    /// Records a change of the leader, including a change to or from no leader.
    fn changed(&mut self, before: Leadership, after: Leadership, now: Instant) {
        if before.leader != 0 {
            self.lost_at = Some(now);
        }
        self.known_since = (after.leader != 0).then_some(now);
        if after.leader != 0 {
            self.changes += 1;
        }
    }

    /// Records that the connection to the leader broke.
    pub(crate) fn connection_lost(&mut self, now: Instant) {
        self.connection_lost_at = Some(now);
    }

    /// Whether a leader was lost within `period` before `now`.
    pub(crate) fn changed_within(&self, period: Duration, now: Instant) -> bool {
        self.lost_at.is_some_and(|at| now.duration_since(at) <= period)
    }

    /// Returns the error for a command that was proposed at `since` and has no outcome at its deadline `now`.
    ///
    /// It is `NoLeader` if no leader was known at any time since then. Otherwise it is `TimeoutLeaderFailed`
    /// if a leader was lost after `since` or up to two election timeouts before, then `TimeoutConnectionLost`
    /// if the connection to the leader broke meanwhile, and else `Timeout`. Source: etcd's
    /// `parseProposeCtxErr`.
    pub(crate) fn explain(&self, since: Instant, now: Instant, election_timeout: Duration) -> ProposeError {
        let lost_after_start = self.lost_at.is_some_and(|at| at >= since);
        match (self.known_since, self.lost_at) {
            (None, _) if !lost_after_start => ProposeError::NoLeader,
            (_, Some(lost)) if lost + 2 * election_timeout >= since => ProposeError::TimeoutLeaderFailed,
            _ if self.connection_lost_at.is_some_and(|at| at >= since && at <= now) => {
                ProposeError::TimeoutConnectionLost
            }
            _ => ProposeError::Timeout,
        }
    }
}

/// Keeps `leadership` and `history` up to date until the node stops.
pub(crate) async fn watch_leadership(
    mut metrics: ServerWatch,
    evidence: Arc<LeaderEvidence>,
    tenure: Arc<Tenure>,
    history: Arc<Mutex<LeadershipHistory>>,
    leadership: watch::Sender<Leadership>,
    context: Arc<PeerContext>,
    election_timeout: Duration,
) {
    let mut step_downs = tenure.watch();
    let mut tick = tokio::time::interval(election_timeout / 4);
    tick.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    let timeout = 2 * election_timeout;
    let (mut named, mut named_at) = (None, Instant::now());
    loop {
        let now = Instant::now();
        let seen = {
            let server = metrics.borrow_and_update();
            let current = saved_leader(&server);
            if current != named {
                // openraft learns of a new leader from that leader's own message, so the change counts as
                // contact with it.
                (named, named_at) = (current, now);
            }
            let term = server.vote.leader_id.term;
            let is_alive = |leader: &u64| {
                if *leader == server.id {
                    return server.state == ServerState::Leader && !tenure.has_ended(term);
                }
                let heard = evidence.heard().filter(|heard| heard.leader == *leader);
                now - heard.map_or(named_at, |heard| heard.at.max(named_at)) < timeout
            };
            let leader = current.filter(is_alive).unwrap_or(0);
            Leadership { leader, term }
        };
        // After a restart, the saved vote names a leader that may be long gone. So the peer directory counts
        // only a leader that this process has heard from.
        let is_heard = evidence.heard().is_some_and(|heard| heard.leader == seen.leader);
        context.directory.set_has_leader(seen.leader == context.id || is_heard);
        let before = *leadership.borrow();
        if before != seen {
            if seen.leader != 0 {
                let elections = &context.health.elections;
                elections.elected(seen.leader, seen.term, seen.leader == context.id);
            }
            if before.leader != seen.leader {
                history.lock().changed(before, seen, now);
                tracing::info!(
                    from = format!("{:x}", before.leader),
                    to = format!("{:x}", seen.leader),
                    leader = context.directory.label(seen.leader),
                    former_leader = context.directory.label(before.leader),
                    term = seen.term,
                    "leader changed"
                );
            }
            leadership.send_replace(seen);
        }
        tokio::select! {
            changed = metrics.changed() => if changed.is_err() { return },
            _ = step_downs.changed() => {}
            _ = tick.tick() => {}
        }
    }
}

/// Returns the leader of the term that this member has saved. openraft names a new leader before that
/// leader's term is on disk, but reports the term that is on disk. Using both would pair a leader with its
/// predecessor's term.
fn saved_leader(server: &RaftServerMetrics<TypeConfig>) -> Option<u64> {
    server
        .current_leader
        .filter(|leader| server.vote.is_committed() && server.vote.leader_id.voted_for == *leader)
}

#[cfg(test)]
mod tests {
    use super::*;

    const ELECTION: Duration = Duration::from_secs(1);

    fn at(leader: u64) -> Leadership {
        Leadership { leader, term: leader }
    }

    #[tokio::test(start_paused = true)]
    async fn timeouts_are_explained_by_what_happened_meanwhile() {
        let start = Instant::now();
        let end = start + Duration::from_secs(7);
        let mut history = LeadershipHistory::default();
        assert_eq!(history.explain(start, end, ELECTION), ProposeError::NoLeader);
        history.changed(at(0), at(1), start);
        assert_eq!(history.explain(start, end, ELECTION), ProposeError::Timeout);
        history.connection_lost(start + ELECTION);
        assert_eq!(history.explain(start, end, ELECTION), ProposeError::TimeoutConnectionLost);
        history.changed(at(1), at(0), start + ELECTION);
        assert_eq!(history.explain(start, end, ELECTION), ProposeError::TimeoutLeaderFailed);
        let later = start + 10 * ELECTION;
        assert_eq!(history.explain(later, later + 7 * ELECTION, ELECTION), ProposeError::NoLeader);
    }
}
